"""Quorum reads and writes of many keys, whatever quorums their shard groups have.

One operation has one n, r and w for all of its keys. While a change of the ring is under way the
keys of a request may differ in them; then each kind is an operation of its own, and nobody who asks
need know.
"""

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv.core.record import Record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.read import QuorumRead
from dynakv.node.coordinator.write import MissedWriteCallback, QuorumWrite
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

Done = Callable[[list[int], list[Record | None]], None]  # entries, and records parallel to all keys
Failed = Callable[[list[int], Failure], None]


class Wanted(Struct, frozen=True, gc=False):
    """How many replicas a request waits for: a level, or a number that overrides it."""

    level: ConsistencyLevel
    explicit: int = 0

    def written(self, placement: Placement) -> int:
        """Return how many have to take a write.

        A number that is a quorum of the keyspace is also one of a group on the move, which may need
        more: else the group's next replicas might not have what was acknowledged. Where a group has
        fewer replicas than the number the write is refused.
        """
        quorum = placement.quorums.w
        if not self.explicit:
            return self._of(placement, quorum)
        return max(self.explicit, quorum if self.explicit >= placement.keyspace.write_quorum else 0)

    def read(self, placement: Placement) -> tuple[int, int]:
        """Return how many have to answer a read, and how many have to hold what it returns.

        Only the levels quorum and all promise that reads never go backwards.
        """
        quorums = placement.quorums
        if self.explicit:
            return min(self.explicit, quorums.n), 0
        return self._of(
            placement, quorums.r
        ), 0 if self.level is ConsistencyLevel.ONE else quorums.w

    def _of(self, placement: Placement, quorum: int) -> int:
        match self.level:
            case ConsistencyLevel.ONE:
                return 1
            case ConsistencyLevel.QUORUM:
                return quorum
            case ConsistencyLevel.ALL:
                return placement.quorums.n


def write(
    ctx: Context,
    replica: Replica,
    on_missed: MissedWriteCallback,
    placement: Placement,
    records: list[Record],
    wanted: Wanted,
    deadline_ms: int,
    stored: Done,
    failed: Failed,
    *,
    previous: bool = False,
) -> None:
    """Bring records to their replicas; as `QuorumWrite` says."""
    if placement.uniform:
        QuorumWrite(
            ctx,
            replica,
            on_missed,
            placement,
            records,
            wanted.written(placement),
            deadline_ms,
            stored,
            failed,
            previous=previous,
        ).start()
        return
    seen: list[Record | None] = [None] * len(records) if previous else []
    for part, entries in placement.split_by_quorums([record.key for record in records]):
        QuorumWrite(
            ctx,
            replica,
            on_missed,
            part,
            [records[i] for i in entries],
            wanted.written(part),
            deadline_ms,
            partial(_done, entries, seen, stored),
            partial(_failed, entries, failed),
            previous=previous,
        ).start()


def read(
    ctx: Context,
    replica: Replica,
    placement: Placement,
    keys: list[bytes],
    wanted: Wanted,
    deadline_ms: int,
    found: Done,
    failed: Failed,
) -> None:
    """Read keys from their replicas; as `QuorumRead` says."""
    if placement.uniform:
        r, holders = wanted.read(placement)
        QuorumRead(ctx, replica, placement, keys, r, holders, deadline_ms, found, failed).start()
        return
    records: list[Record | None] = [None] * len(keys)
    for part, entries in placement.split_by_quorums(keys):
        r, holders = wanted.read(part)
        QuorumRead(
            ctx,
            replica,
            part,
            [keys[i] for i in entries],
            r,
            holders,
            deadline_ms,
            partial(_done, entries, records, found),
            partial(_failed, entries, failed),
        ).start()


def of_a_write(failed: Failed) -> Failed:
    """Return what refuses entries of a write because what it had to read first was not found."""

    def refused(entries: list[int], why: Failure) -> None:
        failed(entries, Failure(ErrorKind.UNAVAILABLE, f"nothing was written: {why.reason}"))

    return refused


def _done(
    entries: list[int],
    whole: list[Record | None],
    done: Done,
    places: list[int],
    records: list[Record | None],
) -> None:
    """Hand on what became of one kind, under the entries of the whole request."""
    mine = [entries[place] for place in places]
    if records:
        for i, place in zip(mine, places, strict=True):
            whole[i] = records[place]
    done(mine, whole)


def _failed(entries: list[int], failed: Failed, places: list[int], failure: Failure) -> None:
    failed([entries[place] for place in places], failure)
