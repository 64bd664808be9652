"""EVAL, EVALSHA, their read-only variants and SCRIPT.

A script runs on the node that received it, in a worker process (`api/redis/lua/`), and not in the
Raft state machine. Its commands run in an optimistic transaction (`optimistic.py`). The script runs
again only if the commit reports a conflict. After an unknown outcome it never runs again, because
it may have been applied.

The reply, even an error, is sent only after the commit has checked the script's reads. A client
therefore never sees a result that was computed from an inconsistent view of the keys.

Scripts that wait for the same keys share a commit. The first script runs the others after itself
in its own transaction, so they *piggyback* on its commit. A hot key thus needs one read and one
commit for many scripts.

A pipelined script can piggyback too. It stays in its connection's queue of waiting commands
until a shared commit gives it a reply. Without such a reply, it later starts as any command does.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import Final, NamedTuple

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.commands.atomic import CommandPlan
from dynakv.api.redis.commands.optimistic import CommitResult, OptimisticTransaction
from dynakv.api.redis.lua.cache import script_sha
from dynakv.api.redis.lua.messages import RunRequest
from dynakv.api.redis.lua.pool import ScriptAbortedError
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.arguments import check_key
from dynakv.api.redis.protocol.batching import OVERLOADED, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    ClientState,
    Command,
    CommandKind,
    Support,
    WaitingCommand,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import CommandError, integer, parse_integer, printable
from dynakv.core.statemachine.commands import Operation
from dynakv.faults import log_fault
from dynakv.node.request.batch_validation import batches_bytes

_EVAL_COMMANDS: Final = ("EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO")
# The commands without keys that a script may call.
_LOCAL_COMMANDS: Final = frozenset({"ECHO", "PING", "TIME", "INCRBYFLOAT"})
_COMMIT_INTERRUPTED: Final = replies.error(
    "UNKNOWNOUTCOME the commit of the script was interrupted; it may have been applied"
)
_NO_WRITES_FLAG: Final = b"no-writes"
_SHEBANG_FLAGS: Final = frozenset(
    {_NO_WRITES_FLAG, b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys", b""}
)


class ScriptCall(NamedTuple):
    """A validated EVAL or EVALSHA."""

    request: RunRequest
    read_only: bool


def parse_call(conn: ClientState, request: Request) -> ScriptCall:
    """Validate `EVAL script numkeys [key ...] [arg ...]` or a variant, and load its script.

    Raises:
        CommandError: The request is invalid, or EVALSHA names a script that is not loaded.
    """
    name, count = request[0].upper(), parse_integer(request[2])
    if count > len(request) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    keys = list(map(check_key, request[3 : 3 + count]))
    cache = conn.server.scripts.cache
    if name.startswith(b"EVALSHA"):
        sha = request[1].lower()
        if (source := cache.get(sha)) is None:
            raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    else:
        sha, source = script_sha(_check_size(request[1])), request[1]
    read_only = _NO_WRITES_FLAG in _parse_flags(source) or name.endswith(b"_RO")
    cache.add(sha, source)
    return ScriptCall(_build_request(conn, sha, source, keys, request[3 + count :]), read_only)


def _check_size(source: bytes) -> bytes:
    if len(source) > limits.redis.SCRIPT_BYTES_MAX:
        raise CommandError(
            f"ERR the script has {len(source)} bytes, but at most"
            f" {limits.redis.SCRIPT_BYTES_MAX} are allowed"
        )
    return source


def _parse_flags(source: bytes) -> list[bytes]:
    """Return the flags of a first line such as `#!lua flags=no-writes`."""
    if not source.startswith(b"#!"):
        return []
    engine, *options = source.partition(b"\n")[0].split()
    if engine != b"#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {printable(engine)}")
    flags: list[bytes] = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {printable(option)}")
        flags += option.removeprefix(b"flags=").split(b",")
    for flag in flags:
        if flag not in _SHEBANG_FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {printable(flag)}")
    return flags


def _build_request(
    conn: ClientState, sha: bytes, source: bytes, keys: list[bytes], arguments: list[bytes]
) -> RunRequest:
    cpu_ms, memory_bytes = limits.redis.SCRIPT_CPU_MS_MAX, limits.redis.SCRIPT_MEMORY_BYTES_MAX
    return RunRequest(source, sha, keys, arguments, conn.null, cpu_ms, memory_bytes)


def eval_(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle EVAL, EVALSHA, EVAL_RO and EVALSHA_RO."""
    atomic.check_raft(conn, batches, "a script")
    call = parse_call(conn, request)
    _start(conn, slot, _ScriptRun(conn, batches, slot, [call], (), b"".join).run, _size_bytes(call))


