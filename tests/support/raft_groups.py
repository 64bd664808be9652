"""Fake Raft keyspaces for tests of the APIs and clients, with a real state machine but no Raft.

Each shard group applies commands immediately with `core/statemachine/apply.py`, so the tests see
the real semantics of commands and request IDs.
"""

from collections.abc import Sequence
from typing import Any

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, is_live
from dynakv.core.statemachine.apply import apply
from dynakv.core.statemachine.commands import KEEP_EXPIRY as KEEP
from dynakv.core.statemachine.commands import (
    Applied,
    Delete,
    Operation,
    OperationResult,
    RaftCommand,
)
from dynakv.core.statemachine.commands import Expire as ExpireOperation
from dynakv.core.statemachine.commands import Put as PutOperation
from dynakv.core.statemachine.sessions import ClientSession
from dynakv.core.topology.layout import (
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    first_layout,
    group_shift,
    token_of,
)
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    CountRequest,
    CountResponse,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)

WRITER = 11
WALL_MS = 1_700_000_000_000


def raft_layout(
    *names: str, hash_tags: bool = True, groups: int = 4, default_ttl_ms: int = 0
) -> Layout:
    """Return a three-node layout with the named Raft keyspaces and a leaderless `default`.

    If `default` is one of the names, it is a Raft keyspace too.
    """
    members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2, 3)]
    default = KeyspaceSettings("default", groups=groups)
    rafts = [
        KeyspaceSettings(
            name,
            mode=Mode.RAFT,
            groups=groups,
            hash_tags=hash_tags,
            default_ttl_ms=default_ttl_ms,
        )
        for name in names
    ]
    return first_layout(members, [default, *rafts])


