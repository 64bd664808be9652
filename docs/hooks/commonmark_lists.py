"""An MkDocs hook that converts lists from CommonMark to the dialect of Python-Markdown.

The pages are written in CommonMark, which indents the contents of a list item by the width of its
marker. Python-Markdown needs four spaces, and a blank line after an item with several blocks. It
would otherwise show the commands in a numbered step as ordinary text.
"""

import re

from markdown_it import MarkdownIt

INDENT = 4
MARKER = re.compile(r" *(?P<marker>(?:[-*+]|\d+\.) )")


def on_page_markdown(markdown: str, **_: object) -> str:
    """Indent the contents of every list item by four spaces."""
    source = markdown.split("\n")
    lines = list(source)
    for token in MarkdownIt().parse(markdown):
        if token.type != "list_item_open" or token.map is None:
            continue
        start, end = token.map
        item = MARKER.match(source[start])
        if item is None:
            continue
        for number in range(start + 1, end):
            if source[number].startswith(" "):
                lines[number] = " " * (INDENT - len(item["marker"])) + lines[number]
        if "" in source[start:end] and source[end - 1]:
            lines[end - 1] += "\n"
    return "\n".join(lines)
