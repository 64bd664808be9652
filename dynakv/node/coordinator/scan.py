"""Listing keys: scan R replicas of every shard group and merge their pages in key order.

Each node gets one scan request that covers all of its groups. Its response covers the keys up to
its `next` cursor. The client's page ends at the smallest such cursor, because some replica has not
reported the keys beyond it.

Tombstones and expired records take part in the merge but are omitted from the result. So are old
records whose tombstones another replica has already purged (`core/gc_watermark.py`). Stale replicas
are repaired without delaying the response.

A scan is not a snapshot. Unlike a quorum get, it also does not guarantee that a returned version is
stored on a quorum of replicas.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import partial
from itertools import repeat
from operator import attrgetter
from typing import Final

from dynakv import limits
from dynakv.core.gc_watermark import merge_with_watermarks
from dynakv.core.record import Record, covers, is_intact, is_live
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.replica_selection import (
    by_preference,
    describe_recovering,
    forced_hedge_at_ms,
)
from dynakv.node.messages.client import ErrorResponse, ListRequest, ListResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import (
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
)
from dynakv.node.replica.replica import Replica
from dynakv.node.replica.responses import NO_MEMORY_FOR_PAGE, make_page, value_bytes
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context

# A response with its sender and the groups that it covers.
_Response = tuple[str, list[int], ReplicaScanResponse]
_key_of: Final = attrgetter("key")


class _KeyVersions:
    """The versions of one key that the replicas returned."""

    __slots__ = ("max_watermark", "records")

    def __init__(self, max_watermark: int) -> None:
        # The highest GC watermark of all responses for the key's group, including those without the
        # key.
        self.max_watermark = max_watermark
        self.records: list[tuple[str, Record, int]] = []  # (replica, record, GC watermark)

    def winner(self) -> Record | None:
        winner, max_watermark = None, self.max_watermark
        for _, record, watermark in self.records:
            if record != winner:
                winner, max_watermark = merge_with_watermarks(
                    winner, max_watermark, record, watermark
                )
        return winner


def _records_up_to(records: list[Record], end: bytes | None) -> list[Record]:
    return records if end is None else records[: bisect_right(records, end, key=_key_of)]


def _find_unequal_watermarks(watermarks: list[dict[int, int]]) -> dict[int, int]:
    """Return the highest GC watermark of each group for which the replicas reported unequal ones.

    `watermarks` has one item per response, which maps the groups that it covers to watermarks.
    """
    first: dict[int, int] = {}
    highest: dict[int, int] = {}
    for by_group in watermarks:
        for group, watermark in by_group.items():
            if first.setdefault(group, watermark) != watermark:
                highest[group] = max(watermark, highest.get(group, first[group]))
    return highest


class QuorumScan:
    """Coordinates one `ListRequest`, which returns one page of keys."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        message: ListRequest,
        deadline_ms: int,
        respond: Callable[[ListResponse | ErrorResponse], None],
    ) -> None:
        """Prepare the scan. `deadline_ms` is a monotonic time, and `respond` is called once."""
        self._ctx = ctx
        self._replica = replica
        self._respond = respond
        self._message = message
        self._placement = ctx.topology.by_name[message.keyspace]
        self._deadline_ms = deadline_ms
        self._limit = message.limit or limits.api.LIST_KEYS_MAX
        groups = len(self._placement.replicas)
        # The next three lists are indexed by shard group.
        self._needed = [0] * groups  # Responses still needed; negative if there were extra ones.
        self._spare: list[list[NodeId]] = [[] for _ in range(groups)]  # Replicas not contacted yet.
        self._failures_allowed = [0] * groups  # The number of replicas that may still fail.
        self._responses: list[_Response] = []
        self._held_bytes = 0  # The values in them, which count towards the node's read budget.
        self._recovering: set[str] = set()  # Replicas that are recovering from data loss.
        self._call_ids: list[int] = []
        self._finished = False

    def start(self) -> None:
        """Send the scan to a read quorum of the replicas of each shard group (token range)."""
        ctx, quorums_of = self._ctx, self._placement.quorums_of
        if not ctx.clock.monitor.in_sync:
            ctx.metrics.clock_refusals += 1
            self._fail(
                ErrorKind.UNAVAILABLE, describe_clock_problem(ctx.peers, ctx.clock, ctx.config)
            )
            return
        groups_by_replica: dict[NodeId, list[int]] = {}
        requested_groups = self._message.groups
        selected_groups = None if requested_groups is None else frozenset(requested_groups)
        for group, replicas in enumerate(self._placement.replicas):
            if selected_groups is not None and group not in selected_groups:
                continue
            ordered, read_quorum = by_preference(ctx, replicas), quorums_of(group).r
            for replica in ordered[:read_quorum]:
                groups_by_replica.setdefault(replica, []).append(group)
            self._needed[group] = read_quorum
            self._spare[group] = ordered[read_quorum:]
            self._failures_allowed[group] = len(ordered) - read_quorum
        if not groups_by_replica:  # None of the requested groups exists, so there are no keys.
            self._finish()
            return
        ctx.runtime.call_at(self._deadline_ms, self._on_deadline)
        ctx.runtime.call_at(forced_hedge_at_ms(ctx.runtime, self._deadline_ms), self._hedge)
        for replica in sorted(groups_by_replica, key=lambda replica: replica == ctx.node_id):
            self._send_scan(replica, groups_by_replica[replica])

    def _send_scan(self, replica: NodeId, groups: list[int]) -> None:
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
        callback = partial(self._on_response, replica, groups)
        if replica == ctx.node_id:
            self._replica.scan(scan, callback, self._deadline_ms)
        else:
            self._call_ids.append(
                ctx.runtime.send_request(replica, scan, self._deadline_ms, callback)
            )

    def _on_response(self, replica: str, groups: list[int], response: object) -> None:
        if self._finished:
            return
        if isinstance(response, PeerFailure) and response.reason is FailureReason.RECOVERING:
            self._recovering.add(replica)
        if isinstance(response, PeerFailure) or not self._is_valid(replica, response):
            self._record_failure(groups)
            return
        assert isinstance(response, ReplicaScanResponse)
        recovering = frozenset(response.recovering_groups)
        skipped = [group for group in groups if group in recovering]
        if skipped:
            self._recovering.add(replica)
            groups = [group for group in groups if group not in recovering]
        self._responses.append((replica, groups, response))
        for group in groups:
            self._needed[group] -= 1
        if max(self._needed) <= 0:
            self._finish()
            return
        size, budget = value_bytes(response.records), self._ctx.read_budget
        if size > limits.coordinator.UNCHARGED_VALUE_BYTES_MAX and budget.is_used_up:
            self._end()
            self._ctx.metrics.failed_entries += 1
            self._respond(ErrorResponse([0], NO_MEMORY_FOR_PAGE))
        else:
            self._held_bytes += size
            budget.used_bytes += size
            self._record_failure(skipped)

    def _is_valid(self, replica: str, response: object) -> bool:
        """Verify the checksums in a remote response. That is impossible in a keys-only scan."""
        assert isinstance(response, ReplicaScanResponse)
        if self._message.keys_only or replica == self._ctx.node_id:
            return True
        return all(map(is_intact, response.records))

    def _record_failure(self, groups: list[int]) -> None:
        """Replace a failed replica with unused ones, or fail the scan if too few are left."""
        for group in groups:
            self._failures_allowed[group] -= 1
            if self._needed[group] > 0 > self._failures_allowed[group]:
                self._fail(ErrorKind.UNAVAILABLE, "too few replicas answered")
                return
        self._scan_spares(groups)

    def _hedge(self) -> None:
        """Send the scan to the unused replicas, or try again later if hedging is rate-limited."""
        if self._finished or not any(self._spare):
            return
        ctx = self._ctx
        if ctx.runtime.latency.try_forced_hedge(ctx.runtime.now.mono_ms):
            self._scan_spares(range(len(self._spare)))
        else:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.hedge_delay_ms, self._hedge)

    def _scan_spares(self, groups: Iterable[int]) -> None:
        """Send the scan to the unused replicas of those groups that still need a response."""
        groups_by_replica: dict[NodeId, list[int]] = {}
        for group in groups:
            if self._needed[group] > 0:
                for replica in self._spare[group]:
                    groups_by_replica.setdefault(replica, []).append(group)
                self._spare[group] = []
        for replica, replica_groups in groups_by_replica.items():
            self._send_scan(replica, replica_groups)

    def _finish(self) -> None:
        responses = self._responses
        self._end()
        ctx = self._ctx
        ends = [response.next for _, _, response in responses if response.next is not None]
        end = min(ends, default=None)
        winners, versions = self._merge(responses, end)
        now_ms = ctx.clock.wall_now_ms()
        live = [record for record in sorted(winners, key=_key_of) if is_live(record, now_ms)]
        page = make_page(live, self._limit, end)
        # Invariant: records without their values are never written. Two of them can merge into a
        # record whose checksum matches its empty value, so no replica would reject it.
        if not self._message.keys_only:
            self._repair(versions)
        self._respond(page)

    def _merge(
        self, responses: list[_Response], end: bytes | None
    ) -> tuple[list[Record], dict[bytes, _KeyVersions]]:
        """Merge the records of all responses, up to and including the key `end`.

        Returns:
            The winning record of each key in no particular order, and the versions of the keys on
            which the replicas may disagree.
        """
        watermarks = [
            dict(zip(groups, response.watermarks or repeat(0), strict=False))
            for _, groups, response in responses
        ]
        pages = [_records_up_to(response.records, end) for _, _, response in responses]
        max_watermarks = _find_unequal_watermarks(watermarks)
        winners: dict[bytes, Record] = {}
        disputed: dict[bytes, None] = {}
        for records in pages:
            for record in records:
                if winners.setdefault(record.key, record) != record:
                    disputed[record.key] = None
        if max_watermarks:
            # Another replica may have purged the tombstone of a key that only one replica returned.
            keys = list(winners)
            pairs = zip(keys, self._placement.groups_of(keys), strict=True)
            disputed.update({key: None for key, group in pairs if group in max_watermarks})
        group_of = dict(zip(disputed, self._placement.groups_of(list(disputed)), strict=True))
        versions: dict[bytes, _KeyVersions] = {}
        for (replica, _, _), records, by_group in zip(responses, pages, watermarks, strict=True):
            for record in [record for record in records if record.key in group_of]:
                group = group_of[record.key]
                watermark = by_group.get(group, 0)
                if record.key not in versions:
                    versions[record.key] = _KeyVersions(max_watermarks.get(group, watermark))
                versions[record.key].records.append((replica, record, watermark))
        for key, key_versions in versions.items():
            if (winner := key_versions.winner()) is None:
                del winners[key]
            else:
                winners[key] = winner
        return list(winners.values()), versions

    def _repair(self, versions: dict[bytes, _KeyVersions]) -> None:
        """Send the winning versions to the replicas that returned older ones."""
        ctx = self._ctx
        stale: dict[str, list[tuple[Record, int]]] = {}
        for key_versions in versions.values():
            winner = key_versions.winner()
            for replica, record, _ in key_versions.records:
                if winner is not None and not covers(record, winner):
                    stale.setdefault(replica, []).append((winner, key_versions.max_watermark))
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        for replica in sorted(stale):
            ctx.metrics.read_repairs += len(stale[replica])
            records = [record for record, _ in stale[replica]]
            request = ReplicaWriteRequest(
                keyspace, epoch, records, watermarks=[watermark for _, watermark in stale[replica]]
            )
            if replica == ctx.node_id:
                self._replica.write(request, lambda _: None, local=False)
            else:
                self._call_ids.append(
                    ctx.runtime.send_request(replica, request, self._deadline_ms, lambda _: None)
                )

    def _on_deadline(self) -> None:
        # Requests are cancelled only at the deadline, even if the page was completed earlier. A
        # peer with an unanswered request counts as slow, so the next page goes to other replicas at
        # once.
        for call_id in self._call_ids:
            self._ctx.runtime.cancel_request(call_id)
        if not self._finished:
            self._fail(ErrorKind.TIMEOUT, "too few replicas answered in time")

    def _fail(self, kind: ErrorKind, cause: str) -> None:
        self._end()
        self._ctx.metrics.failed_entries += 1
        reason = (
            f"{cause}: a list needs {self._placement.keyspace.read_quorum} of"
            f" {self._placement.keyspace.n} replicas of every shard group"
            f" (keyspace {self._placement.name}){describe_recovering(self._recovering)}"
        )
        self._respond(ErrorResponse([0], Failure(kind, reason)))

    def _end(self) -> None:
        self._finished = True
        self._ctx.read_budget.used_bytes -= self._held_bytes
        self._held_bytes = 0
        self._responses = []  # The deadline timer keeps this object alive until it fires.
