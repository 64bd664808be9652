"""Counting the keys of a keyspace without transferring them.

For each shard group, R replicas count the live records on their disks and compute a checksum over
them. If they report the same count and checksum, a scan of those replicas would find the same
number of keys, so the count is used.

The response lists all other groups: those that are being written to, that have a stale replica, or
whose replicas did not respond in time. The caller counts them with a scan, which reconciles
differences between replicas (`node/coordinator/scan.py`).

A replica spends a limited time on one request, and may count only its first groups. The response
then ends before the first group that was not counted, and the caller's next request begins there.
"""

from functools import partial

from dynakv import limits
from dynakv.core.store.operations import CountLive, CountLiveResult
from dynakv.core.topology.layout import NodeId
from dynakv.node.coordinator.replica_selection import by_preference
from dynakv.node.messages.client import CountRequest, CountResponse
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure, Respond
from dynakv.node.messages.repair import ReplicaCountRequest
from dynakv.node.replica.replica import placement_for
from dynakv.node.state.context import Context


def count_groups(ctx: Context, message: ReplicaCountRequest, respond: Respond) -> None:
    """Serve a `ReplicaCountRequest` by counting the live records on this node's disk."""
    placement = placement_for(ctx.topology, message.keyspace, message.epoch, respond)
    if placement is None:
        return
    keyspace = placement.keyspace_id
    if not all(placement.replicates(group) for group in message.groups):
        respond(PeerFailure(FailureReason.WRONG_EPOCH))
    elif any((keyspace, group) in ctx.store.recovering for group in message.groups):
        respond(PeerFailure(FailureReason.RECOVERING))
    else:

        def on_counted(result: object) -> None:
            assert isinstance(result, CountLiveResult)
            ctx.store.count_queue.finish()
            respond(result if result.counts else PeerFailure(FailureReason.OVERLOADED))

        count = CountLive(keyspace, message.groups, message.now_ms, message.start, message.end)
        if not ctx.store.count_queue.submit(
            lambda: ctx.runtime.send_request(STORE, count, 0, on_counted)
        ):
            respond(PeerFailure(FailureReason.OVERLOADED))


class QuorumCount:
    """Counts the live keys of some shard groups (token ranges) at a read quorum of replicas."""

    def __init__(self, ctx: Context, call_id: int, message: CountRequest, deadline_ms: int) -> None:
        """Prepare the count. `deadline_ms` is a monotonic time."""
        self._ctx = ctx
        self._call_id = call_id
        self._range = message.start, message.end
        self._placement = ctx.topology.by_name[message.keyspace]
        self._deadline_ms = deadline_ms
        groups = len(self._placement.replicas)
        end = min(message.first_group + limits.coordinator.COUNT_GROUPS_MAX, groups)
        self._next_group = end if end < groups else None
        # The record count, checksum and number of expiries that each replica reported, by group.
        self._counts: dict[int, list[tuple[int, int, int]]] = {
            group: [] for group in range(message.first_group, end)
        }
        self._contacted: dict[int, list[NodeId]] = {group: [] for group in self._counts}
        self._in_flight = 0  # Requests without a response so far.
        self._now_ms = 0  # All replicas use this time to decide which records have expired.
        self._call_ids: list[int] = []
        self._finished = False

    def start(self) -> None:
        """Ask a read quorum of the replicas of each shard group to count its live keys."""
        ctx, placement = self._ctx, self._placement
        groups_by_replica: dict[NodeId, list[int]] = {}
        for group in self._counts:
            ordered = by_preference(ctx, placement.replicas[group])
            for replica in ordered[: placement.quorums_of(group).r]:
                groups_by_replica.setdefault(replica, []).append(group)
        self._in_flight = len(groups_by_replica)
        if not groups_by_replica or not ctx.clock.monitor.in_sync:
            self._finish()
            return
        ctx.runtime.call_at(self._deadline_ms, self._finish)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.coordinator.COUNT_TIMEOUT_MS, self._hedge
        )
        self._now_ms = ctx.clock.wall_now_ms()
        # The local replica comes last, so that the slower remote requests start first.
        for replica in sorted(groups_by_replica, key=lambda replica: replica == ctx.node_id):
            self._send(replica, groups_by_replica[replica])

    def _send(self, replica: NodeId, groups: list[int]) -> None:
        ctx, placement = self._ctx, self._placement
        message = ReplicaCountRequest(
            placement.keyspace_id, placement.epoch, groups, self._now_ms, *self._range
        )
        for group in groups:
            self._contacted[group].append(replica)
        callback = partial(self._on_response, groups)
        if replica == ctx.node_id:
            count_groups(ctx, message, callback)
        else:
            # Counting is slow by nature, so it must not affect the peer's latency estimate.
            call_id = ctx.runtime.send_request(
                replica, message, self._deadline_ms, callback, timed=False
            )
            self._call_ids.append(call_id)

    def _on_response(self, groups: list[int], response: object) -> None:
        if isinstance(response, CountLiveResult):
            results = zip(response.counts, response.sums, response.expiring, strict=True)
            for group, result in zip(groups, results, strict=False):
                if group in self._counts:
                    self._counts[group].append(result)
            if len(response.counts) < len(groups):
                self._end_before(groups[len(response.counts)])
        elif not self._finished:
            self._try_other_replicas([group for group in groups if group in self._counts])
        self._in_flight -= 1
        if not (self._in_flight and self._groups_below_quorum()):
            self._finish()

    def _end_before(self, group: int) -> None:
        """Leave this group and all later ones to the next request."""
        if group in self._counts:
            self._next_group = group
            self._counts = {other: found for other, found in self._counts.items() if other < group}

    def _groups_below_quorum(self) -> list[int]:
        """Return the groups that fewer than R replicas have counted."""
        quorums_of = self._placement.quorums_of
        return [
            group for group, counts in self._counts.items() if len(counts) < quorums_of(group).r
        ]

    def _hedge(self) -> None:
        """Send the request to other replicas for the groups that still lack responses."""
        if not self._finished:
            self._try_other_replicas(self._groups_below_quorum())

    def _try_other_replicas(self, groups: list[int]) -> None:
        """Send the request to one more replica of each group, if there is an unused one."""
        groups_by_replica: dict[NodeId, list[int]] = {}
        for group in groups:
            contacted = self._contacted[group]
            ordered = by_preference(self._ctx, self._placement.replicas[group])
            unused = next((r for r in ordered if r not in contacted), None)
            if unused is not None:
                groups_by_replica.setdefault(unused, []).append(group)
        self._in_flight += len(groups_by_replica)
        for replica, replica_groups in groups_by_replica.items():
            self._send(replica, replica_groups)

    def _finish(self) -> None:
        """Respond with the results so far, which may be incomplete at the deadline."""
        if self._finished:
            return
        self._finished = True
        for call_id in self._call_ids:
            self._ctx.runtime.cancel_request(call_id)
        keys = expiring = 0
        unresolved_groups: list[int] = []
        for group, counts in self._counts.items():
            if counts and counts.count(counts[0]) >= self._placement.quorums_of(group).r:
                keys += counts[0][0]
                expiring += counts[0][2]
            else:
                unresolved_groups.append(group)
        self._ctx.runtime.send_response(
            self._call_id, CountResponse([0], keys, unresolved_groups, self._next_group, expiring)
        )
