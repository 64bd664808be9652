"""The commands that are stored in a Raft group's log, and the results of applying them.

A command is an atomic batch of operations on keys of one shard group. It contains every input other
than the stored state, so that all replicas compute the same result. That includes the current time,
and the request ID that identifies a retry (Ongaro, "Consensus: Bridging Theory and Practice", 2014,
section 6.3).

`core/statemachine/apply.py` executes commands. The Raft library sees them only as bytes.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack

from dynakv.core.record import Record

KEEP_EXPIRY: Final = -1

# The decoder enforces these ranges, because a committed command that a replica cannot apply would
# stop that replica permanently.
Uint64 = Annotated[int, Meta(ge=0)]  # MessagePack cannot encode larger integers
Time = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]  # leaves room to increment within 64 bits
Ms = Annotated[int, Meta(ge=0, le=(1 << 62) - 1)]
MsOrKeepExpiry = Annotated[int, Meta(ge=KEEP_EXPIRY, le=(1 << 62) - 1)]


class IfAbsent(Struct, frozen=True, tag=0, array_like=True):
    """The condition that the key has no value."""


class IfPresent(Struct, frozen=True, tag=1, array_like=True):
    """The condition that the key has a value."""


class IfValue(Struct, frozen=True, tag=2, array_like=True):
    """The condition that the key has exactly this value."""

    value: bytes


class IfStamp(Struct, frozen=True, tag=3, array_like=True):
    """The condition that the key has a value with this stamp (HLC timestamp and writer ID)."""

    time: int
    writer: int


class IfUnchanged(Struct, frozen=True, tag=4, array_like=True):
    """The condition that the key exists, and its value and expiry still have these versions."""

    time: int
    writer: int
    expiry_time: int
    expiry_writer: int


class IfStillAbsent(Struct, frozen=True, tag=5, array_like=True):
    """The condition that the key has had no value at any moment since a `Watch` operation.

    `time` is the HLC timestamp in the result of that operation. The condition may also fail if the
    operation was more than `limits.raft.WATCH_MARKER_MS` ago.
    """

    time: int


Condition = IfAbsent | IfPresent | IfValue | IfStamp | IfUnchanged | IfStillAbsent


def if_unchanged(record: Record) -> IfUnchanged:
    """Build the condition that a key has not been modified since `record` was read."""
    return IfUnchanged(
        record.value_time, record.value_writer, record.expiry_time, record.expiry_writer
    )


class Put(Struct, frozen=True, tag=0, array_like=True):
    """An operation that sets the value of a key, if `condition` holds.

    `expires_ms` is an absolute expiry in Unix milliseconds, or KEEP_EXPIRY to keep the current one.
    If it is 0, the key expires `ttl_ms` after the command's timestamp, or never if that is 0 too.
    """

    key: bytes
    value: bytes
    ttl_ms: Ms = 0
    expires_ms: MsOrKeepExpiry = 0
    condition: Condition | None = None


class Delete(Struct, frozen=True, tag=1, array_like=True):
    """An operation that deletes a key. If the key is absent, it succeeds without any effect."""

    key: bytes
    condition: Condition | None = None


class Append(Struct, frozen=True, tag=2, array_like=True):
    """An operation that appends bytes to a value and keeps its expiry. An absent key is empty."""

    key: bytes
    suffix: bytes
    ttl_ms: Ms = 0  # used only if the operation creates the key


class Overwrite(Struct, frozen=True, tag=3, array_like=True):
    """An operation that overwrites a value from `offset` on and keeps its expiry (Redis SETRANGE).

    A value that is shorter than `offset` is first padded with zero bytes.
    """

    key: bytes
    offset: int
    part: bytes
    ttl_ms: Ms = 0  # used only if the operation creates the key


class Increment(Struct, frozen=True, tag=4, array_like=True):
    """An operation that adds to a decimal int64 value and keeps its expiry. An absent key is 0."""

    key: bytes
    amount: int
    ttl_ms: Ms = 0  # used only if the operation creates the key


class ExpireCondition(IntEnum):
    """The condition under which `Expire` changes an expiry, like the options of Redis EXPIRE."""

    ALWAYS = 0
    IF_NO_EXPIRY = 1  # NX: the key has no expiry
    IF_HAS_EXPIRY = 2  # XX: the key has an expiry
    IF_LATER = 3  # GT: the new expiry is later; no expiry counts as infinitely late
    IF_EARLIER = 4  # LT: the new expiry is earlier
    IF_HAS_EXPIRY_AND_EARLIER = 5  # XX and LT together


class Expire(Struct, frozen=True, tag=5, array_like=True):
    """An operation that changes the expiry of an existing key.

    `expires_ms` is an absolute time and takes precedence over `ttl_ms`. If both are 0, the expiry
    is removed.
    """

    key: bytes
    ttl_ms: Ms = 0
    expires_ms: Ms = 0
    when: ExpireCondition = ExpireCondition.ALWAYS


class Read(Struct, frozen=True, tag=6, array_like=True):
    """An operation that returns a key's record. If `condition` fails, the whole batch fails."""

    key: bytes
    condition: Condition | None = None


class Watch(Struct, frozen=True, tag=7, array_like=True):
    """An operation that prepares an absent key for `IfStillAbsent`. It ignores a key with a value.

    A deleted key leaves no row, so a key that was created and deleted again would look unchanged.
    This operation therefore stores a *watch marker*, which is a row with an expiry but no value.
    Reads ignore the marker, and any write of the key replaces it.
    """

    key: bytes


