"""List: read every shard group from rq of its replicas, page by page, merged in key order.

One scan ask per node serves all its groups. Each reply covers the keys up to its `next`; the page
of the client ends at the smallest `next` of any reply: beyond it some replica was not heard.
Tombstones and expired records take part in the merge and are left out of the answer. Copies that
turn out stale are repaired afterwards; what is void under the floor of another answer is left out
(`core/gc_watermark.py`). Not a snapshot, and a list alone does not promise that a key
it showed is on a quorum: that is what a get is for.
"""

from collections.abc import Iterable
from functools import partial
from itertools import islice, repeat

from dynakv import limits
from dynakv.core.gc_watermark import merge_with_watermarks
from dynakv.core.record import Record, covers, is_intact, is_live
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.replica_selection import by_preference, patient_until_ms
from dynakv.node.messages.client import ErrorResponse, ListRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import (
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
)
from dynakv.node.replica.apply import page_of
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context
from dynakv.node.state.corrupt_rows import format_corruption_hint


class _Held:
    """What the replicas showed of one key."""

    __slots__ = ("records", "top")

    def __init__(self, top: int) -> None:
        self.top = top  # the highest floor under which one showed it, or that it has none
        self.records: list[tuple[str, Record, int]] = []  # replica, record, its floor

    def winner(self) -> Record | None:
        winner, top = None, self.top
        for _, record, floor in self.records:
            if record != winner:
                winner, top = merge_with_watermarks(winner, top, record, floor)
        return winner


