"""Validation and parsing of command arguments: keys, values, options and expiry times.

Handlers call these functions before they send anything to the node. An invalid argument raises
`CommandError`, with the wording of Redis where Redis has the same check.

An expiry is represented as a pair (ttl_ms, expiry_ms), in which at most one element is not 0.
`ttl_ms` is relative to the time of the write, and `expiry_ms` is a Unix time.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from dynakv import limits
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.command import ClientState
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import INT64_MIN, SYNTAX_ERROR, CommandError, parse_integer

KEY_BYTES_MAX: Final = limits.api.KEY_BYTES_MAX
_EXPIRE_OPTIONS: Final = frozenset({b"NX", b"XX", b"GT", b"LT"})
# For each expiry option: the length of its unit in milliseconds, and True for an absolute time.
EXPIRY_UNITS: Final = {
    b"EX": (1000, False),
    b"PX": (1, False),
    b"EXAT": (1000, True),
    b"PXAT": (1, True),
}
# The group of each option. The options of one group exclude each other.
_SET_OPTIONS: Final = {
    **dict.fromkeys((*EXPIRY_UNITS, b"KEEPTTL"), "expiry"),
    **dict.fromkeys((b"NX", b"XX"), "condition"),
    b"GET": "get",
}
_GETEX_OPTIONS: Final = dict.fromkeys((*EXPIRY_UNITS, b"PERSIST"), "expiry")
# The earliest possible absolute expiry. The node treats an expiry in the past as a delete.
PAST_EXPIRY_MS: Final = 1


def check_key(key: bytes) -> bytes:
    """Return the key, or raise CommandError if it is empty or too long.

    The key is checked here because the node would reject a whole batch of commands, possibly from
    other clients, for one invalid key.
    """
    if not 0 < len(key) <= KEY_BYTES_MAX:
        problem = f"has {len(key)} bytes" if key else "is empty"
        raise CommandError(f"ERR key {problem}: 1 to {KEY_BYTES_MAX} bytes are allowed")
    return key


def check_pattern(pattern: bytes) -> bytes:
    """Return the glob pattern, or raise CommandError if it is too long to be matched quickly."""
    if len(pattern) > KEY_BYTES_MAX:
        raise CommandError(
            f"ERR pattern has {len(pattern)} bytes: at most {KEY_BYTES_MAX} are allowed"
        )
    return pattern


def check_value(conn: ClientState, value: bytes) -> bytes:
    """Return the value, or raise CommandError if it is larger than the node allows."""
    if len(value) > conn.server.value_bytes_max:
        raise CommandError(
            f"ERR value has {len(value)} bytes: at most {conn.server.value_bytes_max} are allowed"
            " (limits.value_bytes_max)"
        )
    return value


class SetOptions(NamedTuple):
    """The parsed options of a SET command."""

    ttl_ms: int
    expires_ms: int
    keep_ttl: bool  # KEEPTTL
    condition: bytes  # NX, XX or empty
    get: bool
    raft_option: str  # the first option that needs a Raft keyspace, or empty if there is none


def set_options(request: Request) -> SetOptions:
    """Parse the options of a SET command, or raise CommandError if they are invalid.

    The syntax is `SET key value [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] [NX | XX] [GET]`.
    """
    given, times_ms = _parse_options(request[3:], _SET_OPTIONS, "set")
    raft_option = next((word for group, word in given.items() if group != "expiry"), b"")
    keep_ttl, condition = given.get("expiry") == b"KEEPTTL", given.get("condition", b"")
    return SetOptions(*times_ms, keep_ttl, condition, "get" in given, raft_option.decode())


def _parse_options(
    words: Sequence[bytes], groups: Mapping[bytes, str], command: str
) -> tuple[dict[str, bytes], tuple[int, int]]:
    """Return the option that was chosen in each group, and the (ttl_ms, expiry_ms).

    As in Redis, an option may be repeated, and only its last amount is checked and used.
    """
    given: dict[str, bytes] = {}
    amount: bytes | None = None
    rest = iter(words)
    for word in rest:
        option = word.upper()
        group = groups.get(option)
        if group is None or given.setdefault(group, option) != option:
            raise CommandError(SYNTAX_ERROR)
        if option in EXPIRY_UNITS and (amount := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
    if amount is None:
        return given, (0, 0)
    return given, parse_expiry_option(given["expiry"], amount, command)


def getex_options(request: Request) -> tuple[int, int] | None:
    """Parse the options of `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.

    Returns:
        The new (ttl_ms, expiry_ms), (0, 0) to remove the expiry, or None to leave it unchanged.

    Raises:
        CommandError: The options are invalid.
    """
    given, times_ms = _parse_options(request[2:], _GETEX_OPTIONS, "getex")
    return times_ms if given else None


def expire_times(request: Request) -> tuple[int, int]:
    """Return the (ttl_ms, expiry_ms) of an EXPIRE, PEXPIRE, EXPIREAT or PEXPIREAT command."""
    name = request[0].upper()
    unit_ms = 1 if name.startswith(b"P") else 1000
    absolute = name.endswith(b"AT")
    return parse_expire_time(unit_ms, request[2], name.decode().lower(), absolute=absolute)


def expire_options(request: Request) -> Sequence[bytes]:
    """Return the NX, XX, GT and LT options of an EXPIRE. Raise CommandError if invalid."""
    options = [option.upper() for option in request[3:]]
    for option in request[3:]:
        if option.upper() not in _EXPIRE_OPTIONS:
            raise CommandError(f"ERR Unsupported option {replies.printable(option)}")
    if b"NX" in options and len(set(options)) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in options and b"LT" in options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return options


def key_value_pairs(name: str, request: Request) -> list[tuple[bytes, bytes]]:
    """Return the (key, value) pairs of MSET or MSETNX. Raise CommandError if a value is missing."""
    if len(request) % 2 == 0:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    return list(zip(request[1::2], request[2::2], strict=True))


# --- expiry times ------------------------------------------------------------------------------


def parse_expiry_option(unit: bytes, amount: bytes, command: str) -> tuple[int, int]:
    """Parse an expiry option of SET or GETEX, such as `EX 10`, into (ttl_ms, expiry_ms).

    Raises:
        CommandError: The amount is not a positive integer, or is above the limit.
    """
    unit_ms, absolute = EXPIRY_UNITS[unit]
    value = parse_integer(amount) * unit_ms
    if value <= 0 or value > _expiry_limit_ms(absolute=absolute):
        raise _invalid_expiry(command)
    return (0, value) if absolute else (value, 0)


def parse_expire_time(
    unit_ms: int, amount: bytes, command: str, *, absolute: bool
) -> tuple[int, int]:
    """Parse the time argument of the EXPIRE commands into (ttl_ms, expiry_ms).

    `unit_ms` is the length of the argument's unit. Unlike in SET, the time may be in the past.
    """
    value = parse_integer(amount) * unit_ms
    if value > _expiry_limit_ms(absolute=absolute) or value < INT64_MIN:
        raise _invalid_expiry(command)
    if value <= 0:
        return 0, PAST_EXPIRY_MS
    return (0, value) if absolute else (value, 0)


def _expiry_limit_ms(*, absolute: bool) -> int:
    return limits.api.EXPIRY_MS_MAX if absolute else limits.api.TTL_MS_MAX


def _invalid_expiry(command: str) -> CommandError:
    return CommandError(f"ERR invalid expire time in '{command}' command")
