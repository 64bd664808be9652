"""Serves a `RestoreRequest`, which writes records from a backup into a staging keyspace.

The records keep their stamps and expiry times, and the keyspace's default TTL does not apply. A
staging keyspace has no tombstone GC and no GC fences, so its replicas accept stamps of any age.

The caller repeats a request until it succeeds, and an earlier attempt may still take effect after
the restore has finished. Such an attempt must not undo a client's write. In a leaderless keyspace,
its stamps are older than that write. A Raft group keeps no tombstones, so there the request ID of
each command is a hash of its records, and the group ignores the duplicate.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, make_record
from dynakv.core.statemachine.commands import Applied, OperationResult, RaftCommand, Restore
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Consistency, write
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import ErrorResponse, RestoreRequest, RestoreResponse
from dynakv.node.multiraft.router import ProposeRequest, Router
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import check_clock
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

_TOO_OLD: Final = Failure(
    ErrorKind.UNKNOWN,
    "the outcome is unknown: the Raft group's time is far ahead of this request. Send it again.",
)

# Called with the indices of some records, and their failure or None.
_Respond = Callable[[list[int], Failure | None], None]


class RestoreWriter:
    """Writes the pages of a restore, in keyspaces of either mode."""

    def __init__(
        self, ctx: Context, replica: Replica, on_missed: MissedWriteCallback, router: Router
    ) -> None:
        """Write to leaderless keyspaces through `replica`, and to Raft through `router`."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._router = router

    def serve(self, call_id: int, request: RestoreRequest, deadline_ms: int) -> None:
        """Write the records of a validated request, by a monotonic deadline."""
        ctx = self._ctx
        placement = ctx.topology.by_id[request.keyspace_id]

        def respond(entries: list[int], failure: Failure | None) -> None:
            if failure is None:
                ctx.runtime.send_response(call_id, RestoreResponse(entries))
            else:
                ctx.metrics.failed_entries += len(entries)
                ctx.runtime.send_response(call_id, ErrorResponse(entries, failure))

        if (failure := check_clock(ctx)) is not None:
            respond(list(range(len(request.records))), failure)
            return
        records = self._without_future_stamps(request.records)
        # The nodes exchange their clocks before the restore finishes, so later writes are newer.
        ctx.clock.hlc.observe(max(r.value_time for r in records), ctx.clock.wall_now_ms())
        if not placement.raft:
            self._write_to_replicas(placement, records, deadline_ms, respond)
            return
        by_group: dict[int, list[int]] = {}
        for entry, group in enumerate(placement.groups_of([record.key for record in records])):
            by_group.setdefault(group, []).append(entry)
        for group, entries in by_group.items():
            client = _client_id_of([request.records[entry] for entry in entries])
            command = self._build_command(placement, group, client, [records[i] for i in entries])
            self._propose(placement, group, command, entries, deadline_ms, respond)

    def _without_future_stamps(self, records: list[Record]) -> list[Record]:
        """Replace each stamp that lies in the future with the current time.

        A backup has such stamps if its cluster had a wrong clock. Replicas would reject them, and
        they would make a Raft group expire keys too early.
        """
        ctx = self._ctx
        now_ms = ctx.clock.wall_now_ms()
        latest = make_timestamp(now_ms + ctx.config.clock_offset_ms_max // 2)
        return [
            r
            if r.value_time <= latest
            else make_record(r.key, r.value, r.expiry_ms, make_timestamp(now_ms), r.value_writer)
            for r in records
        ]

    def _write_to_replicas(
        self, placement: Placement, records: list[Record], deadline_ms: int, respond: _Respond
    ) -> None:
        ctx = self._ctx
        newest_ms = max(ctx.clock.wall_now_ms(), wall_ms_of(ctx.clock.hlc.last))
        live = [i for i, record in enumerate(records) if not 0 < record.expiry_ms <= newest_ms]
        if len(live) < len(records):
            respond([i for i, r in enumerate(records) if 0 < r.expiry_ms <= newest_ms], None)
        if not live:
            return
        # Waiting for all replicas limits the restore to the speed of the slowest one. That replica
        # would otherwise reject clients' writes as overloaded, and need a long repair afterwards.
        all_up = all(map(ctx.peers.is_up, ctx.peers.ids))
        write(
            ctx,
            self._replica,
            self._on_missed,
            placement,
            [records[i] for i in live],
            Consistency(ConsistencyLevel.ALL if all_up else ConsistencyLevel.QUORUM),
            deadline_ms,
            lambda positions, _: respond([live[p] for p in positions], None),
            lambda positions, failure: respond([live[p] for p in positions], failure),
        )

    def _build_command(
        self, placement: Placement, group: int, client: int, records: list[Record]
    ) -> RaftCommand:
        now_ms = self._ctx.clock.wall_now_ms()
        issued_ms = max(now_ms, self._router.future_group_time_ms((placement.keyspace_id, group)))
        # The command's time raises the group's time above every restored stamp.
        time = max(make_timestamp(now_ms), *(record.value_time for record in records))
        operations = tuple(
            Restore(r.key, r.value or b"", r.expiry_ms, r.value_time, r.value_writer)
            for r in records
        )
        return RaftCommand(time, 0, operations, client, 1, 0, issued_ms, return_previous=False)

    def _propose(
        self,
        placement: Placement,
        group: int,
        command: RaftCommand,
        entries: list[int],
        deadline_ms: int,
        respond: _Respond,
    ) -> None:
        def on_results(_: list[int], results: list[tuple[OperationResult, ...]]) -> None:
            respond(entries, None if isinstance(results[0][0], Applied) else _TOO_OLD)

        def on_failure(_entries: list[int], failure: Failure, _leader: str) -> None:
            respond(entries, failure)

        self._router.submit(
            ProposeRequest(
                self._ctx, placement, group, deadline_ms, {0: command}, on_results, on_failure
            )
        )


def _client_id_of(records: list[Record]) -> int:
    """Return the client ID of the Raft command that restores these records. It is never 0."""
    checksums = b"".join([record.checksum.to_bytes(8) for record in records])
    return int.from_bytes(blake2b(checksums, digest_size=8).digest()) or 1
