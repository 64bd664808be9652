"""Serves the pages of a backup: the live records of one shard group, with stamps and expiries.

A leaderless group is read like a list request, from a read quorum. Each page therefore contains
every write to its key range that was acknowledged at quorum before the page was requested, or a
newer version. A Raft group is read at one log index (`node/multiraft/export/`).

An export is background work. While the node serves clients, it delays each response as it delays
the pages of a repair (`node/state/throttle.py`).
"""

from functools import partial

from dynakv.node.coordinator.scan import QuorumScan
from dynakv.node.messages.client import (
    ErrorResponse,
    ExportRequest,
    ExportResponse,
    ListRequest,
    ListResponse,
)
from dynakv.node.multiraft.export.requests import RaftExport
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.throttle import WorkUnit


class Exporter:
    """Serves `ExportRequest` for keyspaces of every mode."""

    def __init__(self, ctx: Context, replica: Replica, raft: RaftExport) -> None:
        """Read local leaderless groups from `replica`, and Raft groups through `raft`."""
        self._ctx = ctx
        self._replica = replica
        self._raft = raft

    def serve(
        self, call_id: int, request: ExportRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Serve a validated request, by a monotonic deadline."""
        ctx = self._ctx
        unit = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
        respond = partial(self._respond, call_id, unit, deadline_ms)
        if placement.raft:
            self._raft.serve(request, placement, deadline_ms, respond)
        else:
            page = ListRequest(placement.name, after=request.cursor or None, groups=[request.group])
            QuorumScan(ctx, self._replica, page, deadline_ms, respond).start()

    def _respond(
        self,
        call_id: int,
        unit: WorkUnit,
        deadline_ms: int,
        response: ExportResponse | ListResponse | ErrorResponse,
    ) -> None:
        runtime = self._ctx.runtime
        if isinstance(response, ListResponse):
            response = ExportResponse([0], response.records, response.next or b"")
        now_ms = runtime.now.mono_ms
        # Half of the remaining time is left for sending the page.
        pause_ms = min(runtime.throttle.pause_ms(unit, now_ms), (deadline_ms - now_ms) // 2)
        if pause_ms > 0 and isinstance(response, ExportResponse):
            runtime.call_at(now_ms + pause_ms, partial(runtime.send_response, call_id, response))
        else:
            runtime.send_response(call_id, response)
