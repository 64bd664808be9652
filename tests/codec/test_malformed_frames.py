"""Nothing that a peer sends ends a node, whatever its defects make of it."""

from collections.abc import Callable
from random import Random

import pytest

from dynakv.codec import raft as codec_raft
from dynakv.core.raft import leader
from dynakv.node.state.placement import Placement
from tests.support.malformed_frames import MeddledRaft, Meddler

REPAIRS = {
    "repair": True,
    "repair_interval_ms": 200,
    "heartbeat_interval_ms": 100,
    "repair_pause_ms": 10,
    "gc_interval_ms": 500,
    "gc_pause_ms": 10,
    "gc_grace_ms": 100,
    "cache_bytes_max": 0,
}
FEW = {"raft_log_entries_max": 4, "raft_log_entries_kept": 2}  # so that snapshots are needed


class EndedError(Exception):
    """A node raised; its process would have ended."""


def raft(seed: int) -> Meddler:
    cluster = MeddledRaft(groups=2, config=FEW)
    _meddle(cluster, seed)
    return cluster


def leaderless(seed: int) -> Meddler:
    cluster = Meddler(groups=4, config=REPAIRS)
    _meddle(cluster, seed)
    return cluster


def _meddle(cluster: Meddler, seed: int) -> None:
    try:
        cluster.meddle(Random(seed))
    except Exception as error:
        raise EndedError(f"seed {seed}, after {cluster.done}: {error!r}") from error


@pytest.mark.parametrize(("run", "seeds"), [(raft, 30), (leaderless, 25)])
def test_no_frame_of_a_peer_ends_a_node(run: Callable[[int], Meddler], seeds: int) -> None:
    clusters = [run(seed) for seed in range(seeds)]
    assert sum(cluster.changed for cluster in clusters) > 15 * seeds
    assert sum(cluster.refused for cluster in clusters) > seeds // 4


@pytest.mark.parametrize(
    ("run", "place", "name", "careless"),
    [
        (raft, codec_raft, "validate_message", lambda message: None),
        (raft, codec_raft, "is_decodable", lambda entry: True),
        (raft, leader, "is_invalid_response", lambda member, message: False),
        (
            leaderless,
            Placement,
            "replicates",
            lambda placement, group: placement.is_leaderless_replica[group],
        ),
    ],
)
def test_a_check_that_is_missing_is_found(
    run: Callable[[int], Meddler],
    place: object,
    name: str,
    careless: Callable[..., object],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(place, name, careless)
    with pytest.raises(EndedError, match="seed") as found:
        any(run(seed) is None for seed in range(40))
    print(f"without {name}: {found.value}")
