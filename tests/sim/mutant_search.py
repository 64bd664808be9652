"""The mutant search, which shows that the simulator's checkers detect bugs.

A mutant is a deliberate bug that is patched into the product. `SEARCHES` is the only table of which
scenario finds each mutant, with which seed, and through which invariant. The seed only saves time:
if it no longer finds the mutant, the search goes on with the other seeds. To search again and print
new rows for the table, run

    python -m tests.sim.mutant_search [MUTANT ...]

Add `--seeds 10` to see how many of ten seeds find each mutant. If few do, improve its scenario.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from functools import cache
from typing import NamedTuple

from dynakv.sim.scenarios.base import Result
from tests.sim import bugs, keyspace_bugs, raft_bugs, ring_bugs
from tests.sim import mutant_scenarios as scenarios
from tests.sim.mutant_scenarios import Scenario

SEEDS = range(1, 41)  # a mutant that none of these seeds finds has survived

MUTANTS: dict[str, Callable[[], AbstractContextManager[None]]] = {
    **bugs.BUGS,
    **keyspace_bugs.BUGS,
    **ring_bugs.BUGS,
    **raft_bugs.BUGS,
}


class Search(NamedTuple):
    """The recipe for finding one mutant."""

    scenario: Scenario
    first_seed: int  # is tried before all others
    invariant: str  # a violation of any other invariant does not count


SEARCHES = {
    # Quorum reads and writes
    "ack_at_w_minus_1": Search(scenarios.LOSSY, 1, "L7"),
    "ack_before_sync": Search(scenarios.POWER_CUTS, 1, "L7"),
    "write_back_left_out": Search(scenarios.DELAYED_WRITES, 1, "L7"),
    "repair_writes_older": Search(scenarios.LOSSY, 1, "stamps"),
    "late_answer_wins": Search(scenarios.LATE_RESPONSES, 1, "L7"),
    "digest_taken_for_the_value": Search(scenarios.HEALTHY, 1, "stamps"),
    "newer_digest_ignored": Search(scenarios.LOSSY, 1, "L7"),
    "cache_filled_late": Search(scenarios.SLOW_READS, 1, "L7"),
    # Records, expiry and clocks
    "merge_ignores_counter": Search(scenarios.HEALTHY, 1, "L7"),
    "registers_by_value_stamp": Search(scenarios.HEALTHY, 1, "L7"),
    "spent_deadline_hides": Search(scenarios.HEALTHY, 1, "L5"),
    "persist_revives": Search(scenarios.HEALTHY, 1, "L5"),
    "ttl_from_receipt": Search(scenarios.HEALTHY, 1, "stamps"),
    "stamp_beyond_bound": Search(scenarios.HEALTHY, 1, "L9"),
    "stamp_without_writer": Search(scenarios.HEALTHY, 1, "stamps"),
    "ceiling_not_persisted": Search(scenarios.CLOCK_SET_BACK, 1, "L8"),
    "stamp_before_request": Search(scenarios.SLOW_COMMITS, 1, "L8"),
    # Corruption and disk errors
    "checksum_not_checked": Search(scenarios.LOSSY, 1, "stamps"),
    "heal_at_once": Search(scenarios.CORRUPT_NEW_ROWS, 1, "L7"),
    "damage_waits_for_readers": Search(scenarios.CORRUPT_OLD_ROWS, 1, "L2"),
    "sync_error_swallowed": Search(scenarios.SYNC_ERRORS, 1, "L7"),
    # Tombstone GC
    "dropped_without_fence": Search(scenarios.LATE_WRITES, 1, "L3"),
    "dropped_without_fence_fact": Search(scenarios.LATE_WRITES, 1, "L4"),
    "dropped_after_one_pass": Search(scenarios.GC_OF_DIVERGED_REPLICAS, 1, "L4"),
    "dropped_without_comparison": Search(scenarios.GC_OF_DIVERGED_REPLICAS, 1, "L4"),
    "dropped_without_all": Search(scenarios.GC_WITH_PARTITIONS, 2, "L4"),
    "young_tombstone_dropped": Search(scenarios.HEALTHY, 1, "L4"),
    "fresh_writes_vouched": Search(scenarios.LATE_WRITES, 1, "L3"),
    "floors_not_told": Search(scenarios.CORRUPT_OLD_ROWS, 1, "L2"),
    "drop_ignores_changes": Search(scenarios.WRITES_DURING_GC, 1, "L4"),
    "fences_forgotten": Search(scenarios.LATE_WRITES_WITH_RESTARTS, 1, "L3"),
    # Hinted handoff
    "hint_dropped_on_restart": Search(scenarios.RESTARTS_WITH_HINTS, 1, "L12"),
    "hint_counted_as_w": Search(scenarios.LOSSY, 1, "L7"),
    "hint_of_a_refused_write": Search(scenarios.OVERLOADED, 1, "L1"),
    "hint_done_when_sent": Search(scenarios.CORRUPT_MESSAGES, 1, "L12"),
    "newer_hint_dropped": Search(scenarios.OVERLOADED, 1, "L12"),
    "old_hint_not_handed_over": Search(scenarios.EXPIRED_HINTS, 1, "L12"),
    # Anti-entropy
    "anti_entropy_skips_last_leaf": Search(scenarios.EXPIRED_HINTS, 1, "L2"),
    "anti_entropy_writes_older": Search(scenarios.EXPIRED_HINTS, 1, "L2"),
    "clean_mark_not_cleared": Search(scenarios.NO_SCRUB, 1, "trees"),
    "dropped_rows_stay_in_trees": Search(scenarios.NO_SCRUB, 1, "trees"),
    # Recovery from data loss
    "recovering_counted": Search(scenarios.DISK_ROLLBACK, 1, "L7"),
    "amnesia_unnoticed": Search(scenarios.DISK_ROLLBACK, 2, "L7"),
    "recovers_with_one_too_few": Search(scenarios.DISK_ROLLBACK, 2, "L7"),
    "recovering_mark_not_durable": Search(scenarios.DISK_ROLLBACK_WITH_RESTARTS, 1, "L7"),
    # Keyspace changes
    "id_reused": Search(scenarios.KEYSPACE_CHANGES, 2, "K1"),
    "layout_not_persisted": Search(scenarios.KEYSPACE_CHANGES_WITH_RESTARTS, 1, "K2"),
    "answered_by_the_maker_alone": Search(scenarios.SLOW_KEYSPACE_CHANGES, 1, "K1"),
    "dropped_rows_stay": Search(scenarios.KEYSPACE_CHANGES, 1, "L12"),
    # Ring changes
    "epoch_not_compared": Search(scenarios.RING_DELAYED_WRITES, 3, "L7"),
    "written_back_to_former_replicas": Search(scenarios.RING_READ_REPAIR, 1, "L7"),
    "quorum_off_by_one": Search(scenarios.RING_CHANGES, 1, "L7"),
    "counted_before_settled": Search(scenarios.RING_SLOW_STREAMING, 1, "L7"),
    "one_equal_replica_is_enough": Search(scenarios.RING_STALE_REPLICA, 1, "L7"),
    "transfer_misses_the_last_page": Search(scenarios.RING_SLOW_STREAMING, 1, "L7"),
    "revert_forgets_a_group": Search(scenarios.RING_REVERTS, 1, "L11"),
    "comes_without_fence": Search(scenarios.RING_LATE_WRITES, 1, "L3"),
    "returns_with_old_rows": Search(scenarios.RING_WEIGHT_CHANGES, 1, "L4"),
    "old_rows_vouched_for": Search(scenarios.RING_OLD_DIRECTORIES, 1, "L3"),
    "leaver_gives_nothing": Search(scenarios.RING_PARTIAL_WRITES, 1, "L11"),
    # Raft keyspaces
    "answers_before_durable": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "vote_not_persisted": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "term_not_persisted": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "outcomes_forgotten": Search(scenarios.RAFT_RETRIES, 1, "raft equal states"),
    "snapshot_of_two_moments": Search(scenarios.RAFT_SNAPSHOTS, 1, "raft equal states"),
    "snapshot_without_sessions": Search(scenarios.RAFT_SNAPSHOTS, 1, "raft equal states"),
    "snapshot_without_members": Search(scenarios.RAFT_SNAPSHOTS, 1, "valid frames"),
    "retry_under_another_id": Search(scenarios.RAFT_LOST_RESPONSES, 1, "raft not"),
    "broken_means_nothing_done": Search(scenarios.RAFT_LOST_RESPONSES, 1, "raft not"),
    "lost_means_nothing_done": Search(scenarios.RAFT_LEADER_STEPS_DOWN, 1, "raft not"),
    "wiped_member_votes": Search(scenarios.RAFT_WIPED_VOTER, 1, "raft leader completeness"),
    "read_without_quorum": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft not"),
    "leads_without_quorum": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft not"),
    "stale_of_any_age": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft stale"),
    "newcomer_founds": Search(scenarios.RAFT_RING_CHANGES, 3, "raft monotonic term"),
}

# The simulator has not found these mutants. Unit tests of the replica's epoch check find the first
# one, and the model of replica transitions finds the second one (see `test_mutants.py`).
FOUND_ELSEWHERE = ("old_write_backs_pass", "step_without_barrier")


def run_mutant(name: str, seed: int) -> Result:
    """Run the mutant's scenario with the mutant patched in."""
    with MUTANTS[name]():
        return SEARCHES[name].scenario.run(seed)


