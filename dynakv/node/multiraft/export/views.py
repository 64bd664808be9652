"""Consistent views of local Raft groups, from which a backup reads its pages.

The leader opens a view after a ReadIndex round, so the view contains every write that was
acknowledged before it was requested. The group keeps applying commands, and the view saves the old
version of each row that changes before it is read (`ConsistentScan`), as a Raft snapshot does. A
view does not depend on leadership after it has been opened, and it retains no log entries.

Views exist only in memory. A view is lost if its member stops or installs a snapshot, if it is not
used for a long time, or if the node's views exceed their limits. The backup then starts the group
again.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import is_live
from dynakv.core.statemachine.schema import data_keyspace
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import ForwardExportRequest, ForwardExportResponse, RaftResult
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.snapshot import ConsistentScan
from dynakv.node.state.context import Context

PageCallback = Callable[[ForwardExportResponse], None]

VIEW_LOST: Final = ForwardExportResponse(RaftResult.OK)


class _View:
    """One group's records at one log index, and the progress of reading them."""

    def __init__(self, view_id: int, group: RaftGroup, now_ms: int) -> None:
        self.id = view_id
        self.group = group
        self.state = group.state  # The group's state at the view's index.
        self.scan = ConsistentScan(
            limits.raft.EXPORT_PAGE_ROWS_MAX, limits.raft.EXPORT_PAGE_BYTES_MAX
        )
        self.last_used_ms = now_ms
        self.pages_read = 0
        # The latest page is kept, because it is requested again if the response is lost.
        self.latest_page = VIEW_LOST
        self.waiting: list[PageCallback] = []  # The requests for the page that is being read.

    @property
    def is_valid(self) -> bool:
        """True if the group has reported every change since the view's index to `scan`."""
        group = self.group
        return (
            self.id in group.export_scans
            and not group.failed
            and group.state.generation == self.state.generation
        )


class ExportViews:
    """Opens views of the Raft groups on this node, reads their pages, and limits their memory."""

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Serve views of the Raft groups that `host` runs."""
        self._ctx = ctx
        self._host = host
        self._views: dict[int, _View] = {}
        self._check_scheduled = False

    def open(self, group: RaftGroup, callback: PageCallback) -> None:
        """Open a view of a group that this node leads, and pass its first page to `callback`."""

        def on_confirmed(status: RaftResult) -> None:
            if status is RaftResult.OK:
                self._pause(group, partial(self._open_while_paused, group, callback))
            else:
                callback(ForwardExportResponse(status))

        group.confirm_read(on_confirmed)
        self._host.schedule(group.id)

    def read(self, request: ForwardExportRequest, callback: PageCallback) -> None:
        """Pass a page of an open view to `callback`, or `VIEW_LOST` if it is not available.

        Only the next page and the latest one are available.
        """
        view = self._views.get(request.view_id)
        if view is None or view.group.id != (request.keyspace, request.group) or not view.is_valid:
            callback(VIEW_LOST)
            return
        view.last_used_ms = self._ctx.runtime.now.mono_ms
        if request.page != view.pages_read:
            callback(view.latest_page if request.page == view.pages_read - 1 else VIEW_LOST)
            return
        view.waiting.append(callback)
        if len(view.waiting) == 1:
            self._pause(view.group, partial(self._scan, view))

    def _pause(self, group: RaftGroup, callback: Callable[[], None]) -> None:
        group.pause_between_writes(callback)
        self._host.process(group.id)

    def _open_while_paused(self, group: RaftGroup, callback: PageCallback) -> None:
        """Open the view. No write is in progress, so every later write reports its old rows."""
        runtime = self._ctx.runtime
        if len(self._views) >= limits.raft.EXPORT_VIEWS_MAX:
            self._close(min(self._views.values(), key=lambda view: view.last_used_ms))
        view = _View(runtime.random.getrandbits(64) | 1, group, runtime.now.mono_ms)
        self._views[view.id] = view
        group.export_scans[view.id] = view.scan
        view.waiting.append(callback)
        self._schedule_check()
        self._scan(view)

    def _scan(self, view: _View) -> None:
        """Read the rows of the next page. The group stays paused until the disk responds."""
        keyspace, number = view.group.id
        scan = ScanRecords(
            data_keyspace(keyspace, view.state.generation),
            [number],
            b"",
            view.scan.read_to,
            None,
            min(view.scan.rows_max, self._ctx.config.raft_page_rows),
            view.scan.free_chunk_bytes,
        )
        self._ctx.runtime.send_request(STORE, scan, 0, partial(self._on_scanned, view))

    def _on_scanned(self, view: _View, result: object) -> None:
        assert isinstance(result, ScanRecordsResult)
        view.group.paused = False
        self._host.process(view.group.id)
        page = self._build_page(view, result) if view.is_valid else VIEW_LOST
        view.pages_read += 1
        view.latest_page = page
        if page.last or page is VIEW_LOST:
            self._close(view)
        waiting, view.waiting = view.waiting, []
        for callback in waiting:
            callback(page)

    def _build_page(self, view: _View, result: ScanRecordsResult) -> ForwardExportResponse:
        now_ms = wall_ms_of(view.state.time)
        records = [row for row in view.scan.next_rows(result) if is_live(row, now_ms)]
        return ForwardExportResponse(
            RaftResult.OK, self._ctx.node_id, view.id, view.state.applied, records, view.scan.done
        )

    def _close(self, view: _View) -> None:
        self._views.pop(view.id, None)
        view.group.export_scans.pop(view.id, None)

    def _schedule_check(self) -> None:
        if self._views and not self._check_scheduled:
            self._check_scheduled = True
            runtime = self._ctx.runtime
            runtime.call_at(runtime.now.mono_ms + self._ctx.config.raft_tick_ms, self._check_limits)

    def _check_limits(self) -> None:
        """Close the invalid and the idle views, and then the largest until the rest fit."""
        self._check_scheduled = False
        used_before_ms = self._ctx.runtime.now.mono_ms - limits.raft.EXPORT_VIEW_IDLE_MS
        total_bytes = 0
        for view in sorted(self._views.values(), key=lambda view: view.scan.memory_bytes):
            fits = total_bytes + view.scan.memory_bytes <= limits.raft.EXPORT_VIEWS_BYTES_MAX
            if fits and view.is_valid and view.last_used_ms >= used_before_ms:
                total_bytes += view.scan.memory_bytes
            else:
                self._close(view)
        self._schedule_check()
