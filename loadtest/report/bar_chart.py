"""Draw the main benchmark's throughput as SVG, with one small bar chart for each load.

The loads differ by a factor of a hundred, so each chart has its own linear scale, and every bar is
labelled with its value. The image has its own background, so it is readable on any page.
"""

from collections.abc import Iterator, Sequence
from html import escape
from typing import Final

from loadtest.report.tables import BOTTLENECK_NOTE, Row, unique

# All lengths are in pixels.
MARGIN: Final = 16
TITLE_HEIGHT: Final = 28
NAMES_WIDTH: Final = 108
BAR_WIDTH_MAX: Final = 170
PANEL_WIDTH: Final = BAR_WIDTH_MAX + 76  # The value is printed after the bar.
LINE_HEIGHT: Final = 20
OTHER_SYSTEMS: Final = ("etcd", "redis-server")
STYLE: Final = """
text { font: 12px sans-serif; fill: #1f2328 }
.title { font-weight: bold }
.page { fill: #ffffff }
.dynakv { fill: #2f7ed8 }
.other { fill: #8c959f }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } }
"""


def render_svg(rows: Sequence[Row]) -> str:
    """Return a grid of charts, with a row per operation and a column per number of clients."""
    names, operations = unique(r.system for r in rows), unique(r.operation for r in rows)
    panel_height = LINE_HEIGHT * (len(names) + 2)
    columns = len(unique(row.load for row in rows)) // len(operations)
    width = 2 * MARGIN + NAMES_WIDTH + max(columns, 2) * PANEL_WIDTH
    height = 2 * MARGIN + TITLE_HEIGHT + len(operations) * panel_height
    title = "Requests per second. DynaKV is blue, and each chart has its own scale."
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size}>',
        f"<style>{STYLE}</style>",
        f'<rect class="page" width="{width}" height="{height}" rx="6"/>',
        _text(MARGIN, MARGIN, title),
    ]
    for index, operation in enumerate(operations):
        top = MARGIN + TITLE_HEIGHT + index * panel_height
        parts += [_text(MARGIN, top + LINE_HEIGHT * i, name) for i, name in enumerate(names, 1)]
        for column, load in enumerate(unique(r.load for r in rows if r.operation == operation)):
            left = MARGIN + NAMES_WIDTH + column * PANEL_WIDTH
            parts += _render_panel([row for row in rows if row.load == load], left, top)
    if any(row.generator_is_bottleneck for row in rows):
        parts.append(_text(MARGIN, height - MARGIN - 12, BOTTLENECK_NOTE))
    return "\n".join([*parts, "</svg>\n"])


def _render_panel(rows: Sequence[Row], left: int, top: int) -> Iterator[str]:
    yield _text(left, top, rows[0].load, ' class="title"')
    highest = max(1.0, *(row.per_second for row in rows))
    for line, row in enumerate(rows, 1):
        y, width = top + LINE_HEIGHT * line, round(BAR_WIDTH_MAX * row.per_second / highest)
        color = "other" if row.system in OTHER_SYSTEMS else "dynakv"
        yield f'<rect class="{color}" x="{left}" y="{y}" width="{width}" height="15"/>'
        yield _text(left + width + 5, y, row.throughput)


def _text(left: int, top: int, text: str, attributes: str = "") -> str:
    return f'<text x="{left}" y="{top + 12}"{attributes}>{escape(text)}</text>'
