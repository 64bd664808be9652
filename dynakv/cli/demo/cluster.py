"""x"""

import errno
import json
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.errors import RefusedError, UsageError
from dynakv.server.ports import HOST, free_ports, probe_port

NODES: Final = 3
NODES_MAX: Final = 16  # processes of one machine; a cluster may have more
SPARES: Final = 4  # places for nodes that join while it runs
BASE_PORT: Final = 50_050
PEER_PORTS_ABOVE: Final = 100
REDIS_BASE_PORT: Final = 6_400  # beside BASE_PORT
REDIS_PORTS_ABOVE: Final = 50  # any other base
BASE_PORT_MAX: Final = 65_535 - PEER_PORTS_ABOVE - NODES_MAX
PLAN: Final = "demo.json"


class DemoNode(Struct, frozen=True):
    """One process of the demo."""

    node_id: str
    client_port: int
    peer_port: int
    redis_port: int

    @property
    def client(self) -> str:
        """Where clients reach it."""
        return f"{HOST}:{self.client_port}"

    @property
    def peer(self) -> str:
        """Where its peers reach it."""
        return f"{HOST}:{self.peer_port}"

    @property
    def redis(self) -> str:
        """Where Redis clients reach it."""
        return f"{HOST}:{self.redis_port}"


class Plan(Struct, frozen=True):
    """All of them; `base_port` as it was asked for. The lists follow who joins and who leaves."""

    base_port: int
    nodes: list[DemoNode]
    spares: list[DemoNode]  # nodes that can be added later

    @property
    def name(self) -> str:
        """What tells demos that run at the same time apart: the base port, of free ports too."""
        places = (*self.nodes, *self.spares)
        first = min(places, key=lambda place: place.node_id)  # n1, wherever it is now
        return str(first.client_port - 1)

    def endpoints(self) -> str:
        """Return what DYNAKV_ENDPOINTS is to be."""
        return ",".join(node.client for node in self.nodes)

    def members(self) -> str:
        """Return the member list in the form of `--cluster`."""
        return ",".join(f"{node.node_id}={node.peer}" for node in self.nodes)


def plan(nodes: int | None, base_port: int | None, persist: Path | None) -> Plan:
    """Return the plan for these flags, None standing for a flag that was not given.

    A plan that `persist` remembers decides where a flag is not given. Raises UsageError, also
    where a flag contradicts it.
    """
    if nodes is not None and not 1 <= nodes <= NODES_MAX:
        raise UsageError(f"--nodes = {nodes}: must be between 1 and {NODES_MAX}")
    if base_port is not None and base_port != 0 and not 1024 <= base_port <= BASE_PORT_MAX:
        raise UsageError(
            f"--base-port = {base_port}: must be between 1024 and {BASE_PORT_MAX}, or 0"
        )
    known = remembered(persist) if persist is not None else None
    if known is not None:
        assert persist is not None
        _refuse_change(known, nodes, base_port, persist)
        return known
    count = NODES if nodes is None else nodes
    base = BASE_PORT if base_port is None else base_port
    places = min(count + SPARES, NODES_MAX)
    if base == 0:
        ports = free_ports(3 * places)
        made = [DemoNode(f"n{i + 1}", *ports[3 * i : 3 * i + 3]) for i in range(places)]
    else:
        redis = REDIS_BASE_PORT if base == BASE_PORT else base + REDIS_PORTS_ABOVE
        made = [
            DemoNode(f"n{i}", base + i, base + PEER_PORTS_ABOVE + i, redis + i)
            for i in range(1, places + 1)
        ]
    return Plan(base, made[:count], made[count:])


def remember(plan: Plan, persist: Path) -> None:
    """Write the plan beside the data that depends on it."""
    try:
        persist.mkdir(parents=True, exist_ok=True)
        text = json.dumps(msgspec.to_builtins(plan), indent=2)
        (persist / PLAN).write_text(text + "\n", encoding="utf-8")
    except OSError as error:
        raise RefusedError(f"--persist {persist}: {error.strerror}") from None


def refuse_taken_ports(plan: Plan) -> None:
    """Raise RefusedError where somebody listens on one of the ports already."""
    for node in plan.nodes:
        for port, purpose in (
            (node.client_port, "clients"),
            (node.peer_port, "peers"),
            (node.redis_port, "Redis clients"),
        ):
            error = probe_port(HOST, port)
            if error is not None:
                raise RefusedError(_taken(node, port, purpose, error))


def _taken(node: DemoNode, port: int, purpose: str, error: OSError) -> str:
    why = "is already in use" if error.errno == errno.EADDRINUSE else str(error.strerror)
    return (
        f"port {port} ({node.node_id}, {purpose}) {why}; stop what listens there, or choose other "
        "ports with --base-port (0 takes free ones)"
    )


def remembered(persist: Path) -> Plan | None:
    """Return the plan that a directory keeps, None for a new or empty one. Raises UsageError."""
    file = persist / PLAN
    try:
        return msgspec.json.decode(file.read_bytes(), type=Plan)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise UsageError(f"--persist {persist}: {error.strerror}") from None
    except msgspec.MsgspecError as error:
        raise UsageError(f"{file} is not the plan of a demo: {error}") from None
    if persist.is_dir() and any(persist.iterdir()):
        raise UsageError(f"--persist {persist}: has files in it, but no {PLAN} of a demo")
    return None


def _refuse_change(known: Plan, nodes: int | None, base_port: int | None, persist: Path) -> None:
    """Nodes come and go by commands, and if all moved at once none would find another."""
    if nodes not in (None, len(known.nodes)):
        raise UsageError(
            f"--nodes = {nodes}: {persist} is a demo of {len(known.nodes)} nodes; "
            "leave the flag out, or choose another directory"
        )
    if base_port not in (None, known.base_port):
        raise UsageError(
            f"--base-port = {base_port}: the nodes in {persist} know each other by the ports of "
            f"--base-port {known.base_port}; leave the flag out, or choose another directory"
        )
