"""What a node counts."""


class Metrics:
    """How often what happened since the start; plain integers that the shell reads."""

    __slots__ = (
        "blocking_read_repairs",
        "clock_refusals",
        "corrupt_rows",
        "corruption_repairs",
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

    def __init__(self) -> None:
        """Begin at zero."""
        for name in self.__slots__:
            setattr(self, name, 0)

    merkle_checkpoints: int
    clock_refusals: int
    corrupt_rows: int
    failed_entries: int
    gc_rejected_writes: int
    gc_watermark_updates: int
    rejected_frames: int
    gets: int
    gc_groups: int
    groups_compared: int
    groups_differing: int
    groups_handed_off: int
    groups_streamed: int
    corruption_repairs: int
    hedged_reads: int
    hints_delivered: int
    hints_dropped_for_age: int
    hints_dropped_for_space: int
    hints_stored: int
    under_replicated_versions: int
    puts: int
    read_repairs: int
    rebuilds: int
    rebuilt_rows: int
    gc_purged_records: int
    rejected_timestamps: int
    repair_bytes_in: int
    repair_bytes_out: int
    repair_keys_listed: int
    repair_records_in: int
    repair_records_out: int
    repair_rounds: int
    repairs_failed: int
    scrubbed_groups: int
    blocking_read_repairs: int
