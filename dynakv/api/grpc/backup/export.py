"""The methods of the Backup service that export records, users and roles."""

from collections.abc import Callable
from typing import Final

from dynakv import limits
from dynakv.api.common.submit import QUEUE_FULL, change_layout, submit
from dynakv.api.grpc.handler import (
    Context,
    ErrorResult,
    Method,
    caller_of,
    require_room,
    timeout_ms,
    unary,
)
from dynakv.codec.auth import encode_role
from dynakv.core.auth.model import ADMIN_ROLE
from dynakv.core.record import effective_expiry_ms
from dynakv.core.topology.changes import RecordBackup
from dynakv.core.topology.failures import retryable_if_outdated
from dynakv.core.topology.layout import LastBackup
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ErrorResponse, ExportRequest, ExportResponse
from dynakv.v1 import backup_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["Backup"]


class ExportMethods:
    """The methods of the Backup gRPC service that a backup calls, for one node."""

    def __init__(self, node: ClientHandler, wall_ms: Callable[[], int]) -> None:
        """Create the methods. `wall_ms` returns the Unix time in milliseconds."""
        self._node = node
        self._wall_ms = wall_ms

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        return {
            "ExportGroup": unary(self._export_group, pb.ExportGroupRequest),
            "ExportAccounts": unary(self._export_accounts, pb.ExportAccountsRequest),
            "RecordBackup": unary(self._record_backup, pb.RecordBackupRequest),
        }

    async def _export_group(
        self, request: pb.ExportGroupRequest, context: Context
    ) -> pb.ExportGroupResponse | ErrorResult:
        node, keyspace_id = self._node, request.keyspace_id
        names = [k.settings.name for k in node.layout().keyspaces if k.keyspace_id == keyspace_id]
        if not names:
            reason = f"no keyspace has the ID {keyspace_id:016x}. It may have been dropped."
            failure = Failure(ErrorKind.PRECONDITION, reason)
            return retryable_if_outdated(failure, is_outdated=node.may_have_old_layout())
        message = ExportRequest(
            names[0], keyspace_id, request.group, request.cursor, timeout_ms(context)
        )
        collector = submit(node, message, caller_of(context))
        if collector is None:
            return QUEUE_FULL
        (page,) = await collector.parts()
        if isinstance(page, ErrorResponse):
            return page
        assert isinstance(page, ExportResponse)
        size = sum([len(record.key) + len(record.value or b"") for record in page.records])
        require_room(context, size, read_only=True)
        return _encode_page(page)

    async def _export_accounts(
        self, request: pb.ExportAccountsRequest, context: Context
    ) -> pb.ExportAccountsResponse | Failure:
        del request
        node = self._node
        state = node.layout().auth
        if node.access is None:
            # Authentication is off, so any client can make this call. The layout may still hold
            # password hashes from a time when authentication was on.
            return pb.ExportAccountsResponse()
        if state is None or node.may_have_old_layout():
            reason = "nothing was read: this node's copy of the users may be out of date. Retry."
            return Failure(ErrorKind.UNAVAILABLE, reason)
        node.access.audit_change(caller_of(context), "export_accounts")
        users = [
            pb.BackupUser(name=user.name, roles=user.roles, password_hash=user.password_hash)
            for user in state.users
        ]
        roles = [encode_role(role) for role in state.roles if role.name != ADMIN_ROLE]
        return pb.ExportAccountsResponse(accounts=pb.BackupAccounts(users=users, roles=roles))

    async def _record_backup(
        self, request: pb.RecordBackupRequest, context: Context
    ) -> pb.RecordBackupResponse | Failure:
        # A time in the future would suppress the alert for an overdue backup.
        backup = LastBackup(request.name, min(request.started_ms, self._wall_ms()))
        change = RecordBackup(backup, timeout_ms(context) or limits.topology.CHANGE_TIMEOUT_MS)
        result = await change_layout(self._node, change, caller_of(context))
        return result if isinstance(result, Failure) else pb.RecordBackupResponse()


def _encode_page(page: ExportResponse) -> pb.ExportGroupResponse:
    response = pb.ExportGroupResponse(
        next_cursor=page.next_cursor, raft_index=page.raft_index, view_lost=page.view_lost
    )
    add = response.records.add
    for record in page.records:
        add(
            key=record.key,
            value=record.value,
            stamp_time=record.value_time,
            stamp_writer=record.value_writer,
            expires_at_ms=effective_expiry_ms(record),
        )
    return response
