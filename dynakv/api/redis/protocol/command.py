"""The description of a Redis command, and the state that a command's handler may use.

A `Command` gives the name, arity, key positions and handler of one command. Its `CommandKind`
determines when it may run, relative to the other commands of the same connection. `connection.py`
enforces that order.

Handlers see their connection as a `ClientState` and the server as a `ServerState`. Both are
protocols, so that this module does not have to import the classes that implement them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from random import Random
from typing import Final, Protocol

from msgspec import Struct

from dynakv import limits
from dynakv.api.redis.lua.runtime import ScriptRuntime
from dynakv.api.redis.protocol.batching import BatchScheduler, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.cursors import CursorCache
from dynakv.api.redis.protocol.key_counts import KeyCounts
from dynakv.api.redis.protocol.keyspaces import KeyspaceCache
from dynakv.api.redis.protocol.memory import requests_bytes
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import CommandError, parse_integer, printable
from dynakv.core.auth.rights import Rights
from dynakv.core.caller import Caller
from dynakv.core.statemachine.commands import Condition
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, HOW_TO_GET_RAFT, ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl, ClientHandler
from dynakv.transport.memory import MemoryAccount

# The user of `AUTH password`, and of every connection if authentication is off.
DEFAULT_USER: Final = b"default"

# Maximum length of the arguments that are quoted in the "unknown command" error.
_ERROR_ARGUMENTS_CHARACTERS: Final = 128

LocalHandler = Callable[["ClientState", Request], bytes]
AsyncHandler = Callable[["ClientState", KeyspaceBatches, Request, ReplySlot], None]


class CommandKind(Enum):
    """The rule that orders a command against the other commands of its connection.

    LOCAL: The command sends no request to the node, and runs immediately.

    KEYED: The command names its keys, and waits for earlier commands that conflict with it on one
    of them (`ordering.py`). A script that names no keys runs as a barrier instead.

    BARRIER: The command may read or change anything. It waits for all earlier commands, and all
    later commands wait for it.
    """

    LOCAL = "local"
    KEYED = "keyed"
    BARRIER = "barrier"


class Support(Enum):
    """The keyspaces in which a command works. The values appear in the documentation."""

    YES = "yes"
    RAFT = "Raft only"
    NO = "no"


@dataclass(frozen=True, slots=True)
class Command:
    """An entry of the command table.

    As in Redis, `arity` is the number of arguments including the command's name. A negative arity
    -n means at least n arguments.
    """

    name: str  # upper case
    arity: int
    group: str
    # One line for COMMAND DOCS and the documentation. It names the differences from Redis.
    summary: str
    kind: CommandKind
    local: LocalHandler | None = None  # the handler of a LOCAL command, and of INFO after MULTI
    start: AsyncHandler | None = None  # the handler of a KEYED or BARRIER command
    writes: bool = False
    # The positions of the keys among the arguments, as in Redis. `first_key` is 0 if there are no
    # keys, and a negative `last_key` counts from the end.
    first_key: int = 0
    last_key: int = 0
    key_step: int = 0
    # For EVAL, the position of the argument that gives the number of keys, which follow it.
    key_count_index: int = 0
    support: Support = Support.YES
    immediate: bool = False  # runs at once between MULTI and EXEC, and is not queued
    # The arity of each subcommand, which includes the name of the command itself.
    subcommands: Mapping[bytes, int] | None = None

    def keys(self, request: Request) -> Sequence[bytes]:
        """Return the keys of a request. The caller must have checked the request's arity."""
        if self.key_count_index:
            start = self.key_count_index + 1
            try:
                count = parse_integer(request[self.key_count_index])
            except CommandError:
                return ()
            return request[start : start + count] if 0 < count <= len(request) - start else ()
        if self.first_key == self.last_key:
            # The command has at most one key, and some subcommands (OBJECT HELP) omit it.
            return (request[self.first_key],) if 0 < self.first_key < len(request) else ()
        end = self.last_key + 1 if self.last_key >= 0 else len(request) + self.last_key + 1
        return request[self.first_key : end : self.key_step]

    def accepts_arity(self, argument_count: int) -> bool:
        """Return True if the command accepts this many arguments, including its name."""
        return _arity_matches(self.arity, argument_count)

    def subcommand_error(self, request: Request) -> CommandError | None:
        """Return the error for an unknown subcommand or its wrong arity, or None if it is valid.

        This check is separate from the handler because Redis makes it before it queues a command in
        MULTI.
        """
        if self.subcommands is None or len(request) < 2:
            return None
        arity = self.subcommands.get(request[1].upper())
        if arity is None:
            return unknown_subcommand(self.name, request)
        if not _arity_matches(arity, len(request)):
            return wrong_arity(f"{self.name}|{request[1].decode()}")
        return None


def _arity_matches(arity: int, argument_count: int) -> bool:
    return argument_count == arity if arity > 0 else argument_count >= -arity


