"""`dynakv-admin ring`: each node's share of a keyspace, and how evenly the data is spread.

The report is computed from the response of one node. The table and the JSON have the same content.
A node's share is its fraction of all stored replicas, so the shares add up to 1 for any replication
factor.
"""

import colorsys
import json
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final
from xml.sax.saxutils import escape

import msgspec
from msgspec import Struct

from dynakv import limits
from dynakv.cli.admin.ring.progress import ChangeProgress, change_progress, describe_change
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import CLEAR, GREEN, RED, align_columns, colorize, run_repeatedly
from dynakv.client.codec import enum_name
from dynakv.codec.layout import decode_member_changes
from dynakv.core.topology import ring
from dynakv.core.topology.shares import NodeCapacity, shares_of
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

BAR_CHARACTERS: Final = 20  # The length of the bar for the largest share.

_STATES = {ring_pb2.MEMBER_STATE_UP: "UN", ring_pb2.MEMBER_STATE_DOWN: "DN"}
# The names of the gossip states (`core/gossip/swim.py`).
GOSSIP_STATES: Final = {
    ring_pb2.GOSSIP_STATE_ALIVE: "alive",
    ring_pb2.GOSSIP_STATE_SUSPECT: "suspect",
    ring_pb2.GOSSIP_STATE_DEAD: "dead",
    ring_pb2.GOSSIP_STATE_LEFT: "left",
}
_COLORS = {"UN": GREEN, "DN": RED}


class RingNode(Struct, frozen=True):
    """One node of the cluster and its share of the keyspace."""

    state: str  # "up", "down" or "unknown", according to the responding node.
    node: str
    # "alive", "suspect", "dead" or "left", or "?" if the responding node has no gossip state for
    # it.
    gossip: str
    address: str  # The peer address.
    zone: str
    region: str
    weight: int
    vnodes: int
    groups: int  # The number of shard groups that the node replicates.
    # The number that it would have with a perfect balance of weights and zones.
    ideal_groups: float
    share: float  # Its fraction of all replicas, from 0 to 1.


class Balance(Struct, frozen=True):
    """The spread of shard groups per node. Nodes that should store no data are left out."""

    min: int
    max: int
    ideal_min: float  # Differs from ideal_max if weights or zones are uneven.
    ideal_max: float
    worst_ratio: float  # The highest ratio of a node's groups to its ideal. 1 is perfect.


class Group(Struct, frozen=True):
    """One shard group and the IDs of its replicas."""

    group: int
    start: str  # The first token of the group's range, as 16 hex digits.
    replicas: list[str]


class Vnode(Struct, frozen=True):
    """One virtual node: a token on the ring and the node that owns it."""

    token: str  # 16 hex digits
    node: str


class RingReport(Struct, frozen=True):
    """The ring of one keyspace. `--output json` prints these fields."""

    answered_by: str
    cluster_id: str
    epoch: int
    digest: str
    keyspace: str
    n: int
    read_quorum: int
    write_quorum: int
    group_count: int
    nodes: list[RingNode]
    balance: Balance
    groups: list[Group] | None = None
    vnodes: list[Vnode] | None = None
    mode: str = "leaderless"
    change: ChangeProgress | None = None  # The running ring change, if any.
    staged: list[str] = []
    join_requests: list[str] = []  # Nodes that are waiting for approval to join.


class RingOptions(Struct, frozen=True):
    """The options of `dynakv-admin ring`."""

    keyspace: str
    groups: bool
    vnodes: bool
    output: str  # table, json or svg


async def show(
    endpoints: Sequence[str], options: RingOptions, interval_ms: int, *, color: bool, clear: bool
) -> None:
    """Print the ring once, or repeatedly if `interval_ms` is not 0."""
    is_svg = options.output == "svg"

    async def print_ring() -> int:
        async with AdminConnection(endpoints) as connection:
            state = await connection.ring_state()
        report = build_report(
            state, options.keyspace, groups=options.groups or is_svg, vnodes=options.vnodes
        )
        if is_svg:
            text = format_svg(report)
        elif options.output == "json":
            text = format_json(report, indent=None if interval_ms else 2)
        else:
            text = format_table(report, color=color)
            text = CLEAR + text if clear and interval_ms else text
        print(text, flush=True)
        return 0

    await run_repeatedly(print_ring, interval_ms)


