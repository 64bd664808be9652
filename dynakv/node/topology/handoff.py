"""What a node still holds of shard groups of which it is no replica any more goes to who is.

The quorums of a group never need a replica that left it (`core/topology/transition.py`). What it
alone may hold is a write at level one that reached nobody else, or what it took while the others
were away. So before a row is removed here one of the present replicas is known to cover it; what it
lacks is sent there first, under the floor under which it was read, or under none where this node
had forgotten something of the group when it left. Who is on its way to the group itself is not
asked: it stands under no floor yet, and would take what was deleted long ago. Where a group has
just gone down to two replicas both have to cover the row: either may find its own damaged still,
and then needs what this node has (`node/repair/corruption.py`).

That a group is left is a fact that becomes durable with the layout that says so
(`node/topology/sync.py`), and goes when no row is left and no fence or floor: who comes back to a
group begins with nothing. Page by page, a page at a time, with pauses: requests go first.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import CORRUPT, Record
from dynakv.core.store import metadata
from dynakv.core.store.merkle import LEAVES
from dynakv.core.store.operations import (
    PutMetadata,
    ReadRecords,
    ReadRecordsResult,
    RemoveRows,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.repair import KeyDigestsRequest, KeyDigestsResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.purge import purge_rows
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import Task, TaskKind

_Where = tuple[int, int]  # keyspace id, group
_ALL_LEAVES = list(range(LEAVES))


class Handover:
    """Empties the groups that this node has left, one at a time."""

    def __init__(self, ctx: Context) -> None:
        """Create the handoff. It does nothing until `start` is called."""
        self._ctx = ctx
        self._held = dict.fromkeys(ctx.topology.leaderless_groups())
        self._busy = False
        # The last key looked at of a group; absent: its look begins, and has found nothing yet.
        self._after: dict[_Where, bytes] = {}
        self._failures = 0  # so that another replica is asked after one that takes nothing
        self._task: Task | None = None

    def start(self) -> None:
        """Resume the handoffs that an earlier run did not finish, and watch for new layouts."""
        ctx = self._ctx
        for keyspace, group, fact in metadata.group_entries(
            ctx.store.persisted.metadata, metadata.FORMER_GROUP
        ):
            # Raft groups are cleaned up by `node/multiraft/membership.py`.
            if self._is_no_replica(keyspace, group) and not ctx.topology.by_id[keyspace].raft:
                ctx.store.former_groups.add((keyspace, group), fact)
        ctx.topology.subscribe(self._follow)
        self._next()

    def _follow(self) -> None:
        """Take note of the groups that the layout in force has taken from this node."""
        ctx = self._ctx
        held, leaving = (
            dict.fromkeys(ctx.topology.leaderless_groups()),
            ctx.store.former_groups.pending,
        )
        for where in [where for where in leaving if not self._is_no_replica(*where)]:
            ctx.store.former_groups.remove(where)
        for where in self._held:
            if where not in held and where[0] in ctx.topology.by_id:
                ctx.store.former_groups.add(where, ctx.store.former_groups.initial_marker(where))
        ctx.store.former_groups.prune(ctx.topology.by_id)
        self._held = held
        if not self._busy:
            self._next()

    def _is_no_replica(self, keyspace: int, group: int) -> bool:
        """Say whether a group is to be emptied still.

        A directory that was set back may say that a group was left to which the node has come back.
        """
        placement = self._ctx.topology.by_id.get(keyspace)
        return placement is not None and not placement.is_leaderless_replica[group]

    def _next(self) -> None:
        """Begin with the group that waits longest; who cannot be emptied now goes to the end."""
        ctx, leaving = self._ctx, self._ctx.store.former_groups.pending
        where = next(iter(leaving), None)
        self._busy = where is not None
        if where is None:
            if self._task is not None:
                ctx.tasks.end(self._task, ctx.runtime.now.mono_ms)
                self._task = None
            return
        if self._task is None:
            about = "groups that this node left"
            self._task = ctx.tasks.begin(TaskKind.HANDOFF, about, 0, ctx.runtime.now.mono_ms)
        self._task.total = self._task.done + len(leaving)
        ctx.store.former_groups.postpone(where)
        self._piece = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
        # What was taken before the layout came in force may be on its way to the disk still.
        after = self._after.get(where)
        self._ctx.store.pending_writes.after_pending(partial(self._page, where, after))

    def go_on(self, *, failed: bool = False) -> None:
        """Go on after a page, or a while after one that nobody took."""
        self._failures += failed
        config, now_ms = self._ctx.config, self._ctx.runtime.now.mono_ms
        rest_ms = self._ctx.runtime.throttle.pause_ms(self._piece, now_ms)
        pause_ms = (
            config.heartbeat_interval_ms if failed else max(config.repair_pause_ms, rest_ms, 1)
        )
        self._ctx.runtime.call_at(now_ms + pause_ms, self._next)

    def _page(self, where: _Where, after: bytes | None) -> None:
        """Look at what is left of a group behind a key."""
        rows_max = min(self._ctx.config.repair_page_rows, limits.storage.PAGE_ROWS_MAX)
        scan = scan_for_purge(*where, after, rows_max)
        self._ctx.runtime.send_request(STORE, scan, 0, partial(self._listed, where))

    def _listed(self, where: _Where, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        placement, leaving = (
            self._ctx.topology.by_id.get(where[0]),
            self._ctx.store.former_groups.pending,
        )
        if placement is None or where not in leaving:
            self._ctx.store.former_groups.remove(where)
            self._after.pop(where, None)
            self._next()
            return
        if not page.keys:
            # STORE may show nothing where rows were removed lately, and yet go on behind them.
            if page.next is not None:
                self._page(where, page.next)
            elif self._after.pop(where, None) is None:
                self._end(where)
            else:  # once more from the beginning: nobody may have taken some of the rows
                self._page(where, None)
            return
        before, self._after[where] = self._after.get(where), page.keys[-1]
        replicas = placement.replicas[where[1]]
        up = [
            r
            for r in replicas
            if self._ctx.peers.is_up(r) and not placement.is_joining(where[1], r)
        ]
        both = placement.has_shrunk_to_two(where[1])
        if len(up) < 1 + both:
            self.go_on(failed=True)
            return
        first = (self._ctx.metrics.groups_handed_off + self._failures) % len(up)
        peers = up if both else [up[first]]
        _PageToGive(self, self._ctx, placement, where[1], peers, page).start(before)

    def _end(self, where: _Where) -> None:
        """Forget all about a group in which nothing is left; only then may it come back."""
        ctx = self._ctx
        ctx.store.gc_watermarks.remove_group(*where)
        names = [
            metadata.group_key(kind, *where) for kind in (metadata.FORMER_GROUP, metadata.GC_STATE)
        ]

        def forgotten(_: object) -> None:
            ctx.store.former_groups.mark_emptied(where)
            ctx.metrics.groups_handed_off += 1
            if self._task is not None:
                self._task.done += 1
            self._next()

        ctx.runtime.send_request(STORE, PutMetadata(dict.fromkeys(names)), 0, forgotten)


class _PageToGive:
    """One page of a group on its way to one replica after the other."""

    def __init__(
        self,
        handover: Handover,
        ctx: Context,
        placement: Placement,
        group: int,
        peers: list[NodeId],
        page: ScanRecordsResult,
    ) -> None:
        self._handover = handover
        self._ctx = ctx
        self._placement = placement
        self._group = group
        self._peers = peers
        self._keys_listed = len(page.keys)
        self._last = page.keys[-1]
        self._own = {r.key: r for r in page.rows if isinstance(r, Record)}
        self._unreadable = [key for key in page.keys if key not in self._own]
        self._kept: dict[bytes, None] = {}  # what somebody could not take now

    def start(self, after: bytes | None) -> None:
        """Ask what the next replica holds of the page, whose keys are behind `after`."""
        self._after = after
        self._peer, *self._peers = self._peers
        self._theirs: dict[bytes, Record] = {}
        self._floor = 0
        self._ask(after)

    def _ask(self, after: bytes | None) -> None:
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        # It holds about the same rows: what it lists behind the last one would be listed again.
        rows_max = min(self._ctx.config.repair_page_rows, self._keys_listed * 5 // 4 + 1)
        ask = KeyDigestsRequest(keyspace, epoch, self._group, _ALL_LEAVES, after, rows_max)
        self._send(ask, self._scanned)

    def _send(self, message: object, then: Callable[[object], None]) -> None:
        ctx = self._ctx
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        ctx.runtime.send_request(self._peer, message, deadline_ms, then, timed=False)

    def _scanned(self, reply: object) -> None:
        if isinstance(reply, PeerFailure):
            self._handover.go_on(failed=True)
            return
        assert isinstance(reply, KeyDigestsResponse)
        self._floor = reply.watermark
        self._theirs.update((record.key, record) for record in reply.records)
        if reply.next is not None and reply.next < self._last:
            self._ask(reply.next)
            return
        lacking = [
            key
            for key, record in self._own.items()
            if not replica_covers(self._theirs.get(key), self._floor, record)
        ]
        if lacking:
            keyspace, groups = self._placement.keyspace_id, [self._group] * len(lacking)
            read = ReadRecords(keyspace, groups, lacking)
            self._ctx.runtime.send_request(STORE, read, 0, partial(self._read, lacking))
        else:
            self._go_on()

    def _read(self, lacking: list[bytes], reply: object) -> None:
        assert isinstance(reply, ReadRecordsResult)
        for key in lacking[len(reply.rows) :]:
            self._kept[key] = None  # it did not fit, and comes with the next page
        records = [row for row in reply.rows if isinstance(row, Record)]
        if not records:
            self._go_on()
            return
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        forgetful = (
            self._ctx.store.former_groups.pending.get((keyspace, self._group))
            == metadata.WAS_RECOVERING
        )
        floor = 0 if forgetful else self._ctx.store.gc_watermarks.watermark(keyspace, self._group)
        save = ReplicaWriteRequest(
            keyspace, epoch, records, watermarks=[floor] * len(records), from_former_replica=True
        )
        self._send(save, partial(self._saved, records))

    def _saved(self, records: list[Record], reply: object) -> None:
        """Keep what the replica could not take now; what its fence refuses is void."""
        if isinstance(reply, PeerFailure):
            self._handover.go_on(failed=True)
            return
        assert isinstance(reply, ReplicaWriteResponse)
        outcomes = reply.statuses or [KeyStatus.OK] * len(records)
        for record, outcome in zip(records, outcomes, strict=True):
            if outcome not in (KeyStatus.OK, KeyStatus.GC_FENCED):
                self._kept[record.key] = None
        self._go_on()

    def _go_on(self) -> None:
        """Ask the next replica, or remove the page here; what stays then is damaged."""
        if self._peers:
            self.start(self._after)
            return
        if (self._placement.keyspace_id, self._group) not in self._ctx.store.former_groups.pending:
            self._handover.go_on()  # it has come back meanwhile
            return
        own = [record for key, record in self._own.items() if key not in self._kept]
        if not own and self._kept:
            self._handover.go_on(failed=True)
            return
        purge_rows(
            self._ctx.store,
            self._ctx.metrics,
            self._placement.keyspace_id,
            self._group,
            own,
            partial(self._dropped, own),
        )

    def _dropped(self, own: list[Record], rows: list[Record | None]) -> None:
        """Look once more at what was not removed: a sweep may have been faster."""
        stayed = [record.key for record, row in zip(own, rows, strict=True) if row is None]
        stayed += self._unreadable
        if stayed:
            read = ReadRecords(self._placement.keyspace_id, [self._group] * len(stayed), stayed)
            self._ctx.runtime.send_request(STORE, read, 0, partial(self._stayed, stayed))
        else:
            self._handover.go_on()

    def _stayed(self, keys: list[bytes], reply: object) -> None:
        """Remove what is damaged; all else that is there comes with a later page."""
        assert isinstance(reply, ReadRecordsResult)
        ctx, keyspace, leaving = (
            self._ctx,
            self._placement.keyspace_id,
            self._ctx.store.former_groups.pending,
        )
        where = keyspace, self._group
        damaged = [key for key, row in zip(keys, reply.rows, strict=False) if row is CORRUPT]
        if damaged and where in leaving:
            # Nobody can say what it was; the others hold what was acknowledged.
            for key in damaged:
                ctx.store.corrupt_rows.remove(keyspace, key)
                ctx.store.cache.invalidate(keyspace, key)
            ctx.store.trees.invalidate(*where)
            if leaving[where] == b"":
                ctx.store.former_groups.add(where, metadata.LOST_CORRUPT_ROW)
                name = metadata.group_key(metadata.FORMER_GROUP, *where)
                ctx.runtime.send_request(
                    STORE, PutMetadata({name: metadata.LOST_CORRUPT_ROW}), 0, lambda _: None
                )
            groups = [self._group] * len(damaged)
            ctx.runtime.send_request(
                STORE, RemoveRows(keyspace, groups, damaged), 0, lambda _: None
            )
        self._handover.go_on()
