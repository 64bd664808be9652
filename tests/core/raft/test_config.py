"""Tests that `RaftConfig` rejects inconsistent settings."""

import pytest

from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.messages import APPEND_THREAD
from tests.core.raft.group import ids

(ONE,) = ids(1)


@pytest.mark.parametrize(
    "settings",
    [
        {"member_id": 0},
        {"member_id": APPEND_THREAD},
        {"election_ticks": 1},
        {"heartbeat_ticks": 0},
        {"inflight_messages_max": 0},
        {"read_leases": True, "check_quorum": False},
    ],
)
def test_invalid_settings_are_rejected(settings: dict[str, object]) -> None:
    with pytest.raises(AssertionError):
        RaftConfig(**{"member_id": ONE, **settings})  # type: ignore[arg-type]
