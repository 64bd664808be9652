"""Repairs rows that are known to be corrupt, without waiting for a client to read them.

A corrupt row may be overwritten only after a delay, and only with the merged records of enough
other replicas (`node/state/corrupt_rows.py`). A quorum read already does that
(`node/coordinator/read_repair.py`), so this module reads the keys whose delay has passed. It does
not detect corruption; reads, scans, repair sessions and scrubs do.

There are two cases in which a quorum read cannot work:

* The shard group has just shrunk to two replicas. An acknowledged write may then exist only in the
  corrupt row and on the node that left. That node keeps its copy for as long as this row lacks it
  (`node/topology/handoff.py`), so it is read first, followed by the other replica.
* Too few other replicas will ever respond. The row then stays corrupt and its key stays unavailable
  until an operator accepts the data loss. After that, the row is repaired from the replicas that
  are up. If there are none, the key is treated as never written.
"""

from typing import Final

from dynakv import limits
from dynakv.core.gc_watermark import merge_with_watermarks
from dynakv.core.record import Record, is_intact, make_value_record
from dynakv.core.topology.layout import NodeId
from dynakv.errors import Failure
from dynakv.node.coordinator.read import QuorumRead
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
)
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

# The statuses of a replica that has no usable copy of the row.
_NO_USABLE_COPY: Final = (KeyStatus.CORRUPT, KeyStatus.CORRUPT_REPAIRABLE, KeyStatus.RECOVERING)


class CorruptionRepair:
    """Periodically overwrites this node's corrupt rows with the data of other replicas.

    A row is repaired only `corruption_repair_delay_ms` after it was found, so that all writes that
    were in progress at that time have finished.
    """

    def __init__(self, ctx: Context, replica: Replica) -> None:
        """Create the repair. It does nothing until `start` is called."""
        self._ctx = ctx
        self._replica = replica

    def start(self) -> None:
        """Start checking periodically for corrupt rows that can be repaired."""
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._poll_interval_ms(), self._poll)

    def _poll_interval_ms(self) -> int:
        return (
            self._ctx.config.corruption_repair_delay_ms // limits.repair.CORRUPTION_POLLS_PER_DELAY
        )

    def _poll(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._poll_interval_ms(), self._poll)
        if ctx.tasks.repair_paused or not len(ctx.store.corrupt_rows):
            return
        due: dict[int, list[bytes]] = {}
        for keyspace, key in ctx.store.corrupt_rows.next_repairable(
            ctx.runtime.now.mono_ms, limits.repair.CORRUPTION_KEYS_PER_POLL
        ):
            due.setdefault(keyspace, []).append(key)
        for keyspace, keys in due.items():
            placement = ctx.topology.by_id.get(keyspace)
            if placement is not None:
                self._repair(placement, keys)

    def _repair(self, placement: Placement, keys: list[bytes]) -> None:
        ctx = self._ctx
        groups = placement.groups_of(keys)
        local_keys = [
            key
            for key, group in zip(keys, groups, strict=True)
            if placement.is_leaderless_replica[group]
        ]
        ctx.metrics.corruption_repairs += len(local_keys)
        others = {key: self._source_rounds(placement, key) for key in local_keys}
        for key, rounds in others.items():
            if rounds:
                _RowSalvage(ctx, self._replica, placement, key, rounds).start()
        local_keys = [key for key, rounds in others.items() if not rounds]
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        for part, positions in placement.split_by_quorums(local_keys):
            part_keys, sources_required = (
                [local_keys[position] for position in positions],
                part.quorums.repair_sources,
            )
            QuorumRead(
                ctx,
                self._replica,
                part,
                part_keys,
                sources_required,
                0,
                deadline_ms,
                _ignore_result,
                _ignore_failure,
            ).start()

    def _source_rounds(self, placement: Placement, key: bytes) -> list[list[NodeId]]:
        """Return the nodes from which to repair a corrupt row, or [] if a quorum read can do it.

        The inner lists are read one after the other. If the key's shard group has just shrunk to
        two replicas, the former replicas come first, followed by the other current one. If an
        operator has accepted the data loss, there is one list: the other replicas that are up now
        or were up at that time.
        """
        ctx = self._ctx
        (group,) = placement.groups_of([key])
        others = [r for r in placement.replicas[group] if r != ctx.node_id]
        accepted = ctx.store.corrupt_rows.accepted_sources(placement.keyspace_id, key)
        if accepted is not None:
            return [[r for r in others if r in accepted or ctx.peers.is_up(r)]]
        if not placement.has_shrunk_to_two(group):
            return []
        before = placement.transitions[group].previous_replicas
        former_replicas = [node for node in before if node not in placement.replicas[group]]
        return [former_replicas, others] if former_replicas else []


class _RowSalvage:
    """Repairs one corrupt row from a given list of nodes, all of which must respond."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        placement: Placement,
        key: bytes,
        rounds: list[list[NodeId]],
    ) -> None:
        self._loss_accepted = (
            ctx.store.corrupt_rows.accepted_sources(placement.keyspace_id, key) is not None
        )
        self._ctx = ctx
        self._replica = replica
        self._placement = placement
        self._key = key
        self._rounds = rounds
        self._in_flight = 0
        self._winner: Record | None = None
        self._watermark = 0  # The GC watermark that applies to the winner.

    def start(self) -> None:
        """Read from the nodes of the next round, or overwrite the row after the last round.

        If any node fails to respond, the attempt stops and a later poll tries again.
        """
        ctx, placement = self._ctx, self._placement
        nodes = self._rounds.pop(0) if self._rounds else []
        self._in_flight = len(nodes)
        request = ReplicaReadRequest(
            placement.keyspace_id, placement.epoch, [self._key], for_repair=True
        )
        for node in nodes:
            ctx.runtime.send_request(
                node, request, ctx.runtime.deadline(ctx.config.repair_timeout_ms), self._on_response
            )
        if not nodes:
            self._overwrite_row()

    def _on_response(self, response: object) -> None:
        if not isinstance(response, ReplicaReadResponse):
            return
        (record,), (watermark,) = response.records, response.watermarks or [0]
        if response.statuses is None or response.statuses == [KeyStatus.OK]:
            if record is not None and not (record.key == self._key and is_intact(record)):
                return
            self._winner, self._watermark = merge_with_watermarks(
                self._winner, self._watermark, record, watermark
            )
        elif not (self._loss_accepted and response.statuses[0] in _NO_USABLE_COPY):
            return
        self._in_flight -= 1
        if not self._in_flight:
            self.start()

    def _overwrite_row(self) -> None:
        record = self._winner or make_value_record(self._key, None, 0, 0)
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        request = ReplicaWriteRequest(
            keyspace, epoch, [record], repairs_corruption=True, watermarks=[self._watermark]
        )
        self._replica.write(request, lambda _: None, local=True)


def _ignore_result(entries: list[int], records: list[Record | None]) -> None:
    """Do nothing, because the quorum read itself repairs the corrupt row."""
    del entries, records


def _ignore_failure(entries: list[int], failure: Failure) -> None:
    """Do nothing. Too few replicas responded, and a later poll tries again."""
    del entries, failure
