"""Read and write the tables that hold a node's own state, with a checksum on every row.

    identity         One row: the node that owns the directory, and its initial layout.
    node_state       One row: the commit up to which the database is complete, the HLC upper bound,
                     and the total number of rows written.
    commit_log       One row: 1 from a node's start until its clean shutdown. During that time the
                     database must not be opened without its commit log.
    metadata         The metadata entries (`core/store/metadata.py`), such as GC watermarks.
    metadata_total   One row: the XOR of the checksums of all metadata entries. It shows that an
                     entry is missing or outdated, which the entry's own checksum cannot show.

No other module accesses these tables. A checksum covers the table's name and all columns, and is
computed before the values reach SQLite. It therefore also detects damage that happened before a
page was authenticated. Every read verifies the checksum and the invariants of the value, and raises
CorruptionError if either fails. All functions also pass on the errors of SQLite.

No invariant refers to the wall clock, because a clock that was set back is not corruption.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import apsw
from msgspec import DecodeError, Struct, msgpack
from xxhash import xxh3_64_intdigest

from dynakv.core.gc_watermark import GCState
from dynakv.core.hlc import COUNTER_BITS
from dynakv.core.store import merkle, metadata
from dynakv.core.topology.layout import NodeId
from dynakv.core.topology.validation import decode_verified
from dynakv.errors import CorruptionError

_ONE_ROW: Final = "id INTEGER PRIMARY KEY CHECK (id = 1)"
_CHECKSUM: Final = "checksum INTEGER NOT NULL"
TABLES: Final = {
    "identity": f"""
        CREATE TABLE identity (
            {_ONE_ROW},
            node_id TEXT NOT NULL,
            incarnation INTEGER NOT NULL,
            starts INTEGER NOT NULL,
            layout BLOB NOT NULL,
            {_CHECKSUM}
        )""",
    "node_state": f"""
        CREATE TABLE node_state (
            {_ONE_ROW},
            commit_sequence INTEGER NOT NULL,
            hlc_upper_bound_ms INTEGER NOT NULL,
            rows_written INTEGER NOT NULL,
            {_CHECKSUM}
        )""",
    "commit_log": f"CREATE TABLE commit_log ({_ONE_ROW}, in_use INTEGER NOT NULL, {_CHECKSUM})",
    "metadata": (
        f"CREATE TABLE metadata (key TEXT PRIMARY KEY, value BLOB NOT NULL, {_CHECKSUM}) "
        "WITHOUT ROWID"
    ),
    "metadata_total": (
        f"CREATE TABLE metadata_total ({_ONE_ROW}, total INTEGER NOT NULL, {_CHECKSUM})"
    ),
}
_UINT64_END: Final = 1 << 64
_CLOCK_BOUND_MS_END: Final = _UINT64_END >> COUNTER_BITS  # later times do not fit in a timestamp
_Value = int | str | bytes


class Identity(Struct, frozen=True):
    """The owner of a data directory."""

    node_id: str
    incarnation: int  # the random ID of the data directory, an unsigned 64-bit number other than 0
    starts: int  # the number of times that the node has started
    layout: bytes  # encoded; the metadata entry `LAYOUT` takes precedence if it exists

    def current_layout(self, entries: Mapping[str, bytes]) -> bytes:
        """Return the newest encoded layout of a directory that has these metadata entries."""
        return entries.get(metadata.LAYOUT, self.layout)


class NodeState(Struct, frozen=True):
    """The counters of the last commit that the database contains completely."""

    commit_sequence: int = 0
    hlc_upper_bound_ms: int = 0  # a Unix time
    rows_written: int = 0  # the total since the directory was created


def initialize(connection: apsw.Connection, identity: Identity) -> None:
    """Fill the newly created `TABLES` of a database, in the caller's transaction."""
    write_identity(connection, identity)
    write_node_state(connection, NodeState())
    set_log_in_use(connection, in_use=False)
    _write_row(connection, "metadata_total", 0)


