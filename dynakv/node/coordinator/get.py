"""Get: gets of one turn as one operation, and what a reader sees of a record."""

from dynakv.core.record import Record, is_expired
from dynakv.errors import ErrorKind
from dynakv.node.coordinator.consistency import Wanted, read
from dynakv.node.messages.client import GetRequest, GetResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.callers import ResponseRouter
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context


class GetBatch:
    """Gets of one turn that share keyspace, level and deadline, served as one operation."""

    __slots__ = (
        "_callers",
        "_ctx",
        "_deadline_ms",
        "_keys",
        "_placement",
        "_replica",
        "_wanted",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        first: GetRequest,
        wanted: Wanted,
        deadline_ms: int,
    ) -> None:
        """Begin a batch of gets like `first`, which is not yet added."""
        self._ctx = ctx
        self._replica = replica
        self._placement = ctx.topology.by_name[first.keyspace]
        self._wanted = wanted
        self._deadline_ms = deadline_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []

    @property
    def size(self) -> int:
        """How many entries the batch has."""
        return len(self._keys)

    def add(self, call: int, get: GetRequest) -> None:
        """Append a message's entries."""
        self._callers.add(call, len(get.keys))
        self._keys += get.keys

    def start(self) -> None:
        """Read the entries."""
        if not self._ctx.clock.monitor.in_sync:
            self._ctx.metrics.clock_refusals += 1
            self._callers.fail_all(
                ErrorKind.UNAVAILABLE,
                describe_clock_problem(self._ctx.peers, self._ctx.clock, self._ctx.config),
            )
            return
        self._ctx.metrics.gets += len(self._keys)
        read(
            self._ctx,
            self._replica,
            self._placement,
            self._keys,
            self._wanted,
            self._deadline_ms,
            self._found,
            self._callers.fail,
        )

    def _found(self, entries: list[int], records: list[Record | None]) -> None:
        now_ms = self._ctx.clock.wall_now_ms()

        def part(own: list[int], mine: list[int]) -> GetResponse:
            seen = [records[i] for i in mine]
            return GetResponse(
                own,
                [r if r is None or not r.expiry_ms else _seen(r, now_ms) for r in seen],
            )

        self._callers.respond(entries, part)


def _seen(record: Record, now_ms: int) -> Record:
    """Return what a reader sees of a record with an expiry: an expired one as its tombstone."""
    if not is_expired(record, now_ms):
        return record
    return Record(
        record.key,
        None,
        record.value_time,
        record.value_writer,
        record.expiry_ms,
        record.expiry_time,
        record.expiry_writer,
        record.checksum,
    )