def run_transaction(
    conn: ClientState,
    batches: KeyspaceBatches,
    slot: ReplySlot,
    watched: Sequence[Operation],
    steps: Sequence[CommandPlan | ScriptCall],
) -> None:
    """Start the commands between MULTI and EXEC, of which at least one is a script.

    `watched` holds the conditional reads of the watched keys.
    """
    run = _ScriptRun(conn, batches, slot, steps, watched, replies.array)
    _start(conn, slot, run.run, batches_bytes([tuple(watched)]) + sum(map(_size_bytes, steps)))


def _size_bytes(step: CommandPlan | ScriptCall) -> int:
    """Estimate the memory that a script or a queued command holds while it waits."""
    if isinstance(step, CommandPlan):
        return batches_bytes([tuple(step.operations)])
    request = step.request
    return sum(map(sys.getsizeof, (request.source, *request.keys, *request.arguments)))


def _start(
    conn: ClientState, slot: ReplySlot, run: Callable[[], Awaitable[bytes]], size_bytes: int
) -> None:
    """Run a command of this size in a task, and reply with its result or its error."""

    async def run_and_reply() -> None:
        try:
            reply = await run()
        except (CommandError, ScriptAbortedError) as error:
            reply = replies.error(str(error))
        except TimeoutError:
            reply = replies.error(
                f"OVERLOADED the script did not finish within {limits.redis.SCRIPT_TIMEOUT_MS} ms,"
                " including the time that it waited for other scripts and for keys that kept"
                " changing; nothing was done"
            )
        except Exception as error:  # noqa: BLE001
            log_fault("running a Redis script", error)
            conn.abort()
            return
        conn.set_reply(slot, reply)

    if not conn.server.scripts.try_start(run_and_reply, size_bytes):
        raise replies.failure_error(OVERLOADED)


