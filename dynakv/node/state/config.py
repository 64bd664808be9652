"""The settings of one node.

The server fills them in from its configuration file, and the simulator draws them from its seed.
The constants in `dynakv/limits` that provide the defaults explain the values.
"""

from msgspec import Struct

from dynakv import limits
from dynakv.core.store.memory_budget import DEFAULT_SHARES
from dynakv.core.topology.layout import NodeId
from dynakv.core.versions import SUPPORTED_VERSIONS, VersionRange


class NodeConfig(Struct, frozen=True):
    """The settings of one node, with the production defaults."""

    node_id: NodeId
    # The address at which clients reach this node. It is sent to the peers.
    client_address: str = ""
    value_bytes_max: int = limits.defaults.VALUE_BYTES_MAX
    cache_bytes_max: int = DEFAULT_SHARES.row_cache_bytes
    # A replica may answer a read with a digest only if the value is larger than this.
    digest_threshold_bytes: int = limits.defaults.DIGEST_THRESHOLD_BYTES
    clock_offset_ms_max: int = limits.defaults.CLOCK_OFFSET_MS_MAX
    stamp_age_ms_max: int = limits.defaults.STAMP_AGE_MS_MAX
    request_timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS
    hedge_delay_ms: int = limits.defaults.HEDGE_DELAY_MS
    heartbeat_interval_ms: int = limits.defaults.HEARTBEAT_INTERVAL_MS
    suspect_timeout_ms: int = limits.defaults.SUSPECT_TIMEOUT_MS
    versions: VersionRange = SUPPORTED_VERSIONS  # Only tests change it, to act as another release.
    hide_keys: bool = False  # Do not quote keys in log events, because the log is not encrypted.
    gossip: bool = True
    repair: bool = True  # Run anti-entropy in the background.
    repair_page_rows: int = limits.repair.PAGE_ROWS_MAX  # The rows that repair examines per page.
    # A group whose Merkle trees differ is compared again after this time before it is repaired,
    # because writes in progress also cause differences. 0 repairs it immediately.
    repair_recheck_ms: int = limits.defaults.REPAIR_RECHECK_DELAY_MS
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
    hint_bytes_max: int = limits.defaults.HINT_BYTES_MAX  # For each target node.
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
    # The memory of the logs and the outgoing snapshots of all Raft groups together.
    raft_memory_bytes_max: int = DEFAULT_SHARES.raft_logs_bytes

    def quote_key(self, key: bytes) -> str:
        """Return the start of a key as text for a log event, unless keys are confidential."""
        return "(hidden)" if self.hide_keys else repr(key[: limits.repair.ALARM_KEY_BYTES_MAX])

    @property
    def shared_settings(self) -> dict[str, int]:
        """The settings that must be equal on all nodes, by their names in the configuration file.

        One node coordinates tombstone GC or repair for other nodes, and those reject requests that
        their own settings do not allow.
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
        """The interval at which the repair subsystems check whether any work is due."""
        poll_ms = self.repair_interval_ms // limits.repair.POLLS_PER_INTERVAL
        return min(max(poll_ms, limits.repair.POLL_MS_MIN), limits.repair.POLL_MS_MAX)
