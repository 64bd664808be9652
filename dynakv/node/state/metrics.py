"""What a node counts."""


class Counters:
    """How often what happened since the start; plain integers that the shell reads."""

    __slots__ = (
        "clean_marks",
        "clock_refusals",
        "damaged_rows",
        "failed_entries",
        "fenced_records",
        "floors_adopted",
        "foreign_frames",
        "gets",
        "groups_collected",
        "groups_compared",
        "groups_differing",
        "groups_left",
        "groups_settled",
        "heals_tried",
        "hedged_reads",
        "hints_delivered",
        "hints_dropped_for_age",
        "hints_dropped_for_space",
        "hints_kept",
        "old_minorities",
        "puts",
        "read_repairs",
        "rebuilds",
        "rebuilt_rows",
        "records_dropped",
        "refused_stamps",
        "repair_bytes_in",
        "repair_bytes_out",
        "repair_keys_listed",
        "repair_records_in",
        "repair_records_out",
        "repair_rounds",
        "repairs_failed",
        "scrubbed_groups",
        "write_backs",
    )

    def __init__(self) -> None:
        """Begin at zero."""
        for name in self.__slots__:
            setattr(self, name, 0)

    clean_marks: int
    clock_refusals: int
    damaged_rows: int
    failed_entries: int
    fenced_records: int
    floors_adopted: int
    foreign_frames: int
    gets: int
    groups_collected: int
    groups_compared: int
    groups_differing: int
    groups_left: int
    groups_settled: int
    heals_tried: int
    hedged_reads: int
    hints_delivered: int
    hints_dropped_for_age: int
    hints_dropped_for_space: int
    hints_kept: int
    old_minorities: int
    puts: int
    read_repairs: int
    rebuilds: int
    rebuilt_rows: int
    records_dropped: int
    refused_stamps: int
    repair_bytes_in: int
    repair_bytes_out: int
    repair_keys_listed: int
    repair_records_in: int
    repair_records_out: int
    repair_rounds: int
    repairs_failed: int
    scrubbed_groups: int
    write_backs: int
