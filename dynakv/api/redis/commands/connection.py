"""Commands that read or change the state of the connection.

These are the handshake (HELLO, AUTH), the choice of keyspace and consistency level, CLIENT, and the
queueing of commands between MULTI and EXEC. In a Raft keyspace, EXEC passes the queue to
`transactions.py`.
"""

from collections.abc import Callable
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import transactions
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    DEFAULT_USER,
    ClientState,
    Command,
    CommandKind,
    LocalHandler,
    QueuedCommands,
    Support,
    wrong_arity,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import (
    OK,
    PONG,
    SYNTAX_ERROR,
    CommandError,
    bulk,
    integer,
    parse_integer,
    text,
)
from dynakv.core.auth.model import ALL_KEYSPACES
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure

# The Redis version that DynaKV imitates. Clients read it to decide which commands they can use.
REDIS_VERSION: Final = "7.2.0"

_HELLO_WITHOUT_LOGIN: Final = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto>"
    " AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol"
    " version at the same time"
)
_SETINFO_OPTIONS: Final = {b"LIB-NAME": "lib-name", b"LIB-VER": "lib-ver"}


# --- handshake -------------------------------------------------------------------------------


def hello(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `HELLO [protover [AUTH user password] [SETNAME name]]`."""
    del batches
    protocol = conn.protocol
    if len(request) > 1:
        error_message = "ERR Protocol version is not an integer or out of range"
        protocol = parse_integer(request[1], error_message)
        if protocol not in replies.NULLS:
            raise CommandError("NOPROTO unsupported protocol version")
    options = request[2:]
    name: bytes | None = None
    credentials: Request = []
    while options:
        option = options[0].upper()
        if option == b"AUTH" and len(options) >= 3:
            credentials, options = options[1:3], options[3:]
        elif option == b"SETNAME" and len(options) >= 2:
            name = _checked_name(options[1])
            options = options[2:]
        else:
            bad_option = replies.printable(options[0])
            raise CommandError(f"ERR Syntax error in HELLO option '{bad_option}'")

    def greet() -> bytes:
        conn.set_protocol(protocol)
        if name is not None:
            conn.name = name
        return _hello_reply(conn)

    if credentials:
        _log_in(conn, credentials[0], credentials[1], slot, greet)
    elif conn.login is not None and isinstance(conn.login.rights(), Failure):
        raise CommandError(_HELLO_WITHOUT_LOGIN)
    else:
        conn.set_reply(slot, greet())


def _hello_reply(conn: ClientState) -> bytes:
    return replies.mapping(
        (
            (text("server"), text("redis")),
            (text("version"), text(REDIS_VERSION)),
            (text("proto"), integer(conn.protocol)),
            (text("id"), integer(conn.client_id)),
            (text("mode"), text("standalone")),
            (text("role"), text("master")),
            (text("modules"), replies.EMPTY_ARRAY),
        ),
        conn.protocol,
    )


def auth(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `AUTH [user] password` and `AUTH token`."""
    del batches
    if len(request) > 3:
        raise CommandError(SYNTAX_ERROR)
    if len(request) == 2 and conn.login is None:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user."
            " Are you sure your configuration is correct?"
        )
    user = request[1] if len(request) == 3 else DEFAULT_USER
    _log_in(conn, user, request[-1], slot, lambda: OK)


def _log_in(
    conn: ClientState, user: bytes, secret: bytes, slot: ReplySlot, on_success: Callable[[], bytes]
) -> None:
    """Check credentials, and reply with an error or with the result of `on_success`.

    If authentication is off, any password is accepted for the user `default`, as in Redis.
    """

    def on_result(error: CommandError | None) -> None:
        if error is not None:
            conn.server.count_rejection(ErrorKind.UNAUTHENTICATED)
        conn.set_reply(slot, on_success() if error is None else replies.error(str(error)))

    if conn.login is not None:
        conn.login.log_in(user, secret, on_result)
    else:
        on_result(None if user == DEFAULT_USER else CommandError(replies.WRONG_PASSWORD))


def acl(conn: ClientState, request: Request) -> bytes:
    """Handle `ACL WHOAMI`."""
    del request
    return text(_user_name(conn))


