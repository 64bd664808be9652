"""What a command is: its name, its shape, where its keys stand, and what runs it.

Three kinds decide the order in which commands of one connection run (`api/redis/protocol/connection.py`):

    LOCAL    needs only this process: runs at once
    KEYED    names its keys: waits for earlier commands whose order against it could be seen
    BARRIER  names none but may see or change anything: waits for all before it, and all later
             ones wait for it

What a client has queued since MULTI, for its EXEC.

What a connection watches: the conditions that its next EXEC in a Raft keyspace holds to.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from dynakv import limits
from dynakv.api.redis.protocol.batching import Scope, Slot
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import CommandError, shown
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Condition, IfAbsent, IfStamp

if TYPE_CHECKING:
    from dynakv.api.redis.protocol.connection import Connection


_ERROR_ARGUMENTS_CHARACTERS: Final = 128  # quoted of a command that nobody knows

Local = Callable[["Connection", Request], bytes]
Start = Callable[["Connection", Scope, Request, Slot], None]


class Kind(Enum):
    """When a command may run; see the module."""

    LOCAL = "local"
    KEYED = "keyed"
    BARRIER = "barrier"


class Support(Enum):
    """Where a command works."""

    YES = "yes"
    RAFT = "Raft only"
    NO = "no"


@dataclass(frozen=True, slots=True)
class Command:
    """One command. `arity` counts its name; negative: at least that many words (as in Redis)."""

    name: str  # upper case
    arity: int
    group: str
    summary: str  # one line for people; says where it differs from Redis
    kind: Kind
    local: Local | None = None  # of a LOCAL command
    start: Start | None = None  # of the other kinds
    writes: bool = False
    first: int = 0  # place of the first key, of the last (negative: from the end), and the step
    last: int = 0
    step: int = 0
    support: Support = Support.YES
    immediate: bool = False  # not queued between MULTI and EXEC
    subcommands: Mapping[bytes, int] | None = None  # their arities, counted from the name

    def keys(self, request: Request) -> Sequence[bytes]:
        """Return the keys of a request whose arity was checked."""
        if self.first == self.last:
            # No keys at all, or one that a subcommand without keys (OBJECT HELP) leaves out.
            return (request[self.first],) if 0 < self.first < len(request) else ()
        end = self.last + 1 if self.last >= 0 else len(request) + self.last + 1
        return request[self.first : end : self.step]

    def fits(self, words: int) -> bool:
        """Say whether a request of so many words, the name included, has the right length."""
        return _fits(self.arity, words)

    def complaint(self, request: Request) -> CommandError | None:
        """Return what is wrong with a request's subcommand; Redis looks before it queues one."""
        if self.subcommands is None or len(request) < 2:
            return None
        arity = self.subcommands.get(request[1].upper())
        if arity is None:
            return unknown_subcommand(self.name, request)
        if not _fits(arity, len(request)):
            return wrong_arity(f"{self.name}|{request[1].decode()}")
        return None


def _fits(arity: int, words: int) -> bool:
    return words == arity if arity > 0 else words >= -arity


def wrong_arity(name: str) -> CommandError:
    """Return the complaint about a request's length; `client|setname` for a subcommand."""
    return CommandError(f"ERR wrong number of arguments for '{name.lower()}' command")


def unknown_subcommand(name: str, request: Request) -> CommandError:
    """Return the complaint about a subcommand that a command does not have."""
    return CommandError(f"ERR unknown subcommand '{shown(request[1])}'. Try {name} HELP.")


def needs_raft(what: str, keyspace: str) -> CommandError:
    """Return the refusal of a read-modify-write: refused, never faked."""
    return CommandError(
        f"ERR {what} would read and write in one step, which the leaderless keyspace"
        f" '{keyspace}' cannot do without silently undoing concurrent writes; nothing was done;"
        " it needs a Raft keyspace"
    )


def unknown(request: Request) -> CommandError:
    """Return the complaint about a name that is no command, with the beginning of its words."""
    beginning = ""
    for argument in request[1:]:
        room = _ERROR_ARGUMENTS_CHARACTERS - len(beginning)
        if room <= 0:
            break
        beginning += f"'{shown(argument, room)}' "
    name = shown(request[0])
    return CommandError(f"ERR unknown command '{name}', with args beginning with: {beginning}")


class Queued:
    """Commands that were looked up, and whether all are such that EXEC may run them."""

    __slots__ = ("aborted", "held_bytes", "requests")

    def __init__(self) -> None:
        """Begin with none."""
        self.requests: list[Request] = []
        self.held_bytes = 0
        self.aborted = False  # EXEC will refuse

    def add(self, command: Command, request: Request) -> CommandError | None:
        """Keep a command, or return what is wrong with it."""
        self.held_bytes += sum(map(len, request))
        is_full = len(self.requests) >= limits.RESP_QUEUED_MAX
        if is_full or self.held_bytes > limits.RESP_QUEUED_BYTES_MAX:
            most = f"{limits.RESP_QUEUED_MAX} commands of {limits.RESP_QUEUED_BYTES_MAX} bytes"
            return CommandError(f"ERR a transaction holds at most {most} together")
        complaint = command.complaint(request)
        if complaint is None:
            self.requests.append(request)
        return complaint


class Watched:
    """Keys of one keyspace, as they were when they were first watched."""

    __slots__ = ("conditions", "keyspace")

    def __init__(self) -> None:
        """Watch nothing."""
        self.keyspace = ""  # of the conditions
        self.conditions: dict[bytes, Condition] = {}

    def add(self, keyspace: str, keys: Sequence[bytes], records: Sequence[Record | None]) -> None:
        """Watch keys; one that is watched already stays as it was then."""
        self.keyspace = keyspace
        for key, record in zip(keys, records, strict=True):
            if record is None or record.value is None:
                self.conditions.setdefault(key, IfAbsent())
            else:
                stamp = IfStamp(record.value_time, record.value_writer)
                self.conditions.setdefault(key, stamp)

    def elsewhere(self, keyspace: str) -> bool:
        """Say whether keys of another keyspace are watched."""
        return bool(self.conditions) and self.keyspace != keyspace

    def take(self) -> dict[bytes, Condition]:
        """Return the conditions, and watch nothing any more."""
        found, self.conditions = self.conditions, {}
        return found
