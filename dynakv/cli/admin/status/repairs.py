"""The table of anti-entropy repair and tombstone GC in the output of `dynakv-admin status`."""

from collections.abc import Iterable
from typing import Final

from dynakv.cli.common.tables import align_columns
from dynakv.reports.repairs import RepairStatus
from dynakv.reports.text import format_duration

_HEADINGS: Final = (
    *("KEYSPACE", "PAIRS REPAIRED", "LAST FULL REPAIR", "SLOWEST REPAIR"),
    *("TOMBSTONES DUE", "GC BLOCKED BY"),
)


def format_repair_table(repairs: Iterable[RepairStatus]) -> list[str]:
    """Return the lines of the repair table, or no lines if no keyspace has several replicas."""
    rows = [_table_row(repair) for repair in repairs if repair.pairs]
    return list(align_columns([_HEADINGS, *rows], right={2, 3, 4})) if rows else []


def _table_row(repair: RepairStatus) -> tuple[str, ...]:
    missing = "none yet" if not repair.pairs_repaired else "incomplete"
    return (
        repair.keyspace,
        f"{repair.pairs_repaired} of {repair.pairs}",
        missing if repair.oldest_ms is None else f"{format_duration(repair.oldest_ms)} ago",
        "-" if repair.slowest_ms is None else format_duration(repair.slowest_ms),
        f"{repair.purgeable_tombstones:,}",
        ", ".join(repair.gc_waits_for) or "-",
    )
