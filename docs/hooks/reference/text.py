"""Conversion of comments, docstrings and help texts to Markdown."""

import ast
import inspect
import re
from collections.abc import Iterable, Sequence
from itertools import takewhile


class MissingDescriptionError(Exception):
    """The code has no description of something that the reference lists."""


def require(description: str | None, subject: str) -> str:
    """Return a description. Raise `MissingDescriptionError` if it is empty."""
    if not description or not description.strip():
        raise MissingDescriptionError(f"{subject} has no description. Add one in the code.")
    return description


def inline(text: str) -> str:
    """Return plain text as one line of Markdown. Text in backticks stays code."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    parts[::2] = [re.sub(r"([\\*|\[])", r"\\\1", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def paragraphs(text: str) -> str:
    """Return plain text as Markdown. A paragraph with an indented line keeps its layout."""
    blocks = []
    for paragraph in re.split(r"\n\s*\n", text.replace("\b\n", "").strip()):
        if re.match(r"[*-] ", paragraph):
            blocks.append(paragraph)
        elif re.search(r"^  ", paragraph, re.MULTILINE):
            blocks.append(f"```text\n{paragraph}\n```")
        else:
            blocks.append(inline(paragraph))
    return "\n\n".join(blocks)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table of Markdown cells, without its empty columns. No rows give no table."""
    rows = list(rows)
    used = [column for column in range(len(header)) if any(row[column] for row in rows)]
    lines = [header, ["---"] * len(header), *rows] if rows else []
    return "\n".join(f"| {' | '.join(line[column] for column in used)} |" for line in lines)


def code_list(words: Iterable[object]) -> str:
    """Return words as code, separated by commas."""
    return ", ".join(f"`{word}`" for word in words)


def schema_range(schema: dict[str, int]) -> str:
    """Return the range of a number in a JSON Schema, or an empty string if it has none."""
    # Pydantic writes `ge` and `le` if the number has a validator.
    low, high = schema.get("minimum", schema.get("ge")), schema.get("maximum", schema.get("le"))
    if low is None:
        return "" if high is None else f"at most {high:,.0f}"
    return f"at least {low:,.0f}" if high is None else f"{low:,.0f} to {high:,.0f}"


def attribute_comments(cls: type) -> dict[str, str]:
    """Return the comment above or behind each attribute of a top-level class, by name."""
    lines = inspect.getsource(inspect.getmodule(cls) or cls).splitlines()
    (definition,) = (
        node
        for node in ast.parse("\n".join(lines)).body
        if isinstance(node, ast.ClassDef) and node.name == cls.__name__
    )
    comments = {}
    for node in definition.body:
        match node:
            case ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)]):
                before = (line.strip() for line in reversed(lines[: node.lineno - 1]))
                above = list(takewhile(lambda line: line.startswith("#"), before))
                behind = lines[(node.end_lineno or node.lineno) - 1][node.end_col_offset :]
                comments[name] = " ".join(line.strip("# ") for line in [*above[::-1], behind])
            case _:
                pass
    return comments
