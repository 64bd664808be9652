"""The knobs of one node; the shell fills them from its settings, the simulator from its seed."""

from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import NodeId


class NodeConfig(Struct, frozen=True):
    """The knobs of one node; the defaults are the product's. Times in milliseconds."""

    node_id: NodeId
    client_address: str = ""  # where clients reach this node; told to the peers
    value_bytes_max: int = limits.defaults.VALUE_BYTES_MAX
    cache_bytes_max: int = limits.defaults.CACHE_BYTES_MAX
    digest_threshold_bytes: int = (
        limits.defaults.DIGEST_THRESHOLD_BYTES
    )  # of which no digest is made
    clock_offset_ms_max: int = limits.defaults.CLOCK_OFFSET_MS_MAX
    stamp_age_ms_max: int = limits.defaults.STAMP_AGE_MS_MAX
    request_timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS
    hedge_delay_ms: int = limits.defaults.HEDGE_DELAY_MS
    heartbeat_interval_ms: int = limits.defaults.HEARTBEAT_INTERVAL_MS
    suspect_timeout_ms: int = limits.defaults.SUSPECT_TIMEOUT_MS
    gossip: bool = True
    corruption_repair_delay_ms: int = limits.defaults.CORRUPTION_REPAIR_DELAY_MS
    repair: bool = True  # replicas are compared in the background
    repair_page_rows: int = limits.repair.PAGE_ROWS_MAX  # looked at per page
    repair_recheck_ms: int = (
        limits.defaults.REPAIR_RECHECK_DELAY_MS
    )  # 0: what differs once is made equal at once
    repair_pause_ms: int = limits.defaults.REPAIR_PAUSE_MS
    repair_duty_cycle_percent: int = limits.defaults.REPAIR_DUTY_CYCLE_PERCENT
    recover_pause_ms: int = limits.defaults.RECOVERY_POLL_MS
    recover_after_ms: int = limits.defaults.RECOVERY_DELAY_MS
    downtime_ms_max: int = limits.defaults.DOWNTIME_MS_MAX
    repair_timeout_ms: int = limits.defaults.REPAIR_REQUEST_TIMEOUT_MS
    repair_sessions: int = limits.defaults.REPAIR_SESSIONS
    gc_grace_ms: int = limits.defaults.GC_GRACE_MS
    gc_interval_ms: int = limits.defaults.GC_INTERVAL_MS
    gc_pause_ms: int = limits.defaults.GC_PAUSE_MS
    hint_bytes_max: int = limits.defaults.HINT_BYTES_MAX  # per target
    hint_age_ms: int = limits.defaults.HINT_AGE_MS
    hint_pause_ms: int = limits.defaults.HINT_PAUSE_MS
    repair_interval_ms: int = limits.defaults.REPAIR_INTERVAL_MS
    merkle_checkpoint_delay_ms: int = limits.defaults.MERKLE_CHECKPOINT_DELAY_MS
    scrub_interval_ms: int = limits.defaults.SCRUB_INTERVAL_MS
    raft_tick_ms: int = limits.defaults.RAFT_TICK_MS
    raft_balance_ms: int = limits.defaults.RAFT_BALANCE_INTERVAL_MS
    raft_expiry_interval_ms: int = limits.defaults.RAFT_EXPIRY_PAUSE_MS
    raft_request_timeout_ms: int = limits.defaults.RAFT_REQUEST_TIMEOUT_MS
    raft_log_entries_max: int = limits.defaults.RAFT_LOG_ENTRIES_MAX
    raft_log_entries_kept: int = limits.defaults.RAFT_LOG_ENTRIES_KEPT
    raft_page_rows: int = limits.raft.SNAPSHOT_CHUNK_ROWS_MAX
    raft_log_bytes_max: int = limits.defaults.RAFT_LOG_BYTES_MAX

    @property
    def shared_settings(self) -> dict[str, int]:
        """Return what has to be the same on all nodes, by its name in the configuration.

        One node collects or compares for others, which refuse what their own knobs do not allow.
        """
        return {
            "gc.grace_ms": self.gc_grace_ms,
            "gc.interval_ms": self.gc_interval_ms,
            "limits.value_bytes_max": self.value_bytes_max,
            "repair.enabled": int(self.repair),
            "timing.clock_offset_ms_max": self.clock_offset_ms_max,
        }

    @property
    def repair_poll_ms(self) -> int:
        """How often to look whether something of repair is due."""
        wanted_ms = self.repair_interval_ms // limits.repair.POLLS_PER_INTERVAL
        return min(max(wanted_ms, limits.repair.POLL_MS_MIN), limits.repair.POLL_MS_MAX)