def build_report(
    state: ring_pb2.GetRingStateResponse,
    keyspace: str,
    *,
    groups: bool = False,
    vnodes: bool = False,
) -> RingReport:
    """Build the report for one keyspace. Raise UsageError if the keyspace does not exist.

    `groups` and `vnodes` add the lists of all shard groups and of all virtual nodes.
    """
    keyspace_state = next((k for k in state.keyspaces if k.name == keyspace), None)
    if keyspace_state is None:
        known = ", ".join(k.name for k in state.keyspaces)
        raise UsageError(f"keyspace {keyspace!r} does not exist; there are {known}")
    names = [m.node_id for m in state.members]
    placement = [[names[i] for i in g.replicas] for g in keyspace_state.groups]
    nodes = _build_nodes(state.members, placement, keyspace_state.n)
    return RingReport(
        answered_by=state.answered_by,
        cluster_id=f"{state.cluster_id:016x}",
        epoch=state.epoch,
        digest=f"{state.digest:016x}",
        keyspace=keyspace,
        n=keyspace_state.n,
        read_quorum=keyspace_state.read_quorum,
        write_quorum=keyspace_state.write_quorum,
        group_count=len(placement),
        nodes=nodes,
        balance=_compute_balance(nodes),
        mode=enum_name(ring_pb2.Mode, keyspace_state.mode),
        groups=_list_groups(placement) if groups else None,
        vnodes=_list_vnodes(state.members) if vnodes else None,
        change=change_progress(state),
        staged=[describe_change(change) for change in decode_member_changes(state.staged)],
        join_requests=[f"{c.node_id} at {c.address}" for c in state.join_requests],
    )


def format_json(report: RingReport, *, indent: int | None = 2) -> str:
    """Format the report as JSON, without the fields that are None."""
    content = {k: v for k, v in msgspec.to_builtins(report).items() if v is not None}
    return json.dumps(content, indent=indent)


def format_table(report: RingReport, *, color: bool) -> str:
    """Format the report as text with tables. If `color` is set, the node states are colored."""
    balance = report.balance
    ideal = f"{balance.ideal_min:.1f}"
    if balance.ideal_max > balance.ideal_min:
        ideal += f" to {balance.ideal_max:.1f}"
    quorums = f"N={report.n}, Rq={report.read_quorum}, Wq={report.write_quorum}"
    spread = f"min {balance.min}, max {balance.max}, ideal {ideal} groups a node"
    lines = [
        f"keyspace {report.keyspace}: {report.mode}, {report.group_count} shard groups, {quorums}",
        f"layout epoch {report.epoch}, digest {report.digest}, as {report.answered_by} sees it",
        *([report.change.summary] if report.change is not None else []),
        *(f"staged: {change}" for change in report.staged),
        *(f"waits to join: {node} ('dynakv-admin join')" for node in report.join_requests),
        "",
        *_node_lines(report.nodes, color=color),
        "",
        f"balance: {spread}; the worst holds {balance.worst_ratio:.2f} x its ideal",
    ]
    if report.groups is not None:
        rows = [[str(g.group), g.start, " ".join(g.replicas)] for g in report.groups]
        lines += ["", *align_columns([["GROUP", "FROM TOKEN", "REPLICAS"], *rows], right={0})]
    if report.vnodes is not None:
        points = [[v.token, v.node] for v in report.vnodes]
        lines += ["", *align_columns([["TOKEN", "NODE"], *points], right=set())]
    return "\n".join(lines)