def wrong_arity(name: str) -> CommandError:
    """Return the "wrong number of arguments" error. Name a subcommand as in `client|setname`."""
    return CommandError(f"ERR wrong number of arguments for '{name.lower()}' command")


def unknown_subcommand(name: str, request: Request) -> CommandError:
    """Return the error for a subcommand that the command `name` does not have."""
    return CommandError(f"ERR unknown subcommand '{printable(request[1])}'. Try {name} HELP.")


def needs_raft(operation: str, keyspace: str) -> CommandError:
    """Return the error for a read-modify-write command in a leaderless keyspace.

    Such a command is rejected rather than emulated with a read and a write, because the emulation
    could silently overwrite concurrent writes.
    """
    return CommandError(
        f"ERR {operation} is an atomic read-modify-write, which the leaderless keyspace "
        f"'{keyspace}' does not support because concurrent writes could be lost; nothing was "
        f"done; it needs a Raft keyspace. {HOW_TO_GET_RAFT}"
    )


def unknown_command(request: Request) -> CommandError:
    """Return the "unknown command" error, which quotes the first arguments as Redis does."""
    quoted = ""
    for argument in request[1:]:
        remaining = _ERROR_ARGUMENTS_CHARACTERS - len(quoted)
        if remaining <= 0:
            break
        quoted += f"'{printable(argument, remaining)}' "
    name = printable(request[0])
    return CommandError(f"ERR unknown command '{name}', with args beginning with: {quoted}")


class WaitingCommand(Struct):
    """A command that waits until the earlier commands on its keys (`blockers`) are answered."""

    command: Command
    batches: KeyspaceBatches
    request: Request
    slot: ReplySlot
    blockers: list[ReplySlot]
    size_bytes: int = 0  # memory in use; `WaitingCommands.add` adds the size of the arguments
    may_share_commit: bool = True  # False for a script that has failed in a shared commit


class QueuedCommands:
    """The commands that a client has queued since MULTI, which EXEC will run."""

    __slots__ = ("aborted", "changes_keyspace", "held_bytes", "requests", "size_bytes")

    def __init__(self) -> None:
        """Create an empty queue."""
        self.requests: list[Request] = []
        self.size_bytes = 0  # of the arguments
        self.held_bytes = 0  # the memory that `requests` uses
        self.aborted = False  # a command was rejected, so EXEC will fail with EXECABORT
        self.changes_keyspace = False  # a SELECT is queued

    def add(self, command: Command, request: Request) -> CommandError | None:
        """Queue a command, or return an error if the queue is full or the subcommand is invalid."""
        self.size_bytes += sum(map(len, request))
        is_full = len(self.requests) >= limits.redis.QUEUED_COMMANDS_MAX
        if is_full or self.size_bytes > limits.redis.QUEUED_BYTES_MAX:
            return CommandError(
                f"ERR a transaction holds at most {limits.redis.QUEUED_COMMANDS_MAX} commands and"
                f" {limits.redis.QUEUED_BYTES_MAX} bytes"
            )
        error = command.subcommand_error(request)
        if error is None:
            self.requests.append(request)
            self.changes_keyspace |= command.name == "SELECT"
            self.held_bytes += requests_bytes([request])
        return error


class WatchedKeys:
    """The keys that a connection watches (WATCH), as conditions for its next EXEC.

    Each condition requires that a key is unchanged since it was first watched. All keys belong to
    one Raft keyspace.
    """

    __slots__ = ("conditions", "keyspace", "size_bytes")

    def __init__(self) -> None:
        """Create an empty set of watched keys."""
        self.keyspace = ""  # the keyspace of the watched keys
        self.conditions: dict[bytes, Condition] = {}
        self.size_bytes = 0  # the memory that `conditions` uses

    def add(self, keyspace: str, conditions: Mapping[bytes, Condition]) -> None:
        """Watch keys that are not watched yet."""
        self.keyspace = keyspace
        self.conditions.update(conditions)
        self.size_bytes += requests_bytes([[key] for key in conditions])

    def in_other_keyspace(self, keyspace: str) -> bool:
        """Return True if the watched keys belong to a keyspace other than `keyspace`."""
        return bool(self.conditions) and self.keyspace != keyspace

    def take(self) -> dict[bytes, Condition]:
        """Return the conditions and stop watching all keys."""
        conditions, self.conditions = self.conditions, {}
        self.size_bytes = 0
        return conditions


