"""A few members whose Readies are done at once, for examples that need no faults."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

from dynakv.core.raft.confchange import decode_change
from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.messages import (
    ConfState,
    Entry,
    EntryType,
    HardState,
    MemberId,
    Message,
    MessageType,
    ReadState,
    Snapshot,
)
from dynakv.core.raft.raw_node import InitialState, RawNode


def ids(*numbers: int) -> tuple[MemberId, ...]:
    return tuple(MemberId(n) for n in numbers)


def member(
    number: int, voters: Sequence[int] = (1, 2, 3), learners: Sequence[int] = (), **knobs: object
) -> RawNode:
    """Return a member of a group that begins behind entry 1 of term 1; a tick is a heartbeat."""
    membership = ConfState(ids(*voters), (), ids(*learners))
    begun = InitialState(HardState(1, commit=1), membership, 1, 1, 1)
    remembered = begun if voters else InitialState()  # a newcomer is blank
    knobs = {"eager_heartbeats": True, **knobs}
    config = RaftConfig(member_id=MemberId(number), **knobs)  # type: ignore[arg-type]
    node: RawNode

    def newest() -> Snapshot:
        m = node.member
        return Snapshot(m.log.applied, m.log.term(m.log.applied) or 0, m.tracker.membership)

    node = RawNode(config, remembered, Random(number), newest)
    return node


@dataclass
class Group:
    """Members by id; `applied` and `reads` are what each was told to apply and to serve."""

    nodes: dict[int, RawNode]
    applied: dict[int, list[Entry]] = field(default_factory=dict)
    reads: dict[int, list[ReadState]] = field(default_factory=dict)
    away: set[int] = field(default_factory=set)
    sent: list[Message] = field(default_factory=list)

    def settle(self) -> None:
        """Do all Readies and deliver all messages until nothing is left."""
        for _ in range(1_000):
            messages: list[Message] = []
            for number, node in self.nodes.items():
                while node.has_ready():
                    messages += self._ready(number, node)
            if not messages:
                return
            for message in messages:
                if message.to not in self.away and message.sender not in self.away:
                    self.nodes[message.to].step(message)
        raise AssertionError("the group never settles")

    def _ready(self, number: int, node: RawNode) -> Sequence[Message]:
        ready = node.ready()
        for entry in ready.committed:
            if entry.kind is not EntryType.NORMAL:
                node.apply_conf_change(decode_change(entry.data))
        self.applied.setdefault(number, []).extend(ready.committed)
        self.reads.setdefault(number, []).extend(ready.read_states)
        self.sent += ready.messages
        node.advance()
        return ready.messages

    def kinds(self) -> list[MessageType]:
        """Return what was sent since the last look."""
        sent, self.sent = self.sent, []
        return [m.kind for m in sent]


def group(*numbers: int, leader: int = 1, **knobs: object) -> Group:
    """Return a settled group of voters with a leader."""
    made = Group({n: member(n, numbers, **knobs) for n in numbers})
    made.nodes[leader].campaign()
    made.settle()
    made.sent.clear()
    return made