class Restore(Struct, frozen=True, tag=8, array_like=True):
    """An operation that stores a record from a backup with its original stamp and expiry.

    A command has either only such operations or none, and its time is not below their stamps.
    """

    key: bytes
    value: bytes
    expires_ms: Ms  # Unix time in milliseconds, or 0 for no expiry
    time: Time
    writer: Uint64


Operation = Put | Delete | Append | Overwrite | Increment | Expire | Read | Watch | Restore


def blind_delete(key: bytes) -> Put:
    """Return an operation that deletes a key, and whose result does not show whether it existed.

    It is a put whose expiry is in the past.
    """
    return Put(key, b"", expires_ms=1)


def only_deletes_or_reads(operations: Sequence[Operation]) -> bool:
    """Return True if a batch only deletes or reads.

    Such a batch is accepted even when the disk is full, so that users can free space.
    """
    return all(isinstance(op, Delete | Read) or op == blind_delete(op.key) for op in operations)


def is_blind_write(operation: Operation) -> bool:
    """Return True for a blind write: a put that cannot fail and ignores the key's current state."""
    return (
        type(operation) is Put
        and operation.condition is None
        and operation.expires_ms != KEEP_EXPIRY
    )


class RaftCommand(Struct, frozen=True, array_like=True):
    """A list of operations that a Raft group applies atomically, with its time and request ID.

    The request ID is (`client`, `sequence`). If `client` is 0, the command has no request ID and is
    not deduplicated.
    """

    # HLC timestamp of the node that received the request, or of the leader when it proposed the
    # command if that is later.
    time: Time
    writer: Uint64  # the writer ID of the writes: the random ID of the leader's data directory
    operations: tuple[Operation, ...]
    client: Uint64 = 0
    sequence: int = 0  # increases with each request of this client to this group
    settled_below: int = 0  # the client no longer waits for requests with a lower sequence
    issued_ms: int = 0  # the client's wall clock at the first attempt
    # Include records in the results. The session then stores those records for retries too.
    return_previous: bool = True
    # If this is not 0, each replica hashes its records after the command (see `state_hash.py`).
    check_id: Uint64 = 0


class Applied(Struct, frozen=True, tag=0, array_like=True):
    """The result of an operation that succeeded.

    Attributes:
        took_effect: False if there was nothing to do, for example because the key was absent.
        time: The HLC timestamp assigned to the operation.
        writer: The writer ID that forms the operation's stamp together with `time`.
        previous: The record that was replaced, deleted or read, or None if the key had no value.
        number: The value after an increment, or the value's length after an append or overwrite.
    """

    took_effect: bool
    time: int
    writer: int
    previous: Record | None = None
    number: int = 0


class ConditionFailed(Struct, frozen=True, tag=1, array_like=True):
    """The result of an operation whose condition was false. `current` is the key's record."""

    current: Record | None


class InvalidOperation(Struct, frozen=True, tag=2, array_like=True):
    """The result of an operation that cannot be applied to the stored value.

    An example is incrementing a value that is not an integer. `reason` is a message for the user.
    """

    reason: str
    whole_batch: bool = False  # the error concerns the batch as a whole, not this operation


class Skipped(Struct, frozen=True, tag=3, array_like=True):
    """The result of an operation that was not applied because another one in its batch failed."""


class SessionExpired(Struct, frozen=True, tag=4, array_like=True):
    """The result of a request that is too old to be deduplicated.

    An earlier attempt may have been applied, so the request is not applied again.
    """


OperationResult = Applied | ConditionFailed | InvalidOperation | Skipped | SessionExpired

_decode_command: Final = msgpack.Decoder(RaftCommand).decode
_decode_commands: Final = msgpack.Decoder(tuple[RaftCommand, ...]).decode
_decode_results: Final = msgpack.Decoder(tuple[OperationResult, ...]).decode


def encode(command: RaftCommand) -> bytes:
    """Encode a command as MessagePack."""
    return msgpack.encode(command)


def decode(raw: bytes) -> RaftCommand:
    """Decode the output of `encode`. Raises msgspec.DecodeError for other input."""
    return _decode_command(raw)


def encode_compactly(value: object) -> bytes:
    """Encode a value that stays in memory for a long time as MessagePack.

    msgspec returns its buffer without shrinking it, and the buffer is up to 50 % larger than the
    result. The memory budget would not count that excess, so this function returns a copy.
    """
    return bytes(memoryview(msgpack.encode(value)))


def encode_all(commands: Sequence[RaftCommand]) -> bytes:
    """Encode several commands as one log entry. Each command still succeeds or fails separately."""
    return encode_compactly(commands)


def decode_all(raw: bytes) -> tuple[RaftCommand, ...]:
    """Decode the output of `encode_all`. Raises msgspec.DecodeError for other input."""
    return _decode_commands(raw)


def encode_results(results: tuple[OperationResult, ...]) -> bytes:
    """Encode the results of one command as MessagePack."""
    return msgpack.encode(results)


def decode_results(raw: bytes) -> tuple[OperationResult, ...]:
    """Decode the output of `encode_results`. Raises msgspec.DecodeError for other input."""
    return _decode_results(raw)
