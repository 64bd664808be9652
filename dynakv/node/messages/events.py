"""Which of the events that a node reports (`LogEvent`) somebody should look into.

docs/events.md says what each of them means.
"""

from typing import Final

# Data or a promise is in danger, or stays so until somebody acts. A peer that goes down is none:
# every ordinary restart looks like it.
WARNINGS: Final = frozenset(
    {
        "clock_doubted",
        "clock_jumped",
        "data_loss_detected",
        "disk_almost_full",
        "disk_full",
        "hints_have_no_room",
        "layout_refused",
        "meta_group_made_anew",
        "old_version_on_minority",
        "peer_foreign",
        "raft_group_stopped",
        "raft_member_lost_state",
        "raft_invalid_message",
        "raft_snapshot_corrupt",
        "recovering",
        "setting_differs",
    }
)
