"""Short simulations that are directed at the situations in which mutants show.

A scenario fixes the simulation parameters, so that one rare situation becomes frequent. The seed
then decides only the timing and the targets of requests and faults. This is why most seeds find a
mutant within seconds, and why a change to the product rarely hides it. `search.py` assigns
a scenario to each mutant.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from dynakv.sim.env.params import SimParams
from dynakv.sim.scenarios.base import SimResult
from dynakv.sim.scenarios.leaderless import simulate, simulate_ring
from dynakv.sim.scenarios.raft import simulate_raft, simulate_raft_ring


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario(SimParams):
    """Fixed simulation parameters, and the function that runs a simulation of their mode."""

    simulate: Callable[[SimParams], SimResult]

    def run(self, seed: int) -> SimResult:
        """Run the scenario with the given seed."""
        return self.simulate(replace(self, seed=seed))


# Three nodes with short timers, a reliable network and no faults. The scenarios start from here.
HEALTHY = Scenario(
    simulate=simulate,
    seed=0,
    seconds=10,
    nodes=3,
    replicas=3,
    groups=4,
    cache_bytes_max=8_000,
    request_timeout_ms=500,
    hedge_delay_ms=20,
    heartbeat_interval_ms=300,
    suspect_timeout_ms=1_500,
    hint_bytes_max=1 << 30,
    hint_age_ms=20_000,
    hint_pause_ms=50,
    iteration_ms=0,
    delay_ms=5,
    tail_share=0.0,
    loss_share=0.0,
    duplicate_share=0.0,
    corrupt_share=0.0,
    overload_share=0.0,
    reports_failures=True,
    commit_ms=2,
    read_ms=1,
    offset_ms=10,
    drift_ppm=0,
    faults=(),
    faults_per_s=1.0,
    calls_per_s=100,
    keys=10,
    keys_per_call_max=3,
    value_bytes_max=100,
    response_loss_share=0.0,
    script_share=0.3,
    reread_share=0.1,
    short_deadline_share=0.0,
    weak_share=0.1,
    put_weight=5,
    get_weight=5,
    expire_weight=1,
    list_weight=0,
    gc_grace_ms=1_500,
    stamp_age_ms=60_000,
    gc_interval_ms=500,
    gc_pause_ms=0,
    repair_interval_ms=5_000,
    repair_pause_ms=0,
    repair_duty_cycle_percent=10,
    repair_recheck_ms=100,
    merkle_checkpoint_delay_ms=100,
    scrub_interval_ms=5_000,
    keyspace_changes_per_s=0.0,
    digest_threshold_bytes=30,
)

# --- leaderless keyspaces --------------------------------------------------------------------

# Messages are lost, late and corrupted, so the replicas of a key often differ when it is read.
LOSSY = replace(HEALTHY, loss_share=0.15, delay_ms=25, corrupt_share=0.02, reread_share=0.4)
# Replicas reject many writes because their checksums do not match.
CORRUPT_MESSAGES = replace(HEALTHY, corrupt_share=0.2)
# Replicas reject many requests at once, so hints are written and delivered all the time.
OVERLOADED = replace(
    HEALTHY, nodes=5, overload_share=0.3, delay_ms=25, commit_ms=20, script_share=0.0
)
# A coordinator's writes are delayed, so they are on its own disk only when they are read.
DELAYED_WRITES = replace(HEALTHY, faults=("stall",), reread_share=0.5)
# A read asks spare replicas, which respond with newer records while read repair is running.
LATE_RESPONSES = replace(
    OVERLOADED,
    replicas=5,
    faults=("stall",),
    hint_pause_ms=2_000,
    keys=20,
    reread_share=0.6,
    calls_per_s=200,
)
# Reads of uncached keys wait for the disk while writes of the same keys overtake them.
SLOW_READS = replace(HEALTHY, nodes=1, scripts=("simultaneous_clients",), read_ms=20)
# Requests wait for a timestamp while the disk is slow to persist the clock's upper bound.
SLOW_COMMITS = replace(
    HEALTHY, nodes=1, offset_ms=0, faults=("slow_disk",), faults_per_s=2.0, commit_ms=20
)
# A node restarts with its clock set back, and has no peer whose messages would advance its HLC.
CLOCK_SET_BACK = replace(HEALTHY, nodes=1, offset_ms=200, faults=("restart_clock_behind",))
# All nodes lose power at once while writes are waiting for their disks.
POWER_CUTS = replace(HEALTHY, faults=("restart_all",), commit_ms=20)
# Disks report errors on fsync.
SYNC_ERRORS = replace(HEALTHY, faults=("sync_error",), faults_per_s=20.0, loss_share=0.1)
# Rows are corrupted that no client reads again, and that are older than the GC watermark.
CORRUPT_OLD_ROWS = replace(
    HEALTHY, seconds=8, faults=("bit_flip",), faults_per_s=3.0, gc_grace_ms=500
)
# No scrub rebuilds the Merkle trees, so an error in a tree is still there at the end.
NO_SCRUB = replace(HEALTHY, seconds=5, scrub_interval_ms=60_000)
# Coordinators restart while they hold hints.
RESTARTS_WITH_HINTS = replace(
    HEALTHY, seconds=5, faults=("restart_all",), loss_share=0.1, hint_pause_ms=2_000, groups=16
)
# Hints expire before they can be delivered, so anti-entropy has to repair the replicas.
EXPIRED_HINTS = replace(
    HEALTHY,
    faults=("isolate", "one_way"),
    loss_share=0.1,
    hint_age_ms=1_000,
    hint_bytes_max=2_000,
    gc_grace_ms=60_000,
    keys=1_000,
    keys_per_call_max=10,
    get_weight=1,
)
# Tombstone GC runs while many deletes are on one replica only.
GC_OF_DIVERGED_REPLICAS = replace(
    HEALTHY,
    seconds=20,
    faults=("stall",),
    faults_per_s=0.5,
    gc_grace_ms=500,
    weak_share=0.5,
    keys=200,
    script_share=0.0,
    repair_interval_ms=60_000,
    get_weight=1,
    reread_share=0.0,
)
# Tombstone GC runs while a replica cannot be reached.
GC_WITH_PARTITIONS = replace(
    HEALTHY, seconds=20, faults=("isolate",), faults_per_s=0.5, gc_grace_ms=500
)
# Clients send a write again after it was deleted and the tombstone was purged.
LATE_WRITES = replace(HEALTHY, scripts=("retry_after_gc",), script_share=1.0)
LATE_WRITES_WITH_RESTARTS = replace(
    LATE_WRITES, faults=("restart_all",), faults_per_s=0.4, commit_ms=20
)
# Keys are written again while their tombstones are being purged.
WRITES_DURING_GC = replace(
    HEALTHY,
    script_share=0.0,
    keys=200,
    keys_per_call_max=10,
    groups=1,
    gc_grace_ms=500,
    read_ms=20,
    commit_ms=20,
)
# One replica misses all writes, and the disk of another one is rolled back. Keys are read seconds
# after they were written, before anti-entropy or an earlier read has repaired them.
DISK_ROLLBACK = replace(
    HEALTHY,
    seconds=30,
    groups=16,
    faults=("disk_rollback", "drop_writes"),
    faults_per_s=4.0,
    scripts=("idle_key",),
    script_share=1.0,
    calls_per_s=150,
    reread_share=0.0,
    repair_interval_ms=60_000,
    repair_pause_ms=300,
    gc_grace_ms=6_000,
)
# The node also restarts again before it has recovered.
DISK_ROLLBACK_WITH_RESTARTS = replace(
    DISK_ROLLBACK,
    request_timeout_ms=2_000,
    faults=("disk_rollback", "disk_rollback", "restart_clock_behind", "drop_writes"),
)
# Keyspaces are dropped and created again before the old rows have been removed.
KEYSPACE_CHANGES = replace(
    HEALTHY, seconds=20, keyspace_changes_per_s=2.0, calls_per_s=30, delay_ms=2, commit_ms=1
)
# Clients are faster than the new layout, which takes long to reach the other nodes' disks.
SLOW_KEYSPACE_CHANGES = replace(KEYSPACE_CHANGES, delay_ms=25, commit_ms=20)
KEYSPACE_CHANGES_WITH_RESTARTS = replace(
    KEYSPACE_CHANGES, seconds=10, faults=("restart_all",), faults_per_s=0.5
)

# --- leaderless keyspaces whose ring changes -------------------------------------------------

# Shard groups have one replica, so no other replica hides what a move loses. The background
# throttle is off, so groups take many steps, but handoff and repair are slow to fill any gap.
RING_CHANGES = replace(
    HEALTHY,
    simulate=simulate_ring,
    replicas=1,
    groups=16,
    spares=2,
    ring_changes_per_s=0.7,
    repair_duty_cycle_percent=100,
    repair_pause_ms=200,
    repair_interval_ms=60_000,
    hint_pause_ms=2_000,
    gc_grace_ms=60_000,
    keys=100,
    script_share=0.0,
    reread_share=0.0,
    expire_weight=0,
)
# Streaming a shard group takes many pages.
RING_SLOW_STREAMING = replace(RING_CHANGES, repair_page_rows=2)
# Many writes reach only one replica of a shard group that is moving.
RING_PARTIAL_WRITES = replace(
    RING_CHANGES, corrupt_share=0.3, weak_share=0.5, keys=300, calls_per_s=200
)
# Changes are often reverted before they are complete.
RING_REVERTS = replace(
    RING_CHANGES,
    seconds=5,
    replicas=3,
    nodes=4,
    repair_duty_cycle_percent=10,
    ring_changes_per_s=1.0,
)
# A new replica streams from an old one that has missed many writes.
RING_STALE_REPLICA = replace(
    RING_CHANGES,
    replicas=3,
    nodes=4,
    faults=("drop_writes",),
    faults_per_s=4.0,
    keys=2_000,
    keys_per_call_max=10,
    weak_share=0.0,
    ring_changes_per_s=0.4,
)
# Each key is read many times between two writes, and handoff is slow. A write that stays behind
# on a former replica is therefore missed by a read before handoff delivers it.
_RING_FREQUENT_READS = replace(
    RING_CHANGES,
    keys_per_call_max=10,
    put_weight=1,
    get_weight=6,
    repair_duty_cycle_percent=20,
    repair_pause_ms=500,
)
# Writes are delayed in the network until their shard group has taken the next step.
RING_DELAYED_WRITES = replace(
    _RING_FREQUENT_READS,
    seconds=15,
    faults=("stall",),
    faults_per_s=20.0,
    request_timeout_ms=6_000,
    keys=200,
    weak_share=0.0,
    repair_duty_cycle_percent=15,
    ring_changes_per_s=0.4,
)
# A new replica misses writes after it has caught up, so only read repair can bring them there.
RING_READ_REPAIR = replace(
    _RING_FREQUENT_READS, faults=("drop_writes_to_new_replica",), faults_per_s=20.0, weak_share=0.3
)
# Weights change back and forth, so shard groups return to nodes that are still handing them off.
RING_WEIGHT_CHANGES = replace(
    RING_CHANGES,
    seconds=20,
    spares=0,
    ring_changes_per_s=4.0,
    repair_pause_ms=0,
    repair_page_rows=1,
    keys=600,
    keys_per_call_max=10,
    calls_per_s=30,
    commit_ms=20,
)
# Clients send a write again after its tombstone was purged, and a new replica receives it.
RING_LATE_WRITES = replace(
    RING_CHANGES,
    gc_grace_ms=1_500,
    scripts=("retry_after_gc",),
    script_share=1.0,
    repair_pause_ms=0,
    ring_changes_per_s=0.5,
)
# Nodes are removed while they are down, and join again with their old data directories.
RING_OLD_DIRECTORIES = replace(
    RING_CHANGES,
    seconds=40,
    nodes=4,
    replicas=3,
    groups=4,
    old_directories=True,
    spares=1,
    faults=("long_outage",),
    faults_per_s=0.15,
    ring_changes_per_s=1.5,
    repair_pause_ms=0,
    repair_interval_ms=5_000,
    hint_pause_ms=50,
    gc_grace_ms=1_500,
    calls_per_s=40,
)

# --- Raft keyspaces --------------------------------------------------------------------------

RAFT_HEALTHY = replace(
    HEALTHY, simulate=simulate_raft, groups=1, raft_tick_ms=20, raft_request_timeout_ms=200
)
# Messages are lost and nodes crash, so clients and nodes retry their requests.
RAFT_RETRIES = replace(
    RAFT_HEALTHY,
    faults=("isolate", "crash"),
    loss_share=0.1,
    response_loss_share=0.05,
    request_timeout_ms=1_000,
)
# Logs are short and snapshots have many chunks, so a follower that lags needs a snapshot.
RAFT_SNAPSHOTS = replace(
    RAFT_HEALTHY,
    faults=("isolate",),
    faults_per_s=0.5,
    loss_share=0.05,
    request_timeout_ms=1_000,
    raft_log_entries_max=10,
    raft_log_entries_kept=2,
    raft_page_rows=2,
)
# The leader is isolated again and again. Deadlines are short, so clients keep sending it reads.
RAFT_ISOLATED_LEADER = replace(
    RAFT_HEALTHY,
    seconds=20,
    faults=("isolate_leader",),
    faults_per_s=3.0,
    request_timeout_ms=100,
    raft_tick_ms=50,
    calls_per_s=300,
    offset_ms=0,
)
# The leader is isolated while forwarded writes are in flight, and their responses are lost.
RAFT_LOST_RESPONSES = replace(RAFT_ISOLATED_LEADER, seconds=10, request_timeout_ms=300, delay_ms=25)
# The leader receives nothing and steps down, but its last entries are committed by the next one.
RAFT_LEADER_STEPS_DOWN = replace(RAFT_HEALTHY, faults=("cut_leader_inbound",), faults_per_s=3.0)
# A follower loses its data directory, and has to vote while the leader is isolated.
RAFT_WIPED_VOTER = replace(
    RAFT_HEALTHY, seconds=15, faults=("wipe_and_fail_over",), request_timeout_ms=1_000
)
RAFT_RING_CHANGES = replace(
    RAFT_HEALTHY,
    simulate=simulate_raft_ring,
    spares=3,
    ring_changes_per_s=1.0,
    repair_duty_cycle_percent=100,
)
