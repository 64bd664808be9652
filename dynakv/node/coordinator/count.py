"""Count: how many keys a keyspace has, without sending or listing them.

Rq replicas of every shard group count on their disks. Where they counted the same records, that is
what listing them at the same replicas would find. All other groups are named in the answer: they
are being written to, a replica of them lacks something, or did not answer in time. Listing these
gives their number, with all that a list does about replicas that differ
(`node/coordinator/scan.py`).
"""

from functools import partial

from dynakv import limits
from dynakv.core.store.operations import CountLive, CountLiveResult
from dynakv.core.topology.layout import NodeId
from dynakv.node.coordinator.replica_selection import by_preference
from dynakv.node.messages.client import CountRequest, CountResponse
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import ReplicaCountRequest
from dynakv.node.replica.replica import Reply, placement_for
from dynakv.node.state.context import Context


def count_groups(ctx: Context, message: ReplicaCountRequest, reply: Reply) -> None:
    """Reply what this replica counts on its disk."""
    placement = placement_for(ctx.topology, message.keyspace, message.epoch, reply)
    if placement is None:
        return
    keyspace = placement.keyspace_id
    if not all(placement.replicates(group) for group in message.groups):
        reply(PeerFailure(FailureReason.WRONG_EPOCH))
    elif any((keyspace, group) in ctx.store.recovering for group in message.groups):
        reply(PeerFailure(FailureReason.RECOVERING))
    else:

        def counted(answer: object) -> None:
            assert isinstance(answer, CountLiveResult)
            ctx.store.count_queue.finish()
            whole = len(answer.counts) == len(message.groups)
            reply(answer if whole else PeerFailure(FailureReason.OVERLOADED))

        count = CountLive(keyspace, message.groups, message.now_ms)
        if not ctx.store.count_queue.submit(
            lambda: ctx.runtime.send_request(STORE, count, 0, counted)
        ):
            reply(PeerFailure(FailureReason.OVERLOADED))


class QuorumCount:
    """Serves one CountKeys."""

    def __init__(self, ctx: Context, call: int, message: CountRequest, deadline_ms: int) -> None:
        """Prepare the message that came under `call`."""
        self._ctx = ctx
        self._call = call
        self._placement = ctx.topology.by_name[message.keyspace]
        self._deadline_ms = deadline_ms
        groups = len(self._placement.replicas)
        end = min(message.first_group + limits.coordinator.COUNT_GROUPS_MAX, groups)
        self._next = end if end < groups else None
        # What replicas counted, by group: records and sum.
        self._counted: dict[int, list[tuple[int, int]]] = {
            group: [] for group in range(message.first_group, end)
        }
        self._asked: dict[int, list[NodeId]] = {group: [] for group in self._counted}
        self._missing = 0  # replies
        self._now_ms = 0  # by which all of them judge what has expired
        self._calls: list[int] = []
        self._over = False

    def start(self) -> None:
        """Ask rq replicas of every group."""
        ctx, placement = self._ctx, self._placement
        asked: dict[NodeId, list[int]] = {}
        for group in self._counted:
            ordered = by_preference(ctx, placement.replicas[group])
            for replica in ordered[: placement.quorums_of(group).r]:
                asked.setdefault(replica, []).append(group)
        self._missing = len(asked)
        if not asked or not ctx.clock.monitor.in_sync:
            self._finish()
            return
        ctx.runtime.call_at(self._deadline_ms, self._finish)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.coordinator.COUNT_TIMEOUT_MS, self._hedge
        )
        self._now_ms = ctx.clock.wall_now_ms()
        # The own one last: the others are further away.
        for replica in sorted(asked, key=lambda replica: replica == ctx.node_id):
            self._ask(replica, asked[replica])

    def _ask(self, replica: NodeId, groups: list[int]) -> None:
        ctx, placement = self._ctx, self._placement
        message = ReplicaCountRequest(placement.keyspace_id, placement.epoch, groups, self._now_ms)
        for group in groups:
            self._asked[group].append(replica)
        then = partial(self._take, groups)
        if replica == ctx.node_id:
            count_groups(ctx, message, then)
        else:
            # Counting takes its time, which says nothing of how fast the peer is.
            call = ctx.runtime.send_request(replica, message, self._deadline_ms, then, timed=False)
            self._calls.append(call)

    def _take(self, groups: list[int], reply: object) -> None:
        if isinstance(reply, CountLiveResult):
            for group, count, total in zip(groups, reply.counts, reply.sums, strict=True):
                self._counted[group].append((count, total))
        elif not self._over:
            self._ask_others(groups)
        self._missing -= 1
        if not (self._missing and self._short()):
            self._finish()

    def _short(self) -> list[int]:
        """Return the groups that too few replicas have counted."""
        quorums_of = self._placement.quorums_of
        return [group for group, shown in self._counted.items() if len(shown) < quorums_of(group).r]

    def _hedge(self) -> None:
        """Have others count in place of replicas that are silent."""
        if not self._over:
            self._ask_others(self._short())

    def _ask_others(self, groups: list[int]) -> None:
        """Have replicas count that were not asked, in place of one that did not."""
        again: dict[NodeId, list[int]] = {}
        for group in groups:
            asked = self._asked[group]
            ordered = by_preference(self._ctx, self._placement.replicas[group])
            left = next((r for r in ordered if r not in asked), None)
            if left is not None:
                again.setdefault(left, []).append(group)
        self._missing += len(again)
        for replica, some in again.items():
            self._ask(replica, some)

    def _finish(self) -> None:
        """Answer with what is known; at the deadline that may be less than was asked for."""
        if self._over:
            return
        self._over = True
        for call in self._calls:
            self._ctx.runtime.cancel_request(call)
        keys = 0
        unlike: list[int] = []
        for group, shown in self._counted.items():
            if shown and shown.count(shown[0]) >= self._placement.quorums_of(group).r:
                keys += shown[0][0]
            else:
                unlike.append(group)
        self._ctx.runtime.send_response(self._call, CountResponse([0], keys, unlike, self._next))
