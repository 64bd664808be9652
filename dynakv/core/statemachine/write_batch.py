"""What one turn of the Raft groups makes durable, and what applying committed commands answers.

A part of `core/store/operations.py`: pure, the same on SQLite and on the simulator's disk. All busy
groups of a turn are one operation, so one transaction holds their votes, their log entries, what
their committed commands do to the records, and how far each group is applied, in that order.

A command weighs a few bytes, and what it finds or leaves may weigh megabytes: so a transaction runs
commands until that weighs too much. A group that is not through has to be asked for the rest
(`rest_of`). Until then its state says that no entry more is applied, and how many commands behind
that are done all the same (`GroupState.ahead`), so that a crash in between repeats none.
"""

from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.log import payload_bytes
from dynakv.core.raft.messages import Entry
from dynakv.core.record import Corrupt, Record, Row, RowKey
from dynakv.core.statemachine import apply, sessions
from dynakv.core.statemachine.commands import Command, Result
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    data_keyspace,
    entry_row,
    log_keyspace,
    log_rows,
    number_key,
    session_keyspace,
    session_row,
    state_keyspace,
    state_row,
    value_of,
)

_Rows = dict[bytes, Record | None]  # of one group; None: there is none


class GroupWrite(Struct, frozen=True, gc=False):
    """What one group makes durable.

    `state` is as it shall be, but for `time`, which the commands move. Log rows of
    [remove_first, remove_last] go (compacted, or cut off); `entries` are written afterwards.
    """

    keyspace: int
    group: int
    state: GroupState
    entries: tuple[Entry, ...] = ()
    removed: tuple[tuple[int, int], ...] = ()  # ranges of indexes, first and last
    commands: tuple[Command, ...] = ()  # of the entries up to `state.applied`, in order
    shows_before: bool = False  # a snapshot is being read: what was there is asked for as well
    # It only applies what the durable log holds: it may be lost again until something durable
    # follows, and never without what came before it.
    may_wait: bool = False
    # What `state` is before the first command; there must be one where any are large.
    unapplied: GroupState | None = None


class GroupWritten(Struct, frozen=True, gc=False):
    """What it came to. `damaged`: a row fails its checksum, and nothing at all was written."""

    state: GroupState
    results: list[tuple[Result, ...]]  # parallel to the commands; fewer: the rest is to be asked
    rows: _Rows  # of the group's keys, as the commands left them
    damaged: bytes | None = None  # the key
    # Where it was asked for: what lay under the keys of `rows`, and under those of sessions.
    # None: more than an offer of a snapshot may hold.
    rows_before: _Rows | None = {}
    sessions_before: _Rows = {}


class RaftWrite(Struct, frozen=True, gc=False):
    """The writes of several groups, each group once."""

    writes: list[GroupWrite]


class RaftWritten(Struct, frozen=True, gc=False):
    """Parallel to the writes."""

    groups: list[GroupWritten]


def rest_of(write: GroupWrite, outcome: GroupWritten) -> GroupWrite | None:
    """Return what one transaction left of a write; None: nothing."""
    done = len(outcome.results)
    if done == len(write.commands):
        return None
    return replace(
        write,
        state=outcome.state,
        entries=(),
        removed=(),
        commands=write.commands[done:],
        unapplied=_ahead(write, outcome.state.time, done),
    )


def _ahead(write: GroupWrite, time: int, done: int) -> GroupState:
    """Return the state of a group of whose commands so many are done, and some are left."""
    before = write.unapplied
    assert before is not None
    return replace(before, time=time, ahead=before.ahead + done)


def raft_read_set(operation: RaftWrite) -> Iterator[RowKey]:
    """Return the rows that the commands need."""
    for write in operation.writes:
        if not write.commands:
            continue
        generation = write.state.generation
        data = data_keyspace(write.keyspace, generation)
        sessions = session_keyspace(write.keyspace, generation)
        for command in write.commands:
            if command.client:
                yield sessions, write.group, number_key(command.client)
            if write.shows_before or apply.reads_rows(command):
                for one in command.operations:
                    yield data, write.group, one.key


def raft_apply(
    operation: RaftWrite, rows: Mapping[RowKey, Row], writes: dict[RowKey, Record | None], room: int
) -> tuple[RaftWritten, int]:
    """Do the writes of all groups, as far as there is room for what their commands find and leave.

    `room`: for so many bytes; also returned, as it is then. Whoever has little to do goes first.
    """
    groups: dict[int, GroupWritten] = {}
    numbered = enumerate(operation.writes)
    for place, write in sorted(numbered, key=lambda one: len(one[1].commands)):
        run = _Run(write, rows, writes, room)
        run.go(write)
        groups[place] = _write_group(write, run, writes)
        room = run.room
    return RaftWritten([groups[place] for place in range(len(groups))]), room


