"""A parser and runner for scenario files in the format of etcd's `datadriven` tests.

A case consists of a line `command key key=value key=(a,b)`, optional input lines, a line `----`,
and the expected output up to the next blank line. Output that contains blank lines is enclosed in
doubled `----` lines.
"""

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

OWN_SCENARIOS = Path(__file__).parent / "scenarios"
_TOKEN = re.compile(r"[^\s=()]+(?:=(?:\([^)]*\)|[^\s]*))?|\([^)]*\)")


@dataclass
class Case:
    """One directive of a scenario."""

    line: int
    command: str
    arguments: list[tuple[str, list[str]]]
    input: str
    expected: str = field(default="")

    def values(self, key: str) -> list[str]:
        """Return the values of every argument of that name."""
        return [v for k, values in self.arguments if k == key for v in values]

    def names(self) -> list[str]:
        """Return the arguments without a value, in order."""
        return [k for k, values in self.arguments if not values]


def parse_line(line: str) -> tuple[str, list[tuple[str, list[str]]]]:
    """Return the command and its arguments."""
    tokens = _TOKEN.findall(line)
    arguments = []
    for token in tokens[1:]:
        key, _, value = token.partition("=")
        if value.startswith("("):
            values = [v.strip() for v in re.split(r"[,\s]+", value[1:-1].strip()) if v.strip()]
        else:
            values = [value] if value else []
        arguments.append((key, values))
    return tokens[0], arguments


def cases(path: Path) -> Iterator[Case]:
    """Yield the cases of a file."""
    lines = path.read_text(encoding="utf-8").splitlines()
    position = 0
    while position < len(lines):
        line = lines[position].strip()
        position += 1
        if not line or line.startswith("#"):
            continue
        first = position
        while line.endswith("\\"):
            line = line[:-1] + " " + lines[position].strip()
            position += 1
        command, arguments = parse_line(line)
        input_lines = []
        while lines[position] != "----":
            input_lines.append(lines[position])
            position += 1
        position += 1
        expected = []
        if position < len(lines) and lines[position] == "----":
            position += 1
            while lines[position : position + 2] != ["----", "----"]:
                expected.append(lines[position])
                position += 1
            position += 2
        else:
            while position < len(lines) and lines[position]:
                expected.append(lines[position])
                position += 1
        yield Case(first, command, arguments, "\n".join(input_lines), "\n".join(expected))


def etcd_testdata_dir() -> Path | None:
    """Return the directory with the scenarios of etcd-io/raft, or None if none is configured."""
    directory = os.environ.get("DYNAKV_RAFT_TESTDATA")
    return Path(directory) if directory else None


def scenarios(kind: str) -> list[object]:
    """Return our own and etcd's scenario files of one kind, as pytest parameters."""
    found = list((OWN_SCENARIOS / kind).glob("*.txt"))
    etcd_dir = etcd_testdata_dir()
    if etcd_dir is not None:
        found += (etcd_dir / kind).glob("*.txt")
        # In a flat directory, the files are classified by their content.
        found += [p for p in etcd_dir.glob("*.txt") if kind_of(p) == kind]
    parameters: list[object] = [
        pytest.param(p, id=f"{p.parent.parent.name}-{p.stem}") for p in sorted(found)
    ]
    if etcd_dir is None or not any(etcd_dir.rglob("*.txt")):
        reason = "set DYNAKV_RAFT_TESTDATA to a directory with the test data of etcd-io/raft"
        parameters.append(pytest.param(None, marks=pytest.mark.skip(reason=reason)))
    return parameters


def rewrite_expected(path: Path, run: Callable[[Case], str]) -> str:
    """Return the file's text with the actual output as the expected output, for new scenarios."""
    lines = path.read_text(encoding="utf-8").splitlines()
    out: list[str] = []
    start = 0
    for case in cases(path):
        separator = lines.index("----", case.line - 1)
        out += [*lines[start : separator + 1], run(case).rstrip("\n")]
        start = separator + 1 + len(case.expected.splitlines())
    return "\n".join([*out, *lines[start:]]) + "\n"


def kind_of(path: Path) -> str:
    """Return the name of the interpreter that a file needs, based on its commands."""
    commands = {case.command for case in cases(path)}
    if commands <= {"committed", "vote"}:
        return "quorum"
    return "confchange" if commands <= {"simple", "enter-joint", "leave-joint"} else "interaction"


def differences(
    path: Path, run: Callable[[Case], str], normalize: Callable[[str], object] = str
) -> list[str]:
    """Run a file, and describe each case whose output differs from the expected one.

    Both outputs are passed through `normalize` before they are compared.
    """
    mismatches = []
    for case in cases(path):
        actual = run(case)
        if normalize(actual.rstrip("\n")) != normalize(case.expected.rstrip("\n")):
            mismatches.append(
                f"{path.name}:{case.line}: {case.command}\n--- expected\n{case.expected}\n"
                f"--- actual\n{actual}"
            )
    return mismatches
