"""The authorization and auditing of the client requests that the APIs submit to the driver.

`node/request/authorization.py` makes the decision. This module supplies the caller's current
rights, and writes the audit log.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import to_builtins

from dynakv import limits
from dynakv.core.auth.changes import describe_auth_change
from dynakv.core.caller import Caller
from dynakv.core.topology.changes import LayoutChange, RecordBackup, RingRequest
from dynakv.core.topology.keyspace_changes import KeyspaceChange
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.restore import RestoreChange
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    CountRequest,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExportRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)
from dynakv.node.request.authorization import Permit, authorize_request

OnResponse = Callable[[ClientResponse], None]

_WORD_START: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")


def guard_request(
    access: AccessControl,
    layout: Layout,
    message: ClientRequest,
    on_response: OnResponse,
    caller: Caller,
) -> tuple[ClientRequest, OnResponse] | Failure:
    """Return the request and the callback to pass to the node, or the reason for a denial."""
    rights = access.rights_of(caller)
    permit = rights if isinstance(rights, Failure) else authorize_request(rights, message, layout)
    keyspace = message.keyspace if isinstance(message, DataRequest) else None
    if isinstance(permit, Failure):
        # The API submits the calls of a combined request again, and each is then audited alone.
        if caller.is_combined and permit.kind is ErrorKind.DENIED:
            return permit
        return access.audit_denial(caller, _operation_of(message), permit, keyspace)
    if not isinstance(message, DataRequest):
        if (failure := access.limit_change(caller, _operation_of(message))) is not None:
            return failure
        on_response = partial(_audit_change, access, caller, message, on_response)
    elif message.keyspace in access.audited_keyspaces:
        access.audit_data(caller, _operation_of(message), message.keyspace, _keys_of(message))
    return permit.request, partial(_respond, permit, on_response)


def _respond(permit: Permit, on_response: OnResponse, response: ClientResponse) -> None:
    on_response(permit.filter(response))


def _audit_change(
    access: AccessControl,
    caller: Caller,
    change: LayoutChange,
    on_response: OnResponse,
    response: ClientResponse,
) -> None:
    failure = response.failure if isinstance(response, ErrorResponse) else None
    access.audit_change(caller, _operation_of(change), _details_of(change), failure)
    on_response(response)


def _operation_of(message: ClientRequest) -> str:
    """Return the name of a request in the audit log, such as `put` or `create_keyspace`."""
    if isinstance(message, PutRequest) and message.values.count(None) == len(message.values):
        return "delete"
    return _WORD_START.sub("_", type(message).__name__.removesuffix("Request")).lower()


def _details_of(change: LayoutChange) -> dict[str, object]:
    """Return the fields of a layout change that may be logged."""
    if isinstance(change, KeyspaceChange | RestoreChange | RingRequest | RecordBackup):
        details: dict[str, object] = to_builtins(change)
        del details["timeout_ms"]
        return _truncate_texts(details)
    return {"change": describe_auth_change(change)}


def _truncate_texts(fields: dict[str, object]) -> dict[str, object]:
    """Shorten the texts of a change, which is audited even if a name in it is far too long."""
    for name, value in fields.items():
        if isinstance(value, str):
            fields[name] = value[: limits.security.AUDIT_TEXT_LENGTH_MAX]
        elif isinstance(value, dict):
            _truncate_texts(value)
    return fields


def _keys_of(message: DataRequest) -> list[bytes]:
    """Return the keys that a request names. For a range, that is its first key, if it has one."""
    match message:
        case ExecuteRequest():
            return [operation.key for batch in message.batches for operation in batch]
        case ListRequest() | CountRequest():
            return [message.start] if message.start else []
        case ExportRequest():
            return []
        case RestoreRequest():
            return [record.key for record in message.records]
        case ReplicateRequest():
            return [message.key]
        case _:
            return message.keys
