"""What an entry of a Raft group's log asks of its keys, and what applying it answers.

A command is a batch of operations on keys of one shard group, done as a whole or not at all. It
carries everything that the outcome depends on beside the state itself, so that every replica comes
to the same: what time it is, and the request id by which a retry is recognised (Ongaro, "Consensus:
Bridging Theory and Practice", 2014, section 6.3). `core/statemachine/apply.py` applies it;
Raft itself carries it as bytes (`encode`, `decode`).
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack

from dynakv.core.record import Record

KEEP_EXPIRY: Final = -1

# Held to by whoever reads a command, since a replica that cannot apply it would stop for good.
Uint64 = Annotated[int, Meta(ge=0)]  # MessagePack knows none above
Time = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]  # can be counted on from, within 64 bits
Ms = Annotated[int, Meta(ge=0, le=(1 << 62) - 1)]
MsOrKept = Annotated[int, Meta(ge=KEEP_EXPIRY, le=(1 << 62) - 1)]


class IfAbsent(Struct, frozen=True, tag=0, array_like=True):
    """Only where the key has no value."""


class IfPresent(Struct, frozen=True, tag=1, array_like=True):
    """Only where the key has a value."""


class IfValue(Struct, frozen=True, tag=2, array_like=True):
    """Only where the key has this value."""

    value: bytes


class IfStamp(Struct, frozen=True, tag=3, array_like=True):
    """Only where the key has a value, and under this stamp."""

    time: int
    writer: int


class IfUnchanged(Struct, frozen=True, tag=4, array_like=True):
    """Only where the key has a value, it and its expiry both under these stamps."""

    time: int
    writer: int
    expiry_time: int
    expiry_writer: int


Condition = IfAbsent | IfPresent | IfValue | IfStamp | IfUnchanged


def unchanged(record: Record) -> IfUnchanged:
    """Return the condition that a key is still as it was read."""
    return IfUnchanged(
        record.value_time, record.value_writer, record.expiry_time, record.expiry_writer
    )


class Put(Struct, frozen=True, tag=0, array_like=True):
    """Set a value. Expiry: absolute ms, KEEP_EXPIRY, or 0 and a TTL counted from group time."""

    key: bytes
    value: bytes
    ttl_ms: Ms = 0
    expires_ms: MsOrKept = 0
    condition: Condition | None = None


class Delete(Struct, frozen=True, tag=1, array_like=True):
    """Remove a value; with an absent key that is done, and says so."""

    key: bytes
    condition: Condition | None = None


class Append(Struct, frozen=True, tag=2, array_like=True):
    """Put bytes behind the value; an absent key counts as empty. The expiry stays."""

    key: bytes
    suffix: bytes
    ttl_ms: Ms = 0  # of a key that was absent


class Overwrite(Struct, frozen=True, tag=3, array_like=True):
    """Put bytes over the value from an offset on, filled up with zeros. The expiry stays."""

    key: bytes
    offset: int
    part: bytes
    ttl_ms: Ms = 0  # of a key that was absent


class Increment(Struct, frozen=True, tag=4, array_like=True):
    """Add to a decimal int64; an absent key counts as 0. The expiry stays."""

    key: bytes
    amount: int
    ttl_ms: Ms = 0  # of a key that was absent


class When(IntEnum):
    """Which expiry a changed one must meet (the options of Redis' EXPIRE)."""

    ALWAYS = 0
    NONE = 1  # NX: the key has no expiry
    SOME = 2  # XX: it has one
    LATER = 3  # GT: the new one is later; no expiry counts as never
    EARLIER = 4  # LT: the new one is earlier


class Expire(Struct, frozen=True, tag=5, array_like=True):
    """Change the expiry of a key with a value; `expires_ms` 0 and `ttl_ms` 0 remove it."""

    key: bytes
    ttl_ms: Ms = 0
    expires_ms: Ms = 0
    when: When = When.ALWAYS


class Read(Struct, frozen=True, tag=6, array_like=True):
    """Change nothing: show the record (`before`), and hold the batch to a condition on it."""

    key: bytes
    condition: Condition | None = None


Operation = Put | Delete | Append | Overwrite | Increment | Expire | Read


def only_delete(operations: Sequence[Operation]) -> bool:
    """Say whether a batch needs no room on disk: a full one takes it, and so gets room again."""
    return all(isinstance(one, Delete | Read) for one in operations)


def blind(operation: Operation) -> bool:
    """Say whether it is a blind write: it cannot fail, and leaves the same whatever was there."""
    return (
        type(operation) is Put
        and operation.condition is None
        and operation.expires_ms != KEEP_EXPIRY
    )


class Command(Struct, frozen=True, array_like=True):
    """One entry. `client` 0: no request id, the command is run whenever it is applied."""

    time: Time  # of the node that was asked, or of the leader at the proposal where that is later
    writer: Uint64  # the leader's incarnation: the writer of the stamps
    operations: tuple[Operation, ...]
    client: Uint64 = 0
    sequence: int = 0  # of the client's requests to this group, rising
    settled_below: int = 0  # of the lower ones the client awaits no answer any more
    issued_ms: int = 0  # the client's wall clock at the first attempt
    previous: bool = True  # whether results show records; they are stored for retries


class Done(Struct, frozen=True, tag=0, array_like=True):
    """An operation took place, or found nothing to do (`applied` False: key or expiry absent).

    `before` is the record with the value that was replaced, removed or read, None for no value;
    `number` what an increment came to, or how long an append or overwrite made the value.
    """

    applied: bool
    time: int
    writer: int
    before: Record | None = None
    number: int = 0


class Unmet(Struct, frozen=True, tag=1, array_like=True):
    """The condition does not hold; `found` is the record with the value that is there."""

    found: Record | None


class Wrong(Struct, frozen=True, tag=2, array_like=True):
    """The operation cannot be done on what is there; a sentence for a person."""

    reason: str
    whole: bool = False  # nor can the batch, whatever stood in the place of this operation


class Skipped(Struct, frozen=True, tag=3, array_like=True):
    """Another operation of the batch could not be done, so this one was not either."""


class Forgotten(Struct, frozen=True, tag=4, array_like=True):
    """The request id is older than what is remembered: it may have been run, and is not again."""


Result = Done | Unmet | Wrong | Skipped | Forgotten

_decode_command: Final = msgpack.Decoder(Command).decode
_decode_commands: Final = msgpack.Decoder(tuple[Command, ...]).decode
_decode_results: Final = msgpack.Decoder(tuple[Result, ...]).decode


def encode(command: Command) -> bytes:
    """Return the command as MessagePack."""
    return msgpack.encode(command)


def decode(raw: bytes) -> Command:
    """Return the command of `encode`. Raises msgspec.DecodeError on anything else."""
    return _decode_command(raw)


def encode_all(commands: Sequence[Command]) -> bytes:
    """Return commands that share a log entry, in order; each is still done by itself."""
    return msgpack.encode(commands)


def decode_all(raw: bytes) -> tuple[Command, ...]:
    """Return the commands of `encode_all`. Raises msgspec.DecodeError on anything else."""
    return _decode_commands(raw)


def encode_results(results: tuple[Result, ...]) -> bytes:
    """Return the results of one command as MessagePack."""
    return msgpack.encode(results)


def decode_results(raw: bytes) -> tuple[Result, ...]:
    """Return the results of `encode_results`. Raises msgspec.DecodeError on anything else."""
    return _decode_results(raw)
