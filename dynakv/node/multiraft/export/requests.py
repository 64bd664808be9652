"""Serves a client's `ExportRequest` for a Raft group, on any node.

The first page goes to the group's leader, which opens a view (`views.py`). The cursor names that
node, the view and the next page, so the receiving node keeps no state between pages.
"""

from collections.abc import Callable
from functools import partial
from struct import Struct as BinaryFormat
from typing import Final

from dynakv.core.record import is_intact
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, ExportRequest, ExportResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import ForwardExportRequest, ForwardExportResponse, RaftResult
from dynakv.node.multiraft.export.views import VIEW_LOST, ExportViews
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.router import AttemptCallback, LeaderRequest, Router, read_failure
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

ExportCallback = Callable[[ExportResponse | ErrorResponse], None]

_CURSOR: Final = BinaryFormat(">QI")  # The view ID and the page number. The node ID follows.
_INVALID_CURSOR: Final = Failure(
    ErrorKind.INVALID, "cursor is not the next_cursor of an export of a Raft group"
)


class RaftExport:
    """Fetches the pages of Raft groups from the nodes that have their views."""

    def __init__(self, ctx: Context, router: Router, views: ExportViews) -> None:
        """Find leaders through `router`, and read local views from `views`."""
        self._ctx = ctx
        self._router = router
        self._views = views

    def serve(
        self, request: ExportRequest, placement: Placement, deadline_ms: int, done: ExportCallback
    ) -> None:
        """Fetch the page of a validated request, and call `done` once, by a monotonic deadline."""
        ctx, cursor = self._ctx, request.cursor
        if not cursor:
            self._router.submit(
                _OpenRequest(placement, request.group, deadline_ms, self._views, done)
            )
            return
        if len(cursor) <= _CURSOR.size:
            done(ErrorResponse([0], _INVALID_CURSOR))
            return
        view_id, page = _CURSOR.unpack_from(cursor)
        node = cursor[_CURSOR.size :].decode(errors="replace")
        message = ForwardExportRequest(placement.keyspace_id, request.group, view_id, page)
        on_response = partial(self._on_response, node, page, done)
        if node == ctx.node_id:
            self._views.read(message, on_response)
        elif view_id and node in ctx.peers.ids:
            ctx.runtime.send_request(node, message, deadline_ms, on_response)
        else:
            on_response(VIEW_LOST)  # The node has left the cluster.

    def _on_response(self, node: str, page: int, done: ExportCallback, response: object) -> None:
        if isinstance(response, ForwardExportResponse):
            done(_client_response(response, page))
            return
        assert isinstance(response, PeerFailure)
        peers = self._ctx.peers
        if response.reason is FailureReason.UNREACHABLE or not (
            node in peers.ids and peers.is_up(node)
        ):
            done(_client_response(VIEW_LOST, page))
        else:
            reason = f"nothing was read: node {node}, which exports the group, did not respond"
            done(ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, reason)))


def _client_response(response: ForwardExportResponse, page: int) -> ExportResponse | ErrorResponse:
    if not all(map(is_intact, response.records)):
        reason = f"nothing was read: a page from node {response.node} was damaged in transit"
        return ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, reason))
    if not response.view_id:
        return ExportResponse([0], [], b"", view_lost=True)
    cursor = _CURSOR.pack(response.view_id, page + 1) + response.node.encode()
    return ExportResponse([0], response.records, b"" if response.last else cursor, response.index)


class _OpenRequest(LeaderRequest):
    """A request to a group's leader to open a view and to return its first page."""

    __slots__ = ("_done", "_views")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        views: ExportViews,
        done: ExportCallback,
    ) -> None:
        super().__init__(placement, group, deadline_ms)
        self._views = views
        self._done = done

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        self._views.open(group, lambda response: on_done(self.handle_response(response)[0]))

    def build_message(self) -> ForwardExportRequest:
        return ForwardExportRequest(*self.group_id)

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        assert isinstance(response, ForwardExportResponse)
        if response.status is RaftResult.OK and not self.finished:
            self._done(_client_response(response, 0))
        return response.status, response.node

    def fail(self, leader: str) -> None:
        self._done(ErrorResponse([0], read_failure(self), leader))