class _ScriptRun:
    """A script, or a transaction with scripts, which is repeated until it has no conflict."""

    def __init__(
        self,
        conn: ClientState,
        batches: KeyspaceBatches,
        slot: ReplySlot,
        steps: Sequence[CommandPlan | ScriptCall],
        watched: Sequence[Operation],
        join_replies: Callable[[list[bytes]], bytes],
    ) -> None:
        self._conn = conn
        self._batches = batches
        self._slot = slot
        self._steps = steps
        self._watched = watched
        self._join_replies = join_replies
        self._null_array = replies.NULL_ARRAYS[conn.protocol]
        self._keys = [key for s in steps if isinstance(s, ScriptCall) for key in s.request.keys]
        # Scripts can share a commit if they have the same caller, keyspace, protocol and keys.
        self._queue_id = (batches, conn.protocol, *self._keys)
        self._may_share = bool(self._keys) and not watched
        self._lock_timeout = asyncio.timeout(None)
        # Set while or after another script commits this one. The result is None after a conflict.
        self._shared_reply: asyncio.Future[bytes | None] | None = None

    async def run(self) -> bytes:
        """Return the encoded reply. Raise TimeoutError only if nothing was written."""
        server = self._conn.server
        deadline = asyncio.get_running_loop().time() + limits.redis.SCRIPT_TIMEOUT_MS / 1000
        self._lock_timeout = asyncio.timeout_at(deadline)
        if self._may_share:
            server.scripts.waiting.add(self._queue_id, self)
        try:
            async with (
                self._lock_timeout,
                server.scripts.locks.hold(self._batches.keyspace, self._keys),
            ):
                self._lock_timeout.reschedule(None)  # A commit must not be interrupted.
                server.scripts.waiting.discard(self._queue_id, self)
                reply = None if self._shared_reply is None else await self._shared_reply
                return await self._repeat_attempts(deadline) if reply is None else reply
        finally:
            server.scripts.waiting.discard(self._queue_id, self)

    async def _repeat_attempts(self, deadline: float) -> bytes:
        while asyncio.get_running_loop().time() < deadline:
            if (reply := await self._attempt(deadline)) is not None:
                return reply
            pause_ms = self._conn.server.random.random() * limits.redis.SCRIPT_RETRY_MS
            await asyncio.sleep(pause_ms / 1000)
        raise TimeoutError

    async def _attempt(self, deadline: float) -> bytes | None:
        """Run all steps and commit them. Return the reply, or None if they must run again."""
        # The other scripts are chosen before the read, which must not be older than their requests.
        waiting = self._find_waiting()
        pipelined = [run.find_pipelined_scripts() for run in (self, *waiting)]
        # Every script comes after the scripts that it waits for, so any prefix can be committed.
        candidates = list(
            islice(chain(waiting, *pipelined), limits.redis.SHARED_COMMIT_SCRIPTS_MAX - 1)
        )
        piggybacked: dict[_ScriptRun, bytes] | None = {}
        transaction = OptimisticTransaction(self._conn, self._batches, self._watched)
        try:
            try:
                async with asyncio.timeout_at(deadline):
                    await transaction.fetch(self._keys)
                    reply = await self._run_steps(transaction)
                    piggybacked = await self._run_piggybacked(transaction, candidates)
            except ScriptAbortedError as error:
                transaction.discard_writes()
                reply = replies.error(str(error))
            # Start again if a piggybacked script has failed, or has stopped waiting meanwhile.
            if piggybacked is None or not piggybacked.keys() & waiting <= set(self._find_waiting()):
                return None
            result = await _commit(transaction, piggybacked)
        finally:
            transaction.close()
        if result is CommitResult.WATCH_FAILED:
            return self._null_array
        return reply if result is CommitResult.COMMITTED else None

    def _find_waiting(self) -> list["_ScriptRun"]:
        """Return the waiting scripts that may share this script's commit, oldest first."""
        if not self._may_share:
            return []
        waiting = self._conn.server.scripts.waiting.first(self._queue_id)
        return [run for run in waiting if run.can_piggyback]

    def find_pipelined_scripts(self) -> Iterator["_ScriptRun"]:
        """Yield the scripts with the same keys that directly follow this one on its connection."""
        if not self._may_share:
            return
        for waiting in self._conn.successors(self._slot):
            is_script = waiting.command.name in _EVAL_COMMANDS
            if not (is_script and waiting.may_share_commit and waiting.batches is self._batches):
                return
            if list(waiting.command.keys(waiting.request)) != self._keys:
                return
            try:
                call = parse_call(self._conn, waiting.request)
            except CommandError:
                return  # The command reports this error when it starts.
            yield _PipelinedRun(self._conn, waiting, call)

    async def _run_piggybacked(
        self, transaction: OptimisticTransaction, candidates: list["_ScriptRun"]
    ) -> dict["_ScriptRun", bytes] | None:
        """Run the candidates in this transaction for a limited time, and return their replies.

        Return None if one of them exceeds a limit or fails. The transaction then holds a part of
        its writes and must not be committed. That candidate and this script later run alone.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + limits.redis.SHARED_COMMIT_MS_MAX / 1000
        piggybacked = {}
        for run in candidates:
            if loop.time() >= end:
                break
            try:
                piggybacked[run] = await run._run_steps(transaction)  # noqa: SLF001
            except (CommandError, ScriptAbortedError):
                self.stop_sharing()
                run.stop_sharing()
                return None
        return piggybacked

    @property
    def can_piggyback(self) -> bool:
        """True if this waiting script has not timed out and is not part of another commit."""
        return self._may_share and self._shared_reply is None and not self._lock_timeout.expired()

    def stop_sharing(self) -> None:
        """Make this script run alone from now on."""
        self._may_share = False

    def begin_shared_commit(self) -> None:
        """Stop this waiting script's timeout, because its writes may be applied from now on."""
        self._lock_timeout.reschedule(None)
        self._shared_reply = asyncio.get_running_loop().create_future()

    def end_shared_commit(self, reply: bytes | None) -> None:
        """Give this waiting script its reply, or None if nothing was done and it must run again."""
        assert self._shared_reply is not None
        if not self._shared_reply.cancelled():
            self._shared_reply.set_result(reply)
        if reply is None:
            self._shared_reply = None

    async def _run_steps(self, transaction: OptimisticTransaction) -> bytes:
        return self._join_replies([await self._run_step(transaction, step) for step in self._steps])

    async def _run_step(
        self, transaction: OptimisticTransaction, step: CommandPlan | ScriptCall
    ) -> bytes:
        if isinstance(step, ScriptCall):
            call = partial(self._run_command, transaction, step.read_only)
            reply = await self._conn.server.scripts.workers.run(step.request, call)
        else:
            reply = await transaction.run(step)
            await asyncio.sleep(0)  # A long transaction must not block the event loop.
        transaction.charge(len(reply))
        return reply

    async def _run_command(
        self, transaction: OptimisticTransaction, read_only: bool, request: Request
    ) -> bytes:
        """Run a command that the script has passed to `redis.call`."""
        conn = self._conn
        try:
            command = self._check_command(request, read_only)
            if command.local is not None:
                return command.local(conn, request)
            plan = atomic.PLANS[command.name](conn, self._batches, request)
        except CommandError as error:
            return replies.error(str(error))
        return await transaction.run(plan)

    def _check_command(self, request: Request, read_only: bool) -> Command:
        command, login = self._conn.server.find_command(request[0]), self._conn.login
        if command is None:
            raise CommandError(
                f"ERR Unknown Redis command called from script: '{printable(request[0])}'"
            )
        if not command.accepts_arity(len(request)):
            raise CommandError("ERR Wrong number of args calling Redis command from script")
        if command.name not in atomic.PLANS and command.name not in _LOCAL_COMMANDS:
            raise CommandError(f"ERR This Redis command is not allowed from script: {command.name}")
        if read_only and command.writes:
            raise CommandError("ERR Write commands are not allowed from read-only scripts.")
        if login is not None and (denial := login.check(command, request, self._batches.keyspace)):
            raise replies.failure_error(denial)
        return command


