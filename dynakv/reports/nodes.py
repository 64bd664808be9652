"""The status and the problems of each node, for `dynakv-admin status`.

A node's statistics come from the node itself. Its clock offset is the median of the offsets that
the other nodes have measured. Its gossiped statistics are the newest that any node has, so they are
also known for a node that does not respond.
"""

from collections.abc import Iterator
from statistics import median_high, median_low, mode
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.reports.outage import format_percent
from dynakv.reports.replies import ClusterReplies, NodeReply
from dynakv.reports.ring import GOSSIP_STATES
from dynakv.reports.stats import MemberStats, describe_stats, newest_stats
from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import ring_pb2
from dynakv.v1.node_status_pb2 import (
    ConnectionStatus,
    ExchangeStatus,
    GetNodeStatusResponse,
    MemoryStatus,
    RequestLoad,
    TlsStatus,
)


class PendingHints(Struct, frozen=True):
    """The hints that a node stores for another node that has missed writes."""

    node: str  # The target of the hints.
    rows: int
    bytes: int
    # An upper bound on the hints' age. It can be unknown after a restart.
    age_ms: int | None = None


class RepairExchange(Struct, frozen=True):
    """The last completed anti-entropy repair of one keyspace that a node started with one peer."""

    keyspace: str
    node: str  # The peer.
    age_ms: int  # The time since the exchange ended.
    duration_ms: int


class NodeReport(Struct, frozen=True):
    """The status of one node. A field is None if its value is unknown."""

    node: str
    state: str  # "up" if the node responded, else "down".
    address: str  # The client address. Empty if no node has learned it yet.
    zone: str
    error: str  # The reason why a response is missing.
    problems: list[str]
    problem_kinds: list[str] = []  # The stable names of the problems that the node itself reports.
    advertised: dict[str, str] = {}  # The address that others should dial, by listener.
    latency_ms: float | None = None
    rows_written: int | None = None
    database_bytes: int | None = None
    wal_bytes: int | None = None
    disk_free_share: float | None = None
    clock_offset_ms: int | None = None  # The median of the other nodes' measurements.
    clock_in_sync: bool | None = None
    clock_jumps: int | None = None
    # Free space is below the reserve, so the node accepts only deletes or no writes.
    disk_full: bool = False
    recovering_groups: int = 0  # Leaderless shard groups for which the node serves no reads yet.
    pending_client_keys: int | None = None
    pending_peer_keys: int | None = None
    # The request rates and latencies of the last few seconds, with the fields of `RequestLoad`.
    load: dict[str, float] | None = None
    # The use of the connection limits and memory budgets, with the fields of `ConnectionStatus`.
    client_connections: dict[str, int] = {}
    peer_connections: dict[str, int] = {}
    tls: dict[str, int] | None = None  # The fields of `TlsStatus`. Also None without TLS.
    cache_hit_share: float | None = None  # Also None before the first lookup.
    memory: dict[str, int] = {}  # The RSS and its parts, with the fields of `MemoryStatus`.
    uptime_ms: int | None = None
    starts: int | None = None
    incarnation: str = ""
    commit_sequence: int | None = None
    version: str = ""
    cluster_version: int = 0  # The protocol version that the node uses, or 0 if it is not known.
    newest_protocol_version: int = 0  # The newest one that its release supports.
    layout_digest: str = ""
    counters: dict[str, int] = {}
    hints: list[PendingHints] = []  # The hints that it stores for other nodes.
    # Tombstone GC of the shard groups that this node coordinates: the purgeable records by
    # keyspace, and the number of blocked groups by blocking node.
    tombstones_waiting: dict[str, int] = {}
    gc_waits_for: dict[str, int] = {}
    exchanges: list[RepairExchange] = []
    tree_drifts: int | None = None  # The number of times that a Merkle tree did not match the rows.
    # For a node that is down, the time since any node heard from it.
    downtime_ms: int | None = None
    downtime_ms_max: int | None = None  # A node that is down for longer must rebuild its data.
    # Its gossip state on each other node, unless all report it as alive.
    gossip: dict[str, str] = {}
    stats: MemberStats | None = None  # The newest statistics that it has published through gossip.

    @property
    def notes(self) -> list[str]:
        """Remarks about the node that do not affect the cluster's health.

        Each is a phrase such as "has been down for 2 h", to be printed after the node's ID.
        """
        notes = []
        if dropped_hints := self.counters.get("hints_dropped_for_space", 0):
            notes.append(
                f"has dropped hints for lack of space since it started: {dropped_hints:,}"
                " (anti-entropy repair will deliver these writes)"
            )
        if self.downtime_ms is not None and self.downtime_ms_max:
            downtime = format_duration(self.downtime_ms)
            downtime_max = format_duration(self.downtime_ms_max).removesuffix("00h")
            notes.append(
                f"has been down for {downtime}; if it stays down for more than {downtime_max},"
                " it must rebuild its data"
            )
        if self.tree_drifts:
            notes.append(
                "has found Merkle trees that did not match its rows since it started:"
                f" {self.tree_drifts:,}"
            )
        if under_replicated := self.counters.get("under_replicated_versions", 0):
            notes.append(
                f"has found {under_replicated:,} under-replicated versions since it started. They"
                " are older than the maximum downtime but on fewer replicas than a write quorum,"
                " so they were never acknowledged or other replicas lost them"
            )
        if self.gossip:
            states = ", ".join(
                f"{state} according to {node}" for node, state in self.gossip.items()
            )
            notes.append(f"is {states} (gossip)")
        if self.state == "down" and self.stats is not None:
            notes.append(describe_stats(self.stats))
        if self.gc_waits_for:
            waiting = sum(self.tombstones_waiting.values())
            blockers = ", ".join(self.gc_waits_for)
            notes.append(f"cannot purge {waiting:,} deleted or expired records without {blockers}")
        return [*notes, *map(_describe_hints, self.hints)]


