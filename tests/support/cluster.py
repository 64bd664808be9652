"""A few real nodes in one process without time or network: what node tests run on.

Messages travel at once and in order; disks are dicts behind `core.table`. A test can hold back what
goes to a node or its disk, alter what is under way, set clocks wrong, restart a node, let time
pass, and look at every row.
"""

import gc
from collections import deque
from collections.abc import Callable
from random import Random
from types import FunctionType, ModuleType

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.record import CORRUPT, Record, Row, RowKey, is_intact, take_rows
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata, operations
from dynakv.core.store.operations import CountLive, count_live
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    KeyspaceSettings,
    Member,
    NodeId,
    encode,
    first_layout,
)
from dynakv.errors import Failure
from dynakv.node.hints.store import hidden_keyspace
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
    """Rows of one node."""

    def __init__(self) -> None:
        self.rows: dict[RowKey, Row] = {}
        self.removed: dict[RowKey, None] = {}
        self.facts: dict[str, bytes] = {}
        self.ceiling_ms = 0
        self.commits = 0
        self.bytes_read = 0  # of values, not counting scans

    @property
    def layout(self) -> bytes | None:
        """The layout that was made durable; None: the first one."""
        return self.facts.get(metadata.LAYOUT)

    def serve(self, message: object) -> object:
        if isinstance(message, operations.ReadRecords):
            wheres = zip(message.groups, message.keys, strict=True)
            wanted = [self.row((message.keyspace, g, k)) for g, k in wheres]
            rows = take_rows(wanted, message.bytes_max)
            self.bytes_read += sum(len(r.value or b"") for r in rows if isinstance(r, Record))
            return operations.ReadRecordsResult(rows)
        if isinstance(message, operations.ScanRecords):
            return self.page(message)
        if isinstance(message, operations.CountRecords):
            found = [r for (of, _, _), r in self.rows.items() if of == message.keyspace]
            sizes = [len(r.key) + len(r.value or b"") for r in found if isinstance(r, Record)]
            return operations.CountRecordsResult(len(found), sum(sizes))
        if isinstance(message, CountLive):
            keyspace, rows = message.keyspace, self.rows.items()
            return count_live(
                [[r for w, r in rows if w[:2] == (keyspace, g)] for g in message.groups],  # type: ignore[misc]
                message.now_ms,
            )
        if isinstance(message, operations.FindOrphanedRows):
            strays = [where for where in self.rows if where[0] not in message.keyspaces]
            some = [w for w in strays if w[0] == strays[0][0]][: message.rows_max]
            keyspace = some[0][0] if some else 0
            return operations.FindOrphanedRowsResult(
                keyspace, [g for _, g, _ in some], [key for _, _, key in some]
            )
        assert isinstance(message, operations.WriteOperation)
        self.commits += 1
        rows = {where: self.row(where) for where in operations.read_set([message])}
        writes, replies = operations.apply([message], rows)
        for where, row in writes.items():
            if row is None:
                if self.rows.pop(where, None) is not None:
                    self.removed[where] = None
            else:
                self.rows[where] = row
        for name, fact in operations.metadata_changes([message]).items():
            if fact is None:
                self.facts.pop(name, None)
            else:
                self.facts[name] = fact
        if isinstance(message, operations.RaiseClockBound):
            self.ceiling_ms = message.upper_bound_ms
        return replies[0]

    def page(self, scan: operations.ScanRecords) -> operations.ScanRecordsResult:
        keys = sorted(
            (key, group)
            # As in the database, what was removed lately takes its place in a page.
            for keyspace, group, key in {**self.rows, **self.removed}
            if keyspace == scan.keyspace
            and group in scan.groups
            and key >= scan.start
            and (scan.after is None or key > scan.after)
            and (scan.end is None or key < scan.end)
        )
        where = [(scan.keyspace, group, key) for key, group in keys[: scan.rows_max]]
        if scan.for_purge or not scan.keys_only:
            found = take_rows((self.rows.get(place) for place in where), scan.bytes_max)
            where = where[: len(found)]
        shown = keys[: len(where)]
        where = [place for place in where if place in self.rows]
        rows = [self.row(place) for place in where]
        if scan.keys_only:
            rows = operations.strip_values([self.rows[place] for place in where])
        end = shown[-1][0] if len(shown) < len(keys) else None
        return operations.ScanRecordsResult([key for _, _, key in where], rows, end)

    def row(self, where: RowKey) -> Row:
        row = self.rows.get(where)
        return CORRUPT if isinstance(row, Record) and not is_intact(row) else row


