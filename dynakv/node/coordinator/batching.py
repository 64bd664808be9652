"""Batching of the puts and gets that arrive in the same pass of the node's event loop.

Requests with the same keyspace, consistency, deadline and options are combined into one `PutBatch`
or `GetBatch`. A batch needs only one range of timestamps, one deadline timer and one request per
peer. Each caller still gets its own response.
"""

from dynakv import limits
from dynakv.node.coordinator.consistency import Consistency
from dynakv.node.coordinator.get import GetBatch
from dynakv.node.coordinator.put import PutBatch, put_bytes
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class RequestBatcher:
    """Combines the puts or gets that arrive together into one quorum write or quorum read.

    Requests are compatible if they have the same keyspace, consistency, deadline and options. The
    batches start at the end of the current pass of the event loop.
    """

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        timestamps: TimestampAllocator,
    ) -> None:
        """Start with no open batches."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._timestamps = timestamps
        self._puts: dict[object, PutBatch] = {}
        self._gets: dict[object, GetBatch] = {}

    def put(
        self, call_id: int, put: PutRequest, consistency: Consistency, deadline_ms: int
    ) -> None:
        """Add a put to a compatible batch. If that batch is full, start it and open another."""
        placement = self._ctx.topology.by_name[put.keyspace]
        batch_key = (
            put.keyspace,
            consistency.write_quorum(placement) if placement.uniform else consistency,
            deadline_ms,
            (put.previous, put.existence_only),
            put.ttls_ms is None,
            put.expiries_ms is None,
            put.times is None,
        )
        batch = self._puts.get(batch_key)
        full = batch is not None and (
            batch.size + len(put.keys) > limits.coordinator.BATCH_KEYS_MAX
            or batch.value_bytes + put_bytes(put) > limits.coordinator.BATCH_BYTES_MAX
        )
        if batch is None or full:
            if batch is not None:
                batch.start()
            batch = PutBatch(
                self._ctx,
                self._replica,
                self._on_missed,
                self._timestamps,
                put,
                consistency,
                deadline_ms,
            )
            self._puts[batch_key] = batch
        batch.add(call_id, put)

    def get(
        self, call_id: int, get: GetRequest, consistency: Consistency, deadline_ms: int
    ) -> None:
        """Add a get to a compatible batch. If that batch is full, start it and open another."""
        placement = self._ctx.topology.by_name[get.keyspace]
        quorums = consistency.read_quorums(placement) if placement.uniform else consistency
        batch_key = (get.keyspace, quorums, deadline_ms)
        batch = self._gets.get(batch_key)
        if batch is None or batch.size + len(get.keys) > limits.coordinator.BATCH_KEYS_MAX:
            if batch is not None:
                batch.start()
            batch = GetBatch(self._ctx, self._replica, get, consistency, deadline_ms)
            self._gets[batch_key] = batch
        batch.add(call_id, get)

    def start(self) -> None:
        """Start all open batches, puts before gets, in the order in which they were opened."""
        for batches in (self._puts, self._gets):
            for batch_key in list(batches):
                batches.pop(batch_key).start()
