"""The mutant search, which shows that the simulator's checkers detect bugs.

A mutant is a deliberate bug that is patched into the product. `SEARCHES` is the only table of which
scenario finds each mutant, with which seed, and through which invariant. The seed only saves time:
if it no longer finds the mutant, the search goes on with the other seeds. To search again and print
new rows for the table, run

    python -m tests.sim.mutants.search [MUTANT ...]

Add `--seeds 10` to see how many of ten seeds find each mutant. If few do, improve its scenario.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from functools import cache
from typing import NamedTuple

from dynakv.sim.scenarios.base import SimResult
from tests.sim.mutants import keyspaces, leaderless, raft, ring, scenarios
from tests.sim.mutants.scenarios import Scenario

SEEDS = range(1, 41)  # a mutant that none of these seeds finds has survived

MUTANTS: dict[str, Callable[[], AbstractContextManager[None]]] = {
    **leaderless.MUTANTS,
    **keyspaces.MUTANTS,
    **ring.MUTANTS,
    **raft.MUTANTS,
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
    "blocking_read_repair_skipped": Search(scenarios.DELAYED_WRITES, 1, "L7"),
    "read_repair_writes_older": Search(scenarios.LOSSY, 1, "stamps"),
    "late_response_wins": Search(scenarios.LATE_RESPONSES, 1, "L7"),
    "digest_used_as_value": Search(scenarios.HEALTHY, 1, "stamps"),
    "newer_digest_ignored": Search(scenarios.LOSSY, 1, "L7"),
    "cache_filled_with_stale_row": Search(scenarios.SLOW_READS, 1, "L7"),
    # Records, expiry and clocks
    "merge_ignores_counter": Search(scenarios.HEALTHY, 1, "L7"),
    "expiry_merged_by_value_stamp": Search(scenarios.HEALTHY, 1, "L7"),
    "old_expiry_hides_new_value": Search(scenarios.HEALTHY, 1, "L5"),
    "persist_revives_expired_value": Search(scenarios.HEALTHY, 1, "L5"),
    "ttl_from_receipt": Search(scenarios.HEALTHY, 1, "stamps"),
    "future_timestamp_accepted": Search(scenarios.HEALTHY, 1, "L9"),
    "stamp_without_writer": Search(scenarios.HEALTHY, 1, "stamps"),
    "clock_bound_not_persisted": Search(scenarios.CLOCK_SET_BACK, 1, "L8"),
    "stamp_before_request": Search(scenarios.SLOW_COMMITS, 1, "L8"),
    # Corruption and disk errors
    "checksum_not_checked": Search(scenarios.LOSSY, 1, "stamps"),
    "salvage_omits_the_mark": Search(scenarios.CORRUPT_OLD_ROWS, 1, "L4"),
    "sync_error_swallowed": Search(scenarios.SYNC_ERRORS, 1, "L7"),
    # Tombstone GC
    "gc_fence_not_enforced": Search(scenarios.LATE_WRITES, 1, "L3"),
    "gc_fence_not_persisted": Search(scenarios.LATE_WRITES, 1, "L4"),
    "purge_after_one_repair_pass": Search(scenarios.GC_OF_DIVERGED_REPLICAS, 1, "L4"),
    "purge_without_repair": Search(scenarios.GC_OF_DIVERGED_REPLICAS, 1, "L4"),
    "purge_skips_unreachable_replica": Search(scenarios.GC_WITH_PARTITIONS, 2, "L4"),
    "young_tombstone_purged": Search(scenarios.HEALTHY, 1, "L4"),
    "client_writes_bypass_gc_fence": Search(scenarios.LATE_WRITES, 1, "L3"),
    "gc_watermark_not_reported": Search(scenarios.CORRUPT_OLD_ROWS, 1, "L2"),
    "purge_ignores_newer_write": Search(scenarios.WRITES_DURING_GC, 1, "L4"),
    "gc_state_lost_on_restart": Search(scenarios.LATE_WRITES_WITH_RESTARTS, 1, "L3"),
    # Hinted handoff
    "hint_dropped_on_restart": Search(scenarios.RESTARTS_WITH_HINTS, 1, "L12"),
    "hint_counted_as_w": Search(scenarios.LOSSY, 1, "L7"),
    "hint_of_a_refused_write": Search(scenarios.OVERLOADED, 1, "L1"),
    "hint_deleted_on_any_response": Search(scenarios.CORRUPT_MESSAGES, 1, "L12"),
    "newer_hint_dropped": Search(scenarios.OVERLOADED, 1, "L12"),
    "expired_hint_not_repaired": Search(scenarios.EXPIRED_HINTS, 1, "L12"),
    # Anti-entropy
    "anti_entropy_skips_last_leaf": Search(scenarios.EXPIRED_HINTS, 1, "L2"),
    "anti_entropy_writes_older": Search(scenarios.EXPIRED_HINTS, 1, "L2"),
    "merkle_checkpoint_not_invalidated": Search(scenarios.NO_SCRUB, 1, "trees"),
    "purged_rows_stay_in_merkle_trees": Search(scenarios.NO_SCRUB, 1, "trees"),
    # Recovery from data loss
    "recovering_replica_serves_reads": Search(scenarios.DISK_ROLLBACK, 1, "L7"),
    "rollback_not_detected": Search(scenarios.DISK_ROLLBACK, 2, "L7"),
    "recovery_from_too_few_replicas": Search(scenarios.DISK_ROLLBACK, 1, "L7"),
    "recovering_mark_not_durable": Search(scenarios.DISK_ROLLBACK_WITH_RESTARTS, 1, "L7"),
    # Keyspace changes
    "keyspace_id_reused": Search(scenarios.KEYSPACE_CHANGES, 1, "K1"),
    "layout_not_persisted": Search(scenarios.KEYSPACE_CHANGES_WITH_RESTARTS, 1, "K2"),
    "change_acked_by_meta_leader_alone": Search(scenarios.SLOW_KEYSPACE_CHANGES, 2, "K1"),
    "dropped_keyspace_not_cleaned_up": Search(scenarios.KEYSPACE_CHANGES, 1, "L12"),
    # Ring changes
    "epoch_not_compared": Search(scenarios.RING_DELAYED_WRITES, 2, "L7"),
    "read_repair_to_former_replicas": Search(scenarios.RING_READ_REPAIR, 1, "L7"),
    "quorum_off_by_one": Search(scenarios.RING_CHANGES, 1, "L7"),
    "caught_up_before_streaming": Search(scenarios.RING_SLOW_STREAMING, 1, "L7"),
    "streaming_from_one_replica": Search(scenarios.RING_STALE_REPLICA, 1, "L7"),
    "streaming_misses_last_page": Search(scenarios.RING_SLOW_STREAMING, 1, "L7"),
    "revert_skips_a_group": Search(scenarios.RING_REVERTS, 1, "L11"),
    "new_replica_without_gc_fence": Search(scenarios.RING_LATE_WRITES, 1, "L3"),
    "rejoin_before_handoff": Search(scenarios.RING_WEIGHT_CHANGES, 1, "L4"),
    "handoff_bypasses_gc_fence": Search(scenarios.RING_OLD_DIRECTORIES, 2, "L3"),
    "handoff_skipped": Search(scenarios.RING_PARTIAL_WRITES, 1, "L11"),
    # Raft keyspaces
    "responds_before_durable": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "vote_not_persisted": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "term_not_persisted": Search(scenarios.RAFT_HEALTHY, 1, "raft persisted before sent"),
    "session_results_not_stored": Search(scenarios.RAFT_RETRIES, 1, "raft equal states"),
    "inconsistent_snapshot": Search(scenarios.RAFT_SNAPSHOTS, 1, "raft equal states"),
    "snapshot_without_sessions": Search(scenarios.RAFT_SNAPSHOTS, 1, "raft equal states"),
    "snapshot_without_members": Search(scenarios.RAFT_SNAPSHOTS, 1, "valid frames"),
    "retry_under_another_id": Search(scenarios.RAFT_LOST_RESPONSES, 1, "raft linearizability"),
    "lost_connection_treated_as_refusal": Search(
        scenarios.RAFT_LOST_RESPONSES, 1, "raft linearizability"
    ),
    "lost_leadership_treated_as_refusal": Search(
        scenarios.RAFT_LEADER_STEPS_DOWN, 1, "raft linearizability"
    ),
    "wiped_member_votes": Search(scenarios.RAFT_WIPED_VOTER, 1, "raft leader completeness"),
    "read_without_quorum": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft linearizability"),
    "leads_without_quorum": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft linearizability"),
    "stale_read_ignores_max_age": Search(scenarios.RAFT_ISOLATED_LEADER, 1, "raft staleness"),
    "new_replica_bootstraps_group": Search(scenarios.RAFT_RING_CHANGES, 2, "raft monotonic term"),
}

# The simulator has not found these mutants. Unit tests of the replica's epoch check find the first
# one, and the model of replica transitions finds the second one (see `test_mutants.py`).
FOUND_ELSEWHERE = ("stale_read_repair_accepted", "step_without_barrier")


def run_mutant(name: str, seed: int) -> SimResult:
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
def _run_without_mutant(scenario: Scenario, seed: int) -> SimResult:
    return scenario.run(seed)


def main(arguments: Sequence[str] | None = None) -> int:
    """Search for the mutants that the command line names. Return 1 if any of them survives."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.mutants.search",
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