class Cluster:
    """Nodes n1..nN and the messages between them.

    Without hints, unless `config` names their bytes: what a test kept from a replica stays away.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        settled: bool = True,
        config: dict[str, object] | None = None,
        start: Now = START,
        **settings: object,
    ) -> None:
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, nodes + 1)]
        keyspace = KeyspaceSettings("default", **{"groups": 64, **settings})  # type: ignore[arg-type]
        self.layout = first_layout(members, [keyspace])
        self.keyspace_id = int(self.layout.keyspaces[0].keyspace_id)
        self.now = start
        self.skew_ms: dict[str, int] = {}  # node -> its wall clock minus the true one
        self.incarnations: dict[str, int] = {}  # of directories that were made anew
        self.config = {"hint_bytes_max": 0, **(config or {})}
        self.disks: dict[str, Disk] = {m.node_id: Disk() for m in members}
        self.nodes: dict[str, Node] = {m.node_id: self.start(m.node_id) for m in members}
        # node -> asks held back, with sender
        self.held: dict[str, deque[tuple[str, SendRequest]]] = {}
        self.held_kinds: dict[str, tuple[type, ...]] = {}  # node -> what of that is held back
        # node -> what its disk has not done yet
        self.held_disks: dict[str, deque[SendRequest]] = {}
        self.unreachable: set[str] = set()  # nothing reaches these nodes
        self.cut_pairs: set[tuple[str, str]] = set()  # nothing goes from the first to the second
        # (node, kind of ask) -> how it fails
        self.failing: dict[tuple[str, type], FailureReason] = {}
        # A test may alter a reply under way: gets the replying node and the reply.
        self.alter: Callable[[str, object], object] = lambda node_id, reply: reply
        self.answers: list[tuple[int, object]] = []
        self.notes: list[LogEvent] = []
        self.halted: dict[str, str] = {}  # node -> why it wants to end
        self.sent: list[tuple[str, SendRequest]] = []
        self._calls = 0
        self._peer_calls: dict[int, tuple[str, int]] = {}
        if settled:
            self.run()
            self.answers.clear()
            self.sent.clear()

    def start(self, node_id: str, *, starts: int = 1) -> Node:
        disk = self.disks[node_id]
        remembered = operations.PersistedState(
            node_id=node_id,
            incarnation=self.incarnations.get(node_id, int(node_id[1:]) * 1000),
            starts=starts,
            hlc_upper_bound_ms=disk.ceiling_ms,
            commit_sequence=disk.commits,
            layout=disk.layout or encode(self.layout),
            empty=not disk.rows,
            metadata={k: v for k, v in disk.facts.items() if k != metadata.LAYOUT},
        )
        # Nothing is collected, and replicas compare themselves, only where a test is about that.
        knobs = {"gc_interval_ms": 0, "repair": False, **self.config}
        config = NodeConfig(NodeId(node_id), **knobs)  # type: ignore[arg-type]
        return Node(remembered, config, Random(int(node_id[1:])), self.clock_of(node_id))

    def clock_of(self, node_id: str) -> Now:
        """Return what the two clocks of a node say now."""
        return Now(self.now.wall_ms + self.skew_ms.get(node_id, 0), self.now.mono_ms)

    def admit(self, node_id: str) -> None:
        """Start a node on an empty disk, with the layout that has made it a member."""
        self.layout = self.nodes["n1"].layout
        self.disks[node_id] = Disk()
        self.nodes[node_id] = self.start(node_id)
        self.run()

    def restart(self, node_id: str, *, starts: int = 2) -> None:
        """Begin a new life of a node on its disk; what it had under way is gone."""
        self.held_disks.pop(node_id, None)
        self.nodes[node_id] = self.start(node_id, starts=starts)
        self.run()

    def hold(self, node_id: str, *kinds: type) -> None:
        """Keep back what other nodes ask of this one: all, or these kinds of message."""
        self.held[node_id] = deque()
        self.held_kinds[node_id] = kinds

    def release(self, node_id: str) -> None:
        """Deliver what was held back."""
        for sender, ask in self.held.pop(node_id):
            self._deliver(sender, ask)
        self.run()

    def fail_held(self, node_id: str, reason: FailureReason) -> None:
        """Let what was held back end without being delivered."""
        for sender, ask in self.held.pop(node_id):
            self._fail(sender, ask, reason)
        self.run()

    def hold_disk(self, node_id: str) -> None:
        """Let the disk of a node do nothing until it is released."""
        self.held_disks[node_id] = deque()

    def release_disk(self, node_id: str) -> None:
        """Let a disk do what was asked of it meanwhile."""
        for ask in self.held_disks.pop(node_id):
            self._serve(node_id, ask)
        self.run()

    def pass_ms(self, ms: int) -> None:
        """Let time pass for every node, in steps of 10 ms."""
        for _ in range(0, ms, 10):
            self.now = Now(self.now.wall_ms + 10, self.now.mono_ms + 10)
            self.run()

    def run(self) -> None:
        """Tick every node, then deliver until nothing moves."""
        for node_id, node in self.nodes.items():
            node.tick(self.clock_of(node_id))
        moving = True
        while moving:
            moving = False
            for node_id, node in list(self.nodes.items()):
                for effect in node.take_effects():
                    moving = True
                    self._perform(node_id, effect)

    def ask(self, message: object, at: str = "n1") -> list[object]:
        """Let a client ask one node; return the parts of the answer that came so far."""
        call = self.submit(message, at)
        self.run()
        return self.parts(call)

    def submit(self, message: object, at: str = "n1") -> int:
        """Let a client ask one node in a turn that goes on; `run` ends it. Return the call."""
        self._calls += 1
        self.nodes[at].handle_request(self._calls, message, self.clock_of(at))  # type: ignore[arg-type]
        return self._calls

    def parts(self, call: int) -> list[object]:
        """Return the parts of the answer to a call that came so far."""
        return [reply for answered, reply in self.answers if answered == call]

    def put(
        self, key: bytes, value: bytes | None, at: str = "n1", **options: object
    ) -> list[object]:
        return self.ask(PutRequest("default", [key], [value], **options), at)  # type: ignore[arg-type]

    def get(
        self, key: bytes, at: str = "n1", level: ConsistencyLevel | None = None
    ) -> Record | None:
        (found,) = self.ask(GetRequest("default", [key], level), at)
        return found.records[0]  # type: ignore[attr-defined, no-any-return]

    def rows(self, key: bytes) -> dict[str, Row]:
        """Return what lies on each node's disk under a key."""
        return {
            node_id: row
            for node_id, disk in self.disks.items()
            for (keyspace, _, k), row in disk.rows.items()
            if k == key and keyspace == self.keyspace_id
        }

    def data_rows(self, node_id: str) -> dict[operations.RowKey, operations.Row]:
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
        """Return the hints on the disk of a node for a peer, by key."""
        hidden = hidden_keyspace(NodeId(peer), self.keyspace_id)
        disk = self.disks[node_id]
        return {where[2]: disk.row(where) for where in disk.rows if where[0] == hidden}

    def replicas_of(self, key: bytes) -> tuple[str, ...]:
        """Return the nodes that hold a key, in order."""
        placement = self.nodes["n1"].context.topology.by_name["default"]
        return placement.replicas[placement.groups_of([key])[0]]

    def key_on(self, *node_ids: str, absent: tuple[str, ...] = ()) -> bytes:
        """Return a key that all of these nodes hold and none of the absent ones."""
        keys = (b"key%d" % i for i in range(10_000))
        return next(
            key
            for key in keys
            if set(node_ids) <= set(self.replicas_of(key))
            and not set(absent) & set(self.replicas_of(key))
        )

    def flip(self, node_id: str, key: bytes) -> None:
        """Change a bit of a value on a disk, and let the node forget what it had read before."""
        disk = self.disks[node_id]
        for where, row in disk.rows.items():
            if where[2] == key:
                assert isinstance(row, Record)
                assert row.value
                damaged = bytes([row.value[0] ^ 1]) + row.value[1:]
                disk.rows[where] = replace(row, value=damaged)
                self.nodes[node_id].context.store.cache.invalidate(where[0], key)

    def asked(self, kind: type) -> list[tuple[str, str]]:
        """Return (from, to) of every ask of that kind so far."""
        return [(sender, ask.to) for sender, ask in self.sent if isinstance(ask.message, kind)]

    def _perform(self, node_id: str, effect: object) -> None:
        if isinstance(effect, LogEvent):
            self.notes.append(effect)
        elif isinstance(effect, Halt):
            self.halted[node_id] = effect.reason
        elif isinstance(effect, SendResponse):
            peer = self._peer_calls.pop(effect.call_id, None)
            if peer is None:
                self.answers.append((effect.call_id, effect.response))
            else:
                self._reply(node_id, peer, effect.response)
        elif isinstance(effect, SendRequest):
            self.sent.append((node_id, effect))
            if effect.to == STORE:
                if node_id in self.held_disks:
                    self.held_disks[node_id].append(effect)
                else:
                    self._serve(node_id, effect)
            elif self._cut(node_id, effect.to):
                self._fail(node_id, effect, FailureReason.UNREACHABLE)
            elif (effect.to, type(effect.message)) in self.failing:
                self._fail(node_id, effect, self.failing[effect.to, type(effect.message)])
            elif effect.to in self.held and self._holds(effect):
                self.held[effect.to].append((node_id, effect))
            else:
                self._deliver(node_id, effect)

    def _cut(self, sender: str, to: str) -> bool:
        gone = to in self.unreachable or to not in self.nodes
        return gone or (sender, to) in self.cut_pairs

    def _holds(self, ask: SendRequest) -> bool:
        kinds = self.held_kinds[ask.to]
        return not kinds or isinstance(ask.message, kinds)

    def _serve(self, node_id: str, ask: SendRequest) -> None:
        reply = self.disks[node_id].serve(ask.message)
        self.nodes[node_id].set_commit_sequence(self.disks[node_id].commits)
        self.nodes[node_id].handle_response(ask.call_id, reply, self.clock_of(node_id))

    def _fail(self, node_id: str, ask: SendRequest, reason: FailureReason) -> None:
        self.nodes[node_id].handle_response(
            ask.call_id, PeerFailure(reason), self.clock_of(node_id)
        )

    def _deliver(self, sender: str, ask: SendRequest) -> None:
        self._calls += 1
        self._peer_calls[self._calls] = (sender, ask.call_id)
        target, now = self.nodes[ask.to], self.clock_of(ask.to)
        heard = target.handle_header(self.nodes[sender].header(), now)
        if heard or isinstance(
            ask.message, FetchLayoutRequest | PushLayoutRequest
        ):  # as `api/grpc/node_internal.py` does
            target.handle_request(self._calls, ask.message, now, sender)  # type: ignore[arg-type]
        else:
            self.nodes[sender].handle_header(target.header(), self.clock_of(sender))
            self._fail(sender, ask, FailureReason.CLUSTER_MISMATCH)

    def _reply(self, node_id: str, peer: tuple[str, int], reply: object) -> None:
        sender, call = peer
        now = self.clock_of(sender)
        if not self.nodes[sender].handle_header(self.nodes[node_id].header(), now):
            reply = PeerFailure(FailureReason.CLUSTER_MISMATCH)
        self.nodes[sender].handle_response(call, self.alter(node_id, reply), now)


