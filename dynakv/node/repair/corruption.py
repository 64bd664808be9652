"""Heals rows whose damage was seen, without waiting for a client to read them.

A damaged row may be overwritten only after a while, and only with what was merged from enough other
replicas (`node/state/corrupt_rows.py`, `node/coordinator/read_repair.py`). A read of its key does
all of that; so this reads the keys whose time has come. It does not find damage: reads, lists,
comparisons and scrubs do.

A group that has just gone down to two replicas has too few others: what was acknowledged before may
lie here and on the one that left. That one gives nothing away that this row should hold
(`node/topology/handoff.py`), so it is asked first, and then the other replica.

Where too few others will ever answer a row stays damaged, and its key locked, until an operator
accepts the loss. Then it is healed from those that are up; without any the key was never written.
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

# What a replica says that has nothing to heal others with.
_NOTHING_LEFT: Final = (KeyStatus.CORRUPT, KeyStatus.CORRUPT_REPAIRABLE, KeyStatus.RECOVERING)


class Healer:
    """Reads damaged keys of this node when they may be healed."""

    def __init__(self, ctx: Context, replica: Replica) -> None:
        """Create the repair. It does nothing until `start` is called."""
        self._ctx = ctx
        self._replica = replica

    def start(self) -> None:
        """Start checking periodically for corrupt rows that can be repaired."""
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._pause_ms(), self._look)

    def _pause_ms(self) -> int:
        return (
            self._ctx.config.corruption_repair_delay_ms // limits.repair.CORRUPTION_POLLS_PER_DELAY
        )

    def _look(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._pause_ms(), self._look)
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
                self._heal(placement, keys)

    def _heal(self, placement: Placement, keys: list[bytes]) -> None:
        ctx = self._ctx
        groups = placement.groups_of(keys)
        held = [
            key
            for key, group in zip(keys, groups, strict=True)
            if placement.is_leaderless_replica[group]
        ]
        ctx.metrics.corruption_repairs += len(held)
        others = {key: self._others(placement, key) for key in held}
        for key, rounds in others.items():
            if rounds:
                _Remains(ctx, self._replica, placement, key, rounds).start()
        held = [key for key, rounds in others.items() if not rounds]
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        for part, places in placement.split_by_quorums(held):
            some, enough = [held[place] for place in places], part.quorums.repair_sources
            QuorumRead(
                ctx, self._replica, part, some, enough, 0, deadline_ms, _found, _failed
            ).start()

    def _others(self, placement: Placement, key: bytes) -> list[list[NodeId]]:
        """Return whom to ask for what is left of a row, round by round; none: a quorum read does.

        With an accepted loss: the others that are up, and who was up when it was accepted.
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
        left = [node for node in before if node not in placement.replicas[group]]
        return [left, others] if left else []


class _Remains:
    """Heals one row with what is left of it on some nodes, if all of them answer."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        placement: Placement,
        key: bytes,
        rounds: list[list[NodeId]],
    ) -> None:
        self._accepted = (
            ctx.store.corrupt_rows.accepted_sources(placement.keyspace_id, key) is not None
        )
        self._ctx = ctx
        self._replica = replica
        self._placement = placement
        self._key = key
        self._rounds = rounds
        self._out = 0
        self._best: Record | None = None
        self._floor = 0  # that it stands under

    def start(self) -> None:
        """Ask those of the next round, then heal; if anybody says nothing the next look tries."""
        ctx, placement = self._ctx, self._placement
        nodes = self._rounds.pop(0) if self._rounds else []
        self._out = len(nodes)
        load = ReplicaReadRequest(
            placement.keyspace_id, placement.epoch, [self._key], for_repair=True
        )
        for node in nodes:
            ctx.runtime.send_request(
                node, load, ctx.runtime.deadline(ctx.config.repair_timeout_ms), self._loaded
            )
        if not nodes:
            self._heal()

    def _loaded(self, reply: object) -> None:
        if not isinstance(reply, ReplicaReadResponse):
            return
        (record,), (floor,) = reply.records, reply.watermarks or [0]
        if reply.statuses is None or reply.statuses == [KeyStatus.OK]:
            if record is not None and not (record.key == self._key and is_intact(record)):
                return
            self._best, self._floor = merge_with_watermarks(self._best, self._floor, record, floor)
        elif not (self._accepted and reply.statuses[0] in _NOTHING_LEFT):
            return
        self._out -= 1
        if not self._out:
            self.start()

    def _heal(self) -> None:
        record = self._best or make_value_record(self._key, None, 0, 0)
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        save = ReplicaWriteRequest(
            keyspace, epoch, [record], repairs_corruption=True, watermarks=[self._floor]
        )
        self._replica.write(save, lambda _: None, local=True)


def _found(entries: list[int], records: list[Record | None]) -> None:
    """The heal itself is a write of the read that found this."""
    del entries, records


def _failed(entries: list[int], failure: Failure) -> None:
    """Too few replicas answered; the next look tries again."""
    del entries, failure
