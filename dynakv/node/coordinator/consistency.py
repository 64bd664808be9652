"""Consistency levels, and the entry points for quorum reads and writes of many keys.

A `QuorumRead` or `QuorumWrite` uses the same N, R and W for all of its keys. During a ring change,
the keys of one request can belong to shard groups with different quorums. `read` and `write` then
start one operation for each set of quorums and combine the results, so callers do not notice it.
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

# Called with the entries that succeeded, and a list of records that is parallel to all keys.
SuccessCallback = Callable[[list[int], list[Record | None]], None]
FailureCallback = Callable[[list[int], Failure], None]


class Consistency(Struct, frozen=True, gc=False):
    """The number of replicas that a request waits for.

    Attributes:
        level: The consistency level.
        explicit: A number of replicas that overrides the level, or 0 to use the level.
    """

    level: ConsistencyLevel
    explicit: int = 0

    def write_quorum(self, placement: Placement) -> int:
        """Return the number of replicas that must acknowledge a write.

        While the replicas of a shard group are changing, its write quorum can be higher than the
        keyspace's. A client that explicitly requests at least the keyspace's quorum then gets the
        higher one. Otherwise the group's future replicas might lack an acknowledged write.

        The result can exceed the number of replicas, in which case the write is rejected.
        """
        quorum = placement.quorums.w
        if not self.explicit:
            return self._replica_count(placement, quorum)
        return max(self.explicit, quorum if self.explicit >= placement.keyspace.write_quorum else 0)

    def read_quorums(self, placement: Placement) -> tuple[int, int]:
        """Return how many replicas must respond to a read, and how many must store its result.

        The second number makes reads monotonic: a later read never returns an older version. Only
        the levels QUORUM and ALL guarantee that, so the number is 0 in all other cases.
        """
        quorums = placement.quorums
        if self.explicit:
            return min(self.explicit, quorums.n), 0
        return self._replica_count(
            placement, quorums.r
        ), 0 if self.level is ConsistencyLevel.ONE else quorums.w

    def _replica_count(self, placement: Placement, quorum: int) -> int:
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
    consistency: Consistency,
    deadline_ms: int,
    on_stored: SuccessCallback,
    on_failed: FailureCallback,
    *,
    previous: bool = False,
) -> None:
    """Write records to their replicas. See `QuorumWrite` for the arguments and callbacks."""
    if placement.uniform:
        QuorumWrite(
            ctx,
            replica,
            on_missed,
            placement,
            records,
            consistency.write_quorum(placement),
            deadline_ms,
            on_stored,
            on_failed,
            previous=previous,
        ).start()
        return
    previous_records: list[Record | None] = [None] * len(records) if previous else []
    for part, entries in placement.split_by_quorums([record.key for record in records]):
        QuorumWrite(
            ctx,
            replica,
            on_missed,
            part,
            [records[i] for i in entries],
            consistency.write_quorum(part),
            deadline_ms,
            partial(_report_success, entries, previous_records, on_stored),
            partial(_report_failure, entries, on_failed),
            previous=previous,
        ).start()


def read(
    ctx: Context,
    replica: Replica,
    placement: Placement,
    keys: list[bytes],
    consistency: Consistency,
    deadline_ms: int,
    on_found: SuccessCallback,
    on_failed: FailureCallback,
) -> None:
    """Read keys from their replicas. See `QuorumRead` for the arguments and callbacks."""
    if placement.uniform:
        r, copies_required = consistency.read_quorums(placement)
        QuorumRead(
            ctx, replica, placement, keys, r, copies_required, deadline_ms, on_found, on_failed
        ).start()
        return

    def on_part_found(entries: list[int], positions: list[int], found: list[Record | None]) -> None:
        # A list that outlived the call would keep every value until the whole read has ended.
        _report_success(entries, [None] * len(keys), on_found, positions, found)

    for part, entries in placement.split_by_quorums(keys):
        r, copies_required = consistency.read_quorums(part)
        QuorumRead(
            ctx,
            replica,
            part,
            [keys[i] for i in entries],
            r,
            copies_required,
            deadline_ms,
            partial(on_part_found, entries),
            partial(_report_failure, entries, on_failed),
        ).start()


def as_write_failure(on_failed: FailureCallback) -> FailureCallback:
    """Wrap a write's failure callback for use by the read that precedes the write.

    If that read fails, nothing has been written yet, so the write is reported as safe to retry.
    """

    def refused(entries: list[int], failure: Failure) -> None:
        on_failed(entries, Failure(ErrorKind.UNAVAILABLE, f"nothing was written: {failure.reason}"))

    return refused


def _report_success(
    entries: list[int],
    all_records: list[Record | None],
    on_success: SuccessCallback,
    positions: list[int],
    records: list[Record | None],
) -> None:
    """Report the successful keys of one quorum operation that served only part of a request.

    `positions` are indices into that part, and `entries` maps them to indices into the whole
    request.
    """
    request_entries = [entries[position] for position in positions]
    if records:
        for i, position in zip(request_entries, positions, strict=True):
            all_records[i] = records[position]
    on_success(request_entries, all_records)


def _report_failure(
    entries: list[int], on_failed: FailureCallback, positions: list[int], failure: Failure
) -> None:
    on_failed([entries[position] for position in positions], failure)
