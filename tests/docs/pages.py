"""Parse a documentation page into code blocks to run and the output that they must print.

Fenced blocks with the language `sh`, `python` or `console` are run. A `console` block contains
commands that are typed at the demo's prompt, together with their output. A block inside a list item
is indented like the item's text.

A `text` block is the expected output of the block before it. In expected output, `...` matches any
text within a line, or any number of lines if it is alone on its line. The number of spaces between
words is ignored, because the width of a table depends on its contents.

A block that follows the comment `<!-- not run: REASON -->` is never run. A block that follows
`<!-- needs: PROGRAM -->` is run only if that program is installed.
"""

import re
import shutil
from pathlib import Path
from typing import Final

from msgspec import Struct

from dynakv.cli.demo.cluster import (
    BASE_PORT,
    HTTP_BASE_PORT,
    HTTP_PORT_OFFSET,
    REDIS_BASE_PORT,
    REDIS_PORT_OFFSET,
)

ROOT: Final = Path(__file__).resolve().parents[2]
RUNNABLE_LANGUAGES: Final = ("sh", "python", "console")
_FENCE: Final = re.compile(r"^(?P<indent> *)(?P<fence>```+)(?P<word>\w*)[^`\n]*$")
_NOT_RUN: Final = re.compile(r"^<!-- not run: .+ -->$")
_NEEDS: Final = re.compile(r"^<!-- needs: (?P<program>\S+) -->$")
_HEADING: Final = re.compile(r"^#+ (?P<title>.+)$")
_DEFAULT_PORT: Final = re.compile(r"\b50[01]5\d\b")
_DEFAULT_REDIS_PORT: Final = re.compile(r"(?:(?<=-p )|(?<=127\.0\.0\.1:))640\d\b")
_DEFAULT_HTTP_PORT: Final = re.compile(r"\b808[1-5]\b")


class Block(Struct):
    """A fenced code block of a Markdown page."""

    language: str  # The language after the opening fence.
    text: str
    line: int  # The line number of the block's first line.
    section: str  # The nearest heading above the block.
    runs: bool
    expected_output: str | None = None  # The contents of the `text` block that follows.


def parse_blocks(text: str) -> list[Block]:
    """Return a page's fenced blocks in order. Each `text` block is attached to its predecessor."""
    found: list[Block] = []
    indent, fence, section, runs = "", "", "", True
    for number, line in enumerate(text.splitlines(), 1):
        if fence:
            if line == indent + fence:
                fence = ""
            else:
                found[-1].text += f"{line.removeprefix(indent)}\n"
        elif opening := _FENCE.match(line):
            indent, fence = opening["indent"], opening["fence"]
            word = opening["word"]
            found.append(Block(word, "", number + 1, section, runs and word in RUNNABLE_LANGUAGES))
            runs = True
        elif line.strip():
            if heading := _HEADING.match(line):
                section = heading["title"]
            runs = not _NOT_RUN.match(line.lstrip())
            if needs := _NEEDS.match(line.lstrip()):
                runs = shutil.which(needs["program"]) is not None
    assert not fence, f"the block in line {found[-1].line} is not closed"
    return _attach_outputs(found)


def _attach_outputs(found: list[Block]) -> list[Block]:
    joined: list[Block] = []
    for block in found:
        if block.language != "text":
            joined.append(block)
            continue
        assert joined, f"line {block.line}: output without a preceding block"
        assert joined[-1].expected_output is None, (
            f"line {block.line}: second output for the same block"
        )
        joined[-1].expected_output = block.text
    return joined


def shift_ports(text: str, base: int) -> str:
    """Rewrite the demo's default ports in a page for a demo that uses the base port `base`."""
    text = _DEFAULT_PORT.sub(lambda port: str(int(port[0]) - BASE_PORT + base), text)
    http_shift = base + HTTP_PORT_OFFSET - HTTP_BASE_PORT
    text = _DEFAULT_HTTP_PORT.sub(lambda port: str(int(port[0]) + http_shift), text)
    redis_shift = base + REDIS_PORT_OFFSET - REDIS_BASE_PORT
    return _DEFAULT_REDIS_PORT.sub(lambda port: str(int(port[0]) + redis_shift), text)


def matches(printed: str, expected: str) -> bool:
    """Return True if the printed output matches the expected output, which may contain `...`."""
    parts = []
    for line in _normalize(expected).splitlines():
        if line == "...":
            parts.append(r"(?:[^\n]*\n)*?")
        else:
            parts.append(r"[^\n]*".join(map(re.escape, line.split("..."))) + r"\n")
    return re.fullmatch("".join(parts), _normalize(printed)) is not None


def _normalize(text: str) -> str:
    """Collapse runs of spaces, strip every line and remove trailing empty lines."""
    lines = [re.sub(r"[ \t]+", " ", line).strip() for line in text.splitlines()]
    while lines and not lines[-1]:
        lines.pop()
    return "".join(f"{line}\n" for line in lines)
