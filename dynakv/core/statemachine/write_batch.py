"""The storage operation that persists Raft state and applies committed commands.

`RaftWrite` is one of the operations of `core/store/operations.py`. It is pure, so it behaves the
same on SQLite and on the simulated disk. It combines all groups that had work in one iteration of
the node's event loop. One transaction thus contains their votes, their log entries, the effects of
their committed commands, and their applied indexes.

A command of a few bytes can read or write megabytes, so each transaction has a byte budget and
stops applying commands when that is used up. The caller must then submit the rest
(`remaining_write`). Until the rest is written, the stored applied index does not advance, and
`GroupState.commands_ahead` counts the commands that are already applied. After a crash, those
commands are skipped instead of being applied twice. A write also stops after a command with a
`check_id`, so that the caller can start to hash the rows at exactly that point.
"""

from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.log import payload_bytes
from dynakv.core.raft.messages import Entry
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.statemachine import apply, sessions
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    data_keyspace,
    entry_to_row,
    log_keyspace,
    log_row_keys,
    number_key,
    row_value,
    session_keyspace,
    session_to_row,
    state_keyspace,
    state_to_row,
)

_Rows = dict[bytes, Record | None]  # rows of one group by key; None means that the row is absent


class GroupWrite(Struct, frozen=True, gc=False):
    """The state, log entries and committed commands that one Raft group writes.

    `state` is the group's state after the write, except that `state.time` does not yet include the
    commands. The log rows in `removed`, which were compacted or truncated, are deleted before
    `entries` are written.
    """

    keyspace: int
    group: int
    state: GroupState
    entries: tuple[Entry, ...] = ()
    removed: tuple[tuple[int, int], ...] = ()  # inclusive ranges of log indexes
    commands: tuple[RaftCommand, ...] = ()  # from the entries up to `state.applied`, in order
    # Also return the old contents of the changed rows. A snapshot that is being sent needs them.
    return_old_rows: bool = False
    # True if the write only applies entries that are already durable. It then needs no sync of its
    # own. A crash may lose it until a later write is synced, but never keeps it while losing an
    # earlier write.
    can_defer_sync: bool = False
    # The state before the first command. It is required if the commands may exceed the byte budget.
    state_before: GroupState | None = None


class GroupWriteResult(Struct, frozen=True, gc=False):
    """The result of a `GroupWrite`."""

    state: GroupState
    # One item per applied command. If there are fewer items than commands, see `remaining_write`.
    results: list[tuple[OperationResult, ...]]
    rows: _Rows  # the changed rows, after the commands
    # With `return_old_rows`, the old contents of the changed data rows and session rows.
    # `rows_before` is None if they are larger than an outgoing snapshot may keep in memory.
    rows_before: _Rows | None = {}
    sessions_before: _Rows = {}


class RaftWrite(Struct, frozen=True, gc=False):
    """A storage operation with the writes of several Raft groups, at most one per group."""

    writes: list[GroupWrite]


class RaftWriteResult(Struct, frozen=True, gc=False):
    """The result of a `RaftWrite`, with one item per group in the same order."""

    groups: list[GroupWriteResult]


def remaining_write(write: GroupWrite, result: GroupWriteResult) -> GroupWrite | None:
    """Return the part of a write that did not fit in its transaction, or None if it is complete."""
    applied_count = len(result.results)
    if applied_count == len(write.commands):
        return None
    return replace(
        write,
        state=result.state,
        entries=(),
        removed=(),
        commands=write.commands[applied_count:],
        state_before=_partially_applied_state(write, result.state.time, applied_count),
    )


def _partially_applied_state(write: GroupWrite, time: int, applied_count: int) -> GroupState:
    """Return the state to store when only the first `applied_count` commands have been applied."""
    before = write.state_before
    assert before is not None
    return replace(before, time=time, commands_ahead=before.commands_ahead + applied_count)


def raft_read_set(operation: RaftWrite) -> Iterator[RowKey]:
    """Yield the keys of the data and session rows that the commands need to read."""
    for write in operation.writes:
        if not write.commands:
            continue
        generation = write.state.generation
        data = data_keyspace(write.keyspace, generation)
        sessions = session_keyspace(write.keyspace, generation)
        for command in write.commands:
            if command.client:
                yield sessions, write.group, number_key(command.client)
            if write.return_old_rows or apply.reads_rows(command):
                for key_operation in command.operations:
                    yield data, write.group, key_operation.key


def raft_apply(
    operation: RaftWrite,
    rows: Mapping[RowKey, Row],
    writes: dict[RowKey, Record | None],
    budget_bytes: int,
) -> tuple[RaftWriteResult, int]:
    """Compute the rows that several Raft groups write in one storage transaction.

    Commands are applied only until the values that they read and write exceed `budget_bytes`.

    Groups with fewer commands go first, so that a large write does not delay them.

    Args:
        operation: The writes of the groups.
        rows: The stored rows for the keys of `raft_read_set`.
        writes: The rows that this transaction has changed so far. New changes are added to it.
        budget_bytes: The total size of the values that the commands may read and write.

    Returns:
        The results and the remaining budget, which can be negative.
    """
    groups: dict[int, GroupWriteResult] = {}
    numbered = enumerate(operation.writes)
    for position, write in sorted(numbered, key=lambda pair: len(pair[1].commands)):
        run = _CommandRunner(write, rows, writes, budget_bytes)
        run.apply_commands(write)
        groups[position] = _write_group(write, run, writes)
        budget_bytes = run.budget_bytes
    return RaftWriteResult([groups[position] for position in range(len(groups))]), budget_bytes


