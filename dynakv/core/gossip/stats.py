"""The statistics that members publish through gossip: layout epoch, load and disk space.

Statistics change all the time, so they are not rumors. They never cause a message and never change
a refutation counter. Instead, each ping and ack carries the sender's own statistics and those of a
few other members, which take turns. A push-pull carries those of all members.

Only a member itself numbers its statistics, and the higher sequence number wins. As with
Cassandra's gossip generation, a process starts numbering at its start time, so its statistics
replace those of earlier processes. If that time was too low, the member receives its own earlier
statistics from a peer, and continues above their number.

Ages are relative, so they do not depend on synchronized clocks. Each node adds the time for which
it has stored the statistics. The time in transit is not counted.
"""

from collections.abc import Container, Iterable
from itertools import islice

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.suspicion import COUNTER_MAX


class NodeStats(Struct, frozen=True, array_like=True, gc=False):
    """One measurement that a node has made of itself. All values are unsigned 64-bit integers."""

    epoch: int = 0  # The version of the layout that the node has applied.
    requests_per_s: int = 0  # The keys that it reads or writes as a coordinator, per second.
    disk_used_bytes: int = 0  # The size of its database files.
    disk_free_bytes: int = 0  # The available space of their file system.
    disk_total_bytes: int = 0  # The size of that file system.


class StatsReport(Struct, frozen=True, array_like=True, gc=False):
    """The statistics of one member, as gossip messages carry them."""

    node_id: str
    sequence: int  # A higher number is newer.
    age_ms: int  # The time since the member measured them.
    stats: NodeStats


class _Entry(Struct, frozen=True, gc=False):
    sequence: int
    measured_ms: int  # On this node's monotonic clock.
    stats: NodeStats


class StatsTable:
    """The newest known statistics of each member. All times are monotonic milliseconds."""

    __slots__ = ("_entries", "_node_id", "_sequence")

    def __init__(self, node_id: str, start_sequence: int) -> None:
        """Create an empty table. This node's statistics are numbered above `start_sequence`."""
        self._node_id = node_id
        self._sequence = start_sequence  # The highest number that this node is known to have used.
        self._entries: dict[str, _Entry] = {}  # In the order in which `take` relays them.

    def publish(self, stats: NodeStats, now_ms: int) -> None:
        """Replace this node's own statistics with a new measurement."""
        self._sequence = min(self._sequence + 1, COUNTER_MAX)
        self._entries[self._node_id] = _Entry(self._sequence, now_ms, stats)

    def merge(self, reports: Iterable[StatsReport], peers: Container[str], now_ms: int) -> None:
        """Store the received reports that are about one of `peers` and newer than the known one."""
        for report in reports:
            known = self._entries.get(report.node_id)
            if report.node_id == self._node_id:
                self._sequence = max(self._sequence, report.sequence)
            elif report.node_id in peers and (known is None or report.sequence > known.sequence):
                measured_ms = now_ms - report.age_ms
                self._entries[report.node_id] = _Entry(report.sequence, measured_ms, report.stats)

    def remove(self, node_id: str) -> None:
        """Discard the statistics of a node that is no longer a member."""
        self._entries.pop(node_id, None)

    def reports(self, now_ms: int) -> tuple[StatsReport, ...]:
        """Return a report for every member whose statistics are known, including this node."""
        return tuple(self._report(node_id, now_ms) for node_id in self._entries)

    def take(self, now_ms: int) -> tuple[StatsReport, ...]:
        """Select the reports for a ping or an ack: this node's, and those relayed longest ago."""
        others = (node_id for node_id in self._entries if node_id != self._node_id)
        relayed = list(islice(others, limits.membership.STATS_REPORTS_MAX - 1))
        for node_id in relayed:
            self._entries[node_id] = self._entries.pop(node_id)
        own = [self._node_id] if self._node_id in self._entries else []
        return tuple(self._report(node_id, now_ms) for node_id in own + relayed)

    def _report(self, node_id: str, now_ms: int) -> StatsReport:
        entry = self._entries[node_id]
        age_ms = min(now_ms - entry.measured_ms, limits.membership.STATS_AGE_MS_MAX)
        return StatsReport(node_id, entry.sequence, max(0, age_ms), entry.stats)