class _PipelinedRun(_ScriptRun):
    """A script that has not started, because it waits for an earlier script of its connection."""

    def __init__(self, conn: ClientState, waiting: WaitingCommand, call: ScriptCall) -> None:
        super().__init__(conn, waiting.batches, waiting.slot, [call], (), b"".join)
        self._waiting = waiting

    def stop_sharing(self) -> None:
        """Keep this script out of the commits of the earlier scripts of its connection."""
        self._waiting.may_share_commit = False

    def begin_shared_commit(self) -> None:
        """Do nothing, because the timeout of this script has not started."""

    def end_shared_commit(self, reply: bytes | None) -> None:
        """Reply to the command, or leave it waiting if nothing was done."""
        if reply is not None:
            self._conn.set_reply(self._slot, reply)


async def _commit(
    transaction: OptimisticTransaction, piggybacked: dict[_ScriptRun, bytes]
) -> CommitResult:
    """Commit a transaction, and pass its outcome on to the scripts that piggybacked on it."""
    outcomes: Mapping[_ScriptRun, bytes | None] = dict.fromkeys(piggybacked, _COMMIT_INTERRUPTED)
    for run in piggybacked:
        run.begin_shared_commit()
    try:
        result = await transaction.commit()
    except CommandError as error:
        outcomes = dict.fromkeys(piggybacked, replies.error(str(error)))
        raise
    else:
        outcomes = piggybacked if result is CommitResult.COMMITTED else dict.fromkeys(piggybacked)
        return result
    finally:
        for run, reply in outcomes.items():
            run.end_shared_commit(reply)


def script(conn: ClientState, request: Request) -> bytes:
    """Handle `SCRIPT LOAD | EXISTS | FLUSH | KILL`. This does not check the syntax of a script."""
    cache = conn.server.scripts.cache
    match request[1].upper():
        case b"LOAD":
            _parse_flags(_check_size(request[2]))
            cache.add(sha := script_sha(request[2]), request[2])
            return replies.bulk(sha)
        case b"EXISTS":
            return replies.array([integer(cache.get(s.lower()) is not None) for s in request[2:]])
        case b"FLUSH":
            if [option.upper() for option in request[2:]] not in ([], [b"SYNC"], [b"ASYNC"]):
                raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
            cache.clear()
            return replies.OK
        case _:
            raise CommandError("NOTBUSY No scripts in execution right now.")


def _start_script(conn: ClientState, _: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle SCRIPT outside a Raft transaction, where LOAD can wait for a check of the syntax."""
    if request[1].upper() == b"LOAD":
        _parse_flags(_check_size(request[2]))
        _start(conn, slot, partial(_load, conn, request[2]), len(request[2]))
    else:
        conn.set_reply(slot, script(conn, request))


async def _load(conn: ClientState, source: bytes) -> bytes:
    """Compile a script to check its syntax, and store it."""

    async def reject_call(_: Request) -> bytes:
        raise AssertionError("a script that is only compiled has called a command")

    sha, scripts = script_sha(source), conn.server.scripts
    request = _build_request(conn, sha, source, [], [])
    request.compile_only = True
    async with asyncio.timeout(limits.redis.SCRIPT_TIMEOUT_MS / 1000):
        if syntax_error := await scripts.workers.run(request, reject_call):
            return syntax_error
    scripts.cache.add(sha, source)
    return replies.bulk(sha)


_SCRIPT: Final = Command(
    "SCRIPT",
    -2,
    "scripts",
    "Supports LOAD, EXISTS and FLUSH, which affect only this node. KILL does nothing.",
    CommandKind.BARRIER,
    local=script,
    start=_start_script,
    subcommands={b"LOAD": 3, b"EXISTS": -3, b"FLUSH": -2, b"KILL": 2},
)
_SUMMARIES: Final = (
    "Runs a Lua script atomically.",
    "Runs a script that this node has loaded.",
    "Runs a Lua script that cannot write.",
    "Runs a loaded script that cannot write.",
)

COMMANDS: Final = (
    *(
        Command(
            name,
            -3,
            "scripts",
            summary,
            CommandKind.KEYED,
            start=eval_,
            writes=not name.endswith("_RO"),
            key_count_index=2,
            support=Support.RAFT,
        )
        for name, summary in zip(_EVAL_COMMANDS, _SUMMARIES, strict=True)
    ),
    _SCRIPT,
)
