"""The simulator finds every planted bug, and nothing where none is planted."""

from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from dynakv.core import record
from dynakv.sim.env.params import Knobs, draw
from dynakv.sim.scenarios.leaderless import simulate
from tests.sim import keyspace_bugs
from tests.sim.bugs import BUGS as OTHER_BUGS
from tests.sim.hunting import SEEDS_MAX, hunt

BUGS = {**OTHER_BUGS, **keyspace_bugs.BUGS}
SECONDS = 60
# Where bugs that need a rare story were found last: tried before all other seeds, which are tried
# if the story happens there no more. The others are found within the first ten.
LAST_FOUND = {
    "ack_before_sync": 2,
    "amnesia_unnoticed": 21,
    "answered_by_the_maker_alone": 6,
    "anti_entropy_skips_last_leaf": 7,
    "checksum_not_checked": 3,
    "damage_waits_for_readers": 9,
    "drop_ignores_changes": 16,
    "dropped_after_one_pass": 5,
    "dropped_rows_stay": 2,
    "dropped_rows_stay_in_trees": 3,
    "dropped_without_all": 5,
    "dropped_without_comparison": 10,
    "dropped_without_fence_fact": 4,
    "fences_forgotten": 2,
    "heal_at_once": 2,
    "hint_counted_as_w": 3,
    "hint_done_when_sent": 3,
    "hint_dropped_on_restart": 3,
    "hint_of_a_refused_write": 7,
    "id_reused": 2,
    "late_answer_wins": 32,
    "layout_not_persisted": 2,
    "newer_hint_dropped": 16,
    "recovering_counted": 3,
    "repair_writes_older": 6,
    "stamp_before_request": 2,
    "sync_error_swallowed": 3,
    "write_back_left_out": 6,
}
_THREE: dict[str, Any] = {"nodes": 3, "replicas": 3, "codec": False, "calls_per_s": 150}
# What recovers wrongly shows where a write is on who forgot it and on one replica more, and is
# read before anything repairs that. These knobs make it frequent; the seed decides all others.
_FORGETFUL: dict[str, Any] = {
    **_THREE,
    "loss_share": 0.1,
    "faults": ("older_image", "isolate", "one_way", "crash"),
    "faults_per_s": 2.0,
    "keys": 20,
    "keys_per_call_max": 1,
}
# One replica less shows where a write stays on two: hints wait long, and repairs longer.
_FORGETFUL_AND_UNREPAIRED: dict[str, Any] = {
    **_FORGETFUL,
    "gossip": False,
    "loss_share": 0.2,
    "faults": ("older_image",),
    "faults_per_s": 1.0,
    "request_timeout_ms": 500,
    "hint_bytes_max": 1 << 30,
    "hint_age_ms": 20_000,
    "hint_pause_ms": 2_000,
    "repair_interval_ms": 60_000,
    "keys": 40,
    "put_weight": 2,
    "get_weight": 5,
    "follow_share": 0.0,
}
# Every read repairs what it finds, so keys that are read late show what was lost.
_UNREAD: dict[str, Any] = {
    "seconds": 40,
    "stories": ("unread",),
    "story_share": 1.0,
    "hint_pause_ms": 2_000,
    "repair_interval_ms": 60_000,
}
# A delete that only the replica knows which a collection compares last: written there alone, and
# neither a hint nor a repair has brought it to the others since.
_UNREPAIRED: dict[str, Any] = {
    **_THREE,
    "gossip": False,
    "loss_share": 0.15,
    "faults": ("isolate", "one_way", "flapping"),
    "faults_per_s": 1.0,
    "hint_bytes_max": 2_000,
    "hint_age_ms": 1_000,
    "repair_interval_ms": 60_000,
    "gc_grace_ms": 1_500,
    "gc_interval_ms": 500,
    "weak_share": 0.5,
    "keys": 200,
    "put_weight": 5,
    "get_weight": 1,
    "follow_share": 0.0,
}
# Rows that are damaged and read while the other replicas still write what the row acknowledged.
_DAMAGED_IN_FLIGHT: dict[str, Any] = {
    **_THREE,
    "gossip": False,
    "delay_ms": 25,
    "tail_share": 0.01,
    "loss_share": 0.05,
    "faults": ("fresh_flip",),
    "faults_per_s": 1.0,
    "cache_bytes_max": 0,
    "keys": 10,
    "keys_per_call_max": 1,
    "put_weight": 5,
    "get_weight": 5,
    "follow_share": 0.4,
}
# Stamps wait for disks that take longer than the clock's ceiling runs ahead.
_SLOW: dict[str, Any] = {"faults": ("slow_disk",), "faults_per_s": 2.0, "commit_ms": 20}
# Nobody's frames teach a clock that came back behind where it had been.
_ALONE: dict[str, Any] = {
    "nodes": 1,
    "offset_ms": 200,
    "faults": ("restart_behind",),
    "faults_per_s": 1.0,
    "keys": 10,
}
FOCUS: dict[str, dict[str, Any]] = {
    "ceiling_not_persisted": _ALONE,
    "dropped_after_one_pass": _UNREPAIRED,
    "heal_at_once": _DAMAGED_IN_FLIGHT,
    "recovering_counted": {**_FORGETFUL, **_UNREAD},
    "amnesia_unnoticed": _FORGETFUL,
    "recovers_with_one_too_few": {**_FORGETFUL_AND_UNREPAIRED, **_UNREAD},
    "recovering_mark_not_durable": _FORGETFUL,
    "stamp_before_request": _SLOW,
}


def knobs(seed: int, name: str) -> Knobs:
    """Return the universe of a seed in which a bug is looked for."""
    # None of these is about who decides layouts; `tests/sim/env/test_meta_group.py` has those that
    # are.
    return replace(draw(seed, SECONDS), **{"meta": False, **FOCUS.get(name, {})})


@cache
def clean(seed: int, name: str) -> str:
    """Return what the unpatched code breaks on this seed: nothing."""
    return simulate(knobs(seed, name)).violation


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    focus = name if name in FOCUS else ""
    hunt(
        BUGS[name],
        lambda seed: simulate(knobs(seed, name)),
        lambda seed: clean(seed, focus),
        LAST_FOUND.get(name, 1),
    )


def test_only_bugs_have_a_seed() -> None:
    assert {*LAST_FOUND, *FOCUS} <= BUGS.keys()
    assert max(LAST_FOUND.values()) <= SEEDS_MAX


def test_a_patch_ends_with_its_context() -> None:
    before = record.merge
    with BUGS["registers_by_value_stamp"]():
        assert record.merge is not before
    assert record.merge is before


def test_a_gross_bug_is_found_at_once(capsys: pytest.CaptureFixture[str]) -> None:
    with BUGS["registers_by_value_stamp"]():
        result = simulate(draw(1, 5))
    assert result.rule == "L7"
    assert result.last_lines