def _build_nodes(
    members: Sequence[ring_pb2.Member], placement: Sequence[Sequence[str]], n: int
) -> list[RingNode]:
    group_counts = Counter(node for replicas in placement for node in replicas)
    copies = sum(group_counts.values())
    capacities = [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
    shares = shares_of(capacities, n) if n else {}
    return [
        RingNode(
            state=_STATES.get(m.state, "?N"),
            gossip=GOSSIP_STATES.get(m.gossip, "?"),
            node=m.node_id,
            address=m.address,
            zone=m.zone,
            region=m.region,
            weight=m.weight,
            vnodes=m.weight * limits.topology.VNODES_PER_WEIGHT,
            groups=group_counts[m.node_id],
            ideal_groups=round(float(shares.get(m.node_id, 0)) * len(placement), 2),
            share=round(group_counts[m.node_id] / copies, 6) if copies else 0.0,
        )
        for m in members
    ]


def _compute_balance(nodes: Sequence[RingNode]) -> Balance:
    holders = [n for n in nodes if n.ideal_groups > 0]
    if not holders:
        return Balance(0, 0, 0.0, 0.0, 1.0)
    return Balance(
        min=min(n.groups for n in holders),
        max=max(n.groups for n in holders),
        ideal_min=min(n.ideal_groups for n in holders),
        ideal_max=max(n.ideal_groups for n in holders),
        worst_ratio=round(max(n.groups / n.ideal_groups for n in holders), 4),
    )


def _list_groups(placement: Sequence[list[str]]) -> list[Group]:
    arc = (1 << 64) // len(placement)
    return [Group(i, f"{i * arc:016x}", replicas) for i, replicas in enumerate(placement)]


def _list_vnodes(members: Sequence[ring_pb2.Member]) -> list[Vnode]:
    points = sorted(
        (token, m.node_id) for m in members for token in ring.vnodes_of(m.node_id, m.weight)
    )
    return [Vnode(f"{token:016x}", node) for token, node in points]


def _node_lines(nodes: Sequence[RingNode], *, color: bool) -> Iterator[str]:
    share_max = max((n.share for n in nodes), default=0.0) or 1.0
    head = "ST NODE GOSSIP ZONE ADDRESS VNODES GROUPS IDEAL SHARE OWNERSHIP"
    rows = [head.split()]
    for n in nodes:
        bar = "#" * round(BAR_CHARACTERS * n.share / share_max)
        share = f"{100 * n.share:.1f} %"
        counts = [str(n.vnodes), str(n.groups), f"{n.ideal_groups:.1f}"]
        rows.append([n.state, n.node, n.gossip, n.zone or "-", n.address, *counts, share, bar])
    for line in align_columns(rows, right={5, 6, 7, 8}):
        paint = _COLORS.get(line[:2]) if color else None
        yield colorize(line[:2], paint) + line[2:]


RING_SIZE: Final = 460  # The side of the square around the ring. All lengths are in pixels.
OUTER_RADIUS: Final = 200.0
BANDS_WIDTH: Final = 110.0  # The combined width of all bands.
BAND_GAP: Final = 2.0
ROW_HEIGHT: Final = 26  # The height of one bar with its label.
BAR_LENGTH: Final = 180  # The length of the bar for the largest share.
LABEL_CHARACTERS_MAX: Final = 16  # Longer labels are truncated. The tooltip shows the full name.
TABLE_X: Final = RING_SIZE + 20
WIDTH: Final = TABLE_X + 460
TOP_MARGIN: Final = 70

_FULL_CIRCLE: Final = 2 * math.pi
_STYLE: Final = (
    "text{font-family:sans-serif;font-size:13px;fill:#222}"
    ".small{font-size:11px;fill:#666}.head{font-size:17px;font-weight:bold}"
    ".down{fill:#b00020;font-weight:bold}path{stroke:#fff;stroke-width:0.5}"
)


def format_svg(report: RingReport) -> str:
    """Draw the ring. The report must have been built with `groups=True`."""
    assert report.groups is not None
    height = max(RING_SIZE + TOP_MARGIN, TOP_MARGIN + 20 + ROW_HEIGHT * (len(report.nodes) + 3))
    color = dict(zip((n.node for n in report.nodes), _colors(len(report.nodes)), strict=True))
    title = f"keyspace {report.keyspace}"
    quorums = f"N={report.n}, Rq={report.read_quorum}, Wq={report.write_quorum}"
    source = f"layout epoch {report.epoch}, as {report.answered_by} sees it"
    subtitle = f"{report.group_count} shard groups, {quorums}; {source}"
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        f"<title>{escape(f'DynaKV ring, {title}')}</title>",
        f"<style>{_STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" fill="#fff"/>',
        f'<text class="head" x="20" y="32">{escape(title)}</text>',
        f'<text class="small" x="20" y="52">{escape(subtitle)}</text>',
        f'<g transform="translate({RING_SIZE // 2 + 10} {TOP_MARGIN + RING_SIZE // 2 - 10})">',
        *_bands([group.replicas for group in report.groups], color),
        _label(-4, f"{len(report.nodes)} nodes"),
        _label(14, f"{report.n} copies"),
        "</g>",
        f'<g transform="translate({TABLE_X} {TOP_MARGIN + 20})">',
        *_bars(report.nodes, color),
        (
            '<text class="small" '
            f'y="{ROW_HEIGHT * len(report.nodes) + 22}">{_balance_caption(report)}</text>'
        ),
        "</g>",
        "</svg>",
    ]
    return "\n".join(lines)


