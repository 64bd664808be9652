"""Authorization of client requests. Every request is checked here, whichever API it came through.

`authorize_request` allows or denies a request as a whole. It decides from the user's rights and the
request alone, so a denial does not reveal whether a keyspace or a key exists. An allowed request
may be rewritten, and its responses filtered, so that it reveals only what the user may read:

* A list or a count covers only the permitted prefixes.
* The request IDs of Raft commands are separated by user.
* A user who may delete a key but not read it does not learn whether the key existed.

Client-chosen stamps need only `write`, because validation bounds them by the clock offset.
"""

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.auth.changes import ChangePassword, NodeOnlyChange
from dynakv.core.auth.model import Permission
from dynakv.core.auth.rights import Rights
from dynakv.core.key_range import after_prefix
from dynakv.core.statemachine.commands import (
    Delete,
    Operation,
    Read,
    Watch,
    blind_delete,
    is_blind_write,
)
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.failures import without_keyspace_names
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    CountRequest,
    CountResponse,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    ListResponse,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)

# The inclusive start and the exclusive end of a range of keys. An end of None is unbounded.
_Range = tuple[bytes, bytes | None]
_NO_KEYS: Final = (b"\x00", b"\x00")


class Permit(Struct, frozen=True):
    """The form in which an allowed request is served.

    Attributes:
        request: The request to pass to the node.
        convert: Turns each of the node's responses into the response to the original request.
    """

    request: ClientRequest
    convert: Callable[[ClientResponse], ClientResponse] | None = None

    def filter(self, response: ClientResponse) -> ClientResponse:
        """Return a response of the node in the form in which the user may see it."""
        if type(response) is ErrorResponse:
            return replace(response, failure=without_keyspace_names(response.failure))
        return response if self.convert is None else self.convert(response)


def authorize_request(rights: Rights, request: ClientRequest, layout: Layout) -> Permit | Failure:
    """Return the form in which a user's request is served, or a failure of the kind `DENIED`."""
    match request:
        case GetRequest():
            failure = rights.check(Permission.READ, request.keyspace, request.keys)
        case PutRequest():
            failure = _check_write(rights, request.keyspace, request.keys, _keys_read(request))
        case ExpireRequest():
            failure = _check_write(rights, request.keyspace, request.keys, request.keys)
        case ExecuteRequest():
            return _authorize_execute(rights, request)
        case ListRequest() | CountRequest():
            prefixes = rights.prefixes(Permission.READ, request.keyspace)
            if prefixes and prefixes != (b"",):
                if isinstance(request, ListRequest):
                    return _narrow_list(request, prefixes)
                return _narrow_count(request, prefixes, layout)
            failure = rights.check(Permission.READ, request.keyspace)
        case ExportRequest():
            failure = rights.check(Permission.ADMIN)
        case ReplicateRequest() | RestoreRequest():  # They accept old timestamps.
            failure = rights.check(Permission.ADMIN)
        case _:
            failure = _check_change(rights, request)
    return failure or Permit(request)


def _check_change(rights: Rights, change: LayoutChange) -> Failure | None:
    """Check a layout change, which needs `admin` on the cluster if it affects other keyspaces.

    All keyspaces share the Redis database numbers, and a forced drop declares members lost.
    """
    if isinstance(change, NodeOnlyChange):
        return Failure(ErrorKind.DENIED, "only a node can create or reset the first admin")
    match change:
        case ChangePassword() if change.name == rights.user:
            return None
        case CreateKeyspace() if change.settings.redis_db is None:
            return rights.check(Permission.ADMIN, change.settings.name)
        case AlterKeyspace() if not isinstance(change.redis_db, int):
            return rights.check(Permission.ADMIN, change.keyspace)
        case DropKeyspace() if not change.force:
            return rights.check(Permission.ADMIN, change.keyspace)
        case _:
            return rights.check(Permission.ADMIN)


# --- Writes ----------------------------------------------------------------------------------


def _check_write(
    rights: Rights, keyspace: str, written: list[bytes], read: list[bytes]
) -> Failure | None:
    """Check a request that writes some keys, and depends on the stored values of `read`."""
    failure = rights.check(Permission.WRITE, keyspace, written)
    if failure is not None or not read:
        return failure
    failure = rights.check(Permission.READ, keyspace, read)
    return failure and Failure(
        failure.kind,
        f"{failure.reason}. A write needs it if it returns the previous value or depends on it.",
    )


def _keys_read(put: PutRequest) -> list[bytes]:
    """Return the keys whose stored value or expiry a put returns or depends on."""
    if put.previous:
        return put.keys
    if put.expiries_ms is None:
        return []
    # Validation rejects lists of unequal length later.
    pairs = zip(put.keys, put.expiries_ms, strict=False)
    return [key for key, expiry_ms in pairs if expiry_ms == KEEP_EXPIRY]