def warmed(
    nodes: int = 3, *, config: dict[str, object] | None = None, **settings: object
) -> Cluster:
    """Return a cluster whose nodes have raised their clocks' ceilings already."""
    cluster = Cluster(nodes, config=config, **settings)  # type: ignore[arg-type]
    for i in range(1, nodes + 1):
        stored_of(cluster.put(b"warm", b"up", at=f"n{i}"))
    cluster.sent.clear()
    return cluster


def split(newest_on: str, *, replicas: int = 3, config: dict[str, object] | None = None) -> Cluster:
    """Return a cluster in which one node alone has `new` under b"k" and all others `old`."""
    config = {"cache_bytes_max": 0, **(config or {})}
    cluster = warmed(replicas, replicas=replicas, config=config)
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
    """Return what a node reads from its disk under a key that it has a row for."""
    disk = cluster.disks[node]
    (where,) = [where for where in disk.rows if where[2] == key]
    return disk.row(where)


def failure_of(parts: list[object]) -> Failure:
    """Return why all entries of an answer in one part failed."""
    (part,) = parts
    assert isinstance(part, ErrorResponse)
    return part.failure


def stored_of(parts: list[object]) -> PutResponse:
    """Return the one part of a put that succeeded as a whole."""
    (part,) = parts
    assert isinstance(part, PutResponse)
    return part


