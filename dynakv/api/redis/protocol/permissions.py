"""The permission that each Redis command needs. A command that is not listed here is denied.

A connection checks a command against this table before it queues or starts the command. The node
checks every request again (`ClientHandler.submit`), but that check alone would not be enough. Some
commands send no request, some send several, and one request can hold the commands of many
connections, which must not fail together.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final

from dynakv.api.redis.protocol.command import Command
from dynakv.api.redis.protocol.parser import Request
from dynakv.core.auth.model import Permission


class Requirement(Enum):
    """The permission that a command needs. The values appear in the documentation."""

    NOTHING = "no login"
    LOGIN = "any user"
    READ = "`read` on the keys"
    WRITE = "`write` on the keys"
    READ_WRITE = "`read` and `write` on the keys"
    SET = "`write` on the key, and also `read` with NX, XX, GET or KEEPTTL"
    COPY = "`read` on the source, `write` on the target, and also `read` on it without REPLACE"
    LIST = "`read` on any prefix; the reply covers only the readable keys"
    KEYSPACE_ADMIN = "`admin` on the whole keyspace"
    MONITOR = "`monitor` on the cluster"
    ADMIN = "`admin` on the cluster"


_COMMANDS: Final = {
    Requirement.NOTHING: "AUTH HELLO QUIT RESET",
    # SELECT also checks that the user may see the keyspace, and EXEC checks the queued commands.
    Requirement.LOGIN: "ACL CLIENT COMMAND DISCARD DYNAKV.CONSISTENCY ECHO EXEC MULTI PING SCRIPT"
    " SELECT TIME UNWATCH",
    Requirement.READ: "EVAL_RO EVALSHA_RO EXISTS EXPIRETIME GET GETRANGE MEMORY MGET OBJECT"
    " PEXPIRETIME PTTL STRLEN SUBSTR TOUCH TTL TYPE WATCH",
    Requirement.WRITE: "MSET PSETEX SETEX",
    Requirement.READ_WRITE: "APPEND DECR DECRBY DEL EVAL EVALSHA EXPIRE EXPIREAT GETDEL GETEX"
    " GETSET INCR INCRBY INCRBYFLOAT MSETNX PERSIST PEXPIRE PEXPIREAT RENAME RENAMENX SETNX"
    " SETRANGE UNLINK",
    Requirement.SET: "SET",
    Requirement.COPY: "COPY",
    Requirement.LIST: "DBSIZE KEYS RANDOMKEY SCAN",
    Requirement.KEYSPACE_ADMIN: "FLUSHDB",
    Requirement.MONITOR: "CLIENT|LIST CONFIG|GET INFO",
    Requirement.ADMIN: "CONFIG FLUSHALL",
}

# By the name of the command. An entry `COMMAND|SUBCOMMAND` takes precedence over that of `COMMAND`.
PERMISSIONS: Final = {
    name: requirement for requirement, names in _COMMANDS.items() for name in names.split()
}

# A permission, and the keys in the selected keyspace for which it is needed. None stands for the
# cluster. No keys stand for any prefix, and the empty key stands for the whole keyspace.
Check = tuple[Permission, Sequence[bytes] | None]

_READ, _WRITE = Permission.READ, Permission.WRITE
_FIXED_CHECKS: Final[dict[Requirement, list[Check]]] = {
    Requirement.NOTHING: [],
    Requirement.LOGIN: [],
    Requirement.LIST: [(_READ, ())],
    Requirement.KEYSPACE_ADMIN: [(Permission.ADMIN, (b"",))],
    Requirement.MONITOR: [(Permission.MONITOR, None)],
    Requirement.ADMIN: [(Permission.ADMIN, None)],
}
_SET_OPTIONS_THAT_READ: Final = frozenset({b"NX", b"XX", b"GET", b"KEEPTTL"})


def requirement_of(command: Command, request: Request) -> Requirement | None:
    """Return the table's entry for a request, or None if the command is not in the table."""
    if command.subcommands is not None and len(request) > 1:
        subcommand = request[1].upper()
        if subcommand in command.subcommands:
            specific = PERMISSIONS.get(f"{command.name}|{subcommand.decode()}")
            if specific is not None:
                return specific
    return PERMISSIONS.get(command.name)


def list_checks(requirement: Requirement, command: Command, request: Request) -> list[Check]:
    """Return the checks that a request with a valid number of arguments must pass."""
    fixed = _FIXED_CHECKS.get(requirement)
    if fixed is not None:
        return fixed
    keys = command.keys(request)
    if requirement is Requirement.READ:
        return [(_READ, keys)]
    if requirement is Requirement.COPY:
        replaces = b"REPLACE" in map(bytes.upper, request[3:])
        return [(_READ, keys[:1] if replaces else keys), (_WRITE, keys[1:])]
    is_blind = requirement is Requirement.WRITE or (
        requirement is Requirement.SET
        and _SET_OPTIONS_THAT_READ.isdisjoint(map(bytes.upper, request[3:]))
    )
    return [(_WRITE, keys)] if is_blind else [(_WRITE, keys), (_READ, keys)]
