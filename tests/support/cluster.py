"""A cluster of real nodes in one process, with a manual clock and without a network.

Most node tests run on this harness. Messages are delivered immediately and in order, and each disk
is a dictionary that is changed by the operations in `core/store/operations.py`. A test can hold
back the requests to a node or to its disk, alter responses in transit, skew clocks, restart nodes,
advance time, and inspect every row. A node that reads a corrupt row is salvaged and restarted.
"""

import gc
from collections import deque
from collections.abc import Callable, Mapping
from random import Random
from types import FunctionType, ModuleType

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.record import Record, Row, RowKey, is_intact
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata, operations
from dynakv.core.store.salvage import plan_salvage
from dynakv.core.store.sorted_rows import SortedRows, apply_changes
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    KeyspaceSettings,
    Member,
    NodeId,
    decode,
    encode,
    first_layout,
)
from dynakv.errors import CorruptionError, Failure
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.messages.client import (
    ErrorResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.effects import STORE, Halt, LogEvent, Now, SendRequest, SendResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.node.node import Node, NodeConfig

START = Now(1_700_000_000_000, 5_000)


class Disk:
    """The in-memory disk of one node, with its rows and its metadata entries."""

    def __init__(self) -> None:
        self._store = SortedRows(self._verify)
        self.rows = self._store.rows
        self.metadata: dict[str, bytes] = {}
        self.hlc_upper_bound_ms = 0
        self.commits = 0
        self.bytes_read = 0  # The bytes of values that were read by key. Scans are not counted.

    @property
    def layout(self) -> bytes | None:
        """The layout that was stored on this disk, or None if the node still has the first one."""
        return self.metadata.get(metadata.LAYOUT)

    def serve(self, message: object) -> object:
        """Execute one read or write operation and return its result."""
        if isinstance(message, operations.ReadOperation):
            result = self._store.read(message)
            if isinstance(result, operations.ReadRecordsResult):
                rows = result.rows
                self.bytes_read += sum(len(r.value or b"") for r in rows if isinstance(r, Record))
            return result
        assert isinstance(message, operations.WriteOperation)
        self.commits += 1
        current = self._store.fetch(operations.read_set([message]))
        writes, replies = operations.apply([message], current)
        removed = [row_key for row_key, row in writes.items() if not row and row_key in self.rows]
        self._store.removed.update(dict.fromkeys(removed))
        apply_changes(self.rows, writes)
        apply_changes(self.metadata, operations.metadata_changes([message]))
        if isinstance(message, operations.RaiseClockBound):
            self.hlc_upper_bound_ms = message.upper_bound_ms
        return replies[0]

    def row(self, row_key: RowKey) -> Row:
        return self._store.get(row_key)

    def _verify(self, row_key: RowKey) -> None:
        if not is_intact(self.rows[row_key]):
            raise CorruptionError(f"the row {row_key} fails its checksum")


class Cluster:
    """The nodes n1 to nN and the messages between them.

    Hints are disabled unless `config` sets `hint_bytes_max`, so that a write that a test keeps from
    a replica is not delivered later.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        settled: bool = True,
        config: Mapping[str, object] | None = None,
        start: Now = START,
        **settings: object,
    ) -> None:
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, nodes + 1)]
        keyspace = KeyspaceSettings("default", **{"groups": 64, **settings})  # type: ignore[arg-type]
        self.layout = first_layout(members, [keyspace])
        self.keyspace_id = int(self.layout.keyspaces[0].keyspace_id)
        self.now = start
        self.skew_ms: dict[str, int] = {}  # The offset of each node's wall clock.
        # Overrides, for data directories that were recreated.
        self.incarnations: dict[str, int] = {}
        self.config = {"hint_bytes_max": 0, **(config or {})}
        self.disks: dict[str, Disk] = {m.node_id: Disk() for m in members}
        self.nodes: dict[str, Node] = {m.node_id: self.start(m.node_id) for m in members}
        # The requests to each node that are being held back, with their senders.
        self.held_requests: dict[str, deque[tuple[str, SendRequest]]] = {}
        self.held_kinds: dict[str, tuple[type, ...]] = {}  # The types of request to hold back.
        # The operations that each paused disk has not executed yet.
        self.held_disks: dict[str, deque[SendRequest]] = {}
        self.unreachable: set[str] = set()  # No request reaches these nodes.
        self.cut_pairs: set[tuple[str, str]] = set()  # (sender, receiver) pairs that are cut.
        # Requests of this type to this node fail with the given reason.
        self.failing: dict[tuple[str, type], FailureReason] = {}
        # A test can replace this function to alter responses. It gets the responding node and the
        # response.
        self.alter: Callable[[str, object], object] = lambda node_id, reply: reply
        self.responses: list[tuple[int, object]] = []
        self.events: list[LogEvent] = []
        self.halted: dict[str, str] = {}  # The reason why each halted node has halted.
        self.sent: list[tuple[str, SendRequest]] = []
        self._calls = 0
        self._peer_calls: dict[int, tuple[str, int]] = {}
        self._callees: dict[int, str] = {}  # The node that serves each of the `_peer_calls`.
        self.salvages: list[str] = []  # The nodes that were salvaged, in order.
        if settled:
            self.run()
            self.responses.clear()
            self.sent.clear()

    def start(self, node_id: str, *, starts: int = 1) -> Node:
        disk = self.disks[node_id]
        persisted = operations.PersistedState(
            node_id=node_id,
            incarnation=self.incarnations.get(node_id, int(node_id[1:]) * 1000),
            starts=starts,
            hlc_upper_bound_ms=disk.hlc_upper_bound_ms,
            commit_sequence=disk.commits,
            layout=disk.layout or encode(self.layout),
            empty=not disk.rows,
            metadata={k: v for k, v in disk.metadata.items() if k != metadata.LAYOUT},
        )
        # Tombstone GC and anti-entropy run only in tests that enable them.
        settings = {"gc_interval_ms": 0, "repair": False, **self.config}
        config = NodeConfig(NodeId(node_id), **settings)  # type: ignore[arg-type]
        return Node(persisted, config, Random(int(node_id[1:])), self.clock_of(node_id))

    def clock_of(self, node_id: str) -> Now:
        """Return the current time as a node sees it, including its clock skew."""
        return Now(self.now.wall_ms + self.skew_ms.get(node_id, 0), self.now.mono_ms)

    def admit(self, node_id: str) -> None:
        """Start a new node on an empty disk, with the layout that made it a member."""
        self.layout = self.nodes["n1"].layout
        self.disks[node_id] = Disk()
        self.nodes[node_id] = self.start(node_id)
        self.run()

    def restart(self, node_id: str, *, starts: int = 2) -> None:
        """Restart a node on its disk. The operations that it had in progress are lost."""
        self.held_disks.pop(node_id, None)
        self.nodes[node_id] = self.start(node_id, starts=starts)
        self.run()

    def salvage(self, node_id: str) -> None:
        """Drop a node's corrupt rows, mark their groups as recovering, and start the node again."""
        disk = self.disks[node_id]
        corrupt = [row_key for row_key, row in disk.rows.items() if not is_intact(row)]
        for row_key in corrupt:
            del disk.rows[row_key]
        layout = decode(disk.layout or encode(self.layout))
        damaged = [row_key[:2] for row_key in corrupt]
        changes = plan_salvage(damaged, layout, node_id, disk.metadata, "salvaged")
        disk.serve(operations.PutMetadata(changes))
        self.salvages.append(node_id)
        self.nodes[node_id] = self.start(node_id, starts=100 + len(self.salvages))
        for call, (sender, sender_call) in list(self._peer_calls.items()):
            if self._callees[call] == node_id and sender in self.nodes:
                del self._peer_calls[call]
                failure = PeerFailure(FailureReason.CONNECTION_LOST)
                self.nodes[sender].handle_response(sender_call, failure, self.clock_of(sender))

    def hold(self, node_id: str, *kinds: type) -> None:
        """Hold back the requests to a node: those of the given types, or all if none is given."""
        self.held_requests[node_id] = deque()
        self.held_kinds[node_id] = kinds

    def release(self, node_id: str) -> None:
        """Deliver the requests to a node that were held back."""
        for sender, request in self.held_requests.pop(node_id):
            self._deliver(sender, request)
        self.run()

    def fail_held(self, node_id: str, reason: FailureReason) -> None:
        """Fail the requests to a node that were held back, without delivering them."""
        for sender, request in self.held_requests.pop(node_id):
            self._fail(sender, request, reason)
        self.run()

    def hold_disk(self, node_id: str) -> None:
        """Pause the disk of a node until `release_disk` is called."""
        self.held_disks[node_id] = deque()

    def release_disk(self, node_id: str) -> None:
        """Resume a paused disk and execute the operations that were submitted in the meantime."""
        for request in self.held_disks.pop(node_id):
            self._serve(node_id, request)
        self.run()

    def pass_ms(self, ms: int) -> None:
        """Advance the time of all nodes in steps of 10 ms."""
        for _ in range(0, ms, 10):
            self.now = Now(self.now.wall_ms + 10, self.now.mono_ms + 10)
            self.run()

    def run(self) -> None:
        """Tick every node, and then deliver messages until there are none left."""
        for node_id, node in self.nodes.items():
            node.tick(self.clock_of(node_id))
        moving = True
        while moving:
            moving = False
            for node_id, node in list(self.nodes.items()):
                for effect in node.take_effects():
                    moving = True
                    if self.nodes.get(node_id, node) is node:  # Otherwise it was salvaged.
                        self._perform(node_id, effect)

    def request(self, message: object, at: str = "n1") -> list[object]:
        """Send a client request to a node, run the cluster, and return the responses so far."""
        call = self.submit(message, at)
        self.run()
        return self.responses_to(call)

    def submit(self, message: object, at: str = "n1") -> int:
        """Pass a client request to a node and return its call ID. The next `run` executes it."""
        self._calls += 1
        self.nodes[at].handle_request(self._calls, message, self.clock_of(at))  # type: ignore[arg-type]
        return self._calls

    def responses_to(self, call: int) -> list[object]:
        """Return the responses that a client request has received so far."""
        return [reply for call_id, reply in self.responses if call_id == call]

    def put(
        self, key: bytes, value: bytes | None, at: str = "n1", **options: object
    ) -> list[object]:
        return self.request(PutRequest("default", [key], [value], **options), at)  # type: ignore[arg-type]

    def get(
        self, key: bytes, at: str = "n1", level: ConsistencyLevel | None = None
    ) -> Record | None:
        (found,) = self.request(GetRequest("default", [key], level), at)
        return found.records[0]  # type: ignore[attr-defined, no-any-return]

    def rows(self, key: bytes) -> dict[str, Row]:
        """Return the row that each node has on disk for a key."""
        return {
            node_id: row
            for node_id, disk in self.disks.items()
            for (keyspace, _, k), row in disk.rows.items()
            if k == key and keyspace == self.keyspace_id
        }

    def data_rows(self, node_id: str) -> dict[RowKey, Row]:
        """Return all rows on a node's disk, except those of the meta group."""
        meta_id = int(self.layout.meta.keyspace_id)
        meta = (meta_id, *system_keyspaces(meta_id))
        return {key: row for key, row in self.disks[node_id].rows.items() if key[0] not in meta}

    def move_meta_leader(self, node_id: str) -> None:
        """Make a node the leader of the meta group; time passes only if that does not work yet."""
        node = self.nodes[node_id]
        for _ in range(600):
            meta_id = int(node.layout.meta.keyspace_id)
            node.take_leadership(meta_id, 0, self.clock_of(node_id))
            self.run()
            group = node.raft.host.groups.get((meta_id, 0))
            if group is not None and group.is_leader:
                return
            self.pass_ms(100)
        raise AssertionError(f"{node_id} did not become the meta leader within 60 s")

    def hints(self, node_id: str, peer: str) -> dict[bytes, Row]:
        """Return the hints that a node has on disk for a peer, by key."""
        hidden = hint_keyspace_id(NodeId(peer), self.keyspace_id)
        disk = self.disks[node_id]
        return {row_key[2]: disk.row(row_key) for row_key in disk.rows if row_key[0] == hidden}

    def replicas_of(self, key: bytes) -> tuple[str, ...]:
        """Return the replicas of a key, sorted."""
        placement = self.nodes["n1"].context.topology.by_name["default"]
        return placement.replicas[placement.groups_of([key])[0]]

    def key_on(self, *node_ids: str, absent: tuple[str, ...] = ()) -> bytes:
        """Return a key that all the given nodes replicate and that no node in `absent` does."""
        keys = (b"key%d" % i for i in range(10_000))
        return next(
            key
            for key in keys
            if set(node_ids) <= set(self.replicas_of(key))
            and not set(absent) & set(self.replicas_of(key))
        )

    def corrupt_row(self, node_id: str, key: bytes) -> None:
        """Flip one bit of a value on a node's disk, and remove the key from the node's cache."""
        disk = self.disks[node_id]
        for row_key, row in disk.rows.items():
            if row_key[2] == key:
                assert row.value
                corrupted = bytes([row.value[0] ^ 1]) + row.value[1:]
                disk.rows[row_key] = replace(row, value=corrupted)
                self.nodes[node_id].context.store.cache.invalidate(row_key[0], key)

    def lose_row(self, node_id: str, key: bytes) -> None:
        """Remove a row and mark its group as recovering, without restarting the node."""
        node, rows = self.nodes[node_id], self.disks[node_id].rows
        (row_key,) = [k for k in rows if k[0] == self.keyspace_id and k[2] == key]
        node.context.store.trees.update(*row_key, rows.pop(row_key), None)
        node.context.store.cache.invalidate(self.keyspace_id, key)
        node.recovery.handle_lost_writes(row_key[:2])
        self.run()

    def requests_sent(self, kind: type) -> list[tuple[str, str]]:
        """Return (sender, receiver) of every request of this type that was sent so far."""
        return [
            (sender, request.to)
            for sender, request in self.sent
            if isinstance(request.message, kind)
        ]

    def _perform(self, node_id: str, effect: object) -> None:
        if isinstance(effect, LogEvent):
            self.events.append(effect)
        elif isinstance(effect, Halt):
            self.halted[node_id] = effect.reason
        elif isinstance(effect, SendResponse):
            peer = self._peer_calls.pop(effect.call_id, None)
            if peer is None:
                self.responses.append((effect.call_id, effect.response))
            else:
                self._reply(node_id, peer, effect.response)
        elif isinstance(effect, SendRequest):
            self.sent.append((node_id, effect))
            if effect.to == STORE:
                if node_id in self.held_disks:
                    self.held_disks[node_id].append(effect)
                else:
                    self._serve(node_id, effect)
            elif self._is_cut(node_id, effect.to):
                self._fail(node_id, effect, FailureReason.UNREACHABLE)
            elif (effect.to, type(effect.message)) in self.failing:
                self._fail(node_id, effect, self.failing[effect.to, type(effect.message)])
            elif effect.to in self.held_requests and self._is_held(effect):
                self.held_requests[effect.to].append((node_id, effect))
            else:
                self._deliver(node_id, effect)

    def _is_cut(self, sender: str, to: str) -> bool:
        gone = to in self.unreachable or to not in self.nodes
        return gone or (sender, to) in self.cut_pairs

    def _is_held(self, request: SendRequest) -> bool:
        kinds = self.held_kinds[request.to]
        return not kinds or isinstance(request.message, kinds)

    def _serve(self, node_id: str, request: SendRequest) -> None:
        try:
            reply = self.disks[node_id].serve(request.message)
        except CorruptionError:
            self.salvage(node_id)
            return
        self.nodes[node_id].set_commit_sequence(self.disks[node_id].commits)
        self.nodes[node_id].handle_response(request.call_id, reply, self.clock_of(node_id))

    def _fail(self, node_id: str, request: SendRequest, reason: FailureReason) -> None:
        self.nodes[node_id].handle_response(
            request.call_id, PeerFailure(reason), self.clock_of(node_id)
        )

    def _deliver(self, sender: str, request: SendRequest) -> None:
        self._calls += 1
        self._peer_calls[self._calls] = (sender, request.call_id)
        self._callees[self._calls] = request.to
        target, now = self.nodes[request.to], self.clock_of(request.to)
        accepted = target.handle_header(self.nodes[sender].header(), now)
        if accepted or isinstance(
            request.message, FetchLayoutRequest | PushLayoutRequest
        ):  # The real server also serves layout requests from non-members.
            target.handle_request(self._calls, request.message, now, sender)  # type: ignore[arg-type]
        else:
            self.nodes[sender].handle_header(target.header(), self.clock_of(sender))
            self._fail(sender, request, FailureReason.CLUSTER_MISMATCH)

    def _reply(self, node_id: str, peer: tuple[str, int], reply: object) -> None:
        sender, call = peer
        now = self.clock_of(sender)
        if not self.nodes[sender].handle_header(self.nodes[node_id].header(), now):
            reply = PeerFailure(FailureReason.CLUSTER_MISMATCH)
        self.nodes[sender].handle_response(call, self.alter(node_id, reply), now)


def warm_cluster(
    nodes: int = 3, *, config: Mapping[str, object] | None = None, **settings: object
) -> Cluster:
    """Return a cluster whose nodes have already persisted an upper bound for their clocks."""
    cluster = Cluster(nodes, config=config, **settings)  # type: ignore[arg-type]
    for i in range(1, nodes + 1):
        put_response_of(cluster.put(b"warm", b"up", at=f"n{i}"))
    cluster.sent.clear()
    return cluster


def diverged_cluster(
    newest_on: str, *, replicas: int = 3, config: Mapping[str, object] | None = None
) -> Cluster:
    """Return a cluster in which the key b"k" is b"new" on one node and b"old" on the others."""
    config = {"cache_bytes_max": 0, **(config or {})}
    cluster = warm_cluster(replicas, replicas=replicas, config=config)
    cluster.put(b"k", b"old", w=replicas)
    others = [node for node in cluster.nodes if node != newest_on]
    for node in others:
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"new", at=newest_on, w=1)
    cluster.failing.clear()
    cluster.sent.clear()
    assert values(cluster, b"k") == {newest_on: b"new", **dict.fromkeys(others, b"old")}
    return cluster