def build_node_reports(
    cluster: ClusterReplies, layout: ring_pb2.GetRingStateResponse
) -> list[NodeReport]:
    """Return a report for each member of the cluster, whether it has responded or not."""
    replies = _replies_by_node(cluster)
    addresses: dict[str, str] = {}
    for reply in replies.values():
        for member in reply.state.members if reply.state is not None else ():
            addresses[member.node_id] = addresses.get(member.node_id) or member.client_address
    return [
        _build_report(member, addresses.get(member.node_id, ""), cluster, replies, layout)
        for member in layout.members
    ]


def _replies_by_node(cluster: ClusterReplies) -> dict[str, NodeReply]:
    """Index the replies by node ID. If a node has two addresses, prefer the reply with a status."""
    replies: dict[str, NodeReply] = {}
    for reply in cluster.replies.values():
        if reply.state is None:
            continue
        name = reply.state.answered_by
        if name not in replies or replies[name].status is None:
            replies[name] = reply
    return replies


def _build_report(
    member: ring_pb2.Member,
    address: str,
    cluster: ClusterReplies,
    replies: dict[str, NodeReply],
    layout: ring_pb2.GetRingStateResponse,
) -> NodeReport:
    name = member.node_id
    reply = replies.get(name)
    states = [other.state for other in replies.values() if other.state is not None]
    stats = newest_stats(m for state in states for m in state.members if m.node_id == name)
    if reply is None or reply.state is None:
        failed_reply = cluster.replies.get(address) if address else None
        error = failed_reply.error if failed_reply else "no node knows its client address"
        if failed_reply and failed_reply.state is not None:
            error = (
                f"its address leads to node {failed_reply.state.answered_by}; start it with an"
                " --advertise-client address that leads to it, or add one to --endpoints"
            )
        downtime_ms, downtime_ms_max = _downtime(name, replies)
        return NodeReport(
            name,
            "down",
            address,
            member.zone,
            error,
            [],
            downtime_ms=downtime_ms,
            downtime_ms_max=downtime_ms_max,
            gossip=_gossip_states(name, replies),
            stats=stats,
        )
    problems = list(_find_problems(name, reply, replies, layout))
    digest = f"{reply.state.digest:016x}"
    # If only GetNodeStatus failed, the node is up but its statistics are unknown.
    report = NodeReport(
        name,
        "up",
        address,
        member.zone,
        reply.error,
        problems,
        layout_digest=digest,
        gossip=_gossip_states(name, replies),
        stats=stats,
    )
    if reply.status is None:
        return report
    return _add_statistics(report, reply.status, reply.probe_ms, replies)