class LoginState(Protocol):
    """The part of a connection's login that handlers use. `ConnectionLogin` implements it."""

    def log_in(
        self, user: bytes, secret: bytes, on_result: Callable[[CommandError | None], None]
    ) -> None:
        """Check credentials. Only a command that runs alone (a barrier) may call this method."""

    def rights(self) -> Rights | Failure:
        """Return the user's current rights."""

    def check(self, command: Command, request: Request, keyspace: str = "") -> Failure | None:
        """Audit and return the denial of a request with a valid number of arguments, if any."""

    def deny(self, operation: str, failure: Failure, keyspace: str | None = None) -> Failure:
        """Audit a denial, and return it."""

    def audit_change(self, operation: str, keyspaces: list[str]) -> None:
        """Audit the start of an administrative command that affects these keyspaces.

        Raises:
            CommandError: The user has run too many such commands, so this one must not start.
        """


class ClientState(Protocol):
    """The part of a connection that command handlers use. `Connection` implements it."""

    server: "ServerState"
    scheduler: BatchScheduler
    client_id: int
    peer: str  # the client's host:port
    caller: Caller  # on whose behalf the connection submits requests to the node
    connected_ms: int
    name: bytes  # set by CLIENT SETNAME
    client_info: dict[str, str]  # set by CLIENT SETINFO
    last_command: str
    protocol: int  # the RESP version, 2 or 3
    null: bytes  # the null reply in that version
    database: int  # the selected Redis database number
    batches: KeyspaceBatches  # for the selected keyspace and consistency level
    queued: QueuedCommands | None  # set between MULTI and EXEC
    watched: WatchedKeys
    memory: MemoryAccount  # for the values that a command collects before it replies
    closing: bool  # input is ignored, and the socket closes after the last reply

    @property
    def login(self) -> LoginState | None:
        """The connection's login, or None if authentication is off."""

    @property
    def closed(self) -> bool:
        """True if the connection is lost, so that long-running commands can stop."""

    @property
    def unanswered(self) -> int:
        """The number of received commands whose replies have not been sent yet."""

    def set_reply(self, slot: ReplySlot, reply: bytes) -> None:
        """Store the encoded reply to a command, to be sent after all earlier replies."""

    def set_protocol(self, protocol: int) -> None:
        """Switch to RESP version 2 or 3. All earlier replies must already have been sent."""

    def select(self, batches: KeyspaceBatches, database: int) -> None:
        """Use another keyspace or consistency level for later commands."""

    def run_keyed(self, command: Command, request: Request, queued_bytes: int = 0) -> None:
        """Run a command once the earlier commands that conflict with it on a key are answered."""

    def successors(self, slot: ReplySlot) -> Iterator[WaitingCommand]:
        """Yield the chain of commands after `slot`, in which each waits only for the one before."""

    def run_next(self, requests: list[Request]) -> None:
        """Run these requests before any others that have not been started yet."""

    def reset(self) -> None:
        """Restore the settings of a new connection, but keep the client ID."""

    def quit(self) -> None:
        """Ignore further input, and close the socket after the last reply."""

    def close_after_replies(self) -> None:
        """Finish the commands that were already received, then close the socket."""

    def abort(self) -> None:
        """Close the socket immediately, discarding unsent replies."""


class ServerState(Protocol):
    """The part of the server that connections and handlers use. `RedisServer` implements it."""

    node: ClientHandler
    access: AccessControl | None
    scheduler: BatchScheduler
    keyspaces: KeyspaceCache
    key_counts: KeyCounts
    catalog: dict[str, Command]  # by upper-case name, in the order of the documentation
    commands: dict[bytes, Command]  # by name in upper and in lower case
    cursors: CursorCache
    cursor_searches: CursorCache
    scripts: ScriptRuntime
    value_bytes_max: int
    clock_offset_ms_max: int
    wall_ms: Callable[[], int]
    random: Random
    address: str
    port: int
    started_ms: int
    connections_accepted: int
    commands_received: int

    @property
    def databases(self) -> dict[int, str]:
        """The current mapping from Redis database numbers to keyspace names."""

    @property
    def connections_rejected(self) -> int:
        """The number of clients that the node's listeners have rejected at the connection limit."""

    @property
    def connections_max(self) -> int:
        """The maximum number of open connections."""

    @property
    def connection_count(self) -> int:
        """The number of open connections."""

    def count_rejection(self, kind: ErrorKind = ErrorKind.INVALID) -> None:
        """Count a command that is answered with an error without reaching the node."""

    def connections(self) -> Iterable[ClientState]:
        """Return all open connections, oldest first."""

    def find_command(self, name: bytes) -> Command | None:
        """Look up a command by its name, ignoring case. Return None if it is unknown."""

    def batches_for(
        self,
        caller: Caller,
        keyspace: str = DEFAULT_KEYSPACE,
        level: ConsistencyLevel | None = None,
    ) -> KeyspaceBatches:
        """Return the shared batches of unsent commands for a caller, keyspace and level."""

    def register(self, connection: ClientState) -> None:
        """Register a new connection."""

    def unregister(self, connection: ClientState) -> None:
        """Unregister a connection that has closed."""

    def reset_stats(self) -> None:
        """Reset the counters that INFO reports."""