def row_of(cluster: Cluster, node: str, key: bytes) -> Row:
    """Return the result of reading an existing row from a node's disk."""
    disk = cluster.disks[node]
    (row_key,) = [row_key for row_key in disk.rows if row_key[2] == key]
    return disk.row(row_key)


def failure_of(responses: list[object]) -> Failure:
    """Return the failure of a request that was answered by a single `ErrorResponse`."""
    (response,) = responses
    assert isinstance(response, ErrorResponse)
    return response.failure


def put_response_of(responses: list[object]) -> PutResponse:
    """Return the only response to a put, which must have succeeded."""
    (response,) = responses
    assert isinstance(response, PutResponse)
    return response


def get_response_of(responses: list[object]) -> GetResponse:
    """Return the only response to a get, which must have succeeded."""
    (response,) = responses
    assert isinstance(response, GetResponse)
    return response


def value_of(responses: list[object]) -> bytes | None:
    """Return the value that a get of a single key has read."""
    (record,) = get_response_of(responses).records
    return None if record is None else record.value


def values(cluster: Cluster, key: bytes) -> dict[str, bytes | None]:
    """Return the value that each node has on disk for a key. Nodes without a row are left out."""
    rows = cluster.rows(key)
    return {node: row.value for node, row in rows.items() if isinstance(row, Record)}


def bytes_referenced_by(node: Node) -> set[bytes]:
    """Return all byte strings that a node references, for example in its timers and caches."""
    seen: set[int] = set()
    found: set[bytes] = set()
    stack: list[object] = [node]
    while stack:
        item = stack.pop()
        if id(item) in seen or isinstance(item, type | ModuleType):
            continue
        seen.add(id(item))
        if isinstance(item, bytes):
            found.add(item)
        elif isinstance(item, Struct):  # The garbage collector does not track Structs.
            stack += [getattr(item, name) for name in item.__struct_fields__]
        elif isinstance(item, FunctionType):
            stack += [cell.cell_contents for cell in item.__closure__ or ()]
        else:
            stack += gc.get_referents(item)
    return found