def find_seed(name: str, seeds: Iterable[int]) -> int | None:
    """Return the first of the seeds that finds the mutant, or None if none does.

    A seed finds the mutant if the expected invariant is violated with the mutant, and the same
    simulation passes without it. A seed that has too little load without the mutant is skipped.

    Raises:
        AssertionError: The simulation violates an invariant even without the mutant.
    """
    search = SEARCHES[name]
    for seed in seeds:
        if run_mutant(name, seed).rule != search.invariant:
            continue
        control = _run_without_mutant(search.scenario, seed)
        if control.rule != "load":
            assert not control.violation, f"seed {seed} fails without {name}: {control.violation}"
            return seed
    return None


@cache
def _run_without_mutant(scenario: Scenario, seed: int) -> Result:
    return scenario.run(seed)


def main(arguments: Sequence[str] | None = None) -> int:
    """Search for the mutants that the command line names. Return 1 if any of them survives."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.mutant_search",
        description="Search for mutants from seed 1 upwards, and print new rows for the table.",
    )
    parser.add_argument("mutants", nargs="*", metavar="MUTANT", help="default: all mutants")
    parser.add_argument(
        "--seeds",
        type=int,
        metavar="N",
        help="instead, print the invariant that the mutant violates in each of the first N seeds",
    )
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.mutants if name not in SEARCHES]:
        parser.error(f"unknown mutants: {', '.join(unknown)}")
    survivors = 0
    for name in options.mutants or SEARCHES:
        start_s = time.process_time()
        found, text = _count_hits(name, options.seeds) if options.seeds else _search_again(name)
        print(f"{text}  # {time.process_time() - start_s:.1f} s", flush=True)
        survivors += not found
    return 1 if survivors else 0


def _search_again(name: str) -> tuple[bool, str]:
    """Return a flag that the mutant was found, and its new row for the table."""
    seed, search = find_seed(name, SEEDS), SEARCHES[name]
    if seed is None:
        return False, f"{name}: NOT FOUND in {len(SEEDS)} seeds"
    scenario = next(key for key, value in vars(scenarios).items() if value is search.scenario)
    return True, f'    "{name}": Search(scenarios.{scenario}, {seed}, "{search.invariant}"),'


def _count_hits(name: str, seeds: int) -> tuple[bool, str]:
    """Return a flag that the mutant was found, and a line with the result of each seed."""
    violated = [run_mutant(name, seed).rule or "-" for seed in range(1, seeds + 1)]
    hits = violated.count(SEARCHES[name].invariant)
    return hits > 0, f"{name}: {hits} of {seeds} ({', '.join(violated)})"


if __name__ == "__main__":
    sys.exit(main())
