"""Coordination of a batch of gets: one quorum read, with expired values hidden from clients."""

from dynakv.core.record import Record, is_expired
from dynakv.errors import ErrorKind
from dynakv.node.coordinator.consistency import Consistency, read
from dynakv.node.messages.client import GetRequest, GetResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.response_router import ResponseRouter
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context


class GetBatch:
    """Gets with the same keyspace, consistency and deadline, served by one quorum read."""

    __slots__ = (
        "_callers",
        "_consistency",
        "_ctx",
        "_deadline_ms",
        "_keys",
        "_placement",
        "_replica",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        first: GetRequest,
        consistency: Consistency,
        deadline_ms: int,
    ) -> None:
        """Create an empty batch for gets that are compatible with `first`, without adding it."""
        self._ctx = ctx
        self._replica = replica
        self._placement = ctx.topology.by_name[first.keyspace]
        self._consistency = consistency
        self._deadline_ms = deadline_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []

    @property
    def size(self) -> int:
        """The number of keys in the batch."""
        return len(self._keys)

    def add(self, call_id: int, get: GetRequest) -> None:
        """Append the keys of a request."""
        self._callers.add(call_id, len(get.keys))
        self._keys += get.keys

    def start(self) -> None:
        """Start the quorum read, or reject the batch if this node's clock is out of sync."""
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
            self._consistency,
            self._deadline_ms,
            self._on_read,
            self._callers.fail,
        )

    def _on_read(self, entries: list[int], records: list[Record | None]) -> None:
        now_ms = self._ctx.clock.wall_now_ms()

        def make_response(caller_entries: list[int], batch_entries: list[int]) -> GetResponse:
            found = [records[i] for i in batch_entries]
            return GetResponse(
                caller_entries,
                [r if r is None or not r.expiry_ms else _hide_if_expired(r, now_ms) for r in found],
            )

        self._callers.respond(entries, make_response)


def _hide_if_expired(record: Record, now_ms: int) -> Record:
    """Return the record as a client sees it: a tombstone if it has expired, else unchanged."""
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
