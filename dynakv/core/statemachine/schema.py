"""The storage schema of a Raft group: its log, state and sessions are rows in system keyspaces.

These rows are handled like any other record. They are addressed by (keyspace, group, key), have a
checksum, go through the commit log, and are flushed and deleted by the same code. A single fsync
therefore covers the log entries, votes and applied commands of all groups in a transaction.

    log        one row per entry, keyed by its index
    state      one row with the term, vote, commit and applied index, and members (`GroupState`)
    sessions   one row per client, for deduplication (`sessions.ClientSession`)
    data       the user's records; even generations are in the user's keyspace, where tools look

Data and sessions belong to a generation, a number that goes up with each installed Raft snapshot. A
follower writes an incoming snapshot into the next generation, next to its current data, and then
switches the state row to that generation. It thus keeps everything that it has acknowledged until
the transaction that replaces it, and readers never see a partial snapshot.

System keyspaces do not appear in the layout, so clients cannot access them and no Merkle tree
covers them.
"""

from functools import lru_cache
from struct import Struct as Layout
from typing import Final

from msgspec import DecodeError, Struct, msgpack
from xxhash import xxh3_64_intdigest

from dynakv.core.raft.messages import EMPTY_CONF_STATE, ConfState, Entry, EntryType, MemberId
from dynakv.core.record import Record, Row, RowKey, make_record

STATE_KEY: Final = b"state"
_ENTRY_HEADER: Final = Layout(">QB")
_ID_CACHE_SIZE: Final = 256  # system keyspace IDs are cached because every write needs them
_WRITER: Final = 1  # writer ID of system rows; their stamps are never compared


class ReplacementMember(Struct, frozen=True, array_like=True, gc=False):
    """A Raft member that replaces the same node's earlier member after that one lost its state.

    The initial members of a group need no such record.
    """

    member: MemberId
    node: str
    incarnation: int  # only this incarnation of the node's data directory may act as the member


class GroupState(Struct, frozen=True, array_like=True):
    """The state that a node persists for its member of a Raft group, besides the log and the data.

    Invariant: offset <= applied <= commit <= last, and the log has all entries in (offset, last].
    """

    incarnation: int  # only this incarnation of the data directory may vote as this member
    member_id: MemberId
    term: int
    vote: MemberId
    commit: int
    applied: int
    time: int  # the group's time: the HLC timestamp of the last applied operation
    offset: int  # index of the last compacted entry, or of the snapshot
    offset_term: int
    last: int  # index of the last log entry
    membership: ConfState  # the configuration at index `applied`
    generation: int  # the current generation of the data and session rows
    replacements: tuple[ReplacementMember, ...] = ()  # for the members in `membership`
    # The number of commands after entry `applied` that are already applied, because a large write
    # was split (see `write_batch.py`). `time` includes these commands.
    commands_ahead: int = 0

    @property
    def uninitialized(self) -> bool:
        """True if this member has no state yet, not even the group's configuration."""
        return self.membership == EMPTY_CONF_STATE


def uninitialized_state(incarnation: int, member: MemberId, generation: int = 0) -> GroupState:
    """Return the state of a Raft member that has nothing yet and waits for a snapshot.

    `incarnation` is the random ID of the node's data directory, and `generation` selects the set of
    data rows that the node has. These old rows are kept until the member has joined the group,
    because they may be the last copy of the data.
    """
    no_vote = MemberId(0)
    return GroupState(
        incarnation, member, 0, no_vote, 0, 0, 0, 0, 0, 0, EMPTY_CONF_STATE, generation
    )


@lru_cache(_ID_CACHE_SIZE)
def log_keyspace(keyspace: int) -> int:
    """Return the ID of the system keyspace that stores the Raft logs of `keyspace`."""
    return xxh3_64_intdigest(b"raft log\0%016x" % keyspace)


@lru_cache(_ID_CACHE_SIZE)
def state_keyspace(keyspace: int) -> int:
    """Return the ID of the system keyspace that stores the `GroupState` rows of `keyspace`."""
    return xxh3_64_intdigest(b"raft state\0%016x" % keyspace)


@lru_cache(_ID_CACHE_SIZE)
def session_keyspace(keyspace: int, generation: int) -> int:
    """Return the ID of the internal keyspace with the client sessions that detect retries.

    `generation` goes up with each installed Raft snapshot. Two keyspaces alternate, so that a
    snapshot can be received while the old sessions are still in use.
    """
    return xxh3_64_intdigest(b"raft sessions\0%016x\0%d" % (keyspace, generation % 2))


@lru_cache(_ID_CACHE_SIZE)
def data_keyspace(keyspace: int, generation: int) -> int:
    """Return the ID of the keyspace in which a Raft group currently stores the user's records.

    `generation` goes up with each installed Raft snapshot. Even generations use `keyspace` itself,
    and odd ones an internal keyspace, so that a snapshot can be received while the old records are
    still in use.
    """
    return xxh3_64_intdigest(b"raft data\0%016x" % keyspace) if generation % 2 else keyspace


def system_keyspaces(keyspace: int) -> tuple[int, ...]:
    """Return the IDs of all system keyspaces of `keyspace`, which must be deleted along with it."""
    return (
        log_keyspace(keyspace),
        state_keyspace(keyspace),
        session_keyspace(keyspace, 0),
        session_keyspace(keyspace, 1),
        data_keyspace(keyspace, 1),
    )


def number_key(number: int) -> bytes:
    """Encode a log index or a client ID as a row key that sorts in numeric order."""
    return number.to_bytes(8, "big")


def entry_to_row(entry: Entry) -> Record:
    """Encode a log entry as a row."""
    value = _ENTRY_HEADER.pack(entry.term, entry.kind) + entry.data
    return make_record(number_key(entry.index), value, 0, entry.index, _WRITER)


def entry_from_row(row: Record) -> Entry:
    """Decode a row that was written by `entry_to_row`."""
    assert row.value is not None
    term, kind = _ENTRY_HEADER.unpack_from(row.value)
    return Entry(
        term, int.from_bytes(row.key, "big"), EntryType(kind), row.value[_ENTRY_HEADER.size :]
    )


def state_to_row(state: GroupState) -> Record:
    """Encode a group's state as a row."""
    return make_record(STATE_KEY, msgpack.encode(state), 0, state.applied, _WRITER)


_decode_state: Final = msgpack.Decoder(GroupState).decode


def state_from_row(row: Record) -> GroupState:
    """Decode a row that was written by `state_to_row`. Raises msgspec.DecodeError otherwise."""
    assert row.value is not None
    return _decode_state(row.value)


def verified_state(row: Row) -> GroupState | None:
    """Decode a stored state. Return None if it is missing, malformed or breaks its invariant."""
    if row is None or row.value is None:
        return None
    try:
        state = state_from_row(row)
    except DecodeError:
        return None
    indexes_are_ordered = 0 <= state.offset <= state.applied <= state.commit <= state.last
    return state if indexes_are_ordered and state.offset_term <= state.term else None


def session_to_row(client: int, session: bytes) -> Record:
    """Build the row that stores a client's encoded session (the results kept for retries)."""
    return make_record(number_key(client), session, 0, 1, _WRITER)


def log_row_keys(keyspace: int, group: int, first: int, last: int) -> list[RowKey]:
    """Return the row keys of the log entries from `first` to `last`, inclusive."""
    log_keyspace_id = log_keyspace(keyspace)
    return [(log_keyspace_id, group, number_key(index)) for index in range(first, last + 1)]


def row_value(row: Row) -> bytes | None:
    """Return the value of a row, or None if the row is missing."""
    return None if row is None else row.value