class QuorumScan:
    """Serves one List."""

    def __init__(
        self, ctx: Context, replica: Replica, call: int, message: ListRequest, deadline_ms: int
    ) -> None:
        """Prepare the message that came under `call`."""
        self._ctx = ctx
        self._replica = replica
        self._call = call
        self._message = message
        self._placement = ctx.topology.by_name[message.keyspace]
        self._deadline_ms = deadline_ms
        self._limit = min(
            message.limit or limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_ROWS_MAX
        )
        groups = len(self._placement.replicas)
        # Per group:
        self._needed = [0] * groups  # answers still needed; below 0 where more came
        self._spare: list[list[NodeId]] = [[] for _ in range(groups)]  # replicas not asked yet
        self._dispensable = [0] * groups  # replicas that may still fail
        # replica, groups, reply
        self._replies: list[tuple[str, list[int], ReplicaScanResponse]] = []
        self._damaged: list[str] = []  # replicas that came upon damaged rows
        self._calls: list[int] = []
        self._over = False

    def start(self) -> None:
        """Ask rq replicas of every group."""
        ctx, quorums_of = self._ctx, self._placement.quorums_of
        if not ctx.clock.monitor.in_sync:
            ctx.metrics.clock_refusals += 1
            self._refuse(
                ErrorKind.UNAVAILABLE, describe_clock_problem(ctx.peers, ctx.clock, ctx.config)
            )
            return
        asked: dict[NodeId, list[int]] = {}
        named = self._message.groups
        wanted = None if named is None else frozenset(named)
        for group, replicas in enumerate(self._placement.replicas):
            if wanted is not None and group not in wanted:
                continue
            ordered, rq = by_preference(ctx, replicas), quorums_of(group).r
            for replica in ordered[:rq]:
                asked.setdefault(replica, []).append(group)
            self._needed[group] = rq
            self._spare[group] = ordered[rq:]
            self._dispensable[group] = len(ordered) - rq
        if not asked:  # groups that there are not hold no keys
            self._finish()
            return
        ctx.runtime.call_at(self._deadline_ms, self._expire)
        ctx.runtime.call_at(patient_until_ms(ctx.runtime, self._deadline_ms), self._hedge)
        for replica in sorted(asked, key=lambda replica: replica == ctx.node_id):
            self._ask(replica, asked[replica])

    def _ask(self, replica: NodeId, groups: list[int]) -> None:
        ctx, message = self._ctx, self._message
        scan = ReplicaScanRequest(
            self._placement.keyspace_id,
            self._placement.epoch,
            groups,
            message.start,
            message.after,
            message.end,
            self._limit,
            message.keys_only,
        )
        then = partial(self._scanned, replica, groups)
        if replica == ctx.node_id:
            self._replica.scan(scan, then, self._deadline_ms)
        else:
            self._calls.append(ctx.runtime.send_request(replica, scan, self._deadline_ms, then))

    def _scanned(self, replica: str, groups: list[int], reply: object) -> None:
        if self._over:
            return
        if isinstance(reply, PeerFailure) and reply.reason is FailureReason.CORRUPT:
            self._damaged.append(replica)
        if isinstance(reply, PeerFailure) or not self._acceptable(replica, reply):
            self._count_lost(groups)
            return
        assert isinstance(reply, ReplicaScanResponse)
        self._replies.append((replica, groups, reply))
        for group in groups:
            self._needed[group] -= 1
        if max(self._needed) <= 0:
            self._finish()

    def _acceptable(self, replica: str, reply: object) -> bool:
        """Verify what came from another node; without its values nothing can be verified."""
        assert isinstance(reply, ReplicaScanResponse)
        if self._message.keys_only or replica == self._ctx.node_id:
            return True
        return all(map(is_intact, reply.records))

    def _count_lost(self, groups: list[int]) -> None:
        """Do without a replica that failed; give up where too few are left."""
        for group in groups:
            self._dispensable[group] -= 1
            if self._needed[group] > 0 > self._dispensable[group]:
                self._refuse(ErrorKind.UNAVAILABLE, "too few replicas answered")
                return
        self._ask_spare(groups)

    def _hedge(self) -> None:
        """Do without replicas that are silent, or look again later whether that may be."""
        if self._over or not any(self._spare):
            return
        ctx = self._ctx
        if ctx.runtime.latency.try_forced_hedge(ctx.runtime.now.mono_ms):
            self._ask_spare(range(len(self._spare)))
        else:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.hedge_delay_ms, self._hedge)

    def _ask_spare(self, groups: Iterable[int]) -> None:
        """Ask the replicas not asked yet of those of these groups that lack an answer."""
        asked: dict[NodeId, list[int]] = {}
        for group in groups:
            if self._needed[group] > 0:
                for replica in self._spare[group]:
                    asked.setdefault(replica, []).append(group)
                self._spare[group] = []
        for replica, some in asked.items():
            self._ask(replica, some)

    def _finish(self) -> None:
        replies = self._replies
        self._end()
        ctx = self._ctx
        ends = [reply.next for _, _, reply in replies if reply.next is not None]
        end = min(ends, default=None)
        held = self._held(replies, end)
        now_ms = ctx.clock.wall_now_ms()
        winners = (held[key].winner() for key in sorted(held))
        shown = (winner for winner in winners if winner is not None and is_live(winner, now_ms))
        page = page_of(list(islice(shown, self._limit + 1)), self._limit, end)
        # Invariant: what has no values is never written. Two such rows may even merge to one whose
        # checksum fits its empty value, so that no replica would refuse it.
        if not self._message.keys_only:
            self._repair(held)
        ctx.runtime.send_response(self._call, page)

    def _held(
        self, replies: list[tuple[str, list[int], ReplicaScanResponse]], end: bytes | None
    ) -> dict[bytes, _Held]:
        """Return what all replies together show up to `end`, by key."""
        tops: dict[int, int] = {}  # group -> highest floor, where one is not 0
        for _, groups, reply in replies:
            for group, floor in zip(groups, reply.watermarks or (), strict=False):
                tops[group] = max(floor, tops.get(group, 0))
        held: dict[bytes, _Held] = {}
        for replica, groups, reply in replies:
            records = reply.records
            if end is not None:
                records = [record for record in records if record.key <= end]
            floors = dict(zip(groups, reply.watermarks or (), strict=False))
            places = self._placement.groups_of([r.key for r in records]) if tops else repeat(0)
            for record, group in zip(records, places, strict=False):
                if record.key not in held:
                    held[record.key] = _Held(tops.get(group, 0))
                held[record.key].records.append((replica, record, floors.get(group, 0)))
        return held

    def _repair(self, held: dict[bytes, _Held]) -> None:
        """Send winners to the replicas that answered with something older."""
        ctx = self._ctx
        stale: dict[str, list[tuple[Record, int]]] = {}
        for shown in held.values():
            winner = shown.winner()
            for replica, record, _ in shown.records:
                if winner is not None and not covers(record, winner):
                    stale.setdefault(replica, []).append((winner, shown.top))
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        for replica in sorted(stale):
            ctx.metrics.read_repairs += len(stale[replica])
            records = [record for record, _ in stale[replica]]
            save = ReplicaWriteRequest(
                keyspace, epoch, records, watermarks=[floor for _, floor in stale[replica]]
            )
            if replica == ctx.node_id:
                self._replica.save(save, lambda _: None, own=False)
            else:
                self._calls.append(
                    ctx.runtime.send_request(replica, save, self._deadline_ms, lambda _: None)
                )

    def _expire(self) -> None:
        # Not before: who leaves an ask unanswered counts as slow, and the next page is asked of
        # others at once.
        for call in self._calls:
            self._ctx.runtime.cancel_request(call)
        if not self._over:
            self._refuse(ErrorKind.TIMEOUT, "too few replicas answered in time")

    def _refuse(self, kind: ErrorKind, why: str) -> None:
        self._end()
        self._ctx.metrics.failed_entries += 1
        reason = (
            f"{why}: a list needs {self._placement.keyspace.read_quorum} of"
            f" {self._placement.keyspace.n} replicas of every shard group"
            f" (keyspace {self._placement.name}){format_corruption_hint(self._damaged)}"
        )
        self._ctx.runtime.send_response(self._call, ErrorResponse([0], Failure(kind, reason)))

    def _end(self) -> None:
        self._over = True
        self._replies = []  # the deadline's timer keeps this object until it fires
