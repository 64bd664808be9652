"""Draw grouped bar charts as SVG, with several panels stacked vertically.

The values in one panel can differ by a factor of a hundred, so the axis is logarithmic and each bar
is labelled with its value.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape

from loadtest.report.latency_chart import COLORS

WIDTH, LEFT, RIGHT = 1_000, 70, 20
HEAD, PANEL, GAP = 60, 190, 60  # heights in px: title and legend, bars, group labels


@dataclass(frozen=True, slots=True)
class Panel:
    """One bar chart. `bars[group][series]` is a value, or None if it was not measured."""

    title: str
    groups: Sequence[str]
    series: Sequence[str]
    bars: Sequence[Sequence[float | None]]


def render_svg(title: str, panels: Sequence[Panel]) -> str:
    """Return the SVG document for the panels."""
    names = list(dict.fromkeys(name for panel in panels for name in panel.series))
    height = HEAD + len(panels) * (PANEL + GAP) + 10
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}"',
        'font-family="sans-serif" font-size="12">',
        f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        f'<text x="{LEFT}" y="22" font-size="15">{escape(title)}</text>',
    ]
    x = LEFT
    for index, name in enumerate(names):
        lines.append(f'<rect x="{x}" y="34" width="12" height="12" fill="{_color(index)}"/>')
        lines.append(f'<text x="{x + 17}" y="45">{escape(name)}</text>')
        x += 45 + 8 * len(name)
    for index, panel in enumerate(panels):
        lines += _render_panel(panel, names, HEAD + index * (PANEL + GAP))
    return "\n".join([*lines, "</svg>"]) + "\n"


def _color(index: int) -> str:
    return COLORS[index % len(COLORS)]


def _render_panel(panel: Panel, names: Sequence[str], top: int) -> Iterator[str]:
    bottom = top + PANEL
    values = [v for group in panel.bars for v in group if v is not None and v > 0] or [1.0]
    low = math.floor(math.log10(min(values)) - 0.05)
    high = max(math.ceil(math.log10(max(values)) + 0.05), low + 1)

    def y(value: float) -> float:
        return bottom - (math.log10(value) - low) / (high - low) * (PANEL - 24)

    yield f'<text x="{LEFT}" y="{top + 14}" font-weight="bold">{escape(panel.title)}</text>'
    for power in range(low, high + 1):
        line_y = f"{y(10.0**power):.1f}"
        yield f'<line x1="{LEFT}" y1="{line_y}" x2="{WIDTH - RIGHT}" y2="{line_y}" stroke="#ddd"/>'
        yield f'<text x="{LEFT - 6}" y="{line_y}" dy="4" text-anchor="end">{10.0**power:,g}</text>'
    group_width = (WIDTH - LEFT - RIGHT) / max(len(panel.groups), 1)
    bar_width = group_width * 0.86 / max(len(panel.series), 1)
    for number, (group, row) in enumerate(zip(panel.groups, panel.bars, strict=True)):
        x = LEFT + group_width * (number + 0.07)
        middle = LEFT + group_width * (number + 0.5)
        yield f'<text x="{middle:.1f}" y="{bottom + 16}" text-anchor="middle">'
        yield f"{escape(group)}</text>"
        for name, value in zip(panel.series, row, strict=True):
            if value is not None and value > 0:
                bar_top, color = y(value), _color(names.index(name))
                yield f'<rect x="{x:.1f}" y="{bar_top:.1f}" width="{bar_width * 0.92:.1f}" '
                yield f'height="{max(bottom - bar_top, 0.5):.1f}" fill="{color}"/>'
                yield f'<text x="{x + bar_width / 2:.1f}" y="{bar_top - 3:.1f}" font-size="8" '
                yield f'text-anchor="middle">{format_compact(value)}</text>'
            x += bar_width


def format_compact(value: float) -> str:
    """Format a number compactly, such as 1.2k or 3M."""
    for size, unit in ((1e6, "M"), (1e3, "k")):
        if value >= size:
            return f"{value / size:.3g}{unit}"
    return f"{value:.3g}"
