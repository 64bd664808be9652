"""Joining a running cluster with `dynakv start --join`.

The seeds are the members named by `--join`. They return the layout (the cluster's members,
keyspaces and replica placement). The node repeats its join request to all members until a layout
includes it. That requires an operator's approval, unless `--auto` is given. Only then is the data
directory created, with that layout in it, so a joining node never starts a cluster of its own.

The exception is `cluster.bootstrap`, with which all nodes have the same seeds. The first seed also
listens for the others' join requests. Once it has a recent request from every other seed, it
creates the first layout, and the others join as usual. Consul's `bootstrap_expect` is similar. A
seed that has data or is down sends no such request, so a node that has lost its data cannot form a
second cluster. The cluster ID is random, so a cluster that is formed after all seeds have lost
their data rejects any surviving node of the former cluster.

Later starts do not depend on the seeds. They use them only to check that the data directory belongs
to the same cluster, and to fetch a newer layout.

A node that is already a member but has no data directory has lost its data, and starts empty. The
members' join responses and heartbeats reveal this (`node/membership/rollback_detection.py`), and
the node recovers its data from other replicas before it serves reads or votes.
"""

import asyncio
import secrets
import time
from typing import Final

import structlog
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.grpc.join import BootstrapRequests
from dynakv.api.grpc.server import serve_join_requests
from dynakv.core.topology.layout import Layout, Member, describe_engine_mismatch, first_layout
from dynakv.errors import RefusedError
from dynakv.security.tls import NodeTls
from dynakv.server.config.schema import ServerConfig
from dynakv.transport.join_client import (
    JoinResponse,
    fetch_identity,
    fetch_ring_state,
    request_join,
)

LOG_REPEAT_S: Final = 10.0  # Interval at which an unchanged waiting message is logged again.
# Timeout of a join request, which may include a cluster-wide layout change.
JOIN_TIMEOUT_S: Final = 6.0
PROBE_TIMEOUT_S: Final = 0.5  # Timeout of the optional queries to the seeds on later starts.

log = structlog.get_logger()


async def join_cluster(
    config: ServerConfig, stop: asyncio.Event, tls: NodeTls | None = None
) -> tuple[Layout, list[JoinResponse]] | None:
    """Repeat the join request until the cluster admits this node.

    Returns:
        The first layout (cluster metadata) that lists this node, and the members' last
        responses. The result is None if `stop` was set first.

    Raises:
        RefusedError: The cluster cannot accept the node, for example because its ID is taken.
    """
    joiner = _Joiner(config, tls)
    listener = None
    if joiner.bootstrap is not None:
        listener = await serve_join_requests(joiner.bootstrap.add_node, config.peer_address, tls)
    stopped = asyncio.create_task(stop.wait())
    try:
        while not stop.is_set():
            attempt = asyncio.create_task(joiner.try_join())
            await asyncio.wait((attempt, stopped), return_when=asyncio.FIRST_COMPLETED)
            if not attempt.done():
                attempt.cancel()
                break
            layout = attempt.result()
            if layout is not None:
                return layout, joiner.responses
            await asyncio.wait((stopped,), timeout=limits.topology.JOIN_REQUEST_INTERVAL_MS / 1000)
    finally:
        stopped.cancel()
        if listener is not None:
            await listener.stop()
    return None


async def check_same_engine(config: ServerConfig, tls: NodeTls | None = None) -> None:
    """Raise RefusedError if a running member in the configured list has another storage engine.

    Nodes that start at the same moment can all pass this check. They still never form one cluster,
    because the cluster ID depends on the engine.
    """
    peers = [member for member in config.cluster.members if member.id != config.node_id]
    addresses = [config.peers.via.get(member.id, member.address) for member in peers]
    states = await asyncio.gather(*(fetch_ring_state(a, PROBE_TIMEOUT_S, tls) for a in addresses))
    for peer, state in zip(peers, states, strict=True):
        if state and state.answered_by == peer.id and state.in_memory != config.in_memory:
            reason = describe_engine_mismatch(config.node_id, node_in_memory=config.in_memory)
            raise RefusedError(f"according to {peer.id}, {reason}")


async def check_same_cluster(
    config: ServerConfig, cluster_id: int, tls: NodeTls | None = None
) -> None:
    """Raise RefusedError if a seed belongs to another cluster than the data directory.

    Seeds that do not respond quickly are ignored, because a restart does not depend on them.
    """
    seeds = config.seeds
    for address, (_, seed_cluster_id) in zip(
        seeds,
        await asyncio.gather(*(fetch_identity(a, PROBE_TIMEOUT_S, tls) for a in seeds)),
        strict=True,
    ):
        if seed_cluster_id not in (0, cluster_id):
            raise RefusedError(
                f"node {config.node_id} cannot start: data directory {config.node.data_dir} belongs"
                f" to cluster {cluster_id:016x}, but the --join address {address} belongs to"
                f" cluster {seed_cluster_id:016x}"
            )