def _authorize_execute(rights: Rights, request: ExecuteRequest) -> Permit | Failure:
    keyspace = request.keyspace
    operations = [operation for batch in request.batches for operation in batch]
    written = [op.key for op in operations if not isinstance(op, Read | Watch)]
    read = [op.key for op in operations if request.previous or not _is_blind(op)]
    if written:
        failure = _check_write(rights, keyspace, written, read)
    else:
        failure = rights.check(Permission.READ, keyspace, read)
    if failure is not None:
        return failure
    if request.clients is not None:
        client_ids = {c: _client_id_of(rights.user, c) for c in dict.fromkeys(request.clients)}
        request = replace(request, clients=[client_ids[client] for client in request.clients])
    deleted = [op.key for op in operations if type(op) is Delete]
    if deleted and rights.check(Permission.READ, keyspace, deleted) is not None:
        readable = rights.prefixes(Permission.READ, keyspace)
        request = _hide_existence(request, readable)
    return Permit(request)


def _is_blind(operation: Operation) -> bool:
    """Return True for a put or a delete whose effect does not depend on the key's current state."""
    return is_blind_write(operation) or (type(operation) is Delete and operation.condition is None)


def _client_id_of(user: str, client: int) -> int:
    """Return the client ID under which a Raft group stores the results of a user's client.

    Without this mapping, a user could fetch another user's stored results, or suppress that user's
    writes, by sending the same request ID. The hash is cryptographic, so that a user cannot compute
    an ID that maps to a given one.
    """
    if not 0 < client < 1 << 64:
        return client  # 0 means that there is no request ID, and validation rejects the others.
    return int.from_bytes(blake2b(client.to_bytes(8) + user.encode(), digest_size=8).digest()) or 1


def _hide_existence(request: ExecuteRequest, readable: tuple[bytes, ...]) -> ExecuteRequest:
    """Replace each delete of an unreadable key by one that always reports an effect.

    Filtering the response would not be enough. The Raft group stores the results, and returns them
    for any later command with the same request ID.
    """
    batches = [
        tuple(
            blind_delete(op.key) if type(op) is Delete and not op.key.startswith(readable) else op
            for op in batch
        )
        for batch in request.batches
    ]
    return replace(request, batches=batches)


# --- Lists and counts ------------------------------------------------------------------------


def _permitted_ranges(prefixes: tuple[bytes, ...], start: bytes, end: bytes | None) -> list[_Range]:
    """Return the parts of a range that sorted prefixes cover. Adjacent parts are joined."""
    ranges: list[_Range] = []
    for prefix in prefixes:
        low = max(prefix, start)
        high = min((key for key in (after_prefix(prefix), end) if key is not None), default=None)
        if high is not None and low >= high:
            continue
        if ranges and ranges[-1][1] == low:
            low = ranges.pop()[0]
        ranges.append((low, high))
    return ranges


def _narrow_list(request: ListRequest, prefixes: tuple[bytes, ...]) -> Permit:
    """Limit a page to the first permitted range that has keys after the request's cursor."""
    after = request.after
    ranges = [
        (low, high)
        for low, high in _permitted_ranges(prefixes, request.start, request.end)
        if after is None or high is None or after < high
    ]
    start, end = ranges[0] if ranges else _NO_KEYS
    narrowed = replace(request, start=start, end=end)
    return Permit(narrowed, partial(_continue_after, end) if len(ranges) > 1 else None)


def _continue_after(end: bytes | None, page: ClientResponse) -> ClientResponse:
    """Give the last page of a range a cursor that leads to the next range.

    The cursor is the range's end, which derives from a grant and so reveals no stored key. It skips
    no permitted key, because there is a gap between any two ranges.
    """
    assert isinstance(page, ListResponse)
    return replace(page, next=end) if page.next is None else page


def _narrow_count(request: CountRequest, prefixes: tuple[bytes, ...], layout: Layout) -> Permit:
    """Limit a count to the permitted keys.

    Replicas can count only one range. If there are several, the response reports all shard groups
    as not counted, and the caller counts them by listing (`node/request/count_progress.py`).
    """
    ranges = _permitted_ranges(prefixes, request.start, request.end)
    start, end = ranges[0] if len(ranges) == 1 else _NO_KEYS
    narrowed = replace(request, start=start, end=end)
    if len(ranges) <= 1:
        return Permit(narrowed)
    keyspace = layout.keyspace(request.keyspace)
    groups = limits.topology.GROUPS_MAX if keyspace is None else len(keyspace.placement)
    uncounted = list(range(max(request.first_group, 0), groups))
    return Permit(narrowed, lambda response: CountResponse(response.entries, 0, uncounted, None))