def read_identity(connection: apsw.Connection) -> Identity:
    """Return the verified identity of the node. Raises CorruptionError."""
    node_id, incarnation, starts, layout = _read_row(connection, "identity")
    if not node_id or not incarnation or starts < 0:
        raise _corrupt(connection, f"its identity {node_id!r}, {incarnation}, {starts} is invalid")
    try:
        decode_verified(layout)
    except DecodeError as error:
        raise _corrupt(connection, f"its layout is invalid: {error}") from error
    return Identity(node_id, incarnation % _UINT64_END, starts, layout)


def write_identity(connection: apsw.Connection, identity: Identity) -> None:
    """Replace the identity of the node."""
    incarnation = _signed(identity.incarnation)
    _write_row(
        connection, "identity", identity.node_id, incarnation, identity.starts, identity.layout
    )


def read_node_state(connection: apsw.Connection) -> NodeState:
    """Return the verified counters of the last flushed commit. Raises CorruptionError."""
    values = _read_row(connection, "node_state")
    state = NodeState(*values)
    if min(values) < 0 or state.hlc_upper_bound_ms >= _CLOCK_BOUND_MS_END:
        raise _corrupt(connection, f"a value of {state} is out of range")
    return state


def write_node_state(connection: apsw.Connection, state: NodeState) -> None:
    """Replace the counters of the last flushed commit."""
    _write_row(
        connection,
        "node_state",
        state.commit_sequence,
        state.hlc_upper_bound_ms,
        state.rows_written,
    )


def is_log_in_use(connection: apsw.Connection) -> bool:
    """Return True if the database is incomplete without its commit log. Raises CorruptionError."""
    return bool(_read_row(connection, "commit_log")[0])


def set_log_in_use(connection: apsw.Connection, *, in_use: bool) -> None:
    """Record whether the database is incomplete without its commit log.

    That is so from a node's start until its clean shutdown.
    """
    _write_row(connection, "commit_log", int(in_use))


def read_metadata(connection: apsw.Connection) -> dict[str, bytes]:
    """Return all metadata entries. Raises CorruptionError if any is damaged or missing."""
    entries, damage = read_intact_metadata(connection)
    if damage is not None:
        raise damage
    return entries


def read_intact_metadata(
    connection: apsw.Connection,
) -> tuple[dict[str, bytes], CorruptionError | None]:
    """Return the metadata entries that pass verification, for salvage.

    The second result is None if the entries are complete, and otherwise the first damage found.
    """
    entries: dict[str, bytes] = {}
    damage, total = None, 0
    # The key is read as a blob, because a damaged key may not be valid UTF-8.
    query = "SELECT CAST(key AS BLOB), value, checksum FROM metadata"
    for raw_key, value, checksum in connection.execute(query):
        key = raw_key.decode(errors="replace")
        defect = "it fails its checksum"
        if checksum == _checksum("metadata", key, value):
            total ^= checksum
            defect = _find_entry_defect(key, value)
        if not defect:
            entries[key] = value
        elif damage is None:
            damage = _corrupt(connection, f"its metadata entry {key!r} is invalid: {defect}")
    try:
        if damage is None and total != _read_row(connection, "metadata_total")[0]:
            damage = _corrupt(connection, "a metadata entry is missing or outdated")
    except CorruptionError as error:
        damage = error
    return entries, damage


def write_metadata(connection: apsw.Connection, changes: Mapping[str, bytes | None]) -> None:
    """Store metadata entries in the caller's transaction. A value of None deletes the entry."""
    if not changes:
        return
    execute = connection.execute
    (total,) = _read_row(connection, "metadata_total")
    for key, value in changes.items():
        total ^= execute("SELECT checksum FROM metadata WHERE key = ?", (key,)).get or 0
        if value is None:
            execute("DELETE FROM metadata WHERE key = ?", (key,))
        else:
            checksum = _checksum("metadata", key, value)
            execute("INSERT OR REPLACE INTO metadata VALUES (?, ?, ?)", (key, value, checksum))
            total ^= checksum
    _write_row(connection, "metadata_total", total)