async def query_seeds(
    config: ServerConfig, known: Layout, tls: NodeTls | None = None
) -> list[JoinResponse]:
    """Return the responses of the seeds that are in the cluster of `known` and respond quickly.

    Their layouts let a node rejoin even if all members that it knew were replaced while it was
    down. Without a newer layout, it would ignore the new members.
    """
    member = next((m for m in known.members if m.node_id == config.node_id), None)
    if member is None:
        return []
    requests = [
        request_join(
            a, member, admit=False, timeout_s=PROBE_TIMEOUT_S, in_memory=config.in_memory, tls=tls
        )
        for a in config.seeds
    ]
    answers = await asyncio.gather(*requests, return_exceptions=True)
    responses = [answer for answer in answers if isinstance(answer, JoinResponse)]
    return [response for response in responses if response.layout.cluster_id == known.cluster_id]


class _Joiner:
    """Sends a node's join requests and logs their progress."""

    def __init__(self, config: ServerConfig, tls: NodeTls | None) -> None:
        assert config.advertised is not None
        node = config.node
        self._config = config
        self._tls = tls
        weight = 1 if node.weight is None else node.weight
        self._member = Member(
            config.node_id, config.advertised, node.zone or "", node.region or "", weight
        )
        is_first = config.cluster.bootstrap and config.cluster.join[0] == config.advertised
        self.bootstrap = BootstrapRequests(self._member, config.seeds) if is_first else None
        self._layout: Layout | None = None
        self.responses: list[JoinResponse] = []  # The responses to the last attempt.
        # Only one member is asked to admit the node, because concurrent changes conflict.
        self._admitting_address = config.cluster.join[0]
        self._last_event = ""
        self._last_event_s = 0.0

    async def try_join(self) -> Layout | None:
        """Send a join request to all known members.

        Return the cluster's layout if it now lists this node as a member, and otherwise None.
        """
        addresses = self._config.seeds
        if self._layout is not None:
            addresses += [m.address for m in self._layout.members if m.address not in addresses]
        auto = self._config.cluster.auto
        answers = await asyncio.gather(
            *(
                request_join(
                    address,
                    self._member,
                    admit=auto and address == self._admitting_address,
                    timeout_s=JOIN_TIMEOUT_S,
                    in_memory=self._config.in_memory,
                    tls=self._tls,
                )
                for address in addresses
            )
        )
        self.responses = responses = [a for a in answers if isinstance(a, JoinResponse)]
        if not responses and self.bootstrap is not None and self._layout is None:
            return self._try_bootstrap(self.bootstrap.members())
        if not responses:
            self._log_waiting("join_no_seed_reachable", "; ".join(map(str, answers)))
            return None
        self._check_single_cluster(responses)
        self._admitting_address = addresses[answers.index(responses[0])]
        newest = max(responses, key=lambda response: response.layout.epoch)
        self._layout = newest.layout
        if any(m.node_id == self._member.node_id for m in newest.layout.members):
            log.info(
                "joined",
                node_id=self._member.node_id,
                cluster_id=f"{newest.layout.cluster_id:016x}",
                epoch=newest.layout.epoch,
                members=len(newest.layout.members),
            )
            return newest.layout
        reason = next(
            (response.waits_for for response in responses if response.waits_for), "an operator"
        )
        self._log_waiting("join_awaiting_approval", reason)
        return None

    def _try_bootstrap(self, members: list[Member]) -> Layout | None:
        """Return a new cluster's layout if `members`, which have no data, are all listed nodes."""
        config, present = self._config, {member.address for member in members}
        if missing := ", ".join(address for address in config.seeds if address not in present):
            reason = f"no member is reachable, and these nodes may have data: {missing}"
            self._log_waiting("bootstrap_waiting", reason)
            return None
        if not any(member.weight for member in members):
            raise RefusedError("node.weight is 0 on all nodes, but one node must hold the data")
        name, keyspaces = config.cluster.name or "", config.keyspace_settings()
        layout = first_layout(members, keyspaces, name, in_memory=config.in_memory)
        layout = replace(layout, cluster_id=secrets.randbits(64) or 1)
        log.info("bootstrapped", cluster_id=f"{layout.cluster_id:016x}", members=len(members))
        return layout

    def _check_single_cluster(self, responses: list[JoinResponse]) -> None:
        clusters = sorted({response.layout.cluster_id for response in responses})
        if len(clusters) > 1:
            cluster_ids = ", ".join(f"{cluster:016x}" for cluster in clusters)
            raise RefusedError(f"the --join addresses belong to different clusters: {cluster_ids}")

    def _log_waiting(self, event: str, reason: str) -> None:
        """Log why the node is waiting, when the event changes and every LOG_REPEAT_S seconds."""
        now_s = time.monotonic()
        if event == self._last_event and now_s - self._last_event_s < LOG_REPEAT_S:
            return
        self._last_event, self._last_event_s = event, now_s
        node_id = self._member.node_id
        if event == "join_awaiting_approval":
            action = (
                f"run `dynakv-admin join {node_id}` or `dynakv-admin replace OLD_NODE {node_id}`,"
                " then `dynakv-admin ring apply`"
            )
            log.info(event, node_id=node_id, waits_for=reason, action=action)
        else:
            log.warning(event, node_id=node_id, reason=reason)
