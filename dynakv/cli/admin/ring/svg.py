"""The ring of a keyspace as an SVG image.

The image has N concentric bands, one for each replica of a token range, and one color per node.
Adjacent shard groups (token ranges) on the same node form one arc of a band, and each arc has a
title that browsers show as a tooltip. The nodes' shares are drawn as bars next to the ring.

The output is plain SVG 1.1 without scripts, fonts or links, so that browsers, editors and documents
render it the same way.
"""

import colorsys
import math
from collections.abc import Iterator, Sequence
from typing import Final
from xml.sax.saxutils import escape

from dynakv.reports.ring import RingNode, RingReport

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
    quorums = f"N={report.n}, R={report.read_quorum}, W={report.write_quorum}"
    source = f"layout epoch {report.epoch}, reported by {report.answered_by}"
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
        _label(14, f"{report.n} replicas"),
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
    """Yield colors with evenly spaced hues. Lightness alternates to separate similar hues."""
    for i in range(count):
        lightness = 0.45 if i % 2 == 0 else 0.62
        red, green, blue = colorsys.hls_to_rgb(i / max(count, 1), lightness, 0.6)
        yield f"#{round(red * 255):02x}{round(green * 255):02x}{round(blue * 255):02x}"


def _bands(groups: Sequence[Sequence[str]], color: dict[str, str]) -> Iterator[str]:
    """Yield the SVG arcs of the ring, which has one concentric band for each replica.

    Token 0 is at the top, and tokens increase clockwise.
    """
    depth = max(map(len, groups), default=0)
    if not depth:
        return
    thickness = BANDS_WIDTH / depth
    for band in range(depth):
        outer = OUTER_RADIUS - band * thickness
        inner = outer - thickness + BAND_GAP
        for first, end, node in _runs([g[band] if band < len(g) else "" for g in groups]):
            if node:
                text = f"{node}: shard groups {first} to {end - 1}, replica {band + 1}"
                path = _arc(first / len(groups), end / len(groups), outer, inner)
                yield (
                    f'<path d="{path}" fill="{color[node]}"><title>{escape(text)}</title></path>'
                )


def _runs(nodes: Sequence[str]) -> Iterator[tuple[int, int, str]]:
    """Yield each stretch of equal adjacent node IDs as (start index, exclusive end, node ID)."""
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
        is_down = node.state == "down"
        name = f"{node.node}{zone}{' down' if is_down else ''}"
        mark = ' class="down"' if is_down else ""
        caption = f"{100 * node.ownership:.1f} %, {node.groups} groups"
        short = (
            name if len(name) <= LABEL_CHARACTERS_MAX else f"{name[: LABEL_CHARACTERS_MAX - 1]}…"
        )
        title = f"<title>{escape(name)}</title>"
        yield f'<text y="{y + 13}"{mark}>{escape(short)}{title}</text>'
        yield f'<rect x="130" y="{y}" width="{length:.1f}" height="16" fill="{color[node.node]}"/>'
        yield f'<text class="small" x="{130 + length + 6:.1f}" y="{y + 12}">{caption}</text>'


def _balance_caption(report: RingReport) -> str:
    balance = report.balance
    spread = f"min {balance.min}, max {balance.max} groups per node"
    return f"{spread}; at most {balance.worst_ratio:.2f} x ideal"
