"""The plan of a demo cluster: its node IDs and ports.

Node i listens on port base + i for gRPC clients and on base + 100 + i for peers, so the default
base of 50050 gives n1 the default ports of a node. With the default base, the Redis port is
6400 + i and the HTTP port is 8080 + i. With any other base, they are base + 50 + i and
base + 200 + i. A base of 0 selects free ports.

A persistent demo stores its plan in `demo.json`. The nodes know each other by address, so a restart
must use the same ports.
"""

import errno
import json
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.errors import RefusedError, UsageError
from dynakv.server.ports import HOST, free_ports, probe_port
from dynakv.testing.cluster import NODES_MAX
from dynakv.testing.process import NodePorts

DEFAULT_NODES: Final = 3
SPARES: Final = 4  # Port assignments reserved for nodes that are added later.
BASE_PORT: Final = 50_050
PEER_PORT_OFFSET: Final = 100
REDIS_BASE_PORT: Final = 6_400  # Used with the default BASE_PORT.
REDIS_PORT_OFFSET: Final = 50  # Used with any other base port.
HTTP_BASE_PORT: Final = 8_080  # Used with the default BASE_PORT.
HTTP_PORT_OFFSET: Final = 200  # Used with any other base port.
BASE_PORT_MAX: Final = 65_535 - HTTP_PORT_OFFSET - NODES_MAX
PLAN_FILE: Final = "demo.json"
DEFAULT_MODE: Final = "leaderless"


class DemoPlan(Struct, frozen=True):
    """The IDs and ports of a demo's nodes.

    A node moves from `spares` to `nodes` when it joins the cluster, and back when it leaves.
    """

    base_port: int  # As requested, so 0 if free ports were selected.
    nodes: list[NodePorts]
    spares: list[NodePorts]  # Nodes that can be added later.
    secure: bool = False  # The nodes use TLS, authentication and encryption at rest.
    mode: str = DEFAULT_MODE  # The mode of the keyspace `default`.

    @property
    def name(self) -> str:
        """The name that identifies a running demo, which is n1's client port minus 1.

        This equals the base port if one was given, and is also unique if free ports were selected.
        """
        all_nodes = (*self.nodes, *self.spares)
        # This is n1, even if it has left the cluster.
        first = min(all_nodes, key=lambda node: node.node_id)
        return str(first.client_port - 1)

    def endpoints(self) -> str:
        """Return the client addresses in the format of DYNAKV_ENDPOINTS."""
        return ",".join(node.client for node in self.nodes)

    def members(self) -> str:
        """Return the member list in the format of `--cluster`."""
        return ",".join(f"{node.node_id}={node.peer}" for node in self.nodes)


def make_plan(
    nodes: int | None,
    base_port: int | None,
    persist: Path | None,
    *,
    secure: bool = False,
    mode: str | None = None,
) -> DemoPlan:
    """Assign the demo's node IDs and ports, or load them from `persist` if they are stored there.

    Args:
        nodes: Number of nodes, or None for the default.
        base_port: The base port, 0 for free ports, or None for the default.
        persist: Directory of a persistent demo, or None for a temporary demo.
        secure: Make a new demo secure. A stored demo that is secure stays so in any case.
        mode: The mode of the keyspace `default`, or None for the stored or the default mode.

    Raises:
        UsageError: A flag is out of range or contradicts the stored plan.
    """
    if nodes is not None and not 1 <= nodes <= NODES_MAX:
        raise UsageError(f"--nodes = {nodes}: must be between 1 and {NODES_MAX}")
    if base_port is not None and base_port != 0 and not 1024 <= base_port <= BASE_PORT_MAX:
        raise UsageError(
            f"--base-port = {base_port}: must be between 1024 and {BASE_PORT_MAX}, or 0"
        )
    stored = load_plan(persist) if persist is not None else None
    if stored is not None:
        assert persist is not None
        _check_flags_match(stored, nodes, base_port, persist)
        if secure and not stored.secure:
            raise UsageError(
                f"--secure: the demo in {persist} was created without it; "
                "omit the flag or choose another directory"
            )
        if mode not in (None, stored.mode):
            raise UsageError(
                f"--mode = {mode}: the demo in {persist} was created with --mode {stored.mode}; "
                "omit the flag or choose another directory"
            )
        return stored
    count = DEFAULT_NODES if nodes is None else nodes
    base = BASE_PORT if base_port is None else base_port
    slots = min(count + SPARES, NODES_MAX)
    if base == 0:
        ports = free_ports(4 * slots)
        all_nodes = [NodePorts(f"n{i + 1}", *ports[4 * i : 4 * i + 4]) for i in range(slots)]
    else:
        redis = REDIS_BASE_PORT if base == BASE_PORT else base + REDIS_PORT_OFFSET
        http = HTTP_BASE_PORT if base == BASE_PORT else base + HTTP_PORT_OFFSET
        all_nodes = [
            NodePorts(f"n{i}", base + i, base + PEER_PORT_OFFSET + i, redis + i, http + i)
            for i in range(1, slots + 1)
        ]
    return DemoPlan(base, all_nodes[:count], all_nodes[count:], secure, mode or DEFAULT_MODE)