def raft_row_count(operation: RaftWrite) -> int:
    """Return an upper bound on the number of rows that the operation writes."""
    rows = 0
    for write in operation.writes:
        rows += 1 + len(write.entries)
        for first, last in write.removed:
            rows += last - first + 1
        for command in write.commands:
            rows += 1 + len(command.operations)
    return rows


def raft_size_bytes(operation: RaftWrite) -> int:
    """Estimate the size of the operation: its entries' payloads, plus 64 bytes per command.

    The payload of a command is not counted here, because it was counted as a log entry.
    """
    return sum(
        [payload_bytes(write.entries) + 64 * len(write.commands) for write in operation.writes]
    )


def _write_group(
    write: GroupWrite, run: "_CommandRunner", writes: dict[RowKey, Record | None]
) -> GroupWriteResult:
    keyspace, group, state = write.keyspace, write.group, write.state
    if write.commands:
        state = replace(state, time=run.time)
    old_rows = run.old_rows() if write.return_old_rows else ({}, {})
    result = GroupWriteResult(state, run.results, run.changed, *old_rows)
    writes.update(run.rows_to_write())
    for first, last in write.removed:
        writes.update(dict.fromkeys(log_row_keys(keyspace, group, first, last)))
    log_keyspace_id = log_keyspace(keyspace)
    for entry in write.entries:
        writes[log_keyspace_id, group, number_key(entry.index)] = entry_to_row(entry)
    if len(run.results) < len(write.commands):
        state = _partially_applied_state(write, run.time, len(run.results))
    writes[state_keyspace(keyspace), group, STATE_KEY] = state_to_row(state)
    return result


class _CommandRunner:
    """Applies the commands of one group in order. Each command sees the writes of earlier ones."""

    __slots__ = (
        "_changed_sessions",
        "_data_keyspace",
        "_group",
        "_rows",
        "_session_cache",
        "_session_keyspace",
        "_writes",
        "budget_bytes",
        "changed",
        "results",
        "time",
    )

    def __init__(
        self,
        write: GroupWrite,
        rows: Mapping[RowKey, Row],
        writes: Mapping[RowKey, Record | None],
        budget_bytes: int,
    ) -> None:
        """Prepare to apply a Raft group's commands.

        A row is looked up first in `writes`, the changes of the current transaction, and then in
        the stored `rows`.
        """
        self._data_keyspace = data_keyspace(write.keyspace, write.state.generation)
        self._session_keyspace = session_keyspace(write.keyspace, write.state.generation)
        self._group = write.group
        self._rows = rows
        self._writes = writes
        self._session_cache: dict[int, sessions.ClientSession | None] = {}  # by client
        # The modified sessions, by client.
        self._changed_sessions: dict[int, sessions.ClientSession] = {}
        self.budget_bytes = budget_bytes  # for the values that are read and written
        self.time = write.state.time
        self.results: list[tuple[OperationResult, ...]] = []
        self.changed: dict[bytes, Record | None] = {}

    def apply_commands(self, write: GroupWrite) -> None:
        """Apply commands until the transaction's byte limit is reached."""
        for command in write.commands:
            if self.budget_bytes <= 0:
                return
            if write.return_old_rows and not apply.reads_rows(command):
                for key in dict.fromkeys(operation.key for operation in command.operations):
                    # The old row is returned even for a blind write, so charge it to the budget.
                    self.get(key)
            client = command.client
            session = self._session(client) if client else None
            outcome = apply.apply(command, self.time, self, session)
            self.time = outcome.time
            self.results.append(outcome.results)
            self.changed.update(outcome.writes)
            for row in outcome.writes.values():
                if row is not None:
                    self.budget_bytes -= len(row.value or b"")
            if outcome.session is not None:
                self._session_cache[client] = self._changed_sessions[client] = outcome.session
            if command.check_id:
                return

    def get(self, key: bytes) -> Record | None:
        """Return a key's current record, and count it towards the transaction's byte limit."""
        row = self.changed[key] if key in self.changed else self._read_row(self._data_keyspace, key)
        if row is not None and row.value is not None:
            self.budget_bytes -= len(row.value)
        return row

    def _session(self, client: int) -> sessions.ClientSession | None:
        if client not in self._session_cache:
            raw = row_value(self._read_row(self._session_keyspace, number_key(client)))
            self._session_cache[client] = None if raw is None else sessions.decode_session(raw)
            self.budget_bytes -= len(raw or b"")
        return self._session_cache[client]

    def _read_row(self, keyspace: int, key: bytes) -> Record | None:
        row_key = (keyspace, self._group, key)
        return self._writes[row_key] if row_key in self._writes else self._rows.get(row_key)

    def old_rows(self) -> tuple[_Rows | None, _Rows]:
        """Return the previous contents of the changed data rows and client session rows.

        A Raft snapshot that is being sent needs them. The data rows are None if they are too large
        to keep.
        """
        if self.budget_bytes < -limits.raft.SNAPSHOT_SHADOW_BYTES_MAX:
            return None, {}
        clients = map(number_key, self._changed_sessions)
        return (
            {key: self._read_row(self._data_keyspace, key) for key in self.changed},
            {key: self._read_row(self._session_keyspace, key) for key in clients},
        )

    def rows_to_write(self) -> Iterator[tuple[RowKey, Record | None]]:
        """Yield the data rows and session rows to write."""
        for key, record in self.changed.items():
            yield (self._data_keyspace, self._group, key), record
        for client, session in self._changed_sessions.items():
            row = session_to_row(client, sessions.encode_session(session))
            yield (self._session_keyspace, self._group, row.key), row
