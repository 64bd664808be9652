"""docs/reference/events.md lists exactly the events that a node logs, each with its level."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from dynakv.core.gossip.suspicion import Liveness
from dynakv.node.messages.events import WARNINGS
from dynakv.node.node import _DISK_EVENTS

ROOT = Path(__file__).resolve().parents[3]
LEVELS = ("info", "warning", "error", "critical")

# Events with computed names, by the module and the expression that computes them.
COMPUTED = {
    ("gossip", "'peer_' + state.value"): {f"peer_{state.value}" for state in Liveness},
    ("heartbeat", "event"): {"clock_in_sync", "clock_out_of_sync"},
    ("node", "_DISK_EVENTS[disk_usage]"): set(_DISK_EVENTS.values()),
}


def calls(folder: str, *methods: str) -> Iterator[tuple[str, str, ast.expr]]:
    """Yield the module, the method and the first argument of every call of these methods."""
    for path in sorted((ROOT / "dynakv" / folder).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Attribute(attr=method), args=[name, *_]):
                    if method in methods:
                        yield path.stem, method, name
                case _:
                    pass


def node_events() -> dict[str, str]:
    """Return the level of each event that `dynakv.node` logs."""
    names: set[str] = set()
    for module, _, name in calls("node", "log_event"):
        if isinstance(name, ast.Constant):
            names.add(str(name.value))
        else:
            names |= COMPUTED[module, ast.unparse(name)]
    return {name: "warning" if name in WARNINGS else "info" for name in names}


def server_events() -> dict[str, str]:
    """Return the level of each event that the process around the node logs."""
    # These two are logged by a helper that receives the name as an argument.
    found = {"join_awaiting_approval": "info", "join_no_seed_reachable": "warning"}
    found["bootstrap_waiting"] = "warning"  # So is this one.
    found |= {"slow_request": "info", "request_failed": "info"}  # These names are computed.
    found["internal_error"] = "error"  # `dynakv.faults` logs this one.
    for folder in ("server", "observability", "security"):
        for _, level, name in calls(folder, *LEVELS):
            if isinstance(name, ast.Constant):
                found[str(name.value)] = level
    return found


def test_the_documented_events_match_the_code() -> None:
    rows = re.findall(
        r"^\| (`.*`) \| (\w+) \|", (ROOT / "docs/reference/events.md").read_text(), re.M
    )
    documented = {name: level for names, level in rows for name in re.findall(r"`(\w+)`", names)}
    assert documented == node_events() | server_events()


def test_every_warning_is_logged_somewhere() -> None:
    assert node_events().keys() >= WARNINGS