class RaftGroups:
    """The state machines of all shard groups in a layout's Raft keyspaces."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.now_ms = WALL_MS
        self.leader = "n2"
        self.rows: dict[tuple[str, bytes], Record] = {}
        self.commands: list[RaftCommand] = []
        self._times: dict[tuple[str, int], int] = {}
        self._sessions: dict[tuple[str, int, int], ClientSession] = {}

    def group(self, keyspace: str, key: bytes) -> int:
        """Return the shard group of a key."""
        found = self.layout.keyspace(keyspace)
        assert found is not None
        settings = found.settings
        return token_of(key, hash_tags=settings.hash_tags) >> group_shift(settings.groups)

    def is_raft(self, keyspace: str) -> bool:
        found = self.layout.keyspace(keyspace)
        return found is not None and found.settings.mode is Mode.RAFT

    def answer(self, message: ClientRequest) -> list[ClientResponse]:
        """Return the responses to a client request. A request for a leaderless keyspace fails."""
        assert isinstance(message, DataRequest)
        entries = list(range(entry_count(message)))
        if not self.is_raft(message.keyspace):
            reason = f"keyspace {message.keyspace} is leaderless"
            return [ErrorResponse(entries, Failure(ErrorKind.PRECONDITION, reason))]
        if (refused := _unsupported_option(message)) is not None:
            return [ErrorResponse(entries, Failure(ErrorKind.PRECONDITION, refused))]
        match message:
            case GetRequest():
                found = [self.find(message.keyspace, key) for key in message.keys]
                return [GetResponse(entries, found, self.leader)]
            case PutRequest():
                return [self._put(message, entries)]
            case ExpireRequest():
                done = [self._run(message.keyspace, (_expire(message, i),)) for i in entries]
                results = [result for (result,) in done]
                return [
                    ExpireResponse(
                        entries,
                        [_single_applied(result).previous is not None for result in results],
                    )
                ]
            case ListRequest():
                return [self._list(message)]
            case CountRequest():  # Leave all groups to be listed, as after a timeout.
                keyspace = self.layout.keyspace(message.keyspace)
                assert keyspace is not None
                return [CountResponse(entries, 0, list(range(keyspace.settings.groups)), None)]
            case ExecuteRequest():
                return [self._execute(message, i) for i in entries]
            case _:
                raise AssertionError(message)

    def find(self, keyspace: str, key: bytes) -> Record | None:
        record = self.rows.get((keyspace, key))
        return record if is_live(record, self.now_ms) else None

    def _put(self, put: PutRequest, entries: list[int]) -> PutResponse:
        results = [_single_applied(*self._run(put.keyspace, (_put(put, i),))) for i in entries]
        times, writers = [result.time for result in results], [result.writer for result in results]
        previous = [result.previous for result in results] if put.previous else None
        return PutResponse(entries, times, writers, previous)

    def _list(self, message: ListRequest) -> ListResponse:
        rows = [
            self.rows[row_key]
            for row_key in sorted(self.rows)
            if row_key[0] == message.keyspace and self.find(*row_key) is not None
        ]
        return ListResponse([0], rows, None)

    def _execute(self, message: ExecuteRequest, i: int) -> ClientResponse:
        batch = message.batches[i]
        groups = {self.group(message.keyspace, operation.key) for operation in batch}
        if len(groups) > 1:
            return ErrorResponse(
                [i], Failure(ErrorKind.INVALID, "a batch spans shard groups"), self.leader
            )
        columns = (message.clients, message.sequences, message.settled_below, message.issued_ms)
        ids = [0 if column is None else column[i] for column in columns]
        results = self._run(message.keyspace, batch, *ids, message.previous)
        return ExecuteResponse([i], [results], self.leader)

    def _run(
        self, keyspace: str, operations: tuple[Operation, ...], *ids: Any
    ) -> tuple[OperationResult, ...]:
        group = self.group(keyspace, operations[0].key)
        command = RaftCommand(make_timestamp(self.now_ms), WRITER, operations, *ids)
        self.commands.append(command)
        rows = {
            key: row for (row_keyspace, key), row in self.rows.items() if row_keyspace == keyspace
        }
        session = self._sessions.get((keyspace, group, command.client))
        outcome = apply(command, self._times.get((keyspace, group), 0), rows, session)
        self._times[keyspace, group] = outcome.time
        for key, row in outcome.writes.items():
            if row is None:
                self.rows.pop((keyspace, key), None)
            else:
                self.rows[keyspace, key] = row
        if outcome.session is not None:
            self._sessions[keyspace, group, command.client] = outcome.session
        return outcome.results


def entry_count(message: ClientRequest) -> int:
    match message:
        case ListRequest() | CountRequest():
            return 1
        case ExecuteRequest():
            return len(message.batches)
        case _:
            assert isinstance(message, PutRequest | GetRequest | ExpireRequest)
            return len(message.keys)


def _unsupported_option(message: ClientRequest) -> str | None:
    if isinstance(message, PutRequest | GetRequest | ExpireRequest) and message.level is not None:
        return "level cannot be chosen"
    if isinstance(message, PutRequest) and message.times is not None:
        return "stamp cannot be chosen"
    return None


def _put(put: PutRequest, i: int) -> Operation:
    key, value = put.keys[i], put.values[i]
    if value is None:
        return Delete(key)
    ttl_ms = put.ttls_ms[i] if put.ttls_ms else 0
    expires_ms = put.expiries_ms[i] if put.expiries_ms else 0
    return PutOperation(key, value, ttl_ms, KEEP if expires_ms == KEEP_EXPIRY else expires_ms)


def _expire(expire: ExpireRequest, i: int) -> Operation:
    ttl_ms = expire.ttls_ms[i] if expire.ttls_ms else 0
    return ExpireOperation(
        expire.keys[i], ttl_ms, expire.expiries_ms[i] if expire.expiries_ms else 0
    )


def _single_applied(*results: OperationResult) -> Applied:
    (result,) = results
    assert isinstance(result, Applied)
    return result


def keys_in_groups(groups: RaftGroups, keyspace: str, count: int) -> Sequence[bytes]:
    """Return `count` keys that all belong to different shard groups."""
    found: dict[int, bytes] = {}
    for i in range(1_000):
        key = b"key%d" % i
        found.setdefault(groups.group(keyspace, key), key)
        if len(found) == count:
            break
    return list(found.values())
