"""Encoding of replies in the Redis protocol, RESP2 and RESP3.

Nulls, maps and verbatim strings differ between the two versions, so their encoders take the version
as an argument. All other replies are identical in both.

Specification: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynakv import limits
from dynakv.errors import ErrorKind, Failure, UsageError

INT64_MIN: Final = -(1 << 63)
CRLF: Final = b"\r\n"
OK: Final = b"+OK\r\n"
PONG: Final = b"+PONG\r\n"
QUEUED: Final = b"+QUEUED\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
EMPTY_ARRAY: Final = b"*0\r\n"
NULLS: Final = {2: b"$-1\r\n", 3: b"_\r\n"}
NULL_ARRAYS: Final = {2: b"*-1\r\n", 3: b"_\r\n"}

# Precomputed headers for short bulk strings. Most values are short, and a lookup takes a third of
# the time of formatting.
_BULK_HEADERS: Final = tuple(b"$%d\r\n" % length for length in range(1_024))
_BULK_HEADER_COUNT: Final = len(_BULK_HEADERS)

CODES: Final = {
    ErrorKind.INVALID: "ERR",
    ErrorKind.PRECONDITION: "ERR",
    ErrorKind.UNAVAILABLE: "UNAVAILABLE",
    ErrorKind.EXHAUSTED: "OVERLOADED",
    ErrorKind.TIMEOUT: "TIMEOUT",
    ErrorKind.UNKNOWN: "UNKNOWNOUTCOME",
    ErrorKind.UNAUTHENTICATED: "NOAUTH",
    ErrorKind.DENIED: "NOPERM",
}


class CommandError(UsageError):
    """A command is invalid. The message is the complete error reply, including its code."""


SYNTAX_ERROR: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"
WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."  # noqa: S105
CHANGED_TOO_OFTEN: Final = (
    f"OVERLOADED the keys changed {limits.redis.ATOMIC_ATTEMPTS_MAX} times while the command was"
    " being retried; nothing was done, try again"
)


def bulk(value: bytes) -> bytes:
    """Encode bytes as a bulk string."""
    length = len(value)
    header = _BULK_HEADERS[length] if length < _BULK_HEADER_COUNT else b"$%d\r\n" % length
    return header + value + CRLF


def text(value: str) -> bytes:
    """Encode text as a bulk string in UTF-8."""
    return bulk(value.encode())


def verbatim(value: str, protocol: int) -> bytes:
    """Encode text that clients should display unchanged. In RESP2 this is a bulk string."""
    raw = value.encode()
    return b"=%d\r\ntxt:%b\r\n" % (len(raw) + 4, raw) if protocol == 3 else bulk(raw)


def simple(value: str) -> bytes:
    """Encode a simple string, which must not contain line breaks."""
    return b"+" + value.encode() + CRLF


def integer(value: int) -> bytes:
    """Encode an integer."""
    return b":%d\r\n" % value


def error(message: str) -> bytes:
    """Encode an error, whose first word is its code.

    Line breaks would end the reply early, so they are replaced with spaces.
    """
    line = message.replace("\r", " ").replace("\n", " ")
    return b"-" + line.encode(errors="surrogateescape") + CRLF


def failure(cause: Failure) -> bytes:
    """Encode a failure of the node as an error whose code shows whether a retry is safe."""
    return error(f"{CODES[cause.kind]} {cause.reason}")


def failure_error(cause: Failure) -> CommandError:
    """Return the exception whose reply is the same as `failure(cause)`."""
    return CommandError(f"{CODES[cause.kind]} {cause.reason}")


def array(items: Sequence[bytes]) -> bytes:
    """Encode an array of replies that are already encoded."""
    return b"".join([b"*%d\r\n" % len(items), *items])  # one copy only, as it may be large


def bulks(values: Sequence[bytes | None], null: bytes = b"") -> bytes:
    """Encode an array of bulk strings, with `null` for each None. Each value is copied once."""
    pieces = [b"*%d\r\n" % len(values)]
    for value in values:
        if value is None:
            pieces.append(null)
        elif len(value) < _BULK_HEADER_COUNT:
            pieces.append(_BULK_HEADERS[len(value)] + value + CRLF)
        else:
            pieces += (b"$%d\r\n" % len(value), value, CRLF)
    return b"".join(pieces)


def mapping(pairs: Iterable[tuple[bytes, bytes]], protocol: int) -> bytes:
    """Encode a map of replies that are already encoded. In RESP2 this is a flat array."""
    flat = [item for pair in pairs for item in pair]
    if protocol == 3:
        return b"%%%d\r\n" % (len(flat) // 2) + b"".join(flat)
    return array(flat)


def parse_integer(argument: bytes, error_message: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer by the rules of Redis, or raise CommandError(error_message)."""
    digits = argument[1:] if argument[:1] == b"-" else argument
    is_canonical = (
        digits.isdigit() and len(digits) <= 19 and (digits[:1] != b"0" or argument == b"0")
    )
    if is_canonical:
        value = int(argument)
        if INT64_MIN <= value < -INT64_MIN:
            return value
    raise CommandError(error_message)


def printable(argument: bytes, length_max: int = 128) -> str:
    """Decode and shorten an argument so that it can be quoted in an error message."""
    return argument[:length_max].decode(errors="backslashreplace")
