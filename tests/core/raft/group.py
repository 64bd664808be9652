"""A simple Raft group for example-based tests. Each Ready is completed immediately."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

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


def make_node(
    number: int, voters: Sequence[int] = (1, 2, 3), learners: Sequence[int] = (), **settings: object
) -> RawNode:
    """Create a member whose log starts after entry 1 of term 1. Heartbeats go out every tick."""
    membership = ConfState(ids(*voters), (), ids(*learners))
    bootstrapped = InitialState(HardState(1, commit=1), membership, 1, 1, 1)
    initial_state = bootstrapped if voters else InitialState()  # a new member starts with no state
    settings = {"eager_heartbeats": True, **settings}
    config = RaftConfig(member_id=MemberId(number), **settings)  # type: ignore[arg-type]
    node: RawNode

    def latest_snapshot() -> Snapshot:
        m = node.member
        return Snapshot(m.log.applied, m.log.term(m.log.applied) or 0, m.tracker.membership)

    node = RawNode(config, initial_state, Random(number), latest_snapshot)
    return node


@dataclass
class Group:
    """The members by ID, with the entries that each one applied and the reads that it may serve.

    Messages from or to a member in `isolated` are dropped.
    """

    nodes: dict[int, RawNode]
    applied: dict[int, list[Entry]] = field(default_factory=dict)
    reads: dict[int, list[ReadState]] = field(default_factory=dict)
    isolated: set[int] = field(default_factory=set)
    sent: list[Message] = field(default_factory=list)

    def stabilize(self) -> None:
        """Process all Readys and deliver all messages until no work is left."""
        for _ in range(1_000):
            messages: list[Message] = []
            for number, node in self.nodes.items():
                while node.has_ready():
                    messages += self._ready(number, node)
            if not messages:
                return
            for message in messages:
                if message.to not in self.isolated and message.sender not in self.isolated:
                    self.nodes[message.to].step(message)
        raise AssertionError("the group did not stabilize")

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

    def take_sent_types(self) -> list[MessageType]:
        """Return the types of the messages that were sent since the last call."""
        sent, self.sent = self.sent, []
        return [m.kind for m in sent]


def make_group(*numbers: int, leader: int = 1, **settings: Any) -> Group:
    """Create a stable group of voters with an elected leader."""
    created = Group({n: make_node(n, numbers, **settings) for n in numbers})
    created.nodes[leader].campaign()
    created.stabilize()
    created.sent.clear()
    return created