def save_plan(plan: DemoPlan, persist: Path) -> None:
    """Write the demo's node IDs and ports to its directory. Raises RefusedError if that fails."""
    try:
        persist.mkdir(parents=True, exist_ok=True)
        text = json.dumps(msgspec.to_builtins(plan), indent=2)
        (persist / PLAN_FILE).write_text(text + "\n", encoding="utf-8")
    except OSError as error:
        raise RefusedError(f"--persist {persist}: {error.strerror}") from None


def check_ports(plan: DemoPlan) -> None:
    """Raise RefusedError if a port of one of the plan's nodes is not available."""
    for node in plan.nodes:
        for port, purpose in (
            (node.client_port, "clients"),
            (node.peer_port, "peers"),
            (node.redis_port, "Redis clients"),
            (node.http_port, "HTTP clients"),
        ):
            error = probe_port(HOST, port)
            if error is not None:
                raise RefusedError(_port_error(node, port, purpose, error))


def _port_error(node: NodePorts, port: int, purpose: str, error: OSError) -> str:
    reason = "is already in use" if error.errno == errno.EADDRINUSE else str(error.strerror)
    return (
        f"port {port} ({node.node_id}, {purpose}) {reason}; stop the process that uses it, or "
        "choose other ports with --base-port (0 picks free ones)"
    )


def load_plan(persist: Path) -> DemoPlan | None:
    """Read a demo's node IDs and ports from a directory. Return None if it is missing or empty.

    Raises:
        UsageError: The directory is unreadable or does not belong to a demo.
    """
    file = persist / PLAN_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=DemoPlan)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise UsageError(f"--persist {persist}: {error.strerror}") from None
    except msgspec.MsgspecError as error:
        raise UsageError(f"{file} is not a valid demo file: {error}") from None
    if persist.is_dir() and any(persist.iterdir()):
        raise UsageError(f"--persist {persist}: the directory is not empty and has no {PLAN_FILE}")
    return None


def _check_flags_match(
    stored: DemoPlan, nodes: int | None, base_port: int | None, persist: Path
) -> None:
    """Raise UsageError if `--nodes` or `--base-port` contradicts the demo stored in `persist`.

    Nodes must be added and removed with commands at the prompt. The ports cannot change, because
    nodes that all moved at once would not find each other.
    """
    if nodes not in (None, len(stored.nodes)):
        raise UsageError(
            f"--nodes = {nodes}: {persist} contains a demo with {len(stored.nodes)} nodes; "
            "omit the flag or choose another directory"
        )
    if base_port not in (None, stored.base_port):
        raise UsageError(
            f"--base-port = {base_port}: the demo in {persist} was created with "
            f"--base-port {stored.base_port}; omit the flag or choose another directory"
        )
