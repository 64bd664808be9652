"""Delivers hints to their targets, and discards hints that are too old.

Each target has at most one delivery pass in progress. A pass goes through the shard groups that may
have hints, a few groups per page. It reads a page from disk, sends it as an ordinary
`ReplicaWriteRequest`, and removes the hints that the target no longer needs. A row is removed only
if it is unchanged, because a newer hint for the same key may have been merged into it.

After each page, the pass pauses slightly longer than the page took, so that at least half of the
target's time is left for its own clients. A page that stalled counts as one second. Hints that the
target did not accept are retried after all others, with exponential backoff.

While a target is down, its hints are scanned a few times per maximum hint age. Those that are too
old are discarded, and their shard groups are queued for anti-entropy.
"""

from functools import partial

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.operations import (
    PurgeRecords,
    PurgeRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.node.hints.store import HintBacklog, HintTarget, hint_bytes, newest_stamp_ms
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import TaskKind

# The statuses after which a hint can be removed. The target has stored it, no longer replicates its
# group, or rejects it because of the GC fence. In the last case, tombstone GC has established which
# records that old the replicas keep, with or without this one.
_FINAL_STATUSES = (KeyStatus.OK, KeyStatus.GC_FENCED, KeyStatus.NOT_REPLICA)


class _DeliveryPass:
    """The state of one attempt to deliver all hints of one keyspace to one peer, page by page."""

    __slots__ = (
        "after",
        "age_cutoff_ms",
        "backlog",
        "delivered",
        "expire_only",
        "failed",
        "page_groups",
        "page_started_ms",
        "pending_groups",
        "placement",
        "retry_groups",
    )

    def __init__(
        self, backlog: HintBacklog, placement: Placement, age_cutoff_ms: int, *, expire_only: bool
    ) -> None:
        self.backlog = backlog
        self.placement = placement
        self.age_cutoff_ms = age_cutoff_ms  # Hints stamped before this Unix time are too old.
        self.expire_only = expire_only  # The target is down, so this pass only discards old hints.
        self.pending_groups = list(backlog.groups)
        self.page_groups: list[int] = []  # The groups that the current page is read from.
        self.after: bytes | None = None  # The key after which the next page of these groups starts.
        self.page_started_ms = 0  # The time at which the current page was started.
        self.delivered = 0
        self.failed = False  # The request for the last page failed.
        self.retry_groups: dict[int, None] = {}  # Groups whose hints must be retried.


class HintDelivery:
    """Delivers this node's hints. Each target is served independently of the others."""

    def __init__(self, ctx: Context) -> None:
        """Start with no delivery in progress."""
        self._ctx = ctx

    def wake(self, target: HintTarget) -> None:
        """Start delivering the hints for a target, unless that is already in progress."""
        if not target.busy:
            target.busy = True
            self._schedule_pass(target, 0)

    def _schedule_pass(self, target: HintTarget, delay_ms: int) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + delay_ms, partial(self._start_pass, target)
        )

    def _start_pass(self, target: HintTarget) -> None:
        """Start delivering one keyspace's hints to a peer, or check again later if that must wait.

        If the peer is down, its hints are at most scanned to discard those that are too old.
        """
        ctx = self._ctx
        backlog = target.next_backlog()
        placement = None if backlog is None else ctx.topology.by_id.get(backlog.keyspace_id)
        if backlog is None:
            self._finish_delivery(target)
        elif placement is None:  # The keyspace was dropped, and its hints are about to be removed.
            self._schedule_pass(target, ctx.config.heartbeat_interval_ms)
        elif ctx.peers.is_up(target.peer):
            self._update_task(target)
            delivery_pass = _DeliveryPass(
                backlog, placement, self._age_cutoff_ms(), expire_only=False
            )
            backlog.groups = {}
            self._read_page(delivery_pass)
        else:
            self._end_task(target, f"{target.peer} is down")
            target.failures = 0  # No backoff, so that delivery starts as soon as it is up.
            if self._is_age_check_due(backlog):
                self._read_page(
                    _DeliveryPass(backlog, placement, self._age_cutoff_ms(), expire_only=True)
                )
            else:
                self._schedule_pass(target, ctx.config.heartbeat_interval_ms)

    def _finish_delivery(self, target: HintTarget) -> None:
        """Mark a target as idle, because no hints are left for it."""
        if target.delivered:
            self._ctx.runtime.log_event("hints_delivered", peer=target.peer, rows=target.delivered)
        self._end_task(target)
        target.busy = target.shedding = False
        target.delivered = target.failures = 0

    def _update_task(self, target: HintTarget) -> None:
        """Create or update the task that shows the delivery's progress to operators."""
        ctx = self._ctx
        if target.task is None:
            subject, now_ms = f"for {target.peer}", ctx.runtime.now.mono_ms
            target.task = ctx.tasks.begin(TaskKind.HINTS, subject, target.rows, now_ms)
        target.task.total = target.task.done + target.rows

    def _end_task(self, target: HintTarget, reason: str = "") -> None:
        if target.task is not None:
            self._ctx.tasks.end(target.task, self._ctx.runtime.now.mono_ms, reason)
            target.task = None

    def _is_age_check_due(self, backlog: HintBacklog) -> bool:
        oldest_ms = backlog.oldest_ms
        if oldest_ms is None or self._ctx.runtime.now.mono_ms < backlog.age_check_at_ms:
            return False
        return oldest_ms < self._age_cutoff_ms()

    def _age_cutoff_ms(self) -> int:
        """Return the Unix time before which a hint is too old; 0 if the clock is out of sync."""
        ctx = self._ctx
        return ctx.clock.wall_now_ms() - ctx.config.hint_age_ms if ctx.clock.monitor.in_sync else 0

    # --- delivering one page -----------------------------------------------------------------

    def _read_page(self, delivery_pass: _DeliveryPass) -> None:
        """Read the next page of hints from disk, so that it can be delivered or checked for age.

        The delivery pass ends instead if no shard groups are left, if the last page failed, or if
        the target peer went up or down.
        """
        ctx, backlog = self._ctx, delivery_pass.backlog
        if not delivery_pass.page_groups:
            count = backlog.target.groups_per_page
            delivery_pass.page_groups, delivery_pass.pending_groups = (
                delivery_pass.pending_groups[:count],
                delivery_pass.pending_groups[count:],
            )
            delivery_pass.after = None
        if (
            not delivery_pass.page_groups
            or delivery_pass.failed
            or ctx.peers.is_up(backlog.target.peer) == delivery_pass.expire_only
        ):
            self._end_pass(delivery_pass)
            return
        delivery_pass.page_started_ms = ctx.runtime.now.mono_ms
        scan = ScanRecords(
            backlog.system_keyspace,
            delivery_pass.page_groups,
            b"",
            delivery_pass.after,
            None,
            limits.storage.PAGE_ROWS_MAX,
            limits.storage.PAGE_BYTES_MAX,
            keys_only=delivery_pass.expire_only,
            for_purge=True,
        )
        ctx.runtime.send_request(STORE, scan, 0, partial(self._on_page, delivery_pass))

    def _on_page(self, delivery_pass: _DeliveryPass, page: object) -> None:
        """Discard the outdated hints of a page, and send the others."""
        assert isinstance(page, ScanRecordsResult)
        delivery_pass.after = page.next
        if page.next is None:
            delivery_pass.page_groups = []
        records = page.rows
        old = [
            record for record in records if newest_stamp_ms(record) < delivery_pass.age_cutoff_ms
        ]
        if old:
            records = [
                record
                for record in records
                if newest_stamp_ms(record) >= delivery_pass.age_cutoff_ms
            ]
            self._ctx.metrics.hints_dropped_for_age += len(old)
            self._queue_anti_entropy(delivery_pass, [record.key for record in old])
        if not page.keys:
            self._read_page(delivery_pass)  # An empty page is too cheap to need a pause.
            return
        if delivery_pass.expire_only or not records:
            self._remove_hints(delivery_pass, old)
            return
        request = ReplicaWriteRequest(
            delivery_pass.placement.keyspace_id, delivery_pass.placement.epoch, records
        )
        callback = partial(self._on_response, delivery_pass, records, old)
        # A page of hints is as large as a page of repair, so it gets the same timeout.
        deadline_ms = self._ctx.runtime.deadline(self._ctx.config.repair_timeout_ms)
        self._ctx.runtime.send_request(
            delivery_pass.backlog.target.peer, request, deadline_ms, callback
        )

    def _on_response(
        self,
        delivery_pass: _DeliveryPass,
        records: list[Record],
        old: list[Record],
        response: object,
    ) -> None:
        """Remove the hints that the peer no longer needs, and keep the rest for a later attempt.

        A page of hints may have failed because it was too large for the link. The following pages
        therefore cover fewer and fewer shard groups, until the problem delays only the group that
        causes it.
        """
        target = delivery_pass.backlog.target
        if isinstance(response, PeerFailure):
            delivery_pass.failed = True
            target.groups_per_page = max(1, target.groups_per_page // 2)
            done = []
        else:
            assert isinstance(response, ReplicaWriteResponse)
            statuses = response.statuses or [KeyStatus.OK] * len(records)
            done = [
                r for r, status in zip(records, statuses, strict=True) if status in _FINAL_STATUSES
            ]
            self._ctx.metrics.hints_delivered += sum(o is KeyStatus.OK for o in statuses)
            delivery_pass.delivered += len(done)
            target.groups_per_page = min(
                limits.repair.HINT_GROUPS_PER_PAGE_MAX, target.groups_per_page + 1
            )
        if len(done) < len(records):
            done_keys = {record.key for record in done}
            remaining = [record.key for record in records if record.key not in done_keys]
            delivery_pass.retry_groups.update(
                dict.fromkeys(delivery_pass.placement.groups_of(remaining))
            )
        self._remove_hints(delivery_pass, old + done)

    def _remove_hints(self, delivery_pass: _DeliveryPass, records: list[Record]) -> None:
        """Remove hints from the disk unless they have changed, then continue the pass."""
        if not records:
            self._schedule_next_page(delivery_pass)
            return
        keys = [record.key for record in records]
        groups = delivery_pass.placement.groups_of(keys)
        checksums = [record.checksum for record in records]
        message = PurgeRecords(delivery_pass.backlog.system_keyspace, groups, keys, checksums)
        self._ctx.runtime.send_request(
            STORE, message, 0, partial(self._on_removed, delivery_pass, groups)
        )

    def _on_removed(
        self, delivery_pass: _DeliveryPass, groups: list[int], response: object
    ) -> None:
        assert isinstance(response, PurgeRecordsResult)
        for group, row, value_bytes in zip(
            groups, response.rows, response.value_bytes, strict=True
        ):
            if row is None:  # A newer hint was merged into the row.
                delivery_pass.retry_groups[group] = None
            else:
                size = hint_bytes(row) + value_bytes
                delivery_pass.backlog.add_usage(-1, -size)
                self._report_progress(delivery_pass.backlog.target, size)
        self._schedule_next_page(delivery_pass)

    def _report_progress(self, target: HintTarget, size: int) -> None:
        """Add one delivered or discarded hint to the progress that operators see for a peer."""
        task = target.task
        if task is not None:
            task.done += 1
            task.bytes += size - limits.repair.HINT_ROW_OVERHEAD_BYTES
            task.total = task.done + target.rows

    def _schedule_next_page(self, delivery_pass: _DeliveryPass) -> None:
        """Schedule the next page after a pause slightly longer than the current page took."""
        now_ms = self._ctx.runtime.now.mono_ms
        duration_ms = min(now_ms - delivery_pass.page_started_ms, limits.repair.HINT_PAUSE_MS_MAX)
        self._ctx.runtime.call_at(
            now_ms + self._ctx.config.hint_pause_ms + duration_ms,
            partial(self._read_page, delivery_pass),
        )

    def _end_pass(self, delivery_pass: _DeliveryPass) -> None:
        """End one attempt to deliver a keyspace's hints to a peer, and schedule the next attempt.

        The shard groups that still have hints are queued again. The next attempt is delayed with
        exponential backoff if this one failed or made no progress.
        """
        ctx, backlog = self._ctx, delivery_pass.backlog
        target = backlog.target
        complete = not delivery_pass.page_groups and not delivery_pass.pending_groups
        if delivery_pass.expire_only:
            if complete:
                backlog.oldest_ms = delivery_pass.age_cutoff_ms  # All remaining hints are newer.
                backlog.age_check_at_ms = (
                    ctx.runtime.now.mono_ms
                    + ctx.config.hint_age_ms // limits.repair.HINT_EXPIRY_CHECKS_PER_AGE
                )
            self._schedule_pass(target, 0 if not complete else ctx.config.heartbeat_interval_ms)
            return
        # Groups with rejected hints go to the end of the queue.
        remaining = [
            group
            for group in (*delivery_pass.page_groups, *delivery_pass.pending_groups)
            if group not in delivery_pass.retry_groups
        ]
        backlog.groups.update(dict.fromkeys(remaining) | delivery_pass.retry_groups)
        target.delivered += delivery_pass.delivered
        if delivery_pass.failed or (delivery_pass.retry_groups and not delivery_pass.delivered):
            backoff = min(target.failures, limits.repair.HINT_BACKOFF_DOUBLINGS_MAX)
            target.failures += 1
            self._schedule_pass(target, ctx.config.heartbeat_interval_ms << backoff)
            return
        target.failures = 0
        if not backlog.groups:
            backlog.reset()
        self._schedule_pass(target, ctx.config.hint_pause_ms)

    # --- hints that cannot be delivered ------------------------------------------------------

    def _queue_anti_entropy(self, delivery_pass: _DeliveryPass, keys: list[bytes]) -> None:
        for group in delivery_pass.placement.groups_of(keys):
            self._ctx.tasks.repair_queue.add(
                delivery_pass.backlog.keyspace_id, group, delivery_pass.backlog.target.peer
            )