def _add_statistics(
    report: NodeReport,
    status: GetNodeStatusResponse,
    latency_ms: float | None,
    replies: dict[str, NodeReply],
) -> NodeReport:
    lookups = status.cache.hits + status.cache.misses
    store = status.store if status.HasField("store") else None
    return replace(
        report,
        problem_kinds=_problem_kinds(status),
        advertised=dict(sorted(status.advertised.items())),
        latency_ms=None if latency_ms is None else round(latency_ms, 2),
        rows_written=store.rows_written if store else None,
        database_bytes=store.database_bytes if store else None,
        wal_bytes=store.wal_bytes if store else None,
        disk_free_share=round(store.disk_free_share, 4) if store else None,
        disk_full=status.disk_full,
        recovering_groups=status.recovering_groups,
        clock_offset_ms=_clock_offset_ms(report.node, replies),
        clock_in_sync=status.clock.in_sync,
        clock_jumps=status.clock.jumps,
        pending_client_keys=status.load.client_keys,
        pending_peer_keys=status.load.peer_keys,
        load=_fields_by_name(status.load.requests),
        client_connections=_fields_by_name(status.load.clients),
        peer_connections=_fields_by_name(status.load.peers),
        tls=_fields_by_name(status.tls) if status.HasField("tls") else None,
        cache_hit_share=round(status.cache.hits / lookups, 4) if lookups else None,
        memory=_fields_by_name(status.memory),
        uptime_ms=status.uptime_ms,
        starts=status.starts,
        incarnation=f"{status.incarnation:016x}",
        commit_sequence=status.commit_sequence,
        version=status.version,
        cluster_version=status.cluster_version,
        newest_protocol_version=status.newest_protocol_version,
        counters=dict(sorted(status.counters.items())),
        hints=[
            PendingHints(h.node_id, h.rows, h.bytes, h.age_ms if h.HasField("age_ms") else None)
            for h in status.hints
        ],
        exchanges=list(map(_decode_exchange, status.exchanges)),
        tree_drifts=status.tree_drifts,
        downtime_ms_max=status.downtime_ms_max or None,
        tombstones_waiting=dict(sorted(status.gc.tombstones_waiting.items())),
        # This reflects the node's last GC attempt. A blocking node that responds now has come back
        # since then, and still blocks GC only if its disk is full.
        gc_waits_for={
            blocker: groups
            for blocker, groups in sorted(status.gc.waits_for.items())
            if blocker not in replies or _has_full_disk(replies[blocker])
        },
    )


def _decode_exchange(status: ExchangeStatus) -> RepairExchange:
    return RepairExchange(status.keyspace, status.node_id, status.age_ms, status.duration_ms)


def _has_full_disk(reply: NodeReply) -> bool:
    return reply.status is not None and reply.status.disk_full


def _describe_hints(hints: PendingHints) -> str:
    count = f"{hints.rows:,} {'hint' if hints.rows == 1 else 'hints'}"
    age = f", up to {format_duration(hints.age_ms)} old" if hints.age_ms is not None else ""
    return f"stores {count} for {hints.node} ({format_size(hints.bytes)}{age})"


def _gossip_states(name: str, replies: dict[str, NodeReply]) -> dict[str, str]:
    """Return the node's gossip state on each other node, or {} if all report it as alive."""
    states = {
        other: GOSSIP_STATES[member.gossip]
        for other, reply in sorted(replies.items())
        if other != name and reply.state is not None
        for member in reply.state.members
        if member.node_id == name and member.gossip in GOSSIP_STATES
    }
    return states if set(states.values()) - {"alive"} else {}


