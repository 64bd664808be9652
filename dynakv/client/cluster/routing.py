"""Token-aware routing: the choice of the node for each attempt of a request.

Any node can coordinate a request, but a replica of the key saves one network hop, so replicas are
tried first. The layout (the cluster's members, keyspaces and replica placement) maps each shard
group (token range) to node IDs, and handshakes map endpoints to node IDs. Until the client has
fetched a layout, all endpoints are equally good.

Configured endpoints are always candidates. An address that was learned from the layout is a
candidate only after the expected node has responded to a handshake there, and only until it fails.
An address that this client cannot reach is therefore never chosen. While a configured endpoint is
down, the client also tries that node's address from the layout, because the node may have moved.

This module performs no I/O and reads no clock.
"""

from collections.abc import Iterable, Sequence
from random import Random

from dynakv import limits
from dynakv.client import settings
from dynakv.core import address
from dynakv.core.topology.layout import group_shift, token_of
from dynakv.v1 import ring_pb2


class _KeyspaceRoutes:
    """The endpoint preference order for each shard group (token range), replicas first.

    Each order is computed on first use. Endpoints change one at a time, and recomputing thousands
    of groups times hundreds of endpoints at every change would delay requests.
    """

    __slots__ = ("_keyspace", "_leaders", "_members", "_orders", "_shift", "_shuffled")

    def __init__(
        self, keyspace: ring_pb2.Keyspace, members: Sequence[str | None], shuffled: tuple[str, ...]
    ) -> None:
        self._keyspace = keyspace
        self._members = members
        self._shuffled = shuffled
        self._shift = group_shift(len(keyspace.groups))
        self._orders: dict[int, tuple[str, ...]] = {}
        self._leaders: dict[int, str] = {}  # Shard group -> endpoint of its Raft leader.

    def group(self, key: bytes) -> int:
        return token_of(key, hash_tags=self._keyspace.hash_tags) >> self._shift

    def set_leader(self, group: int, endpoint: str) -> None:
        self._leaders[group] = endpoint

    def order(self, key: bytes, *, any_replica: bool) -> tuple[str, ...]:
        group = self.group(key)
        order = self._order(group)
        leader = self._leaders.get(group) if self._leaders and not any_replica else None
        if leader is None or order[0] == leader:
            return order
        return (leader, *(endpoint for endpoint in order if endpoint != leader))

    def _order(self, group: int) -> tuple[str, ...]:
        order = self._orders.get(group)
        if order is None:
            order = self._orders[group] = self._compute_order(self._keyspace.groups[group].replicas)
        return order

    def _compute_order(self, replicas: Iterable[int]) -> tuple[str, ...]:
        holders = {e for i in replicas if (e := self._members[i]) is not None}
        return (
            *(endpoint for endpoint in self._shuffled if endpoint in holders),
            *(endpoint for endpoint in self._shuffled if endpoint not in holders),
        )