# --- Rows and checksums ----------------------------------------------------------------------


def _read_row(connection: apsw.Connection, table: str) -> list[Any]:
    """Return the verified columns of a table that has one row, without its ID and checksum."""
    try:
        row = connection.execute(f"SELECT * FROM {table} WHERE id = 1").get  # noqa: S608
    except UnicodeDecodeError as error:
        raise _corrupt(connection, f"its table {table} contains invalid text") from error
    if row is None:
        raise _corrupt(connection, f"its table {table} is empty")
    _, *values, checksum = row
    if checksum != _checksum(table, *values):
        raise _corrupt(connection, f"its table {table} fails its checksum")
    return list(values)


def _write_row(connection: apsw.Connection, table: str, *values: _Value) -> None:
    statement = f"INSERT OR REPLACE INTO {table} VALUES (1{', ?' * len(values)}, ?)"  # noqa: S608
    connection.execute(statement, (*values, _checksum(table, *values)))


def _checksum(table: str, *values: _Value) -> int:
    return _signed(xxh3_64_intdigest(msgpack.encode((table, *values))))


def _signed(number: int) -> int:
    return number - _UINT64_END if number >= _UINT64_END // 2 else number


def _corrupt(connection: apsw.Connection, reason: str) -> CorruptionError:
    return CorruptionError(f"database {connection.filename} is corrupt: {reason}")


# --- Invariants of the metadata entries ------------------------------------------------------


def _find_entry_defect(key: str, value: bytes) -> str:
    """Describe an invariant that a metadata entry breaks, or return an empty string."""
    kind = key.partition("/")[0]
    try:
        if kind in _GROUP_KINDS:
            list(metadata.group_entries({key: value}, kind))
        if kind in _CHECKS:
            _CHECKS[kind](value)
    except (DecodeError, ValueError) as error:
        return str(error)
    return ""


def _check_gc_state(value: bytes) -> None:
    state = msgpack.decode(value, type=GCState)
    if not 0 <= state.purged <= state.watermark <= state.fence:
        raise ValueError(f"the timestamps of {state} are out of order")


def _check_merkle_checkpoint(value: bytes) -> None:
    packed, _ = msgpack.decode(value, type=tuple[bytes, int])
    if len(packed) not in (0, 8 * merkle.LEAVES):
        raise ValueError(f"its leaves have {len(packed)} bytes, not {8 * merkle.LEAVES}")


def _check_incarnation(value: bytes) -> None:
    if len(value) != 8:
        raise ValueError(f"it has {len(value)} bytes, not 8")


_GROUP_KINDS: Final = (
    metadata.MERKLE_CHECKPOINT,
    metadata.GC_STATE,
    metadata.RECOVERING,
    metadata.DROPPED_HINTS,
    metadata.FORMER_GROUP,
)
# The check for each kind of entry whose value has a structure. It raises DecodeError or ValueError.
_CHECKS: Final[dict[str, Callable[[bytes], object]]] = {
    metadata.LAYOUT: decode_verified,
    metadata.GC_STATE: _check_gc_state,
    metadata.MERKLE_CHECKPOINT: _check_merkle_checkpoint,
    metadata.RAFT_PEER: _check_incarnation,
    metadata.PEER: partial(msgpack.decode, type=tuple[int, int, int]),
    metadata.RUNS: partial(msgpack.decode, type=list[tuple[int, int]]),
    metadata.LOST_RUNS: partial(msgpack.decode, type=list[tuple[int, int]]),
    metadata.LAST_CONTACTED_RUN: partial(msgpack.decode, type=int),
    metadata.FORMER_CLUSTERS: partial(msgpack.decode, type=dict[int, int]),
    metadata.STORED_KEYSPACES: partial(msgpack.decode, type=tuple[dict[int, int], list[NodeId]]),
}
