"""Clusters that fuzz the peer protocol, by mutating real frames and inventing Raft messages.

All fuzzed input passes through the codec to real nodes. The codec may reject a frame, which closes
its connection. A frame that it accepts must never make a node raise an exception, immediately or
later.
"""

from collections.abc import Iterator
from random import Random
from typing import Any, cast

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import Message as Wire
from msgspec.structs import replace

from dynakv.codec import frame
from dynakv.codec.frame import response_matches
from dynakv.core.raft.confchange import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    encode_change,
)
from dynakv.core.raft.messages import Entry, EntryType, MemberId, Message, MessageType
from dynakv.core.raft.validation import PEER_MESSAGE_TYPES
from dynakv.core.statemachine.commands import Put as PutOne
from dynakv.core.statemachine.commands import RaftCommand, encode_all
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import PeerError
from dynakv.node.messages.client import GetRequest, ListRequest, PutRequest
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerResponse,
)
from dynakv.node.messages.raft import RaftBatchRequest
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.snapshot import create_snapshot
from dynakv.v1 import node_internal_pb2 as pb
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes

HEAD = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)
NUMBERS = [0, 1, 2, 3, 1 << 16, (1 << 32) - 1, 1 << 62, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]
HIGHEST = {
    Field.TYPE_UINT32: (1 << 32) - 1,
    Field.TYPE_UINT64: (1 << 64) - 1,
    Field.TYPE_FIXED64: (1 << 64) - 1,
}
# The message, the field, and the index in a repeated field or -1.
_FieldRef = tuple[Wire, Any, int]


class FuzzedCluster(Cluster):
    """A cluster in which a fraction of the requests and responses between nodes is mutated."""

    rng: Random | None = None
    mutation_rate = 0.1
    mutations = 0
    rejected = 0
    last_mutation = ""  # A description, for debugging a failure.

    def _deliver(self, sender: str, request: SendRequest) -> None:
        rng = self.rng
        if rng is None or rng.random() >= self.mutation_rate:
            super()._deliver(sender, request)
            return
        body = pb.PeerRequest.FromString(frame.encode_request_body(request.message))  # type: ignore[arg-type]
        self._record_mutation(
            f"{sender} to {request.to}: {type(request.message).__name__}", mutate(rng, body)
        )
        part = frame.wrap_request_body(1, 1_000, body.SerializeToString())
        try:
            ((_, message),) = frame.decode_frame(frame.encode_frame(HEAD, [part])).requests
        except PeerError:
            self.rejected += 1
            self._fail(sender, request, FailureReason.CONNECTION_LOST)
            return
        assert message is not None
        super()._deliver(sender, replace(request, message=message))

    def _reply(self, node_id: str, peer: tuple[str, int], reply: object) -> None:
        rng = self.rng
        if rng is not None and rng.random() < self.mutation_rate:
            request = next((a.message for n, a in self.sent[::-1] if (n, a.call_id) == peer), None)
            combined = pb.Frame.FromString(
                frame.encode_frame(HEAD, [frame.encode_response(1, cast(PeerResponse, reply))])
            )
            self._record_mutation(
                f"{node_id} replies {type(reply).__name__}", mutate(rng, combined.responses[0])
            )
            try:
                ((_, found),) = frame.decode_frame(combined.SerializeToString()).responses
            except PeerError:
                found = PeerFailure(FailureReason.CONNECTION_LOST)
            reply = (
                found
                if response_matches(request, found)
                else PeerFailure(FailureReason.CONNECTION_LOST)
            )
        super()._reply(node_id, peer, reply)

    def _record_mutation(self, what: str, how: str) -> None:
        self.mutations += 1
        self.last_mutation = f"{what}, {how}"

    def fuzz(self, rng: Random) -> None:
        """Send random client requests while frames are mutated, then run on without mutations."""
        self.pass_ms(300)
        self.rng = rng
        for i in range(10):
            key = b"%d" % rng.randrange(9)
            request = rng.choice(
                [
                    PutRequest("default", [key], [b"v%d" % i]),
                    GetRequest("default", [key]),
                    ListRequest("default"),
                ]
            )
            self.submit(replace(request, timeout_ms=500), rng.choice([*self.nodes]))
            self.disturb(rng, i)
            self.run()
            self.pass_ms(rng.choice([0, 20, 200]))
        self.rng = None
        self.pass_ms(500)

    def disturb(self, rng: Random, nth: int) -> None:
        """Inject further faults in the nth round. Subclasses override this."""


