"""Validation of the arguments of the public client methods, before anything is sent.

Each function converts one argument to the form that the protocol uses. An invalid argument raises
UsageError with the argument's name, its value and the limit. Checks that need cluster state (which
keyspaces exist, the replication factor, a node's value size limit) are left to the nodes.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from dynakv import limits
from dynakv.client import settings
from dynakv.client.results import AnyValue, Stamp
from dynakv.client.settings import endpoints as default_endpoints
from dynakv.core import address
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

Key = bytes | str
Duration = float | timedelta  # A number means seconds.
Timeout = Duration

_LEVELS: Final = {
    ConsistencyLevel.ONE: int(ring_pb2.LEVEL_ONE),
    ConsistencyLevel.QUORUM: int(ring_pb2.LEVEL_QUORUM),
    ConsistencyLevel.ALL: int(ring_pb2.LEVEL_ALL),
}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)
_REPR_CHARACTERS_MAX: Final = 80  # Characters of an invalid value that an error message includes.


def key(given: object, name: str = "key") -> bytes:
    """Validate a key and return it as bytes. `name` is the argument's name in error messages."""
    raw = given if type(given) is bytes else _to_bytes(given, name)
    if not 0 < len(raw) <= limits.api.KEY_BYTES_MAX:
        raise UsageError(f"{name} has {len(raw)} bytes: must have 1 to {limits.api.KEY_BYTES_MAX}")
    return raw


def value(given: object, name: str = "value") -> bytes:
    """Check the size of a value, which may be empty, and return the value as bytes."""
    raw = given if type(given) is bytes else _to_bytes(given, name)
    if len(raw) > limits.api.VALUE_BYTES_HARD_MAX:
        raise UsageError(
            f"{name} has {len(raw)} bytes: must have at most {limits.api.VALUE_BYTES_HARD_MAX}, "
            "the most that any node accepts"
        )
    return raw


def bound(given: object, name: str) -> bytes:
    """Return a key prefix or a range boundary as bytes, or empty bytes for None."""
    raw = b"" if given is None else _to_bytes(given, name)
    if len(raw) > limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"{name} has {len(raw)} bytes: must have at most {limits.api.KEY_BYTES_MAX}"
        )
    return raw


