"""docs/events.md has every event that a node logs, with its level, and no other."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from dynakv.core.gossip.suspicion import Liveness
from dynakv.node.messages.events import WARNINGS
from dynakv.node.node import _DISK_EVENTS

ROOT = Path(__file__).resolve().parents[3]
LEVELS = ("info", "warning", "critical")

# Events whose names are put together, by the module that does, and how it does.
COMPUTED = {
    ("gossip", "'peer_' + state.value"): {f"peer_{state.value}" for state in Liveness},
    ("heartbeat", "event"): {"clock_in_sync", "clock_out_of_sync"},
    ("node", "_DISK_EVENTS[disk_usage]"): set(_DISK_EVENTS.values()),
}


def calls(folder: str, *methods: str) -> Iterator[tuple[str, str, ast.expr]]:
    """Yield module, method and first argument of every call of such a method."""
    for path in sorted((ROOT / "dynakv" / folder).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Attribute(attr=method), args=[name, *_]):
                    if method in methods:
                        yield path.stem, method, name


def noted() -> dict[str, str]:
    """Return the events of the node with their levels."""
    names: set[str] = set()
    for module, _, name in calls("node", "log_event"):
        if isinstance(name, ast.Constant):
            names.add(str(name.value))
        else:
            names |= COMPUTED[module, ast.unparse(name)]
    return {name: "warning" if name in WARNINGS else "info" for name in names}


def logged() -> dict[str, str]:
    """Return the events of the process with their levels."""
    found = {
        "join_awaiting_approval": "info",
        "join_no_seed_reachable": "warning",
    }  # by one function
    for _, level, name in calls("server", *LEVELS):
        if isinstance(name, ast.Constant):
            found[str(name.value)] = level
    return found


def test_the_table_of_events_is_that_of_the_code() -> None:
    rows = re.findall(r"^\| (`.*`) \| (\w+) \|", (ROOT / "docs/events.md").read_text(), re.M)
    told = {name: level for names, level in rows for name in re.findall(r"`(\w+)`", names)}
    assert told == noted() | logged()


def test_every_warning_is_an_event() -> None:
    assert noted().keys() >= WARNINGS
