"""Linearizable reads without a log entry: the ReadIndex protocol (dissertation, section 6.4).

When a read arrives, the leader records its commit index. It then confirms that it is still the
leader: a quorum must respond to a heartbeat that was sent after the read arrived. The read may be
served once the recorded index has been applied.

Reads are grouped into numbered rounds, and each heartbeat carries the number of the newest round. A
response to round r confirms all rounds up to r, so `quorum.py` can compute the confirmed round just
as it computes the commit index. A read joins the current round if that round's heartbeats have not
been sent yet, so all reads between two Readys share one round of heartbeats.

etcd identifies a round by the caller's context, which must therefore be unique within the group. In
this library, contexts are opaque and may repeat.
"""

from msgspec import Struct

from dynakv.core.raft.messages import MemberId, Message


class PendingRead(Struct, frozen=True, gc=False):
    """A linearizable read that waits until a quorum has confirmed the leader.

    `round` numbers the heartbeats that confirm it, and `index` is the commit index at its arrival.
    """

    round: int
    index: int
    message: Message


class ReadIndexQueue:
    """The pending ReadIndex requests of a leader during one term."""

    __slots__ = ("_acked", "_round_open", "deferred", "round", "waiting")

    def __init__(self) -> None:
        """Start with no pending reads."""
        self.round = 0  # Invariant: never decreases within a term.
        # Invariant: neither the rounds nor the indexes decrease along this list.
        self.waiting: list[PendingRead] = []
        # Reads that arrived before the leader committed an entry of its own term. Until then, the
        # leader's commit index may be out of date.
        self.deferred: list[Message] = []
        self._acked: dict[MemberId, int] = {}
        self._round_open = False  # the heartbeats of `round` have not been sent yet

    def __len__(self) -> int:
        return len(self.waiting) + len(self.deferred)

    def add(self, message: Message, committed: int, local_id: MemberId) -> bool:
        """Queue a read. Return True if the caller must send a new round of heartbeats for it."""
        starts_round = not self._round_open
        if starts_round:
            self.round += 1
            self._round_open = True
            self._acked[local_id] = self.round
        self.waiting.append(PendingRead(self.round, committed, message))
        return starts_round

    def close_round(self) -> None:
        """Record that the current round's heartbeats were sent. Later reads start a new round."""
        self._round_open = False

    def newest_waiting_round(self) -> int:
        """Return the number of the heartbeat round that the newest read waits for, or 0 if none."""
        return self.waiting[-1].round if self.waiting else 0

    def acknowledge(self, member: MemberId, read_round: int) -> dict[MemberId, int]:
        """Record a heartbeat response. Return the newest heartbeat round that each member acked."""
        self._acked[member] = max(self._acked.get(member, 0), read_round)
        return self._acked

    def confirm(self, read_round: int) -> list[PendingRead]:
        """Remove and return the reads that the heartbeat rounds up to `read_round` confirm."""
        count = 0
        for read in self.waiting:
            if read.round > read_round:
                break
            count += 1
        confirmed = self.waiting[:count]
        del self.waiting[:count]
        return confirmed

    def take_deferred(self) -> list[Message]:
        """Remove and return the reads that were deferred until the leader's first commit."""
        deferred, self.deferred = self.deferred, []
        return deferred
