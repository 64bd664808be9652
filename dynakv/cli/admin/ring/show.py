"""What `dynakv-admin ring` shows: who holds how much of a keyspace, and how even that is.

Computed from the answer of one node; its table and its JSON have the same content. A node's share
is its part of all stored copies, so that the shares add up to 1 however many replicas there are.

The ring of a keyspace as a picture: one band per replica around the ring, one color per node.

Hand-written SVG 1.1 without scripts, fonts or links, so that it shows alike in browsers, editors
and documents. Neighbouring shard groups with the same node are one arc of their band; the shares
stand beside the ring as bars, and every arc has a title that a browser shows under the pointer.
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
from dynakv.cli.admin.ring.progress import Progress, describe, progress_of
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import CLEAR, GREEN, RED, align_columns, colorize, run_repeatedly
from dynakv.client.codec import enum_name
from dynakv.codec.layout import decode_member_changes
from dynakv.core.topology import ring
from dynakv.core.topology.shares import NodeCapacity, shares_of
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

BAR_CHARACTERS: Final = 20  # for the greatest share of the keyspace

_STATES = {ring_pb2.MEMBER_STATE_UP: "UN", ring_pb2.MEMBER_STATE_DOWN: "DN"}
# What the members tell each other of it, as the answering node has heard it.
GOSSIP: Final = {
    ring_pb2.GOSSIP_STATE_ALIVE: "alive",
    ring_pb2.GOSSIP_STATE_SUSPECT: "suspect",
    ring_pb2.GOSSIP_STATE_DEAD: "dead",
    ring_pb2.GOSSIP_STATE_LEFT: "left",
}
_COLORS = {"UN": GREEN, "DN": RED}


class Node(Struct, frozen=True):
    """One member of the cluster and what it holds of the keyspace."""

    state: str  # UN up, DN down, ?N no belief yet; as the answering node sees it
    node: str
    gossip: str  # alive, suspect, dead, left; "?" from a node that knows no gossip
    address: str  # of NodeInternal
    zone: str
    region: str
    weight: int
    vnodes: int
    groups: int  # shard groups of which it holds a copy
    ideal_groups: float  # what weights and zones would give it
    share: float  # of all copies; 0 to 1


class Balance(Struct, frozen=True):
    """Shard groups per node, over the nodes that hold data."""

    min: int
    max: int
    ideal_min: float  # differs from ideal_max where weights or zones are uneven
    ideal_max: float
    worst: float  # the greatest ratio of groups held to ideal; 1 is perfect


class Group(Struct, frozen=True):
    """One shard group."""

    group: int
    start: str  # first token of its arc, 16 hex digits
    replicas: list[str]


class Vnode(Struct, frozen=True):
    """One point on the ring."""

    token: str  # 16 hex digits
    node: str


class Ring(Struct, frozen=True):
    """All of it; what `-o json` prints."""

    answered_by: str
    cluster_id: str
    epoch: int
    digest: str
    keyspace: str
    n: int
    rq: int
    wq: int
    group_count: int
    nodes: list[Node]
    balance: Balance
    groups: list[Group] | None = None
    vnodes: list[Vnode] | None = None
    mode: str = "leaderless"
    change: Progress | None = None  # under way
    staged: list[str] = []
    candidates: list[str] = []  # nodes that wait to join


class Asked(Struct, frozen=True):
    """What the options of `dynakv-admin ring` say."""

    keyspace: str
    groups: bool
    vnodes: bool
    output: str  # table, json or svg


async def show(
    endpoints: Sequence[str], asked: Asked, interval_ms: int, *, color: bool, clear: bool
) -> None:
    """Print the ring once, or every `interval_ms` for ever."""
    drawn = asked.output == "svg"

    async def look() -> int:
        async with AdminConnection(endpoints) as connection:
            state = await connection.ring_state()
        shown = view(state, asked.keyspace, groups=asked.groups or drawn, vnodes=asked.vnodes)
        if drawn:
            text = as_svg(shown)
        elif asked.output == "json":
            text = as_json(shown, indent=None if interval_ms else 2)
        else:
            text = as_table(shown, color=color)
            text = CLEAR + text if clear and interval_ms else text
        print(text, flush=True)
        return 0

    await run_repeatedly(look, interval_ms)


def view(
    state: ring_pb2.GetRingStateResponse,
    keyspace: str,
    *,
    groups: bool = False,
    vnodes: bool = False,
) -> Ring:
    """Return the ring of one keyspace. Raises UsageError where there is no such keyspace."""
    found = next((k for k in state.keyspaces if k.name == keyspace), None)
    if found is None:
        known = ", ".join(k.name for k in state.keyspaces)
        raise UsageError(f"keyspace {keyspace!r} does not exist; there are {known}")
    names = [m.node_id for m in state.members]
    placement = [[names[i] for i in g.replicas] for g in found.groups]
    nodes = _nodes(state.members, placement, found.n)
    return Ring(
        answered_by=state.answered_by,
        cluster_id=f"{state.cluster_id:016x}",
        epoch=state.epoch,
        digest=f"{state.digest:016x}",
        keyspace=keyspace,
        n=found.n,
        rq=found.read_quorum,
        wq=found.write_quorum,
        group_count=len(placement),
        nodes=nodes,
        balance=_balance(nodes),
        mode=enum_name(ring_pb2.Mode, found.mode),
        groups=_groups(placement) if groups else None,
        vnodes=_vnodes(state.members) if vnodes else None,
        change=progress_of(state),
        staged=[describe(change) for change in decode_member_changes(state.staged)],
        candidates=[f"{c.node_id} at {c.address}" for c in state.join_requests],
    )


def as_json(shown: Ring, *, indent: int | None = 2) -> str:
    """Return the ring as JSON; lists that were not asked for are left out."""
    content = {k: v for k, v in msgspec.to_builtins(shown).items() if v is not None}
    return json.dumps(content, indent=indent)


def as_table(shown: Ring, *, color: bool) -> str:
    """Return the ring as text for a terminal; `color` marks the states."""
    balance = shown.balance
    ideal = f"{balance.ideal_min:.1f}"
    if balance.ideal_max > balance.ideal_min:
        ideal += f" to {balance.ideal_max:.1f}"
    quorums = f"N={shown.n}, Rq={shown.rq}, Wq={shown.wq}"
    held = f"min {balance.min}, max {balance.max}, ideal {ideal} groups a node"
    lines = [
        f"keyspace {shown.keyspace}: {shown.mode}, {shown.group_count} shard groups, {quorums}",
        f"layout epoch {shown.epoch}, digest {shown.digest}, as {shown.answered_by} sees it",
        *([shown.change.sentence] if shown.change is not None else []),
        *(f"staged: {change}" for change in shown.staged),
        *(f"waits to join: {node} ('dynakv-admin join')" for node in shown.candidates),
        "",
        *_node_lines(shown.nodes, color=color),
        "",
        f"balance: {held}; the worst holds {balance.worst:.2f} x its ideal",
    ]
    if shown.groups is not None:
        rows = [[str(g.group), g.start, " ".join(g.replicas)] for g in shown.groups]
        lines += ["", *align_columns([["GROUP", "FROM TOKEN", "REPLICAS"], *rows], right={0})]
    if shown.vnodes is not None:
        points = [[v.token, v.node] for v in shown.vnodes]
        lines += ["", *align_columns([["TOKEN", "NODE"], *points], right=set())]
    return "\n".join(lines)


def _nodes(
    members: Sequence[ring_pb2.Member], placement: Sequence[Sequence[str]], n: int
) -> list[Node]:
    held = Counter(node for replicas in placement for node in replicas)
    copies = sum(held.values())
    candidates = [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
    shares = shares_of(candidates, n) if n else {}
    return [
        Node(
            state=_STATES.get(m.state, "?N"),
            gossip=GOSSIP.get(m.gossip, "?"),
            node=m.node_id,
            address=m.address,
            zone=m.zone,
            region=m.region,
            weight=m.weight,
            vnodes=m.weight * limits.topology.VNODES_PER_WEIGHT,
            groups=held[m.node_id],
            ideal_groups=round(float(shares.get(m.node_id, 0)) * len(placement), 2),
            share=round(held[m.node_id] / copies, 6) if copies else 0.0,
        )
        for m in members
    ]


def _balance(nodes: Sequence[Node]) -> Balance:
    holders = [n for n in nodes if n.ideal_groups > 0]
    if not holders:
        return Balance(0, 0, 0.0, 0.0, 1.0)
    return Balance(
        min=min(n.groups for n in holders),
        max=max(n.groups for n in holders),
        ideal_min=min(n.ideal_groups for n in holders),
        ideal_max=max(n.ideal_groups for n in holders),
        worst=round(max(n.groups / n.ideal_groups for n in holders), 4),
    )


def _groups(placement: Sequence[list[str]]) -> list[Group]:
    arc = (1 << 64) // len(placement)
    return [Group(i, f"{i * arc:016x}", replicas) for i, replicas in enumerate(placement)]


def _vnodes(members: Sequence[ring_pb2.Member]) -> list[Vnode]:
    points = sorted(
        (token, m.node_id) for m in members for token in ring.vnodes_of(m.node_id, m.weight)
    )
    return [Vnode(f"{token:016x}", node) for token, node in points]


def _node_lines(nodes: Sequence[Node], *, color: bool) -> Iterator[str]:
    most = max((n.share for n in nodes), default=0.0) or 1.0
    head = "ST NODE GOSSIP ZONE ADDRESS VNODES GROUPS IDEAL SHARE OWNERSHIP"
    rows = [head.split()]
    for n in nodes:
        bar = "#" * round(BAR_CHARACTERS * n.share / most)
        share = f"{100 * n.share:.1f} %"
        counts = [str(n.vnodes), str(n.groups), f"{n.ideal_groups:.1f}"]
        rows.append([n.state, n.node, n.gossip, n.zone or "-", n.address, *counts, share, bar])
    for line in align_columns(rows, right={5, 6, 7, 8}):
        paint = _COLORS.get(line[:2]) if color else None
        yield colorize(line[:2], paint) + line[2:]


SIZE: Final = 460  # of the square that holds the ring, in pixels
OUTER: Final = 200.0  # radius
BANDS: Final = 110.0  # what all bands take of the radius
GAP: Final = 2.0
ROW: Final = 26  # height of a bar with its text
BAR: Final = 180  # length of the greatest share
NAME: Final = 16  # characters beside a bar; the title has the whole name
TABLE_X: Final = SIZE + 20
WIDTH: Final = TABLE_X + 460
TOP: Final = 70

_TURN: Final = 2 * math.pi
_STYLE: Final = (
    "text{font-family:sans-serif;font-size:13px;fill:#222}"
    ".small{font-size:11px;fill:#666}.head{font-size:17px;font-weight:bold}"
    ".down{fill:#b00020;font-weight:bold}path{stroke:#fff;stroke-width:0.5}"
)


def as_svg(shown: Ring) -> str:
    """Return the picture. The ring must have been viewed with its groups."""
    assert shown.groups is not None
    height = max(SIZE + TOP, TOP + 20 + ROW * (len(shown.nodes) + 3))
    color = dict(zip((n.node for n in shown.nodes), _colors(len(shown.nodes)), strict=True))
    title = f"keyspace {shown.keyspace}"
    quorums = f"N={shown.n}, Rq={shown.rq}, Wq={shown.wq}"
    view = f"layout epoch {shown.epoch}, as {shown.answered_by} sees it"
    subtitle = f"{shown.group_count} shard groups, {quorums}; {view}"
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        f"<title>{escape(f'DynaKV ring, {title}')}</title>",
        f"<style>{_STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" fill="#fff"/>',
        f'<text class="head" x="20" y="32">{escape(title)}</text>',
        f'<text class="small" x="20" y="52">{escape(subtitle)}</text>',
        f'<g transform="translate({SIZE // 2 + 10} {TOP + SIZE // 2 - 10})">',
        *_bands([group.replicas for group in shown.groups], color),
        _label(-4, f"{len(shown.nodes)} nodes"),
        _label(14, f"{shown.n} copies"),
        "</g>",
        f'<g transform="translate({TABLE_X} {TOP + 20})">',
        *_bars(shown.nodes, color),
        f'<text class="small" y="{ROW * len(shown.nodes) + 22}">{_balance_caption(shown)}</text>',
        "</g>",
        "</svg>",
    ]
    return "\n".join(lines)


def _colors(count: int) -> Iterator[str]:
    """Yield colors as far apart as so many can be; lightness alternates, for narrow hues."""
    for i in range(count):
        lightness = 0.45 if i % 2 == 0 else 0.62
        red, green, blue = colorsys.hls_to_rgb(i / max(count, 1), lightness, 0.6)
        yield f"#{round(red * 255):02x}{round(green * 255):02x}{round(blue * 255):02x}"


def _bands(groups: Sequence[Sequence[str]], color: dict[str, str]) -> Iterator[str]:
    """Yield the arcs; token 0 is at the top, tokens rise clockwise."""
    depth = max(map(len, groups), default=0)
    if not depth:
        return
    thickness = BANDS / depth
    for band in range(depth):
        outer = OUTER - band * thickness
        inner = outer - thickness + GAP
        for first, end, node in _runs([g[band] if band < len(g) else "" for g in groups]):
            if node:
                text = f"{node}: shard groups {first} to {end - 1}, copy {band + 1}"
                path = _arc(first / len(groups), end / len(groups), outer, inner)
                yield (
                    f'<path d="{path}" fill="{color[node]}"><title>{escape(text)}</title></path>'
                )


def _runs(nodes: Sequence[str]) -> Iterator[tuple[int, int, str]]:
    """Yield runs of equal nodes as (first, end, node)."""
    first = 0
    for i in range(1, len(nodes) + 1):
        if i == len(nodes) or nodes[i] != nodes[first]:
            yield first, i, nodes[first]
            first = i


def _arc(begin: float, end: float, outer: float, inner: float) -> str:
    """Return the path of a piece of a band; both ends in turns. A whole turn is two halves."""
    if end - begin > 0.999:
        half = (begin + end) / 2
        return f"{_arc(begin, half, outer, inner)} {_arc(half, end, outer, inner)}"
    large = int(end - begin > 0.5)
    return (
        f"M{_point(begin, outer)} A{outer:g} {outer:g} 0 {large} 1 {_point(end, outer)} "
        f"L{_point(end, inner)} A{inner:g} {inner:g} 0 {large} 0 {_point(begin, inner)} Z"
    )


def _point(turns: float, radius: float) -> str:
    angle = _TURN * (turns - 0.25)
    return f"{radius * math.cos(angle):.2f} {radius * math.sin(angle):.2f}"


def _label(y: int, text: str) -> str:
    return f'<text y="{y}" text-anchor="middle">{escape(text)}</text>'


def _bars(nodes: Sequence[Node], color: dict[str, str]) -> Iterator[str]:
    most = max((node.share for node in nodes), default=0.0) or 1.0
    for i, node in enumerate(nodes):
        y = i * ROW
        length = BAR * node.share / most
        zone = f" ({node.zone})" if node.zone else ""
        is_down = node.state == "DN"
        name = f"{node.node}{zone}{' down' if is_down else ''}"
        mark = ' class="down"' if is_down else ""
        figures = f"{100 * node.share:.1f} %, {node.groups} groups"
        short = name if len(name) <= NAME else f"{name[: NAME - 1]}…"
        title = f"<title>{escape(name)}</title>"
        yield f'<text y="{y + 13}"{mark}>{escape(short)}{title}</text>'
        yield f'<rect x="130" y="{y}" width="{length:.1f}" height="16" fill="{color[node.node]}"/>'
        yield f'<text class="small" x="{130 + length + 6:.1f}" y="{y + 12}">{figures}</text>'


def _balance_caption(shown: Ring) -> str:
    balance = shown.balance
    return f"min {balance.min}, max {balance.max} groups a node; worst {balance.worst:.2f} x ideal"
