"""The counters that a node reports in its status."""


class Metrics:
    """Counts of events since the start of the process. Subsystems increment them directly."""

    __slots__ = (
        "blocking_read_repairs",
        "clock_refusals",
        "failed_entries",
        "gc_groups",
        "gc_purged_records",
        "gc_rejected_writes",
        "gc_watermark_updates",
        "gets",
        "groups_compared",
        "groups_differing",
        "groups_handed_off",
        "groups_streamed",
        "hedged_reads",
        "hints_delivered",
        "hints_dropped_for_age",
        "hints_dropped_for_space",
        "hints_stored",
        "merkle_checkpoints",
        "puts",
        "raft_checks",
        "read_repairs",
        "rebuilds",
        "rebuilt_rows",
        "rejected_frames",
        "rejected_timestamps",
        "repair_bytes_in",
        "repair_bytes_out",
        "repair_keys_listed",
        "repair_records_in",
        "repair_records_out",
        "repair_rounds",
        "repairs_failed",
        "scrubbed_groups",
        "under_replicated_versions",
    )

    # Client requests.
    puts: int  # Keys that this node wrote or deleted as coordinator.
    gets: int  # Keys that this node read as coordinator.
    failed_entries: int  # Request entries that were answered with an error.
    clock_refusals: int  # Operations that were rejected because the clock was out of sync.
    hedged_reads: int  # Reads that were sent to more replicas because the first ones were slow.
    read_repairs: int  # Stale records that were repaired because a read found them.
    blocking_read_repairs: int  # Those read repairs that the client had to wait for.

    # Rejected input.
    rejected_frames: int  # Frames from non-members or with an incompatible version.
    rejected_timestamps: int  # Timestamps that were too far ahead of this node's clock.

    # Hinted handoff.
    hints_stored: int
    hints_delivered: int
    hints_dropped_for_age: int
    hints_dropped_for_space: int

    # Anti-entropy.
    repair_rounds: int  # Exchanges with a peer that have ended, successfully or not.
    groups_compared: int
    groups_differing: int
    repairs_failed: int
    repair_keys_listed: int
    repair_records_in: int
    repair_records_out: int
    repair_bytes_in: int
    repair_bytes_out: int
    under_replicated_versions: int  # Old versions that were found on too few replicas.

    # Merkle trees and scrub.
    merkle_checkpoints: int
    rebuilds: int  # Merkle trees that were rebuilt from the rows.
    rebuilt_rows: int  # Rows that rebuilds and scrubs have read.
    scrubbed_groups: int
    raft_checks: int  # Consistency checks of Raft groups that this node has completed.

    # Tombstone GC.
    gc_groups: int  # Completed GC runs of a group that this node coordinated.
    gc_purged_records: int
    gc_rejected_writes: int  # Records that the GC fence rejected.
    gc_watermark_updates: int  # Watermarks that were taken over from a peer.

    # Rebalancing.
    groups_streamed: int
    groups_handed_off: int

    def __init__(self) -> None:
        """Start all counters at zero."""
        for name in self.__slots__:
            setattr(self, name, 0)
