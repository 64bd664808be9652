"""The statistics that members publish through gossip, for `dynakv-admin ring` and `status`."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import ring_pb2

STATS_HEADINGS: Final = ("EPOCH", "REQ/S", "DATA", "FREE", "AGE")


class MemberStats(Struct, frozen=True):
    """A member's layout epoch, load and disk space. `age_ms` is the age of these values."""

    age_ms: int
    epoch: int
    requests_per_s: int
    disk_used_bytes: int
    disk_free_bytes: int
    disk_total_bytes: int


def newest_stats(views: Iterable[ring_pb2.Member]) -> MemberStats | None:
    """Return the newest statistics in some nodes' views of one member, or None if none has any."""
    known = [
        MemberStats(*(getattr(view.stats, field) for field in MemberStats.__struct_fields__))
        for view in views
        if view.HasField("stats")
    ]
    return min(known, key=lambda stats: stats.age_ms, default=None)


def format_stats_cells(stats: MemberStats | None) -> list[str]:
    """Return one table cell for each of `STATS_HEADINGS`."""
    if stats is None:
        return ["?"] * len(STATS_HEADINGS)
    return [
        str(stats.epoch),
        f"{stats.requests_per_s:,}",
        format_size(stats.disk_used_bytes),
        format_size(stats.disk_free_bytes),
        format_duration(stats.age_ms),
    ]


def describe_stats(stats: MemberStats) -> str:
    """Describe the statistics in a phrase to be printed after the member's ID."""
    epoch, rate, used, free, age = format_stats_cells(stats)
    return (
        f"reported through gossip {age} ago: layout epoch {epoch}, {rate} requests/s,"
        f" {used} of data, {free} free"
    )