def found_of(parts: list[object]) -> GetResponse:
    """Return the one part of a get that succeeded as a whole."""
    (part,) = parts
    assert isinstance(part, GetResponse)
    return part


def value_of(parts: list[object]) -> bytes | None:
    """Return the value that a get of one key found."""
    (record,) = found_of(parts).records
    return None if record is None else record.value


def values(cluster: Cluster, key: bytes) -> dict[str, bytes | None]:
    """Return the value that lies under a key on each node that has a row."""
    rows = cluster.rows(key)
    return {node: row.value for node, row in rows.items() if isinstance(row, Record)}


def kept_by(node: Node) -> set[bytes]:
    """Return all byte strings that can be reached from what a node keeps: timers, asks, caches."""
    seen: set[int] = set()
    found: set[bytes] = set()
    stack: list[object] = [node]
    while stack:
        it = stack.pop()
        if id(it) in seen or isinstance(it, type | ModuleType):
            continue
        seen.add(id(it))
        if isinstance(it, bytes):
            found.add(it)
        elif isinstance(it, Struct):  # untracked by the collector
            stack += [getattr(it, name) for name in it.__struct_fields__]
        elif isinstance(it, FunctionType):
            stack += [cell.cell_contents for cell in it.__closure__ or ()]
        else:
            stack += gc.get_referents(it)
    return found