class Router:
    """Chooses the node for each request, preferring healthy replicas of the request's key.

    It tracks the known endpoints, the health of each, and the cluster's replica placement.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        random: Random,
        *,
        learn_endpoints: bool = True,
        in_order: bool = False,
    ) -> None:
        """Route among `endpoints`, in a random order that is fixed for this client.

        The order is random because otherwise the first endpoint would coordinate the requests of
        all clients.

        Args:
            endpoints: The addresses that the application configured.
            random: The source of the random order.
            learn_endpoints: Also use the addresses that the nodes advertise, once they respond.
            in_order: Try the endpoints in the given order regardless of the key, and move an
                endpoint that fails to the end.
        """
        assert endpoints
        self.configured = tuple(endpoints)
        # The configured endpoints, then the learned ones that respond.
        self.endpoints = self.configured
        self._learn_endpoints = learn_endpoints
        self._random = random
        self._addresses: dict[str, str] = {}  # Node ID -> client address in the layout.
        self._learned: dict[str, str] = {}  # Learned address -> the node ID expected there.
        self._lost: dict[str, None] = {}  # Learned addresses that were in use and then failed.
        self._dropped: list[str] = []
        self.ring: ring_pb2.GetRingStateResponse | None = None
        self._in_order = in_order
        self._shuffled = (
            self.endpoints
            if in_order
            else tuple(random.sample(self.endpoints, len(self.endpoints)))
        )
        self._nodes: dict[str, str] = {}  # Endpoint -> node ID, from handshakes.
        self._routes: dict[str, _KeyspaceRoutes] = {}
        self._modes: dict[str, int] = {}  # Keyspace name -> replication mode.
        self._leaders: dict[str, dict[int, str]] = {}  # Keyspace -> shard group -> node ID.
        self._down: dict[str, None] = {}  # An ordered set, in order of failure.
        self._avoided_until_ms: dict[str, int] = {}

    # --- layout and endpoints ----------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The version of the cluster layout that this client knows, or 0 if it has none yet."""
        return 0 if self.ring is None else self.ring.epoch

    def identify(self, endpoint: str, node_id: str) -> None:
        """Record which node responded at an endpoint, and start using the endpoint if it is new."""
        if self._nodes.get(endpoint) == node_id:
            return
        self._nodes[endpoint] = node_id
        self._lost.pop(endpoint, None)
        if endpoint not in self.endpoints:
            self.endpoints = (*self.endpoints, endpoint)
            index = self._random.randint(0, len(self._shuffled))
            self._shuffled = (*self._shuffled[:index], endpoint, *self._shuffled[index:])
        self._update_learned()
        self._rebuild_routes()

    def update_layout(self, ring: ring_pb2.GetRingStateResponse) -> None:
        """Route by this layout (members and replica placement), unless a newer one is known."""
        if ring.epoch < self.epoch:
            return
        self.ring = ring
        if self._learn_endpoints:
            # The responding node may not know every address, so keep those learned earlier.
            members = ring.members[: limits.topology.MEMBERS_MAX]
            known = self._addresses
            self._addresses = {
                m.node_id: client_address
                for m in members
                if (
                    client_address := _normalize_address(m.client_address)
                    or known.get(m.node_id, "")
                )
            }
        self._update_learned()
        self._rebuild_routes()

    def _update_learned(self) -> None:
        """Recompute which advertised node addresses to use in addition to the configured ones.

        An address that is no longer needed is removed from routing and reported by `take_dropped`.
        """
        before = self._learned
        # Skip nodes that a configured endpoint reaches. With two addresses for one node, a retry
        # could go to the node that has just failed.
        reached = self._reachable_nodes(self.configured)
        self._learned = {
            endpoint: node_id
            for node_id, endpoint in self._addresses.items()
            if endpoint not in self.configured and node_id not in reached
        }
        for endpoint, node_id in before.items():
            if self._learned.get(endpoint) != node_id:
                self._lost.pop(endpoint, None)
                self._remove_endpoint(endpoint)
                if endpoint not in self._learned:
                    self._dropped.append(endpoint)

    def _reachable_nodes(self, endpoints: Iterable[str]) -> set[str]:
        """Return the IDs of the nodes that answered a handshake at `endpoints` and are not down."""
        nodes, down = self._nodes, self._down
        return {nodes[e] for e in endpoints if e in nodes and e not in down}

    def _remove_endpoint(self, endpoint: str) -> None:
        self._nodes.pop(endpoint, None)
        self._avoided_until_ms.pop(endpoint, None)
        self.endpoints = tuple(e for e in self.endpoints if e != endpoint)
        self._shuffled = tuple(e for e in self._shuffled if e != endpoint)

    def is_expected(self, endpoint: str, node_id: str) -> bool:
        """Return True if the node is expected at the endpoint. A configured endpoint allows any."""
        return endpoint in self.configured or self._learned.get(endpoint) == node_id

    @property
    def unconfirmed(self) -> tuple[str, ...]:
        """The addresses learned from the cluster that need a successful handshake before use."""
        return tuple(endpoint for endpoint in self._learned if endpoint not in self._nodes)

    @property
    def lost(self) -> tuple[str, ...]:
        """The addresses learned from the cluster (not configured) that worked and then failed."""
        return tuple(self._lost)

    @property
    def lacks_addresses(self) -> bool:
        """True if some node has no working endpoint, so that refetching the layout may help."""
        if not self._learn_endpoints or self.ring is None:
            return False
        reached = self._reachable_nodes(self._nodes)
        return any(member.node_id not in reached for member in self.ring.members)

    def take_dropped(self) -> list[str]:
        """Return the addresses that routing has stopped using since the last call.

        These addresses were learned from the cluster, not configured. The caller closes their
        channels.
        """
        dropped, self._dropped = self._dropped, []
        return [endpoint for endpoint in dropped if endpoint not in self._learned | self._nodes]

    def endpoints_by_node(self) -> dict[str, str]:
        """Return a map from node ID to endpoint for the nodes that have responded."""
        return {node_id: endpoint for endpoint, node_id in self._nodes.items()}

    def _rebuild_routes(self) -> None:
        if self.ring is None:
            return
        endpoints = self.endpoints_by_node()
        members = [endpoints.get(member.node_id) for member in self.ring.members]
        self._routes = {}
        self._modes = {keyspace.name: keyspace.mode for keyspace in self.ring.keyspaces}
        self._leaders = {
            n: leaders_by_group for n, leaders_by_group in self._leaders.items() if n in self._modes
        }
        for keyspace in self.ring.keyspaces:
            count = len(keyspace.groups)
            if count < 1 or count & (count - 1):
                # The group count is not a power of two, so send this keyspace's keys to any node.
                continue
            routes = self._routes[keyspace.name] = _KeyspaceRoutes(
                keyspace, members, self._shuffled
            )
            for group, node_id in self._leaders.get(keyspace.name, {}).items():
                if node_id in endpoints and group < count:
                    routes.set_leader(group, endpoints[node_id])

    # --- Raft keyspaces ----------------------------------------------------------------------

    def has_keyspace(self, keyspace: str) -> bool:
        """Return True if the known layout contains the keyspace."""
        return keyspace in self._modes

    def is_raft(self, keyspace: str) -> bool:
        """Return True if the keyspace is known and in Raft mode."""
        return self._modes.get(keyspace) == ring_pb2.MODE_RAFT

    def group_of(self, keyspace: str, key: bytes) -> int:
        """Return the index of a key's shard group (token range), or -1 if that is unknown."""
        routes = self._routes.get(keyspace)
        return -1 if routes is None else routes.group(key)

    def set_leader(self, keyspace: str, key: bytes, node_id: str) -> None:
        """Record the Raft leader of a key's shard group, so that requests go there first."""
        routes = self._routes.get(keyspace)
        if routes is None:
            return
        leaders = self._leaders.setdefault(keyspace, {})
        group = routes.group(key)
        if leaders.get(group) == node_id:
            return
        leaders[group] = node_id
        endpoint = self.endpoints_by_node().get(node_id)
        if endpoint is not None:
            routes.set_leader(group, endpoint)
            # The node may have refused requests only because it was not the leader yet.
            self._avoided_until_ms.pop(endpoint, None)

    # --- endpoint health ---------------------------------------------------------------------

    @property
    def down(self) -> tuple[str, ...]:
        """The configured endpoints that failed and have not responded to a handshake since."""
        return tuple(self._down)

    def mark_down(self, endpoint: str) -> None:
        """Record that an endpoint timed out or that its connection failed."""
        if endpoint in self.configured:
            if endpoint not in self._down:
                self._down[endpoint] = None
                self._update_learned()
                self._rebuild_routes()
        elif endpoint in self._nodes:
            self._lost[endpoint] = None
            self._remove_endpoint(endpoint)
            self._rebuild_routes()

    def mark_refused(self, endpoint: str, now_ms: int) -> None:
        """Record that a node refused a request, and prefer other nodes for AVOID_MS."""
        if endpoint in self.endpoints:
            self._avoided_until_ms[endpoint] = now_ms + settings.AVOID_MS

    def demote(self, endpoint: str) -> None:
        """Move an endpoint to the end of the order, if the router was created with `in_order`."""
        if self._in_order and endpoint in self._shuffled:
            self._shuffled = (*(e for e in self._shuffled if e != endpoint), endpoint)

    def mark_up(self, endpoint: str) -> None:
        """Record that an endpoint responded to a handshake."""
        if endpoint in self._down:
            del self._down[endpoint]
            self._update_learned()
            self._rebuild_routes()

    # --- choosing an endpoint ----------------------------------------------------------------

    @property
    def preference_order(self) -> tuple[str, ...]:
        """The endpoints in the order that applies to requests without a routing key."""
        return self._shuffled

    def choose(
        self,
        keyspace: str,
        key: bytes,
        tried: Sequence[str],
        now_ms: int,
        *,
        any_replica: bool = False,
    ) -> str:
        """Return the endpoint for the next attempt on a key, avoiding those in `tried`.

        With `any_replica`, the Raft leader of the key's group is not preferred to its followers.
        """
        routes = self._routes.get(keyspace)
        if routes is None or self._in_order:
            order = self._shuffled
        else:
            order = routes.order(key, any_replica=any_replica)
        if not tried and not self._down and not self._avoided_until_ms:
            return order[0]
        return self._best(order, tried, now_ms)

    def choose_any(self, tried: Sequence[str], now_ms: int) -> str:
        """Return the endpoint for the next attempt of a request that has no routing key."""
        return self._best(self._shuffled, tried, now_ms)

    def has_untried(self, tried: Sequence[str], now_ms: int) -> bool:
        """Return True if there is a healthy endpoint that is not in `tried`."""
        return any(
            endpoint not in tried
            and endpoint not in self._down
            and self._avoided_until_ms.get(endpoint, 0) <= now_ms
            for endpoint in self.endpoints
        )

    def endpoints_except(self, endpoint: str) -> tuple[str, ...]:
        """Return all endpoints except `endpoint`.

        Passing the result to `choose` as `tried` directs a retry to `endpoint` again.
        """
        return tuple(other for other in self.endpoints if other != endpoint)

    def _best(self, order: Sequence[str], tried: Sequence[str], now_ms: int) -> str:
        avoided = self._avoided_until_ms
        for endpoint in [e for e, until_ms in avoided.items() if until_ms <= now_ms]:
            del avoided[endpoint]
        # `min` returns the first of equal candidates, so `order` breaks ties.
        return min(order, key=lambda e: (e in self._down, tried.count(e), e in avoided))


def _normalize_address(text: str) -> str:
    """Return an address in canonical `host:port` form, or an empty string if it is invalid."""
    try:
        host, port = address.parse_address(text)
    except ValueError:
        return ""
    return address.format_address(host, port) if port else ""
