"""The table of keyspaces in `dynakv-admin status`: key counts, repair and tombstone GC."""

from collections.abc import Mapping
from typing import Final

from dynakv.cli.admin.status.key_counts import KeyCount
from dynakv.cli.common.tables import align_columns
from dynakv.reports.cluster import ClusterStatus
from dynakv.reports.repairs import RepairStatus
from dynakv.reports.text import format_duration

_HEADINGS: Final = (
    *("KEYSPACE", "KEYS", "PAIRS REPAIRED", "LAST FULL REPAIR", "SLOWEST REPAIR"),
    *("TOMBSTONES DUE", "GC BLOCKED BY"),
)
_COUNT_FORMATS: Final = {"exact": "{:,}", "estimate": "~{:,}", "lower_bound": "{:,}+"}


def format_keyspace_table(status: ClusterStatus, counts: Mapping[str, KeyCount]) -> list[str]:
    """Return the lines of the table, or no lines if no keyspace is known."""
    repairs = {repair.keyspace: repair for repair in status.repairs if repair.pairs}
    rows = [
        (name, _format_count(counts.get(name)), *_repair_cells(repairs.get(name)))
        for name in (keyspace.keyspace for keyspace in status.keyspaces)
    ]
    return list(align_columns([_HEADINGS, *rows], right={1, 3, 4, 5})) if rows else []


def _format_count(count: KeyCount | None) -> str:
    if count is None:
        return "?"
    return _COUNT_FORMATS[count.accuracy].format(count.keys)


def _repair_cells(repair: RepairStatus | None) -> tuple[str, ...]:
    if repair is None:  # It is a Raft keyspace, or has only one replica.
        return ("-",) * 5
    missing = "none yet" if not repair.pairs_repaired else "incomplete"
    return (
        f"{repair.pairs_repaired} of {repair.pairs}",
        missing if repair.oldest_ms is None else f"{format_duration(repair.oldest_ms)} ago",
        "-" if repair.slowest_ms is None else format_duration(repair.slowest_ms),
        f"{repair.purgeable_tombstones:,}",
        ", ".join(repair.gc_waits_for) or "-",
    )