def _downtime(name: str, replies: dict[str, NodeReply]) -> tuple[int | None, int | None]:
    """Return the time since any node last heard from this node, and the maximum downtime, in ms."""
    measurements: list[tuple[int, int]] = [
        (peer.silent_ms, reply.status.downtime_ms_max)
        for reply in replies.values()
        if reply.status is not None and reply.status.downtime_ms_max
        for peer in reply.status.peers
        if peer.node_id == name
    ]
    return min(measurements, default=(None, None))


def _find_problems(
    name: str,
    reply: NodeReply,
    replies: dict[str, NodeReply],
    layout: ring_pb2.GetRingStateResponse,
) -> Iterator[str]:
    """Yield the problems of a node that has responded, as phrases to print after its ID."""
    state, status = reply.state, reply.status
    assert state is not None
    if not _layouts_agree(state, layout):
        yield f"has a different layout (epoch {state.epoch}, digest {state.digest:016x})"
    if status is not None:
        yield from _setting_mismatches(status, replies)
    unreachable_from = sorted(
        other for other, r in replies.items() if other != name and _is_down(name, r)
    )
    if unreachable_from:
        yield f"is unreachable from {', '.join(unreachable_from)}"
    if status is None:
        yield f"did not report its status: {reply.error}"
        return
    yield from (problem.message for problem in status.problems)
    offset_ms = _clock_offset_ms(name, replies)
    if offset_ms is not None and abs(offset_ms) > limits.clock.OFFSET_WARNING_MS:
        yield f"has a clock offset of {offset_ms:+,} ms"
    if not status.HasField("store"):
        yield "has stopped its storage engine after an error"
    keys_max = status.load.client_keys_max
    if keys_max and status.load.client_keys > keys_max // 2:
        load = format_percent(status.load.client_keys, keys_max)
        yield f"is at {load} of its limit of pending keys"


def _layouts_agree(
    one: ring_pb2.GetRingStateResponse, other: ring_pb2.GetRingStateResponse
) -> bool:
    """Return True if two nodes have the same cluster metadata, or differ only by a ring change.

    A running ring change produces a series of metadata versions, so it is normal that one node is a
    version behind. The next version is created only when every node has the current one. A node
    that stays behind therefore shows up as a ring change that makes no progress.
    """
    if one.cluster_id == other.cluster_id and one.epoch != other.epoch:
        return one.HasField("change") or other.HasField("change")
    return (one.cluster_id, one.digest) == (other.cluster_id, other.digest)


def _setting_mismatches(
    status: GetNodeStatusResponse, replies: dict[str, NodeReply]
) -> Iterator[str]:
    """Yield the settings that must be equal on all nodes but differ from the most common value."""
    all_settings = [
        reply.status.shared_settings for reply in replies.values() if reply.status is not None
    ]
    for name, own in sorted(status.shared_settings.items()):
        most_common = mode(settings[name] for settings in all_settings if name in settings)
        if own != most_common:
            yield f"has {name} {own}, but most nodes have {most_common}: all nodes must agree"


def _problem_kinds(status: GetNodeStatusResponse) -> list[str]:
    return sorted({problem.kind for problem in status.problems})


def _is_down(name: str, reply: NodeReply) -> bool:
    """Return True if the node that sent `reply` considers the node `name` to be down."""
    assert reply.state is not None
    down = ring_pb2.MEMBER_STATE_DOWN
    return any(m.node_id == name and m.state == down for m in reply.state.members)


def _fields_by_name(
    status: ConnectionStatus | MemoryStatus | RequestLoad | TlsStatus,
) -> dict[str, Any]:
    return {field.name: getattr(status, field.name) for field in status.DESCRIPTOR.fields}


def _clock_offset_ms(name: str, replies: dict[str, NodeReply]) -> int | None:
    """Return the median of the peers' measurements of how far ahead a node's clock is, or None.

    Of two middle values, the one nearer to 0 counts. Their mean would let one wrong clock among
    three make the other two appear wrong as well.
    """
    measured = [
        peer.clock_offset_ms
        for reply in replies.values()
        if reply.status is not None
        for peer in reply.status.peers
        if peer.node_id == name and peer.HasField("clock_offset_ms")
    ]
    return min(median_low(measured), median_high(measured), key=abs) if measured else None
