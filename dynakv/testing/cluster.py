"""`Cluster`, a local cluster of real node processes. See docs/how-to/testing.md for examples."""

import json
import signal
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from dynakv.client.security.credentials import Credentials
from dynakv.client.sync import Client
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import RefusedError, UnknownOutcomeError, UsageError
from dynakv.server.ports import reserved_ports
from dynakv.testing.network import ProxyNetwork
from dynakv.testing.process import (
    POLL_INTERVAL_S,
    PORTS_PER_NODE,
    START_TIMEOUT_S,
    ClusterError,
    NodePorts,
    NodeProcess,
)

NODES_MAX: Final = 16  # Limit for one machine. A real cluster can be larger.
# The keyspace that a cluster has in addition to `default`, as an entry of the setting `keyspaces`.
STRONG_KEYSPACE: Final = {"name": "strong", "mode": "raft", "groups": 1, "redis_db": 1}
_PROBE_KEY: Final = "dynakv.testing:probe"
_PROBE_TIMEOUT_S: Final = 2.0


class Cluster:
    """A cluster of node processes on 127.0.0.1. Use it in a `with` block.

    Entering the block starts the nodes and waits until they serve requests. Leaving it kills them.
    If the block raises an exception, the end of every node's log is attached to it as a note. The
    nodes also exit if this process is killed. A cluster is not thread-safe and runs only once.

    Attributes:
        nodes: The nodes in order. `cluster["n1"]` and `cluster[0]` both return the first one.
        directory: The directory with the nodes' data and logs.
        network: The proxies between the nodes, or None if there are none.
    """

    def __init__(
        self,
        nodes: int | Sequence[NodePorts] = 3,
        *,
        mode: str | None = None,
        keyspaces: Sequence[Mapping[str, object]] = (STRONG_KEYSPACE,),
        settings: Mapping[str, object] | None = None,
        directory: Path | str | None = None,
        proxies: bool = True,
        spares: Sequence[NodePorts] = (),
    ) -> None:
        """Configure the nodes without starting them.

        Args:
            nodes: The number of nodes, 1 to 16. They are named n1, n2 and so on, and get free
                ports. Alternatively, the ID and the ports of each node.
            mode: The mode of the keyspace `default`, "leaderless" or "raft". Default: leaderless.
            keyspaces: The other keyspaces, each with the keys of a `[[keyspaces]]` table. Default:
                the Raft keyspace `strong`, which has one shard group and is Redis database 1.
            settings: Settings of every node by dotted name, such as `{"gc.grace_ms": 60_000}`.
            directory: The directory for data and logs, which is kept. Default: a temporary
                directory that `close` deletes.
            proxies: Connect the nodes to each other through proxies, which `partition` needs.
            spares: The IDs and ports of nodes that `add_node` may add later. Only these nodes get
                proxies in addition to the initial nodes.

        Raises:
            UsageError: The number of nodes is out of range.
        """
        count = nodes if isinstance(nodes, int) else len(nodes)
        if not 1 <= count <= NODES_MAX:
            raise UsageError(f"nodes = {count}: must be between 1 and {NODES_MAX}")
        self._cleanup = ExitStack()
        if directory is None:
            directory = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="dynakv-"))
        self.directory = Path(directory)
        self._mode = mode
        self._keyspaces = [DEFAULT_KEYSPACE, *(str(entry.get("name")) for entry in keyspaces)]
        values = {"keyspaces": list(keyspaces)} if keyspaces else {}
        self._env = _to_environment({**values, **(settings or {})})
        self._spares = {ports.node_id: ports for ports in spares}
        self._is_used = False
        if isinstance(nodes, int):
            nodes = [self._reserve_ports(f"n{i + 1}") for i in range(nodes)]
        peers = {ports.node_id: ports.peer for ports in (*nodes, *spares)}
        self.network = ProxyNetwork(peers) if proxies else None
        self.nodes = [self._make_node(ports) for ports in nodes]
        for node in self.nodes:
            node.arguments = self.arguments_for(node)

    def __enter__(self) -> Self:
        """Start the nodes and wait until each of them serves requests.

        Raises:
            ClusterError: A node exited, for example because of an invalid setting, or the cluster
                was not ready in time. The message ends with the log.
            UsageError: The cluster has been used before.
        """
        if self._is_used:
            raise UsageError("a Cluster runs only once; create a new one")
        self._is_used = True
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            self.start_proxies()
            for node in self.nodes:
                node.start()
            self.wait_until_healthy()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Attach the nodes' logs to the exception if there is one, and close the cluster."""
        try:
            if error is not None:
                error.add_note(self.report())
        finally:
            self.close()

    def close(self) -> None:
        """Kill the nodes, close the clients, and delete the directory if it is temporary."""
        self._is_used = True
        self.kill()
        self._cleanup.close()

    def __getitem__(self, node: str | int) -> NodeProcess:
        """Return a node by its ID or by its index from 0. Raises KeyError or IndexError."""
        if isinstance(node, int):
            return self.nodes[node]
        nodes = {process.node_id: process for process in self.nodes}
        if node not in nodes:
            raise KeyError(f"there is no node {node!r}; the nodes are {', '.join(nodes)}")
        return nodes[node]

    def __iter__(self) -> Iterator[NodeProcess]:
        """Iterate over the nodes."""
        return iter(self.nodes)

    # --- Connecting --------------------------------------------------------------------------

    @property
    def endpoints(self) -> str:
        """The gRPC addresses of all nodes as `host:port,host:port`, the form for `Client`."""
        return ",".join(node.client for node in self.nodes)

    @property
    def redis_url(self) -> str:
        """The Redis URL of the first node. Append `/1` for the keyspace `strong`."""
        return self.nodes[0].redis_url

    def client(self, via: str | None = None, **options: Any) -> Client:
        """Return a new client, which is closed with the cluster at the latest.

        The client ignores the credentials in the environment, which belong to another cluster.

        Args:
            via: The ID of the only node that the client may use. Default: all nodes.
            **options: Keyword arguments of `Client`, such as `keyspace` and `timeout`.
        """
        return self._cleanup.enter_context(self._make_client(via, options))

    def _make_client(self, via: str | None, options: dict[str, Any]) -> Client:
        endpoints = self.endpoints if via is None else self[via].client
        with Credentials().as_default():
            return Client(endpoints, **{"learn_endpoints": via is None, **options})

    # --- Failures ----------------------------------------------------------------------------

    def partition(self, *sides: str | Iterable[str]) -> None:
        """Block all traffic between the sides until `heal`. Clients can still reach every node.

        The nodes that are not named form one more side, so `partition("n1")` isolates n1. As with
        an unplugged cable, the nodes detect the partition only by timeouts. Earlier partitions
        remain.

        Args:
            *sides: Each side is one node ID or a list of them.

        Raises:
            KeyError: A node does not exist.
            UsageError: A node is on two sides, there is only one side, or a node has no proxies.
        """
        network = self._require_network()
        groups = [[side] if isinstance(side, str) else list(side) for side in sides]
        named = [self[node_id].node_id for group in groups for node_id in group]
        if len(set(named)) < len(named):
            raise UsageError(f"sides = {groups}: each node may be named only once")
        rest = [node.node_id for node in self.nodes if node.node_id not in named]
        groups = [group for group in (*groups, rest) if group]
        if len(groups) < 2:
            raise UsageError(f"sides = {groups}: a partition needs nodes on at least two sides")
        for node in self.nodes:
            if node.node_id not in network:
                raise UsageError(f"node {node.node_id} has no proxies; list it in `spares`")
        network.partition(groups)

    def heal(self) -> None:
        """Remove all partitions. If no node is stopped or paused, also `wait_until_healthy`.

        The messages that the partitions held back are delivered now.

        Raises:
            ClusterError: The nodes did not reconnect in time.
            UsageError: The cluster has no proxies.
        """
        self._require_network().heal()
        if all(node.running and not node.paused for node in self.nodes):
            self.wait_until_healthy()

    def kill(self) -> None:
        """Send SIGKILL to all nodes at nearly the same time, and wait for them to exit."""
        for node in self.nodes:
            node.send(signal.SIGKILL)
        for node in self.nodes:
            node.kill()

    def _require_network(self) -> ProxyNetwork:
        if self.network is None:
            raise UsageError("partitions are unavailable, because the cluster has proxies=False")
        return self.network

    # --- Health and logs ---------------------------------------------------------------------

    def wait_until_healthy(self) -> None:
        """Wait until every node can read and write every initial keyspace.

        In a leaderless keyspace, all replicas must respond. The check deletes and reads the key
        `dynakv.testing:probe`.

        Raises:
            ClusterError: A node is stopped or paused, or the cluster was not healthy in 90 s.
        """
        for node in self.nodes:
            if node.paused:
                raise ClusterError(f"node {node.node_id} is paused; resume it first")
            node.wait_until_ready()
        end = time.monotonic() + START_TIMEOUT_S
        for node in self.nodes:
            with self._make_client(node.node_id, {"timeout": _PROBE_TIMEOUT_S}) as client:
                while (error := self._probe(client)) is not None:
                    if time.monotonic() > end or not all(other.running for other in self.nodes):
                        text = f"node {node.node_id} does not serve requests: {error}"
                        raise ClusterError(f"{text}\n{self.report()}")
                    time.sleep(POLL_INTERVAL_S)

    def _probe(self, client: Client) -> RefusedError | UnknownOutcomeError | None:
        try:
            for keyspace in client.keyspaces.list().keyspaces:
                if keyspace.name in self._keyspaces:
                    level = None if keyspace.mode == "raft" else "all"
                    client.delete(_PROBE_KEY, keyspace=keyspace.name, level=level)
                    client.get(_PROBE_KEY, keyspace=keyspace.name, level=level)
        except (RefusedError, UnknownOutcomeError) as error:
            return error
        return None

    def report(self) -> str:
        """Return the state of every run of every node, and the last 40 lines of its log."""
        return "\n".join(node.report() for node in self.nodes)

    @contextmanager
    def logs_on_failure(self) -> Iterator[None]:
        """Attach `report()` as a note to any exception that is raised in the block."""
        try:
            yield
        except BaseException as error:
            error.add_note(self.report())
            raise

    # --- For programs that start the nodes themselves ----------------------------------------

    def start_proxies(self) -> None:
        """Start the proxies, if any, and make the nodes use them. The `with` block does this."""
        if self.network is not None:
            self._cleanup.enter_context(self.network.running_in_thread())
            for node in self.nodes:
                node.arguments = [*node.arguments, *self._proxy_arguments(node)]

    def add_node(self, node: str | NodePorts, join: str) -> NodeProcess:
        """Add a node that asks to join the cluster when it is started, and return it.

        Args:
            node: The ID and the ports of the node. An ID alone selects its entry in `spares`, or
                else free ports.
            join: The peer addresses of members, as for `--join`. The node waits for an operator's
                approval unless it is started with `--auto`.
        """
        if isinstance(node, str):
            node = self._spares.get(node) or self._reserve_ports(node)
        process = self._make_node(node)
        process.arguments = self.arguments_for(process, join=join)
        self.nodes.append(process)
        return process

    def members(self) -> str:
        """Return the member list in the format of `--cluster`."""
        return ",".join(f"{node.node_id}={node.peer}" for node in self.nodes)

    def arguments_for(
        self, node: NodeProcess, members: str | None = None, *, join: str = ""
    ) -> list[str]:
        """Return the arguments of `dynakv start` for a node.

        Args:
            node: The node.
            members: The value of `--cluster`. Default: the current nodes.
            join: The value of `--join`. If it is not empty, it replaces `--cluster`.
        """
        arguments = ["--node-id", node.node_id, "--data-dir", str(node.data_dir)]
        for api, address in self.listeners(node).items():
            arguments += [f"--listen-{api}", address]
        arguments += self._proxy_arguments(node)
        if join:
            return [*arguments, "--join", join]
        arguments += ["--mode", self._mode] if self._mode else []
        return [*arguments, "--cluster", members or self.members()]

    def listeners(self, node: NodeProcess) -> dict[str, str]:
        """Return the addresses on which a node listens, by their key in the section `[listen]`."""
        return {"client": node.client, "peer": node.peer, "redis": node.redis, "http": node.http}

    def _proxy_arguments(self, node: NodeProcess) -> list[str]:
        via = {} if self.network is None else self.network.proxy_addresses(node.node_id)
        pairs = ",".join(f"{peer}={address}" for peer, address in via.items())
        return ["--peer-via", pairs] if pairs else []

    def _make_node(self, ports: NodePorts) -> NodeProcess:
        node = NodeProcess(ports.node_id, self.directory, ports)
        node.env |= self._env
        return node

    def _reserve_ports(self, node_id: str) -> NodePorts:
        return NodePorts(node_id, *self._cleanup.enter_context(reserved_ports(PORTS_PER_NODE)))


def _to_environment(settings: Mapping[str, object]) -> dict[str, str]:
    """Convert settings with dotted names to the environment variables of a node."""
    return {
        "DYNAKV__" + name.upper().replace(".", "__"): (
            str(value) if isinstance(value, str | Path) else json.dumps(value)
        )
        for name, value in settings.items()
    }