def raft_rows(operation: RaftWrite) -> int:
    """Return how many rows an operation may write."""
    rows = 0
    for write in operation.writes:
        rows += 1 + len(write.entries)
        for first, last in write.removed:
            rows += last - first + 1
        for command in write.commands:
            rows += 1 + len(command.operations)
    return rows


def raft_bytes(operation: RaftWrite) -> int:
    """Return the bytes of entries; what is applied was an entry before, and counts the same."""
    return sum([payload_bytes(one.entries) + 64 * len(one.commands) for one in operation.writes])


def _write_group(
    write: GroupWrite, run: "_Run", writes: dict[RowKey, Record | None]
) -> GroupWritten:
    if run.damaged is not None:
        return GroupWritten(write.state, [], {}, run.damaged)
    keyspace, group, state = write.keyspace, write.group, write.state
    if write.commands:
        state = replace(state, time=run.time)
    before = run.before() if write.shows_before else ({}, {})
    outcome = GroupWritten(state, run.results, run.changed, None, *before)
    writes.update(run.rows())
    for first, last in write.removed:
        writes.update(dict.fromkeys(log_rows(keyspace, group, first, last)))
    hidden = log_keyspace(keyspace)
    for entry in write.entries:
        writes[hidden, group, number_key(entry.index)] = entry_row(entry)
    if len(run.results) < len(write.commands):
        state = _ahead(write, run.time, len(run.results))
    writes[state_keyspace(keyspace), group, STATE_KEY] = state_row(state)
    return outcome


class _Run:
    """The commands of a group, one after the other, each on what those before it left behind."""

    __slots__ = (
        "_data",
        "_group",
        "_hidden",
        "_known",
        "_rows",
        "_sessions",
        "_writes",
        "changed",
        "damaged",
        "results",
        "room",
        "time",
    )

    def __init__(
        self,
        write: GroupWrite,
        rows: Mapping[RowKey, Row],
        writes: Mapping[RowKey, Record | None],
        room: int,
    ) -> None:
        """Begin on what `writes` of the same transaction, and else `rows`, say."""
        self._data = data_keyspace(write.keyspace, write.state.generation)
        self._hidden = session_keyspace(write.keyspace, write.state.generation)
        self._group = write.group
        self._rows = rows
        self._writes = writes
        self._known: dict[int, sessions.Session | None] = {}  # by client
        self._sessions: dict[int, sessions.Session] = {}  # those that changed
        self.room = room  # for what is found and left
        self.time = write.state.time
        self.results: list[tuple[Result, ...]] = []
        self.changed: dict[bytes, Record | None] = {}
        self.damaged: bytes | None = None  # the key of such a row: nothing of all this counts

    def go(self, write: GroupWrite) -> None:
        """Run commands as long as there is room."""
        for command in write.commands:
            if self.room <= 0:
                return
            if write.shows_before and not apply.reads_rows(command):
                for key in dict.fromkeys(one.key for one in command.operations):
                    self.get(key)  # it is shown all the same: it takes room, and must be whole
            client = command.client
            session = self._session(client) if client else None
            done = apply.apply(command, self.time, self, session)
            if self.damaged is not None:
                return
            self.time = done.time
            self.results.append(done.results)
            self.changed.update(done.writes)
            for row in done.writes.values():
                if row is not None:
                    self.room -= len(row.value or b"")
            if done.session is not None:
                self._known[client] = self._sessions[client] = done.session

    def get(self, key: bytes) -> Record | None:
        """Return the record that a command finds (`state_machine.Rows`)."""
        row = self.changed[key] if key in self.changed else self._find(self._data, key)
        if row is not None and row.value is not None:
            self.room -= len(row.value)
        return row

    def _session(self, client: int) -> sessions.Session | None:
        if client not in self._known:
            raw = value_of(self._find(self._hidden, number_key(client)))
            self._known[client] = None if raw is None else sessions.session_of(raw)
            self.room -= len(raw or b"")
        return self._known[client]

    def _find(self, place: int, key: bytes) -> Record | None:
        where = (place, self._group, key)
        row: Row = self._writes[where] if where in self._writes else self._rows.get(where)
        if isinstance(row, Corrupt):
            self.damaged = key
            return None
        return row

    def before(self) -> tuple[_Rows | None, _Rows]:
        """Return what lay under the keys of changed records and sessions; None: too much."""
        if self.room < -limits.RAFT_SHADOW_BYTES_MAX:
            return None, {}
        clients = map(number_key, self._sessions)
        return (
            {key: self._find(self._data, key) for key in self.changed},
            {key: self._find(self._hidden, key) for key in clients},
        )

    def rows(self) -> Iterator[tuple[RowKey, Record | None]]:
        """Return the rows to write."""
        for key, record in self.changed.items():
            yield (self._data, self._group, key), record
        for client, session in self._sessions.items():
            row = session_row(client, sessions.session_bytes(session))
            yield (self._hidden, self._group, row.key), row