def ttl_ms(given: object, name: str = "ttl") -> int:
    """Convert a TTL in seconds or as a timedelta to milliseconds, rounded up. None gives 0."""
    if given is None:
        return 0
    seconds, limit = _seconds(given, name), limits.api.TTL_MS_MAX // 1000
    if not 0 < seconds <= limit:  # This also rejects NaN.
        raise UsageError(f"{name} = {seconds} s: must be between 0.001 and {limit} seconds")
    # A timedelta rounds to microseconds, so an inexact float such as 1.1 adds no millisecond.
    return max(1, -(-timedelta(seconds=seconds) // _MS))


def expires_at_ms(given: object) -> int:
    """Return an expiry time in Unix milliseconds, rounded up, or 0 for None."""
    if given is None:
        return 0
    if not isinstance(given, datetime):
        raise UsageError(f"expires_at = {_short_repr(given)}: must be a datetime.datetime")
    if given.utcoffset() is None:
        raise UsageError(
            f"expires_at = {given.isoformat()}: must have a time zone, such as datetime.UTC"
        )
    ms = -((_EPOCH - given) // _MS)
    if not 1 <= ms <= limits.api.EXPIRY_MS_MAX:
        raise UsageError(
            f"expires_at = {given.isoformat()}: must be between 1 and {limits.api.EXPIRY_MS_MAX} "
            "ms after 1970"
        )
    return ms


def expiry(ttl: object, expires_at: object, *, keep_ttl: bool = False) -> tuple[int, int]:
    """Return `(ttl_ms, expires_at_ms)`, checking that at most one expiry option is given."""
    expiry_ms = ttl_ms(ttl), expires_at_ms(expires_at)
    given_names = [
        name
        for name, is_given in zip(
            ("ttl", "expires_at", "keep_ttl"), (*map(bool, expiry_ms), keep_ttl), strict=True
        )
        if is_given
    ]
    if len(given_names) > 1:
        raise UsageError(f"{' and '.join(given_names)} exclude each other: give at most one")
    return expiry_ms


def required_expiry(ttl: object, expires_at: object) -> tuple[int, int]:
    """Return `(ttl_ms, expires_at_ms)`, checking that exactly one of the two is given."""
    expiry_ms = expiry(ttl, expires_at)
    if not any(expiry_ms):
        raise UsageError("expire needs ttl or expires_at; to remove an expiry, use persist")
    return expiry_ms


def keys(given: Iterable[object]) -> list[bytes]:
    """Return a list of keys as bytes. An error names the index of the invalid key."""
    if isinstance(given, (bytes, str)):
        raise UsageError(f"keys = {_short_repr(given)}: must be a list of keys, not one key")
    return [key(item, f"keys[{i}]") for i, item in enumerate(given)]


def pairs(
    given: Mapping[Any, Any] | Iterable[tuple[object, object]],
) -> tuple[list[bytes], list[bytes]]:
    """Split key-value pairs into keys and values. An error names the index of the invalid pair."""
    items = given.items() if isinstance(given, Mapping) else given
    raw_keys: list[bytes] = []
    raw_values: list[bytes] = []
    for i, item in enumerate(items):
        if not isinstance(item, tuple) or len(item) != 2:
            raise UsageError(f"items[{i}] = {_short_repr(item)}: must be a tuple of key and value")
        raw_keys.append(key(item[0], f"items[{i}] key"))
        raw_values.append(value(item[1], f"items[{i}] value"))
    return raw_keys, raw_values


def level(given: object) -> int:
    """Return the protobuf number of a consistency level. None means the keyspace's default."""
    if given is None:
        return int(ring_pb2.LEVEL_UNSPECIFIED)
    try:
        return _LEVELS[ConsistencyLevel(given)]
    except ValueError:
        known = ", ".join(level.value for level in ConsistencyLevel)
        raise UsageError(f"level = {_short_repr(given)}: must be one of {known}") from None


def replicas(given: object, name: str) -> int:
    """Validate `r` or `w`, the number of replicas to wait for. Return 0 if it is None."""
    if given is None:
        return 0
    if type(given) is not int or not 1 <= given <= limits.topology.REPLICAS_MAX:
        raise UsageError(
            f"{name} = {_short_repr(given)}: must be an int between 1 and "
            f"{limits.topology.REPLICAS_MAX}"
        )
    return given


def keyspace(given: object) -> str:
    """Validate the type and length of a keyspace name. The nodes check that it exists."""
    if not isinstance(given, str):
        raise UsageError(f"keyspace = {_short_repr(given)}: must be a str")
    length = len(_to_bytes(given, "keyspace"))
    if not 1 <= length <= limits.topology.KEYSPACE_NAME_BYTES_MAX:
        raise UsageError(
            f"keyspace has {length} bytes: must have 1 to {limits.topology.KEYSPACE_NAME_BYTES_MAX}"
        )
    return given


def duration_ms(given: object, name: str) -> int:
    """Convert a timeout in seconds or as a timedelta to milliseconds (1 ms to 60 s)."""
    limit = limits.api.DEADLINE_MS_MAX
    seconds = _seconds(given, name)
    if not 0.001 <= seconds <= limit / 1000:  # This also rejects NaN.
        raise UsageError(f"{name} = {seconds} s: must be between 0.001 and {limit // 1000} seconds")
    return int(seconds * 1000)


def endpoints(given: str | Iterable[str] | None) -> tuple[str, ...]:
    """Parse a comma-separated string or a list of endpoints, keeping their order.

    Duplicates are removed. For None, use DYNAKV_ENDPOINTS, or 127.0.0.1:50051 if that is not set.
    """
    if given is None:
        return tuple(default_endpoints(None))
    parts = given.split(",") if isinstance(given, str) else given
    unique = tuple(dict.fromkeys(_endpoint(part) for part in parts))
    if not 1 <= len(unique) <= settings.ENDPOINTS_MAX:
        raise UsageError(
            f"endpoints names {len(unique)} nodes: must name 1 to {settings.ENDPOINTS_MAX}"
        )
    return unique


def max_age_ms(given: object) -> int:
    """Return the maximum staleness of a read in milliseconds, or -1 (linearizable) for None."""
    if given is None:
        return -1
    seconds = _seconds(given, "max_age")
    limit = limits.api.STALENESS_MS_MAX // 1000
    if not 0 <= seconds <= limit:  # This also rejects NaN.
        raise UsageError(f"max_age = {seconds} s: must be between 0 and {limit} seconds")
    return int(seconds * 1000)


def amount(given: object) -> int:
    """Validate that the amount of an increment fits a signed 64-bit integer."""
    if type(given) is not int or abs(given) >= 1 << 63:
        raise UsageError(
            f"amount = {_short_repr(given)}: must be an int of at most 63 bits and a sign"
        )
    return given


def expected(given: object) -> bytes | Stamp | AnyValue | None:
    """Validate the expected state of a key in a compare-and-set or a transaction check."""
    if given is None or isinstance(given, (Stamp, AnyValue)):
        return given
    return value(given, "expected")


def page_keys(given: object) -> int:
    """Return the requested page size of a listing, or 0 (as many keys as fit) for None."""
    if given is None:
        return 0
    if type(given) is not int or not 1 <= given <= limits.api.LIST_KEYS_MAX:
        raise UsageError(
            f"page_keys = {_short_repr(given)}: must be an int between 1 and "
            f"{limits.api.LIST_KEYS_MAX}"
        )
    return given


def _seconds(given: object, name: str) -> float:
    if isinstance(given, timedelta):
        return given.total_seconds()
    if isinstance(given, (int, float)) and not isinstance(given, bool):
        return given
    raise UsageError(f"{name} = {_short_repr(given)}: must be seconds or a datetime.timedelta")


def _endpoint(given: object) -> str:
    if not isinstance(given, str):
        raise UsageError(f"endpoints: {_short_repr(given)} must be a host:port")
    text = given.strip()
    try:
        host, port = address.parse_address(text)
    except ValueError as error:
        raise UsageError(f"endpoints: {_short_repr(address.redact_url(text))} {error}") from None
    if port == 0:
        raise UsageError(f"endpoints: {_short_repr(text)} must have a port between 1 and 65535")
    return address.format_address(host, port)


def _to_bytes(given: object, name: str) -> bytes:
    if isinstance(given, bytes):
        return bytes(given)
    if not isinstance(given, str):
        raise UsageError(f"{name} = {_short_repr(given)}: must be bytes or str")
    try:
        return given.encode()
    except UnicodeEncodeError as error:
        raise UsageError(
            f"{name} = {_short_repr(given)}: cannot be encoded as UTF-8: "
            f"{error.reason} at {error.start}; give bytes"
        ) from None


def _short_repr(given: object) -> str:
    text = repr(given)
    return text if len(text) <= _REPR_CHARACTERS_MAX else f"{text[:_REPR_CHARACTERS_MAX]}..."