def _colors(count: int) -> Iterator[str]:
    """Yield `count` colors with evenly spaced hues. Lightness alternates to separate similar hues."""
    for i in range(count):
        lightness = 0.45 if i % 2 == 0 else 0.62
        red, green, blue = colorsys.hls_to_rgb(i / max(count, 1), lightness, 0.6)
        yield f"#{round(red * 255):02x}{round(green * 255):02x}{round(blue * 255):02x}"


def _bands(groups: Sequence[Sequence[str]], color: dict[str, str]) -> Iterator[str]:
    """Yield the arcs of all bands. Token 0 is at the top, and tokens increase clockwise."""
    depth = max(map(len, groups), default=0)
    if not depth:
        return
    thickness = BANDS_WIDTH / depth
    for band in range(depth):
        outer = OUTER_RADIUS - band * thickness
        inner = outer - thickness + BAND_GAP
        for first, end, node in _runs([g[band] if band < len(g) else "" for g in groups]):
            if node:
                text = f"{node}: shard groups {first} to {end - 1}, copy {band + 1}"
                path = _arc(first / len(groups), end / len(groups), outer, inner)
                yield (
                    f'<path d="{path}" fill="{color[node]}"><title>{escape(text)}</title></path>'
                )


def _runs(nodes: Sequence[str]) -> Iterator[tuple[int, int, str]]:
    """Yield each run of equal node IDs as (first index, exclusive end index, node ID)."""
    first = 0
    for i in range(1, len(nodes) + 1):
        if i == len(nodes) or nodes[i] != nodes[first]:
            yield first, i, nodes[first]
            first = i


def _arc(begin: float, end: float, outer: float, inner: float) -> str:
    """Return the SVG path of one arc of a band. `begin` and `end` are fractions of a full circle.

    An SVG arc with equal end points draws nothing, so a full circle is drawn as two halves.
    """
    if end - begin > 0.999:
        half = (begin + end) / 2
        return f"{_arc(begin, half, outer, inner)} {_arc(half, end, outer, inner)}"
    large = int(end - begin > 0.5)
    return (
        f"M{_point(begin, outer)} A{outer:g} {outer:g} 0 {large} 1 {_point(end, outer)} "
        f"L{_point(end, inner)} A{inner:g} {inner:g} 0 {large} 0 {_point(begin, inner)} Z"
    )


def _point(turns: float, radius: float) -> str:
    angle = _FULL_CIRCLE * (turns - 0.25)
    return f"{radius * math.cos(angle):.2f} {radius * math.sin(angle):.2f}"


def _label(y: int, text: str) -> str:
    return f'<text y="{y}" text-anchor="middle">{escape(text)}</text>'


def _bars(nodes: Sequence[RingNode], color: dict[str, str]) -> Iterator[str]:
    share_max = max((node.share for node in nodes), default=0.0) or 1.0
    for i, node in enumerate(nodes):
        y = i * ROW_HEIGHT
        length = BAR_LENGTH * node.share / share_max
        zone = f" ({node.zone})" if node.zone else ""
        is_down = node.state == "DN"
        name = f"{node.node}{zone}{' down' if is_down else ''}"
        mark = ' class="down"' if is_down else ""
        caption = f"{100 * node.share:.1f} %, {node.groups} groups"
        short = (
            name if len(name) <= LABEL_CHARACTERS_MAX else f"{name[: LABEL_CHARACTERS_MAX - 1]}…"
        )
        title = f"<title>{escape(name)}</title>"
        yield f'<text y="{y + 13}"{mark}>{escape(short)}{title}</text>'
        yield f'<rect x="130" y="{y}" width="{length:.1f}" height="16" fill="{color[node.node]}"/>'
        yield f'<text class="small" x="{130 + length + 6:.1f}" y="{y + 12}">{caption}</text>'


def _balance_caption(report: RingReport) -> str:
    balance = report.balance
    return (
        f"min {balance.min}, max {balance.max} groups a node; worst {balance.worst_ratio:.2f} x "
        "ideal"
    )