class FuzzedRaftCluster(FuzzedCluster, RaftNodes):
    """A fuzzed cluster in Raft mode, which also receives invented Raft messages."""

    def disturb(self, rng: Random, nth: int) -> None:
        """Isolate a follower until it needs a snapshot, and inject invented Raft messages."""
        if nth == 2:
            self.cut_off("n3")
        elif nth == 6:
            self.reconnect("n3")
        for _ in range(4):
            to, sender = rng.sample(["n1", "n2", "n3"], 2)
            groups = [*self.nodes[to].raft.host.groups.values()]
            if groups:
                self._inject(rng, sender, to, rng.choice(groups))

    def _inject(self, rng: Random, sender: str, to: str, group: RaftGroup) -> None:
        message = random_message(rng, group, sender)
        incarnation = self.nodes[sender].context.store.persisted.incarnation
        step = RaftBatchRequest([group.id[0]], [group.id[1]], [message], [], incarnation)
        self._record_mutation(f"{sender} to {to}", repr(message))
        try:
            ((_, out),) = frame.decode_frame(
                frame.encode_frame(HEAD, [frame.encode_request(1, 9, step)])
            ).requests
        except PeerError:
            self.rejected += 1
            return
        Cluster._deliver(self, sender, SendRequest(0, to, out, 0))


def mutate(rng: Random, wire: Wire) -> str:
    """Mutate up to three fields of a protobuf message, and return a description of the changes."""
    places = list(_mutable_fields(wire))
    changes = []
    for message, field, nth in rng.choices(places, k=rng.choice([1, 1, 2, 3])):
        if nth < 0:
            value = _mutated_value(rng, field, getattr(message, field.name))
            setattr(message, field.name, value)
        else:
            column = getattr(message, field.name)
            value = column[nth] = _mutated_value(rng, field, column[nth])
        changes.append(f"{field.name}={value!r:.40}")
    return " ".join(changes)


def _mutable_fields(wire: Wire) -> Iterator[_FieldRef]:
    """Yield every scalar field and repeated entry of a message, including unset fields."""
    for field in wire.DESCRIPTOR.fields:
        value = getattr(wire, field.name)
        if field.type == Field.TYPE_MESSAGE:
            parts = value if field.is_repeated else [value] * wire.HasField(field.name)
            for part in parts:
                yield from _mutable_fields(part)
        elif field.is_repeated:
            yield from ((wire, field, nth) for nth in range(len(value)))
        elif field.containing_oneof is None or wire.HasField(field.name):
            yield wire, field, -1


def _mutated_value(rng: Random, field: Any, value: Any) -> Any:
    match field.type:
        case Field.TYPE_BYTES:
            return rng.choice([b"", value[:-1], value + b"\0", rng.randbytes(9), value[::-1]])
        case Field.TYPE_STRING:
            return rng.choice(["", "n1", "n2", "n9", value + "x"])
        case Field.TYPE_BOOL:
            return not value
        case Field.TYPE_ENUM:
            return rng.randrange(12)
        case _:
            number = rng.choice([value + 1, value - 1, *NUMBERS])
            return min(max(number, 0), HIGHEST.get(field.type, (1 << 31) - 1))


def random_message(rng: Random, group: RaftGroup, sender: str) -> Message:
    """Return a random Raft message whose terms and indexes are close to the receiver's state."""
    member = group.raft.member
    log = member.log

    def near(number: int) -> int:
        return max(0, number + rng.choice([-2, -1, 0, 0, 0, 1, 2, 50]))

    term, index = near(member.term), near(rng.choice([log.last, log.committed]))
    log_term = log.term(index) or near(term)
    first = index + rng.choice([1, 1, 1, 1, 1, 0, 2])
    entries = [_random_entry(rng, group, term, first + i) for i in range(rng.randrange(-2, 4))]
    kind = rng.choice(sorted(PEER_MESSAGE_TYPES))
    offered = replace(create_snapshot(group.state, max(1, log_term)), index=near(log.last))
    senders = [one for one, node in group.nodes.items() if node == sender]
    return Message(
        kind,
        member.id,
        rng.choice(senders or [MemberId(5)]),
        term,
        log_term,
        index,
        tuple(entries) if kind is MessageType.APPEND else (),
        near(log.last),
        reject=rng.random() < 0.3,
        reject_hint=near(log.last),
        read_round=rng.choice([0, 1, 9]),
        snapshot=offered if (kind is MessageType.SNAPSHOT) != (rng.random() < 0.1) else None,
    )


def _random_entry(rng: Random, group: RaftGroup, term: int, index: int) -> Entry:
    if rng.random() < 0.5:
        put = PutOne(b"k", b"v", rng.choice([0, 5, 1 << 61, 1 << 63]))
        command = RaftCommand(
            rng.choice([0, 1 << 50, 1 << 62, 1 << 63]), 5, (put,), rng.randrange(3)
        )
        return Entry(term, index, EntryType.NORMAL, encode_all([command]))
    members = [rng.choice([*group.nodes, MemberId(3)]) for _ in range(rng.randrange(4))]
    changes = tuple(ConfChangeSingle(rng.choice([*ConfChangeType]), one) for one in members)
    combined = ConfChange(
        changes, rng.choice([*ConfChangeTransition]), rng.choice([b"", b"", b"x"])
    )
    return Entry(term, index, EntryType.CONF_CHANGE, encode_change(combined))