def _user_name(conn: ClientState) -> str:
    if conn.login is None:
        return DEFAULT_USER.decode()
    return "" if conn.caller.identity is None else conn.caller.identity.user


def ping(conn: ClientState, request: Request) -> bytes:
    """Handle `PING [message]`."""
    del conn
    if len(request) > 2:
        raise wrong_arity("ping")
    return bulk(request[1]) if len(request) == 2 else PONG


def echo(conn: ClientState, request: Request) -> bytes:
    """Handle `ECHO message`."""
    del conn
    return bulk(request[1])


def quit_(conn: ClientState, request: Request) -> bytes:
    """Handle `QUIT`, which closes the connection after the earlier commands have been answered."""
    del request
    conn.quit()
    return OK


def reset(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `RESET`, which restores the settings of a new connection."""
    del batches, request
    conn.reset()
    conn.set_reply(slot, b"+RESET\r\n")


# --- keyspace and consistency level ----------------------------------------------------------


def select(conn: ClientState, request: Request) -> bytes:
    """Handle `SELECT index`, which selects the keyspace with that Redis database number."""
    database = parse_integer(request[1])
    name = conn.server.databases.get(database)
    # Every connection starts in database 0. Any other number gets the same error whether it is
    # unused or hidden from the user.
    if conn.login is not None and database:
        rights = conn.login.rights()
        if isinstance(rights, Failure) or not rights.can_see(name or ALL_KEYSPACES):
            reason = f"user {_user_name(conn)!r} has no permission on database {database}"
            denial = conn.login.deny("SELECT", Failure(ErrorKind.DENIED, reason), name)
            raise replies.failure_error(denial)
    if name is None and conn.server.node.may_have_old_layout():
        reason = f"database {database} is unknown at this node, whose layout may be old; try again"
        raise replies.failure_error(Failure(ErrorKind.UNAVAILABLE, reason))
    if name is None:
        raise CommandError("ERR DB index is out of range")
    conn.select(conn.server.batches_for(conn.caller, name, conn.batches.level), database)
    return OK


def consistency(conn: ClientState, request: Request) -> bytes:
    """Handle `DYNAKV.CONSISTENCY [one | quorum | all | default]`.

    The command sets the consistency level of the connection's later commands. Without an argument,
    it returns the current level.
    """
    if len(request) > 2:
        raise wrong_arity("dynakv.consistency")
    if len(request) == 1:
        level = conn.batches.level
        return text("default" if level is None else level.value)
    word = request[1].decode(errors="replace").lower()
    levels = {level.value: level for level in ConsistencyLevel}
    if word != "default" and word not in levels:
        raise CommandError(
            f"ERR invalid consistency level '{replies.printable(request[1])}': use one, quorum, "
            "all or default"
        )
    batches = conn.server.batches_for(conn.caller, conn.batches.keyspace, levels.get(word))
    conn.select(batches, conn.database)
    return OK


# --- transactions ----------------------------------------------------------------------------


def multi(conn: ClientState, request: Request) -> bytes:
    """Handle `MULTI`, which starts queueing commands."""
    del request
    if conn.queued is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    conn.queued = QueuedCommands()
    return OK


def exec_(conn: ClientState, request: Request) -> bytes:
    """Handle `EXEC`, which runs the queued commands.

    In a leaderless keyspace, they run as an ordinary pipeline. This function then returns only an
    array header, and the replies of the commands follow as the elements of that array.

    In a Raft keyspace, they run as one atomic transaction. This function then returns an empty
    reply, and the transaction delivers the complete array later, as if it were the reply to a
    separate command.
    """
    del request
    queued, conn.queued = conn.queued, None
    if queued is None:
        raise CommandError("ERR EXEC without MULTI")
    if queued.aborted:
        conn.watched.take()
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    if conn.server.keyspaces.get(conn.batches.keyspace).raft:
        transactions.begin(conn, queued)
        return b""
    if conn.watched.take():
        # WATCH is rejected in this keyspace, so the watched keys belong to another one.
        raise CommandError(transactions.WATCHED_IN_OTHER_KEYSPACE)
    conn.run_next(queued.requests)
    return b"*%d\r\n" % len(queued.requests)


def discard(conn: ClientState, request: Request) -> bytes:
    """Handle `DISCARD`, which drops the queued commands and stops watching all keys."""
    del request
    if conn.queued is None:
        raise CommandError("ERR DISCARD without MULTI")
    conn.queued = None
    conn.watched.take()
    return OK


def unwatch(conn: ClientState, request: Request) -> bytes:
    """Handle `UNWATCH`, which stops watching all keys."""
    del request
    conn.watched.take()
    return OK


# --- CLIENT ----------------------------------------------------------------------------------


def client(conn: ClientState, request: Request) -> bytes:
    """Handle `CLIENT subcommand [argument ...]`."""
    return _CLIENT_SUBCOMMANDS[request[1].upper()][1](conn, request)


def _client_id(conn: ClientState, request: Request) -> bytes:
    del request
    return integer(conn.client_id)


def _client_setname(conn: ClientState, request: Request) -> bytes:
    conn.name = _checked_name(request[2])
    return OK


def _checked_name(name: bytes) -> bytes:
    _check_printable(name, "Client names")
    return name


def _check_printable(value: bytes, subject: str) -> None:
    if any(not 0x21 <= byte <= 0x7E for byte in value):
        raise CommandError(f"ERR {subject} cannot contain spaces, newlines or special characters.")
    if len(value) > limits.redis.CLIENT_NAME_BYTES_MAX:
        raise CommandError(
            f"ERR {subject} cannot be longer than {limits.redis.CLIENT_NAME_BYTES_MAX} bytes"
        )


def _client_setinfo(conn: ClientState, request: Request) -> bytes:
    option = _SETINFO_OPTIONS.get(request[2].upper())
    if option is None:
        raise CommandError(f"ERR Unrecognized option '{replies.printable(request[2])}'")
    _check_printable(request[3], option)
    conn.client_info[option] = request[3].decode()
    return OK


def _client_getname(conn: ClientState, request: Request) -> bytes:
    del request
    return bulk(conn.name) if conn.name else conn.null


def _client_info(conn: ClientState, request: Request) -> bytes:
    del request
    return replies.verbatim(f"{_describe_client(conn)}\n", conn.protocol)


def _client_list(conn: ClientState, request: Request) -> bytes:
    clients = list(conn.server.connections())
    match [word.upper() for word in request[2:]]:
        case [] | [b"TYPE", b"NORMAL"]:
            pass
        case [b"TYPE", b"MASTER" | b"REPLICA" | b"SLAVE" | b"PUBSUB"]:
            clients = []
        case [b"TYPE", _]:
            raise CommandError(f"ERR Unknown client type '{replies.printable(request[3])}'")
        case [b"ID", *words] if words:
            ids = {parse_integer(word, "ERR Invalid client ID") for word in words}
            clients = [other for other in clients if other.client_id in ids]
        case _:
            raise CommandError(SYNTAX_ERROR)
    lines = "".join(f"{_describe_client(other)}\n" for other in clients)
    return replies.verbatim(lines, conn.protocol)


def _client_reply(conn: ClientState, request: Request) -> bytes:
    del conn
    if request[2].upper() != b"ON":
        raise CommandError("ERR replies cannot be switched off: only CLIENT REPLY ON is supported")
    return OK


def _client_tracking(conn: ClientState, request: Request) -> bytes:
    del conn
    if request[2].upper() != b"OFF":
        raise CommandError(
            "ERR client-side caching is not supported: only CLIENT TRACKING OFF is accepted"
        )
    return OK


def _client_ignored_switch(conn: ClientState, request: Request) -> bytes:
    """Accept CLIENT NO-EVICT and NO-TOUCH, which have no effect because DynaKV never evicts."""
    del conn
    if request[2].upper() not in (b"ON", b"OFF"):
        raise CommandError(SYNTAX_ERROR)
    return OK


def _describe_client(conn: ClientState) -> str:
    """Format the line that describes a connection in CLIENT LIST and CLIENT INFO."""
    now_ms = conn.server.wall_ms()
    fields = {
        "id": conn.client_id,
        "addr": conn.peer,
        "laddr": conn.server.address,
        "name": conn.name.decode(),
        "age": (now_ms - conn.connected_ms) // 1000,
        "flags": "N" if conn.queued is None else "x",
        "db": conn.database,
        "multi": -1 if conn.queued is None else len(conn.queued.requests),
        "unanswered": conn.unanswered,
        "cmd": conn.last_command.lower() or "NULL",
        "user": _user_name(conn),
        "resp": conn.protocol,
        "lib-name": conn.client_info.get("lib-name", ""),
        "lib-ver": conn.client_info.get("lib-ver", ""),
    }
    return " ".join(f"{name}={value}" for name, value in fields.items())


_CLIENT_SUBCOMMANDS: Final[dict[bytes, tuple[int, LocalHandler]]] = {
    b"ID": (2, _client_id),
    b"INFO": (2, _client_info),
    b"LIST": (-2, _client_list),
    b"GETNAME": (2, _client_getname),
    b"SETNAME": (3, _client_setname),
    b"SETINFO": (4, _client_setinfo),
    b"GETREDIR": (2, lambda _, __: integer(-1)),
    b"NO-EVICT": (3, _client_ignored_switch),
    b"NO-TOUCH": (3, _client_ignored_switch),
    b"REPLY": (3, _client_reply),
    b"TRACKING": (-3, _client_tracking),
}


def _local_command(
    name: str,
    arity: int,
    run: Callable[[ClientState, Request], bytes],
    summary: str,
    group: str = "connection",
    *,
    immediate: bool = False,
) -> Command:
    return Command(name, arity, group, summary, CommandKind.LOCAL, local=run, immediate=immediate)


def _transaction_command(name: str, arity: int, run: LocalHandler, summary: str) -> Command:
    return Command(
        name, arity, "transactions", summary, CommandKind.LOCAL, local=run, immediate=True
    )


_CLIENT_COMMAND: Final = Command(
    "CLIENT",
    -2,
    "connection",
    "Supports ID, INFO, LIST, GETNAME, SETNAME, SETINFO and switches that have no effect.",
    CommandKind.LOCAL,
    local=client,
    subcommands={name: arity for name, (arity, _) in _CLIENT_SUBCOMMANDS.items()},
)

_ACL_COMMAND: Final = Command(
    "ACL",
    -2,
    "connection",
    "Supports only WHOAMI. `dynakv-admin` manages users and roles.",
    CommandKind.LOCAL,
    local=acl,
    subcommands={b"WHOAMI": 2},
)

COMMANDS: Final = (
    Command(
        "HELLO",
        -1,
        "connection",
        "Selects RESP2 or RESP3, and can log in.",
        CommandKind.BARRIER,
        start=hello,
    ),
    Command(
        "AUTH",
        -2,
        "connection",
        "Logs in with a user and a password, or with a token.",
        CommandKind.BARRIER,
        start=auth,
    ),
    _ACL_COMMAND,
    _local_command("PING", -1, ping, "Returns PONG, or the message."),
    _local_command("ECHO", 2, echo, "Returns the message."),
    _local_command(
        "QUIT", -1, quit_, "Closes the connection after the pending replies.", immediate=True
    ),
    Command(
        "RESET",
        1,
        "connection",
        "Logs out, and restores the settings of a new connection.",
        CommandKind.BARRIER,
        start=reset,
        immediate=True,
    ),
    _local_command("SELECT", 2, select, "Selects a keyspace by its Redis database number."),
    _CLIENT_COMMAND,
    _local_command(
        "DYNAKV.CONSISTENCY",
        -1,
        consistency,
        "Sets the consistency level of later commands.",
        "dynakv",
    ),
    _transaction_command(
        "MULTI", 1, multi, "Starts a transaction, which is **atomic only in Raft keyspaces**."
    ),
    _transaction_command(
        "EXEC", 1, exec_, "Runs the queued commands; atomic only in Raft keyspaces."
    ),
    _transaction_command("DISCARD", 1, discard, "Discards the queued commands."),
    Command(
        "WATCH",
        -2,
        "transactions",
        "Makes EXEC fail if the keys are written, deleted or expire.",
        CommandKind.BARRIER,
        start=transactions.watch,
        first_key=1,
        last_key=-1,
        key_step=1,
        support=Support.RAFT,
        immediate=True,
    ),
    # As in Redis, UNWATCH is queued between MULTI and EXEC, so it cannot cancel the conditions of
    # that transaction.
    _local_command("UNWATCH", 1, unwatch, "Stops watching all keys.", "transactions"),
)
