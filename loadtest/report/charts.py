"""Latency by percentile as SVG: one curve a measurement, both axes logarithmic.

Written by hand: a curve, a grid and a legend are not worth a plotting library. The x axis is that
of HdrHistogram's plotter: each nine of the percentile takes the same room, since the tail is what
one looks for.

Bar charts as SVG: panels under each other, groups of bars side by side, a logarithmic axis.

Written by hand, as `loadtest/report/charts.py` is. Figures that differ by a factor of a hundred stand in one panel,
so the axis is logarithmic and each bar carries its number.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

Curve = tuple[str, Sequence[tuple[float, float]]]  # label; (percentile, ms), rising

WIDTH, HEIGHT = 900, 480
LEFT, RIGHT, TOP, BOTTOM = 70, 250, 46, 50
NINES_MAX: Final = 5.0  # 99.999 %
MS_MIN: Final = 0.01
COLORS: Final = ("#1668b8", "#d1491b", "#2f8f4e", "#8646a3", "#b08b00", "#007f8c", "#c2327a")
TICKS: Final = (
    (0.0, "0"),
    (50.0, "50"),
    (90.0, "90"),
    (99.0, "99"),
    (99.9, "99.9"),
    (99.99, "99.99"),
    (99.999, "99.999"),
)


def svg(title: str, curves: Sequence[Curve]) -> str:
    """Return the picture as text."""
    all_ms = [max(ms, MS_MIN) for _, points in curves for _, ms in points] or [1.0]
    low = 10 ** math.floor(math.log10(min(all_ms)))
    high = 10 ** max(math.ceil(math.log10(max(all_ms))), math.log10(low) + 1)
    nines = min(max([_nines(p) for _, points in curves for p, _ in points] or [1.0]), NINES_MAX)
    axes = _Axes(math.ceil(max(nines, 1.0)), math.log10(low), math.log10(high))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}"',
        'font-family="sans-serif" font-size="12">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        f'<text x="{LEFT}" y="26" font-size="15">{escape(title)}</text>',
        *axes.grid(),
    ]
    for index, (label, points) in enumerate(curves):
        lines += _drawn(axes, label, points, index)
    return "\n".join([*lines, "</svg>"]) + "\n"


def _nines(percentile: float) -> float:
    """Return 0 for 0 %, 1 for 90 %, 2 for 99 %."""
    return -math.log10(1 - percentile / 100) if percentile < 100 else math.inf


class _Axes:
    def __init__(self, nines: float, low: float, high: float) -> None:
        self.nines, self.low, self.high = nines, low, high  # the last two: log10 of ms

    def x(self, percentile: float) -> float:
        return LEFT + _nines(percentile) / self.nines * (WIDTH - LEFT - RIGHT)

    def y(self, ms: float) -> float:
        share = (math.log10(max(ms, MS_MIN)) - self.low) / (self.high - self.low)
        return HEIGHT - BOTTOM - share * (HEIGHT - TOP - BOTTOM)

    def grid(self) -> Iterator[str]:
        bottom, right = HEIGHT - BOTTOM, WIDTH - RIGHT
        for percentile, text in TICKS:
            if _nines(percentile) <= self.nines + 1e-9:
                x = f"{self.x(percentile):.1f}"
                yield f'<line x1="{x}" y1="{TOP}" x2="{x}" y2="{bottom}" stroke="#ddd"/>'
                yield f'<text x="{x}" y="{bottom + 18}" text-anchor="middle">{text}</text>'
        for power in range(round(self.low), round(self.high) + 1):
            y = f"{self.y(10.0**power):.1f}"
            yield f'<line x1="{LEFT}" y1="{y}" x2="{right}" y2="{y}" stroke="#ddd"/>'
            yield f'<text x="{LEFT - 8}" y="{y}" dy="4" text-anchor="end">{10.0**power:g}</text>'
        yield f'<text x="{(LEFT + right) / 2:.0f}" y="{HEIGHT - 12}" text-anchor="middle">'
        yield "percentile</text>"
        middle = (TOP + bottom) / 2
        yield f'<text x="18" y="{middle:.0f}" text-anchor="middle" '
        yield f'transform="rotate(-90 18 {middle:.0f})">latency, ms</text>'


def _drawn(
    axes: _Axes, label: str, points: Sequence[tuple[float, float]], index: int
) -> Iterator[str]:
    color = COLORS[index % len(COLORS)]
    dash = ' stroke-dasharray="6 4"' if index >= len(COLORS) else ""
    shown = [(p, ms) for p, ms in points if _nines(p) <= axes.nines + 1e-9]
    path = " ".join(f"{axes.x(p):.1f},{axes.y(ms):.1f}" for p, ms in shown)
    yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="2"{dash}/>'
    x, y = WIDTH - RIGHT + 16, TOP + 10 + 20 * index
    stroke = f'stroke="{color}" stroke-width="2"{dash}'
    yield f'<line x1="{x}" y1="{y}" x2="{x + 24}" y2="{y}" {stroke}/>'
    yield f'<text x="{x + 30}" y="{y + 4}">{escape(label)}</text>'


BARS_WIDTH, BARS_LEFT, BARS_RIGHT = 1_000, 70, 20
HEAD, PANEL, GAP = 60, 190, 60  # px: title and legend; bars; labels below


@dataclass(frozen=True, slots=True)
class Panel:
    """One chart: `bars[group][series]`; None where there is no figure."""

    title: str
    groups: Sequence[str]
    series: Sequence[str]
    bars: Sequence[Sequence[float | None]]


def bars_svg(title: str, panels: Sequence[Panel]) -> str:
    """Return the picture as text."""
    names = list(dict.fromkeys(name for panel in panels for name in panel.series))
    height = HEAD + len(panels) * (PANEL + GAP) + 10
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {BARS_WIDTH} {height}"',
        'font-family="sans-serif" font-size="12">',
        f'<rect width="{BARS_WIDTH}" height="{height}" fill="white"/>',
        f'<text x="{BARS_LEFT}" y="22" font-size="15">{escape(title)}</text>',
    ]
    x = BARS_LEFT
    for place, name in enumerate(names):
        lines.append(f'<rect x="{x}" y="34" width="12" height="12" fill="{_color(place)}"/>')
        lines.append(f'<text x="{x + 17}" y="45">{escape(name)}</text>')
        x += 45 + 8 * len(name)
    for place, panel in enumerate(panels):
        lines += _panel(panel, names, HEAD + place * (PANEL + GAP))
    return "\n".join([*lines, "</svg>"]) + "\n"


def _color(place: int) -> str:
    return COLORS[place % len(COLORS)]


def _panel(panel: Panel, names: Sequence[str], top: int) -> Iterator[str]:
    bottom = top + PANEL
    values = [v for group in panel.bars for v in group if v is not None and v > 0] or [1.0]
    low = math.floor(math.log10(min(values)) - 0.05)
    high = max(math.ceil(math.log10(max(values)) + 0.05), low + 1)

    def y(value: float) -> float:
        return bottom - (math.log10(value) - low) / (high - low) * (PANEL - 24)

    yield f'<text x="{BARS_LEFT}" y="{top + 14}" font-weight="bold">{escape(panel.title)}</text>'
    for power in range(low, high + 1):
        level = f"{y(10.0**power):.1f}"
        yield f'<line x1="{BARS_LEFT}" y1="{level}" x2="{BARS_WIDTH - BARS_RIGHT}" y2="{level}" stroke="#ddd"/>'
        yield f'<text x="{BARS_LEFT - 6}" y="{level}" dy="4" text-anchor="end">{10.0**power:,g}</text>'
    room = (BARS_WIDTH - BARS_LEFT - BARS_RIGHT) / max(len(panel.groups), 1)
    bar = room * 0.86 / max(len(panel.series), 1)
    for number, (group, row) in enumerate(zip(panel.groups, panel.bars, strict=True)):
        x = BARS_LEFT + room * (number + 0.07)
        middle = BARS_LEFT + room * (number + 0.5)
        yield f'<text x="{middle:.1f}" y="{bottom + 16}" text-anchor="middle">'
        yield f"{escape(group)}</text>"
        for name, value in zip(panel.series, row, strict=True):
            if value is not None and value > 0:
                at, color = y(value), _color(names.index(name))
                yield f'<rect x="{x:.1f}" y="{at:.1f}" width="{bar * 0.92:.1f}" '
                yield f'height="{max(bottom - at, 0.5):.1f}" fill="{color}"/>'
                yield f'<text x="{x + bar / 2:.1f}" y="{at - 3:.1f}" font-size="8" '
                yield f'text-anchor="middle">{short(value)}</text>'
            x += bar


def short(value: float) -> str:
    """Return a number in few characters."""
    for size, unit in ((1e6, "M"), (1e3, "k")):
        if value >= size:
            return f"{value / size:.3g}{unit}"
    return f"{value:.3g}"
