"""The simulator finds every planted bug of ring changes, and nothing where none is planted."""

from collections import deque
from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from dynakv.sim.env.params import Knobs, draw_ring
from dynakv.sim.scenarios.leaderless import simulate_ring
from tests.core.topology import test_transition
from tests.sim.hunting import hunt
from tests.sim.ring_bugs import BUGS

SECONDS = 60
# Where each was found first, of the seeds from 1 on; looked for there first.
FOUND = {
    "counted_before_settled": 4,
    "epoch_not_compared": 9,
    "old_rows_vouched_for": 2,
    "one_equal_replica_is_enough": 9,
    "returns_with_old_rows": 9,
    "revert_forgets_a_group": 4,
    "transfer_misses_the_last_page": 8,
    "written_back_to_former_replicas": 22,
}
# Not found in the seeds that were tried; `tests/node/replica/test_replica.py` and a model show
# them.
NOT_FOUND = {"old_write_backs_pass", "step_without_barrier"}
# Many changes of few groups; the seed decides all other knobs.
_BUSY: dict[str, Any] = {"codec": False, "groups": 4, "ring_changes_per_s": 1.0}
# Writes stay on as few replicas as they may, and are read as groups move: hints and repairs wait.
_UNREPAIRED: dict[str, Any] = {
    **_BUSY,
    "gossip": False,
    "nodes": 4,
    "replicas": 3,
    "turn_ms": 0,
    "loss_share": 0.2,
    "request_timeout_ms": 500,
    "faults": ("isolate",),
    "faults_per_s": 0.2,
    "hint_bytes_max": 1 << 30,
    "hint_age_ms": 20_000,
    "hint_pause_ms": 2_000,
    "repair_interval_ms": 60_000,
    "changes_per_s": 0.0,
    "keys": 40,
    "keys_per_call_max": 1,
    "calls_per_s": 80,
    "put_weight": 2,
    "get_weight": 5,
    "follow_share": 0.0,
}
# Coordinators stand still while groups take several steps, and go on by what they knew.
_LATE: dict[str, Any] = {
    **_UNREPAIRED,
    "loss_share": 0.05,
    "faults": ("pause", "pause_in_turn", "one_way"),
    "faults_per_s": 1.0,
    "request_timeout_ms": 2_000,
    "gc_grace_ms": 1_500,
}
# Deleted keys are forgotten as soon as may be, on a network that is well.
_FORGETFUL: dict[str, Any] = {
    **_BUSY,
    "gossip": False,
    "nodes": 4,
    "replicas": 3,
    "turn_ms": 0,
    "loss_share": 0.0,
    "tail_share": 0.0,
    "heartbeat_interval_ms": 300,
    "suspect_timeout_ms": 1_500,
    "gc_grace_ms": 1_500,
    "gc_interval_ms": 500,
    "gc_pause_ms": 0,
    "repair_pause_ms": 0,
    "changes_per_s": 0.0,
    "follow_share": 0.1,
}
# Members are removed while they are away, and come back with what they held.
_RETURNING: dict[str, Any] = {
    **_FORGETFUL,
    "seconds": 40,
    "old_directories": True,
    "spares": 1,
    "faults": ("away",),
    "faults_per_s": 0.15,
    "ring_changes_per_s": 1.5,
    "calls_per_s": 40,
    "keys": 100,
    "keys_per_call_max": 3,
    "put_weight": 5,
    "get_weight": 5,
    "expire_weight": 0,
    "list_weight": 0,
    "repair_page_rows": 1_024,
    "story_share": 0.1,
}
# A network that is well but for what is said: groups take many steps.
_WELL: dict[str, Any] = {
    "seconds": 40,
    "story_share": 1.0,
    "commit_ms": 2,
    "delay_ms": 5,
    "heartbeat_interval_ms": 300,
    "suspect_timeout_ms": 1_500,
    "tail_share": 0.0,
    "loss_share": 0.0,
    "corrupt_share": 0.0,
    "overload_share": 0.0,
    "answer_loss_share": 0.0,
    "offset_ms": 0,
}
# Keys are written once and read late, by who has seen little of it.
_UNREAD: dict[str, Any] = {**_UNREPAIRED, **_WELL, "stories": ("unread",)}
# What coordinators store is under way while groups take a step.
_STALLED: dict[str, Any] = {
    **_UNREAD,
    "faults": ("stall",),
    "faults_per_s": 1.0,
    "calls_per_s": 400,
    "ring_changes_per_s": 2.0,
    "request_timeout_ms": 6_000,
}
FOCUS: dict[str, dict[str, Any]] = {
    # Clients send what they wrote once more when it was deleted and forgotten; replicas come.
    "comes_without_fence": {
        **_FORGETFUL,
        "seconds": 25,
        "stories": ("forgotten",),
        "story_share": 1.0,
        "stamp_age_ms": 60_000,
        "calls_per_s": 120,
        "ring_changes_per_s": 0.5,
        "faults": (),
        "duplicate_share": 0.0,
        "corrupt_share": 0.0,
        "overload_share": 0.0,
        "answer_loss_share": 0.0,
        "hurry_share": 0.0,
        "request_timeout_ms": 1_000,
        "delay_ms": 25,
        "commit_ms": 5,
        "read_ms": 5,
        "repair_interval_ms": 10_000,
        "offset_ms": 0,
        "scrub_interval_ms": 60_000,
    },
    "old_rows_vouched_for": _RETURNING,
    "returns_with_old_rows": _RETURNING,
    "old_write_backs_pass": _LATE,
    "quorum_off_by_one": _UNREPAIRED,
    "counted_before_settled": _UNREPAIRED,
    # A new replica reaches one that is cut off from those who took the last writes.
    "one_equal_replica_is_enough": {
        **_UNREAD,
        "faults": ("bridge",),
        "faults_per_s": 0.3,
        "calls_per_s": 150,
    },
    # Writes reach few replicas; what reads find of them is brought to the others meanwhile.
    "written_back_to_former_replicas": {
        **_BUSY,
        **_WELL,
        "stories": ("partial",),
        "faults": ("bridge",),
        "faults_per_s": 0.3,
        "loss_share": 0.25,
        "request_timeout_ms": 500,
        "calls_per_s": 300,
        "ring_changes_per_s": 2.0,
        "turn_ms": 0,
    },
    "epoch_not_compared": _STALLED,
    "step_without_barrier": _STALLED,
    # Only what a client wrote to one replica is there alone.
    "leaver_gives_nothing": {**_UNREPAIRED, "weak_share": 0.7, "put_weight": 5},
    "transfer_misses_the_last_page": {**_UNREPAIRED, "repair_page_rows": 8, "keys": 200},
}


def knobs(seed: int, name: str) -> Knobs:
    """Return the universe in which a bug is looked for."""
    return replace(draw_ring(seed, SECONDS), **FOCUS.get(name, _BUSY))


@cache
def clean(seed: int, focus: str) -> str:
    """Return what the unpatched code breaks on this seed: nothing."""
    return simulate_ring(knobs(seed, focus)).violation


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in BUGS if name not in NOT_FOUND])
def test_a_planted_bug_is_found(name: str) -> None:
    focus = name if name in FOCUS else ""
    hunt(
        BUGS[name],
        lambda seed: simulate_ring(knobs(seed, name)),
        lambda seed: clean(seed, focus),
        FOUND.get(name, 1),
    )


def test_the_model_of_the_steps_shows_a_missing_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(test_transition.Cluster, "waits", False)
    with BUGS["step_without_barrier"](), pytest.raises(AssertionError, match="went backwards"):
        deque(test_transition.play("replace two", seed) for seed in (36, *range(500)))


def test_only_bugs_have_a_seed() -> None:
    assert FOUND.keys() | FOCUS.keys() | NOT_FOUND <= BUGS.keys()
