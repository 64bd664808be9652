"""What no node sends: real frames that were changed on the way, and made-up messages of Raft.

Both go through the codec to real nodes. A frame that the codec refuses ends its connection; nothing
that it lets pass may raise anything in a node, then or later.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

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
from dynakv.errors import PeerError
from dynakv.node.messages.client import GetRequest, ListRequest, PutRequest
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import PROTOCOL_VERSION, FailureReason, Header, PeerFailure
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
_Place = tuple[Wire, Any, int]  # message, field, place in a column or -1


class Meddler(Cluster):
    """Nodes between which somebody changes a share of the asks and replies."""

    dice: Random | None = None
    share = 0.1
    changed = 0
    refused = 0
    done = ""  # last, for whoever looks for the cause

    def _deliver(self, sender: str, request: SendRequest) -> None:
        dice = self.dice
        if dice is None or dice.random() >= self.share:
            super()._deliver(sender, request)
            return
        body = pb.PeerRequest.FromString(frame.encode_request_body(request.message))  # type: ignore[arg-type]
        self._note(
            f"{sender} to {request.to}: {type(request.message).__name__}", change(dice, body)
        )
        part = frame.wrap_request_body(1, 1_000, body.SerializeToString())
        try:
            ((_, message),) = frame.decode_frame(frame.encode_frame(HEAD, [part])).requests
        except PeerError:
            self.refused += 1
            self._fail(sender, request, FailureReason.CONNECTION_LOST)
            return
        assert message is not None
        super()._deliver(sender, replace(request, message=message))

    def _reply(self, node_id: str, peer: tuple[str, int], reply: object) -> None:
        dice = self.dice
        if dice is not None and dice.random() < self.share:
            asked = next((a.message for n, a in self.sent[::-1] if (n, a.call_id) == peer), None)
            whole = pb.Frame.FromString(frame.encode_frame(HEAD, [frame.encode_response(1, reply)]))  # type: ignore[arg-type]
            self._note(
                f"{node_id} replies {type(reply).__name__}", change(dice, whole.responses[0])
            )
            try:
                ((_, found),) = frame.decode_frame(whole.SerializeToString()).responses
            except PeerError:
                found = PeerFailure(FailureReason.CONNECTION_LOST)
            reply = (
                found
                if response_matches(asked, found)
                else PeerFailure(FailureReason.CONNECTION_LOST)
            )
        super()._reply(node_id, peer, reply)

    def _note(self, what: str, how: str) -> None:
        self.changed += 1
        self.done = f"{what}, {how}"

    def meddle(self, dice: Random) -> None:
        """Let clients ask for all kinds of things while frames are changed, then let all settle."""
        self.pass_ms(300)
        self.dice = dice
        for i in range(10):
            key = b"%d" % dice.randrange(9)
            asked = dice.choice(
                [
                    PutRequest("default", [key], [b"v%d" % i]),
                    GetRequest("default", [key]),
                    ListRequest("default"),
                ]
            )
            self.submit(replace(asked, timeout_ms=500), dice.choice([*self.nodes]))
            self.disturb(dice, i)
            self.run()
            self.pass_ms(dice.choice([0, 20, 200]))
        self.dice = None
        self.pass_ms(500)

    def disturb(self, dice: Random, nth: int) -> None:
        """Do more than that in the nth round."""


class MeddledRaft(Meddler, RaftNodes):
    """The same for Raft mode, with messages that nobody has sent at all."""

    def disturb(self, dice: Random, nth: int) -> None:
        """Cut a follower off until it needs a snapshot, and make messages up."""
        if nth == 2:
            self.cut_off("n3")
        elif nth == 6:
            self.reconnect("n3")
        for _ in range(4):
            to, sender = dice.sample(["n1", "n2", "n3"], 2)
            groups = [*self.nodes[to].raft.host.groups.values()]
            if groups:
                self._say(dice, sender, to, dice.choice(groups))

    def _say(self, dice: Random, sender: str, to: str, group: RaftGroup) -> None:
        message = made_up(dice, group, sender)
        incarnation = self.nodes[sender].context.store.persisted.incarnation
        step = RaftBatchRequest([group.id[0]], [group.id[1]], [message], [], incarnation)
        self._note(f"{sender} to {to}", repr(message))
        try:
            ((_, out),) = frame.decode_frame(
                frame.encode_frame(HEAD, [frame.encode_request(1, 9, step)])
            ).requests
        except PeerError:
            self.refused += 1
            return
        Cluster._deliver(self, sender, SendRequest(0, to, out, 0))


def change(dice: Random, wire: Wire) -> str:
    """Change a few fields of a message; return what was changed."""
    places = list(_places(wire))
    said = []
    for message, field, nth in dice.choices(places, k=dice.choice([1, 1, 2, 3])):
        if nth < 0:
            value = _other(dice, field, getattr(message, field.name))
            setattr(message, field.name, value)
        else:
            column = getattr(message, field.name)
            value = column[nth] = _other(dice, field, column[nth])
        said.append(f"{field.name}={value!r:.40}")
    return " ".join(said)


def _places(wire: Wire) -> Iterator[_Place]:
    """Yield every number, text and flag of a message, those that are not set as well."""
    for field in wire.DESCRIPTOR.fields:
        value = getattr(wire, field.name)
        if field.type == Field.TYPE_MESSAGE:
            parts = value if field.is_repeated else [value] * wire.HasField(field.name)
            for part in parts:
                yield from _places(part)
        elif field.is_repeated:
            yield from ((wire, field, nth) for nth in range(len(value)))
        elif field.containing_oneof is None or wire.HasField(field.name):
            yield wire, field, -1


def _other(dice: Random, field: Any, value: Any) -> Any:
    match field.type:
        case Field.TYPE_BYTES:
            return dice.choice([b"", value[:-1], value + b"\0", dice.randbytes(9), value[::-1]])
        case Field.TYPE_STRING:
            return dice.choice(["", "n1", "n2", "n9", value + "x"])
        case Field.TYPE_BOOL:
            return not value
        case Field.TYPE_ENUM:
            return dice.randrange(12)
        case _:
            number = dice.choice([value + 1, value - 1, *NUMBERS])
            return min(max(number, 0), HIGHEST.get(field.type, (1 << 31) - 1))


def made_up(dice: Random, group: RaftGroup, sender: str) -> Message:
    """Return a message that is nearly possible as the receiving member stands."""
    member = group.raft.member
    log = member.log

    def near(number: int) -> int:
        return max(0, number + dice.choice([-2, -1, 0, 0, 0, 1, 2, 50]))

    term, index = near(member.term), near(dice.choice([log.last, log.committed]))
    log_term = log.term(index) or near(term)
    first = index + dice.choice([1, 1, 1, 1, 1, 0, 2])
    entries = [_entry(dice, group, term, first + i) for i in range(dice.randrange(-2, 4))]
    kind = dice.choice(sorted(PEER_MESSAGE_TYPES))
    offered = replace(create_snapshot(group.state, max(1, log_term)), index=near(log.last))
    senders = [one for one, node in group.nodes.items() if node == sender]
    return Message(
        kind,
        member.id,
        dice.choice(senders or [MemberId(5)]),
        term,
        log_term,
        index,
        tuple(entries) if kind is MessageType.APPEND else (),
        near(log.last),
        reject=dice.random() < 0.3,
        reject_hint=near(log.last),
        read_round=dice.choice([0, 1, 9]),
        snapshot=offered if (kind is MessageType.SNAPSHOT) != (dice.random() < 0.1) else None,
    )


def _entry(dice: Random, group: RaftGroup, term: int, index: int) -> Entry:
    if dice.random() < 0.5:
        put = PutOne(b"k", b"v", dice.choice([0, 5, 1 << 61, 1 << 63]))
        command = RaftCommand(
            dice.choice([0, 1 << 50, 1 << 62, 1 << 63]), 5, (put,), dice.randrange(3)
        )
        return Entry(term, index, EntryType.NORMAL, encode_all([command]))
    members = [dice.choice([*group.nodes, MemberId(3)]) for _ in range(dice.randrange(4))]
    changes = tuple(ConfChangeSingle(dice.choice([*ConfChangeType]), one) for one in members)
    whole = ConfChange(changes, dice.choice([*ConfChangeTransition]), dice.choice([b"", b"", b"x"]))
    return Entry(term, index, EntryType.CONF_CHANGE, encode_change(whole))
