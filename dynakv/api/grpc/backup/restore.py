"""The methods of the Backup service that restore keyspaces, users and roles.

`core/topology/restore.py` describes the steps of a restore.
"""

from dynakv import limits
from dynakv.api.common.accounts import Accounts
from dynakv.api.common.submit import QUEUE_FULL, change_layout, submit
from dynakv.api.grpc.handler import Context, Method, caller_of, timeout_ms, unary
from dynakv.codec.auth import decode_grants
from dynakv.codec.layout import decode_create_keyspace
from dynakv.core.auth.changes import RestoreAccounts
from dynakv.core.auth.model import Role, User
from dynakv.core.record import make_record
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.restore import (
    BeginRestore,
    CheckpointRestore,
    FinishRestore,
    RestoreChange,
    find_keyspace,
    no_such_restore,
    staging_name,
)
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ErrorResponse, RestoreRequest, count_entries
from dynakv.v1 import backup_pb2 as pb


class RestoreMethods:
    """The restore methods of one node."""

    def __init__(self, node: ClientHandler) -> None:
        """Submit all requests to `node`."""
        self._node = node

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        return {
            "BeginRestore": unary(self.begin, pb.BeginRestoreRequest),
            "RestoreRecords": unary(self.restore_records, pb.RestoreRecordsRequest, self._node),
            "CheckpointRestore": unary(self.checkpoint, pb.CheckpointRestoreRequest),
            "FinishRestore": unary(self.finish, pb.FinishRestoreRequest),
            "RestoreAccounts": unary(self.restore_accounts, pb.RestoreAccountsRequest),
        }

    async def begin(
        self, request: pb.BeginRestoreRequest, context: Context
    ) -> pb.BeginRestoreResponse | Failure:
        """Create a staging keyspace, or return the existing one with its checkpoint."""
        settings = decode_create_keyspace(request.keyspace, 0).settings
        change = BeginRestore(settings, request.source, request.replace, _change_ms(context))
        layout = await self._change(change, context)
        if isinstance(layout, Failure):
            return layout
        keyspace = layout.keyspace(staging_name(settings.name))
        if keyspace is None or keyspace.staging is None or keyspace.staging.source != change.source:
            reason = f"another request has ended the restore of keyspace {settings.name!r}"
            return Failure(ErrorKind.PRECONDITION, reason)
        return pb.BeginRestoreResponse(
            keyspace_id=keyspace.keyspace_id, checkpoint=keyspace.staging.checkpoint
        )

    async def restore_records(
        self, request: pb.RestoreRecordsRequest, context: Context
    ) -> pb.RestoreRecordsResponse | Failure:
        """Write one page of records."""
        keyspace = find_keyspace(self._node.layout(), request.keyspace_id)
        message = RestoreRequest(
            "" if keyspace is None else keyspace.settings.name,
            request.keyspace_id,
            [
                make_record(r.key, r.value, r.expires_at_ms, r.stamp_time, r.stamp_writer)
                for r in request.records
            ],
            timeout_ms(context),
        )
        collector = submit(self._node, message, caller_of(context), count_entries(message))
        if collector is None:
            return QUEUE_FULL
        parts = await collector.parts()
        failures = [part.failure for part in parts if isinstance(part, ErrorResponse)]
        if not failures:
            return pb.RestoreRecordsResponse()
        if len(parts) == 1:
            return failures[0]
        reason = f"a part of the page may be missing, so send it again: {failures[0].reason}"
        return Failure(ErrorKind.UNKNOWN, reason)

    async def checkpoint(
        self, request: pb.CheckpointRestoreRequest, context: Context
    ) -> pb.CheckpointRestoreResponse | Failure:
        """Store the progress of a restore."""
        change = CheckpointRestore(request.keyspace_id, request.checkpoint, _change_ms(context))
        layout = await self._change(change, context)
        return layout if isinstance(layout, Failure) else pb.CheckpointRestoreResponse()

    async def finish(
        self, request: pb.FinishRestoreRequest, context: Context
    ) -> pb.FinishRestoreResponse | Failure:
        """Give a staging keyspace its final name."""
        change = FinishRestore(request.keyspace_id, request.replace, _change_ms(context))
        layout = await self._change(change, context)
        if isinstance(layout, Failure):
            return layout
        keyspace = find_keyspace(layout, request.keyspace_id)
        if keyspace is None:
            return no_such_restore(request.keyspace_id)
        numbers = {name: number for number, name in layout.redis_databases().items()}
        return pb.FinishRestoreResponse(redis_db=numbers.get(keyspace.settings.name))

    async def restore_accounts(
        self, request: pb.RestoreAccountsRequest, context: Context
    ) -> pb.RestoreAccountsResponse | Failure:
        """Create or overwrite users and roles.

        The calling user is left out, because an old password hash could lock the operator out.
        """
        caller, accounts = caller_of(context), request.accounts
        own_name = None if caller.identity is None else caller.identity.user
        others = [user for user in accounts.users if user.name != own_name]
        change = RestoreAccounts(
            tuple(User(user.name, tuple(user.roles), user.password_hash) for user in others),
            tuple(Role(role.name, decode_grants(role.grants)) for role in accounts.roles),
        )
        result = await Accounts(self._node, caller, timeout_ms(context)).change(change)
        if isinstance(result, Failure):
            return result
        was_left_out = len(others) < len(accounts.users)
        return pb.RestoreAccountsResponse(kept_user=own_name if was_left_out else None)

    async def _change(self, change: RestoreChange, context: Context) -> Layout | Failure:
        """Commit a change, and return a layout that includes it."""
        result = await change_layout(self._node, change, caller_of(context))
        if isinstance(result, Failure):
            return result
        layout = self._node.layout()
        if layout.epoch < result.epoch:
            reason = f"this node has not received layout {result.epoch} yet. Retry the request."
            return Failure(ErrorKind.UNKNOWN, reason)
        return layout


def _change_ms(context: Context) -> int:
    return timeout_ms(context) or limits.topology.CHANGE_TIMEOUT_MS
