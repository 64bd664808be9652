"""Requests of one turn that fit together become one operation of the node.

One stamp run, one deadline and one ask per peer serve them all (`node/coordinator/put.py`,
`node/coordinator/get.py`); each caller is still answered for itself.
"""

from dynakv import limits
from dynakv.node.coordinator.consistency import Wanted
from dynakv.node.coordinator.get import GetBatch
from dynakv.node.coordinator.put import PutBatch, put_bytes
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class Coalescing:
    """The operations that begin when the turn ends, by what their requests have in common."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        stamper: TimestampAllocator,
    ) -> None:
        """Begin without any."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._stamper = stamper
        self._puts: dict[object, PutBatch] = {}
        self._gets: dict[object, GetBatch] = {}

    def put(self, call: int, put: PutRequest, wanted: Wanted, deadline_ms: int) -> None:
        """Take a put for the end of the turn."""
        placement = self._ctx.topology.by_name[put.keyspace]
        shape = (
            put.keyspace,
            wanted.written(placement) if placement.uniform else wanted,
            deadline_ms,
            (put.previous, put.existence_only),
            put.ttls_ms is None,
            put.expiries_ms is None,
            put.times is None,
        )
        batch = self._puts.get(shape)
        full = batch is not None and (
            batch.size + len(put.keys) > limits.coordinator.BATCH_KEYS_MAX
            or batch.value_bytes + put_bytes(put) > limits.coordinator.BATCH_BYTES_MAX
        )
        if batch is None or full:
            if batch is not None:
                batch.start()
            batch = PutBatch(
                self._ctx, self._replica, self._on_missed, self._stamper, put, wanted, deadline_ms
            )
            self._puts[shape] = batch
        batch.add(call, put)

    def get(self, call: int, get: GetRequest, wanted: Wanted, deadline_ms: int) -> None:
        """Take a get for the end of the turn."""
        placement = self._ctx.topology.by_name[get.keyspace]
        kind = wanted.read(placement) if placement.uniform else wanted
        shape = (get.keyspace, kind, deadline_ms)
        batch = self._gets.get(shape)
        if batch is None or batch.size + len(get.keys) > limits.coordinator.BATCH_KEYS_MAX:
            if batch is not None:
                batch.start()
            batch = GetBatch(self._ctx, self._replica, get, wanted, deadline_ms)
            self._gets[shape] = batch
        batch.add(call, get)

    def start(self) -> None:
        """Start them all, in the order in which they were begun."""
        for batches in (self._puts, self._gets):
            for shape in list(batches):
                batches.pop(shape).start()
