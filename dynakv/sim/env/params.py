"""The parameters of a simulation, and the functions that draw them from a seed.

A fixed workload on a fixed cluster soon stops finding new bugs. The seed therefore also chooses the
cluster, the workload and the kinds of fault that can occur ("swarm testing", Groce et al., ISSTA
2012). There are four `draw` functions, for leaderless and Raft keyspaces with and without ring
changes. Rates are per second of virtual time, and shares are probabilities from 0 to 1.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from random import Random
from typing import TypeVar

from dynakv.core.topology.layout import NodeId
from dynakv.node.node import NodeConfig

_Option = TypeVar("_Option")

FAULTS = (
    "halves",
    "isolate",
    "majorities_ring",
    "bridge",
    "one_way",
    "flapping",
    "clog",
    "crash",
    "crash_mid_iteration",
    "crash_all",
    "restart_all",
    "restart_clock_behind",
    "pause",
    "pause_mid_iteration",
    "long_outage",
    "clock_jump",
    "clock_offset",
    "write_error",
    "sync_error",
    "slow_disk",
    "full_disk",
    "bit_flip",
    "corrupt_new_rows",
    "corrupt_raft_groups",
    "corrupt_everything",
    "disk_rollback",
)
CORRUPTION_FAULTS = ("bit_flip", "corrupt_new_rows", "corrupt_raft_groups", "corrupt_everything")
DOWNTIME_MS_MAX = 12_000  # the maximum downtime of a node, scaled down for short simulations
SHORT_S = 60  # simulations up to this length count as short
LONG_SCALE = 5  # longer simulations multiply the downtime, GC grace and age limits by this
COMMIT_MS_MAX = 20  # upper bound for a commit or a read, unless a fault slows the disk down
SLOWDOWN_FACTORS = (5, 20, 100)  # factors by which the `slow_disk` fault multiplies latency


@dataclass(frozen=True, slots=True)
class SimParams:
    """All parameters of one simulation. Many are node settings; see `NodeConfig` for those."""

    seed: int
    seconds: int  # duration of the phase with load and faults
    # --- cluster
    nodes: int
    replicas: int  # replication factor
    groups: int
    cache_bytes_max: int
    request_timeout_ms: int
    hedge_delay_ms: int
    heartbeat_interval_ms: int
    suspect_timeout_ms: int
    hint_bytes_max: int  # per target
    hint_age_ms: int
    hint_pause_ms: int
    iteration_ms: int  # an iteration gathers input for up to this long; 0 gives each input its own
    # --- network
    delay_ms: int  # mean one-way delay of a frame
    tail_share: float  # frames that take up to 5 s
    loss_share: float
    duplicate_share: float
    corrupt_share: float  # frames in which a record fails its checksum
    overload_share: float  # frames that the receiver's admission control rejects
    reports_failures: bool  # the transport reports cut links and dead peers to the sender
    # --- disk
    commit_ms: int  # mean
    read_ms: int  # mean
    # --- clocks
    offset_ms: int  # largest offset of a wall clock, apart from jumps
    drift_ppm: int
    # --- faults
    faults: tuple[str, ...]
    faults_per_s: float
    # --- workload
    calls_per_s: int
    keys: int
    keys_per_call_max: int
    value_bytes_max: int
    response_loss_share: float  # responses that never reach the client
    script_share: float  # arrivals that start an edge-case script (`sim/workloads/edge_cases.py`)
    reread_share: float  # successful operations whose keys are read again at once
    short_deadline_share: float  # requests with a timeout that is shorter than the default
    weak_share: float  # operations whose consistency level may be below quorum
    put_weight: int
    get_weight: int
    expire_weight: int
    list_weight: int
    # --- tombstone GC
    gc_grace_ms: int
    stamp_age_ms: int  # nodes reject client-chosen stamps that are older than this
    gc_interval_ms: int
    gc_pause_ms: int
    # --- repair
    repair_interval_ms: int
    repair_pause_ms: int
    merkle_checkpoint_delay_ms: int
    scrub_interval_ms: int
    keyspace_changes_per_s: float  # keyspaces created, altered or dropped per second
    user_changes_per_s: float = 0.0  # users created or dropped per second
    # --- Raft keyspaces (`draw_raft`)
    raft_tick_ms: int = 100
    raft_request_timeout_ms: int = 1_000
    raft_log_entries_max: int = 4_096
    raft_log_entries_kept: int = 1_024
    raft_log_bytes_max: int = 16 << 20
    raft_page_rows: int = 256
    watch_share: float = 0.0  # operations on the keys that clients watch while they are absent
    # --- repair sessions, digest reads and edge-case scripts
    repair_page_rows: int = 1_024
    repair_duty_cycle_percent: int = 100
    repair_recheck_ms: int = 1_000
    digest_threshold_bytes: int = 8 << 10  # larger values are read once, and compared by digest
    # names of the edge-case scripts to run; empty means all default ones
    scripts: tuple[str, ...] = ()
    # --- ring changes (`draw_ring`)
    spares: int = 0  # machines that are not members at the start
    ring_changes_per_s: float = 0.0
    old_directories: bool = False  # a node that was removed while down rejoins with its old data

    @property
    def outage_ms(self) -> int:
        """The base duration of the `long_outage` fault, which lasts 0.5, 1 or 3 times as long."""
        return DOWNTIME_MS_MAX * _scale(self.seconds)

    @property
    def downtime_ms_max(self) -> int:
        """The downtime after which a node must recover its data from other replicas.

        If the simulation corrupts rows, this is longer than any outage. Otherwise one key could be
        lost on two replicas at once, one recovering and one corrupt, which DynaKV does not promise
        to survive.
        """
        corrupts = any(fault in self.faults for fault in CORRUPTION_FAULTS)
        return 10 * self.outage_ms if corrupts else self.outage_ms

    @property
    def clock_error_ms(self) -> int:
        """The largest difference between true time and a wall clock that counts as in sync."""
        return self.offset_ms + self.seconds * 1000 * self.drift_ppm // 1_000_000 + 20

    @property
    def recover_after_ms(self) -> int:
        """The time after a node's start during which repairs do not yet restore its lost data.

        Writes that the node acknowledged before the loss may still be on their way to the other
        replicas, so an earlier repair could miss them.
        """
        return self.request_timeout_ms + 500

    def config(self, name: str) -> NodeConfig:
        """Return the configuration of the node with the given name."""
        return NodeConfig(
            node_id=NodeId(name),
            cache_bytes_max=self.cache_bytes_max,
            digest_threshold_bytes=self.digest_threshold_bytes,
            request_timeout_ms=self.request_timeout_ms,
            hedge_delay_ms=self.hedge_delay_ms,
            heartbeat_interval_ms=self.heartbeat_interval_ms,
            suspect_timeout_ms=self.suspect_timeout_ms,
            downtime_ms_max=self.downtime_ms_max,
            recover_after_ms=self.recover_after_ms,
            hint_bytes_max=self.hint_bytes_max,
            hint_age_ms=self.hint_age_ms,
            hint_pause_ms=self.hint_pause_ms,
            gc_grace_ms=self.gc_grace_ms,
            stamp_age_ms_max=self.stamp_age_ms,
            gc_interval_ms=self.gc_interval_ms,
            gc_pause_ms=self.gc_pause_ms,
            repair_page_rows=self.repair_page_rows,
            repair_recheck_ms=self.repair_recheck_ms,
            repair_interval_ms=self.repair_interval_ms,
            repair_pause_ms=self.repair_pause_ms,
            repair_duty_cycle_percent=self.repair_duty_cycle_percent,
            repair_timeout_ms=self.request_timeout_ms,
            merkle_checkpoint_delay_ms=self.merkle_checkpoint_delay_ms,
            scrub_interval_ms=self.scrub_interval_ms,
            raft_tick_ms=self.raft_tick_ms,
            raft_request_timeout_ms=self.raft_request_timeout_ms,
            raft_log_entries_max=self.raft_log_entries_max,
            raft_log_entries_kept=self.raft_log_entries_kept,
            raft_log_bytes_max=self.raft_log_bytes_max,
            raft_page_rows=self.raft_page_rows,
        )

    def lines(self) -> list[str]:
        """Format the parameters for printing, one per line."""
        return [f"  {field.name} = {getattr(self, field.name)}" for field in fields(self)]


def random_stream(seed: int, name: str) -> Random:
    """Return the random number generator of the parameter or component with the given name.

    The generator depends only on the seed and the name. Adding a parameter, or drawing more numbers
    in one component, therefore does not change the numbers that any other one gets.
    """
    # Random hashes a string with SHA-512, so the result does not depend on PYTHONHASHSEED.
    return Random(f"{seed}/{name}")  # noqa: S311 - must be reproducible, and is not a secret


def choose(seed: int, name: str, options: Sequence[_Option]) -> _Option:
    """Choose a value for the named parameter. An option that is listed twice is twice as likely."""
    return random_stream(seed, name).choice(options)


def chance(seed: int, name: str, probability: float) -> bool:
    """Choose a value for the named boolean parameter, which is true with the given probability."""
    return random_stream(seed, name).random() < probability


def draw(seed: int, seconds: int, nodes: int | None = None) -> SimParams:
    """Draw the parameters of a leaderless simulation.

    Args:
        seed: The seed from which all parameters are derived.
        seconds: Virtual duration of the phase with load and faults.
        nodes: Size of the cluster. Default: drawn from the seed.
    """
    if nodes is None:
        nodes = choose(seed, "nodes", (1, 3, 3, 3, 3, 4, 5, 5, 5, 7))
    scale = _scale(seconds)
    return SimParams(
        seed=seed,
        seconds=seconds,
        nodes=nodes,
        replicas=choose(seed, "replicas", (3, 3, 3, 3, 5, 2)),
        groups=choose(seed, "groups", (4, 16, 64)),
        cache_bytes_max=choose(seed, "cache_bytes_max", (0, 8_000, 20_000, 1 << 20)),
        request_timeout_ms=choose(seed, "request_timeout_ms", (500, 1_000, 2_000)),
        hedge_delay_ms=choose(seed, "hedge_delay_ms", (5, 20, 50, 200)),
        heartbeat_interval_ms=choose(seed, "heartbeat_interval_ms", (300, 1_000)),
        suspect_timeout_ms=choose(seed, "suspect_timeout_ms", (1_500, 5_000)),
        iteration_ms=choose(seed, "iteration_ms", (0, 0, 4, 15)),
        delay_ms=choose(seed, "delay_ms", (2, 5, 10, 25)),
        tail_share=choose(seed, "tail_share", (0.0, 0.001, 0.01)),
        loss_share=choose(seed, "loss_share", (0.0, 0.0, 0.01, 0.05, 0.15)),
        duplicate_share=choose(seed, "duplicate_share", (0.0, 0.01, 0.05)),
        corrupt_share=choose(seed, "corrupt_share", (0.0, 0.0, 0.01)),
        overload_share=choose(seed, "overload_share", (0.0, 0.0, 0.005)),
        reports_failures=chance(seed, "reports_failures", 0.6),
        commit_ms=choose(seed, "commit_ms", (1, 2, 5)),
        read_ms=choose(seed, "read_ms", (1, 1, 5, 20)),
        offset_ms=choose(seed, "offset_ms", (0, 10, 50, 100, 200)),
        drift_ppm=choose(seed, "drift_ppm", (0, 100, 500)),
        faults=_draw_faults(seed),
        faults_per_s=choose(seed, "faults_per_s", (0.3, 0.5, 1.0)),
        calls_per_s=choose(seed, "calls_per_s", (100, 120, 150)),
        keys=choose(seed, "keys", (3, 10, 40, 200)),
        keys_per_call_max=choose(seed, "keys_per_call_max", (1, 3, 10)),
        value_bytes_max=choose(seed, "value_bytes_max", (20, 100, 2_000)),
        response_loss_share=choose(seed, "response_loss_share", (0.0, 0.01, 0.05)),
        script_share=choose(seed, "script_share", (0.1, 0.2, 0.3)),
        reread_share=choose(seed, "reread_share", (0.1, 0.4)),
        short_deadline_share=choose(seed, "short_deadline_share", (0.0, 0.1)),
        weak_share=choose(seed, "weak_share", (0.0, 0.1, 0.3)),
        put_weight=choose(seed, "put_weight", (2, 5)),
        get_weight=choose(seed, "get_weight", (2, 5)),
        expire_weight=choose(seed, "expire_weight", (0, 1, 2)),
        list_weight=choose(seed, "list_weight", (0, 0, 1)),
        hint_bytes_max=choose(seed, "hint_bytes_max", (2_000, 20_000, 1 << 30)),
        hint_age_ms=scale * choose(seed, "hint_age_ms", (1_000, 6_000, 20_000)),
        hint_pause_ms=choose(seed, "hint_pause_ms", (10, 50, 300)),
        gc_grace_ms=scale * choose(seed, "gc_grace_ms", (1_500, 3_000, 6_000)),
        stamp_age_ms=scale * choose(seed, "stamp_age_ms", (1_000, 60_000)),
        gc_interval_ms=choose(seed, "gc_interval_ms", (500, 2_000)),
        gc_pause_ms=choose(seed, "gc_pause_ms", (0, 0, 10)),
        repair_interval_ms=choose(seed, "repair_interval_ms", (2_000, 5_000, 10_000)),
        repair_pause_ms=choose(seed, "repair_pause_ms", (0, 10, 50)),
        merkle_checkpoint_delay_ms=choose(seed, "merkle_checkpoint_delay_ms", (100, 500, 3_000)),
        scrub_interval_ms=choose(seed, "scrub_interval_ms", (5_000, 8_000)),
        keyspace_changes_per_s=choose(seed, "keyspace_changes_per_s", (0.0, 0.5, 1.0, 2.0)),
        user_changes_per_s=choose(seed, "user_changes_per_s", (0.0, 0.0, 0.5, 2.0)),
        repair_page_rows=choose(seed, "repair_page_rows", (8, 1_024, 1_024)),
        repair_duty_cycle_percent=choose(seed, "repair_duty_cycle_percent", (10, 10, 10, 100)),
        repair_recheck_ms=choose(seed, "repair_recheck_ms", (0, 100, 1_000)),
        digest_threshold_bytes=choose(seed, "digest_threshold_bytes", (0, 30, 8 << 10)),
    )


def _draw_faults(seed: int) -> tuple[str, ...]:
    """Choose the kinds of fault that can occur in a simulation."""
    faults = [fault for fault in FAULTS if chance(seed, f"faults/{fault}", 0.6)]
    # No node exceeds the maximum downtime in a simulation that corrupts rows. Half of all
    # simulations therefore corrupt nothing, so that long outages are tested often enough.
    if chance(seed, "no_corruption", 0.5):
        faults = [fault for fault in faults if fault not in CORRUPTION_FAULTS]
    return tuple(faults)


def _scale(seconds: int) -> int:
    return 1 if seconds <= SHORT_S else LONG_SCALE


# The fault budget of these faults covers only leaderless groups. A Raft member loses its state
# through `wipe`, `corrupt_raft_groups` and `corrupt_everything` instead, one member at a time.
FAULTS_EXCLUDED_IN_RAFT = ("bit_flip", "corrupt_new_rows", "long_outage", "disk_rollback")


def draw_raft(seed: int, seconds: int, nodes: int | None = None) -> SimParams:
    """Draw the parameters of a Raft simulation from the seed. See `draw` for the arguments."""
    if nodes is None:
        nodes = choose(seed, "raft/nodes", (1, 3, 3, 3, 3, 4, 5, 5))
    params = draw(seed, seconds, nodes)
    faults = tuple(fault for fault in params.faults if fault not in FAULTS_EXCLUDED_IN_RAFT)
    if chance(seed, "faults/wipe", 0.6):
        faults = (*faults, "wipe")
    entries_max = choose(seed, "raft_log_entries_max", (10, 60, 4_096))
    return replace(
        params,
        replicas=choose(seed, "raft/replicas", (3, 3, 3, 5)),
        groups=choose(seed, "raft/groups", (1, 2)),
        faults=faults,
        corrupt_share=0.0,
        raft_tick_ms=choose(seed, "raft_tick_ms", (20, 50, 100)),
        raft_request_timeout_ms=choose(seed, "raft_request_timeout_ms", (200, 500, 1_000)),
        raft_log_entries_max=entries_max,
        raft_log_entries_kept=entries_max // choose(seed, "raft_log_entries_kept", (2, 4)),
        raft_log_bytes_max=choose(seed, "raft_log_bytes_max", (2_000, 16 << 20, 16 << 20)),
        watch_share=choose(seed, "watch_share", (0.0, 0.0, 0.4)),
    )


SPARES = 3
# While a shard group with two replicas moves, one disk briefly holds the only copy of some writes
# (docs/operations/ring.md). Any fault that loses data would exceed the fault budget there.
DATA_LOSS_FAULTS = (*CORRUPTION_FAULTS, "disk_rollback")


def draw_ring(seed: int, seconds: int, nodes: int | None = None) -> SimParams:
    """Draw the parameters of a leaderless simulation in which nodes join and leave."""
    if nodes is None:
        nodes = choose(seed, "ring/nodes", (1, 3, 3, 3, 4, 5))
    params = draw(seed, seconds, nodes)
    # A cluster that grows from one node passes through two replicas.
    has_two_replicas = params.replicas == 2 or nodes < 3
    return replace(
        params,
        faults=tuple(f for f in params.faults if not (has_two_replicas and f in DATA_LOSS_FAULTS)),
        groups=choose(seed, "ring/groups", (4, 16, 16, 64)),
        # Ring changes make a simulation more expensive, so it gets a lower request rate.
        calls_per_s=choose(seed, "ring/calls_per_s", (30, 50, 80)),
        keys_per_call_max=choose(seed, "ring/keys_per_call_max", (1, 3)),
        spares=SPARES,
        ring_changes_per_s=choose(seed, "ring_changes_per_s", (0.2, 0.5, 1.0)),
    )


def draw_raft_ring(seed: int, seconds: int, nodes: int | None = None) -> SimParams:
    """Draw the parameters of a Raft simulation in which nodes join and leave."""
    return replace(
        draw_raft(seed, seconds, nodes),
        spares=SPARES,
        ring_changes_per_s=choose(seed, "raft/ring_changes_per_s", (0.1, 0.2, 0.5)),
    )
