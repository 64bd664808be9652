"""The log events of a node that are warnings. All other events are logged at level info.

docs/reference/events.md explains every event.
"""

from typing import Final

# An event is a warning if data or a guarantee is at risk, or stays at risk until an operator acts.
# A peer going down is not a warning, because every ordinary restart looks the same.
WARNINGS: Final = frozenset(
    {
        "clock_jumped",
        "clock_out_of_sync",
        "config_mismatch",
        "data_loss_detected",
        "disk_almost_full",
        "disk_full",
        "gc_fence_lowered",
        "hint_store_full",
        "key_not_repaired",
        "layout_conflict",
        "layout_rejected",
        "meta_group_rebootstrapped",
        "meta_group_redirected",
        "peer_incompatible",
        "raft_group_restarted",
        "raft_group_stopped",
        "raft_replica_diverged",
        "raft_replicas_differ",
        "raft_invalid_message",
        "raft_member_lost_state",
        "recovering",
        "under_replicated_version",
        "unknown_rows_kept",
    }
)
