"""`dynakv demo attach`, which opens a running demo's prompt from another terminal.

Every demo listens on the Unix socket `$TMPDIR/dynakv-demo-UID/BASE.sock`, where BASE is the demo's
base port. Only the user can access the directory, and it is not used if another user owns it. A
socket without a listener is left over from a killed demo and is deleted when it is found. Requests
and replies are JSON objects, one per line.
"""

import asyncio
import contextlib
import os
import socket
import stat
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.common import terminal
from dynakv.cli.demo import cluster
from dynakv.cli.demo.cluster import DemoPlan
from dynakv.cli.demo.commands import LINE_BYTES_MAX
from dynakv.cli.demo.control import DemoController, Reply
from dynakv.cli.demo.repl import input_lines, run_prompt, stdin_is_terminal
from dynakv.errors import RefusedError, UsageError

# JSON needs six characters for each control character.
MESSAGE_BYTES_MAX: Final = 8 * LINE_BYTES_MAX
SUFFIX: Final = ".sock"
CONNECT_TIMEOUT_S: Final = 1.0
COMMAND_TIMEOUT_S: Final = 120.0  # Timeout of one command. Restarting many nodes is slow.


class Request(Struct, frozen=True):
    """One command line. Its bytes are decoded as Latin-1, because keys need not be valid UTF-8."""

    line: str


class Hello(Struct, frozen=True):
    """The first message that a demo sends to a new connection."""

    pid: int
    nodes: list[str]
    endpoints: str


class DemoEndedError(RefusedError):
    """The demo is no longer running or does not respond."""


# --- Server (the demo) -----------------------------------------------------------------------


def socket_directory() -> Path:
    """Return the directory that contains the sockets of this user's demos."""
    return Path(tempfile.gettempdir()) / f"dynakv-demo-{os.getuid()}"


@asynccontextmanager
async def listening(control: DemoController, plan: DemoPlan) -> AsyncIterator[None]:
    """Accept connections from `dynakv demo attach` during the block. If that fails, only warn."""

    prompts: set[asyncio.Task[None]] = set()

    def on_connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(
            _serve_connection(control, plan, reader, writer)
        )
        prompts.add(task)
        task.add_done_callback(prompts.discard)

    path = socket_directory() / f"{plan.name}{SUFFIX}"
    try:
        _make_directory()
        # This demo owns the ports, so an existing socket must be from a killed demo.
        path.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(on_connect, path, limit=MESSAGE_BYTES_MAX)
    except (OSError, RefusedError) as error:
        terminal.print_stderr(f"'dynakv demo attach' will not find this demo: {path}: {error}")
        yield
        return
    try:
        yield
    finally:
        server.close()
        path.unlink(missing_ok=True)
        for prompt in list(prompts):
            prompt.cancel()
        await asyncio.gather(*prompts, return_exceptions=True)


async def _serve_connection(
    control: DemoController,
    plan: DemoPlan,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    nodes = [node.node_id for node in plan.nodes]
    try:
        writer.write(_encode_line(Hello(os.getpid(), nodes, plan.endpoints())))
        while raw := await reader.readline():
            request = msgspec.json.decode(raw, type=Request)
            reply = await control.run(os.fsdecode(request.line.encode("latin-1")))
            writer.write(_encode_line(reply))
            await writer.drain()
    except (OSError, ValueError):
        pass  # A disconnect or a malformed request only closes this connection.
    finally:
        writer.close()


def _make_directory() -> None:
    """Create the socket directory and verify that it is private, because /tmp is shared."""
    parent = socket_directory()
    parent.mkdir(mode=0o700, exist_ok=True)
    info = parent.lstat()
    if not stat.S_ISDIR(info.st_mode) or info.st_uid != os.getuid() or info.st_mode & 0o077:
        raise RefusedError(
            "other users can access the socket's directory; remove it, or set TMPDIR"
        )


# --- Client (an attached prompt) -------------------------------------------------------------


class DemoSession:
    """A blocking connection to a running demo."""

    def __init__(self, path: Path) -> None:
        """Connect to the socket at `path`.

        Raises:
            DemoEndedError: No demo is listening there.
            OSError: The connection failed for another reason.
        """
        self._socket = socket.socket(socket.AF_UNIX)
        try:
            self._socket.settimeout(CONNECT_TIMEOUT_S)
            self._socket.connect(os.fspath(path))
            self._file = self._socket.makefile("rwb")
            self.hello = msgspec.json.decode(self._read_line(), type=Hello)
            self._socket.settimeout(COMMAND_TIMEOUT_S)
        except (ConnectionError, FileNotFoundError):
            self._socket.close()
            raise DemoEndedError(f"no demo listens on {path}") from None
        except BaseException:
            self._socket.close()
            raise

    def run(self, line: str) -> Reply:
        """Execute one line in the demo and return its reply. Raises DemoEndedError."""
        if len(os.fsencode(line)) > LINE_BYTES_MAX:
            return Reply(f"the line is too long: at most {LINE_BYTES_MAX} bytes", ok=False)
        try:
            self._file.write(_encode_line(Request(os.fsencode(line).decode("latin-1"))))
            self._file.flush()
            return msgspec.json.decode(self._read_line(), type=Reply)
        except OSError as error:
            if isinstance(error, TimeoutError):
                raise DemoEndedError(
                    f"the demo did not answer within {COMMAND_TIMEOUT_S:.0f} s"
                ) from None
            raise DemoEndedError("the demo has ended") from None

    def close(self) -> None:
        """Close the connection. The demo keeps running."""
        # The file keeps the socket open. Closing it flushes, which fails if the demo has ended.
        with contextlib.suppress(OSError):
            self._file.close()
        self._socket.close()

    def _read_line(self) -> bytes:
        raw = self._file.readline()
        if not raw:
            raise DemoEndedError("the demo has ended")
        return raw


def attach(base_port: int | None, persist: Path | None) -> int:
    """Run a prompt for a running demo, selected by its base port or its directory.

    Returns:
        The exit code, which is 1 if commands were piped in and one of them failed. On a terminal it
        is always 0, because the user has seen the errors.

    Raises:
        UsageError: The arguments do not identify one demo.
        RefusedError: The demo is not running.
    """
    running = _connect_to_all()
    try:
        name = _select_demo(running, base_port, persist)
        session = running.pop(name)
    finally:
        for other in running.values():
            other.close()
    hello = session.hello
    nodes = ", ".join(hello.nodes)
    terminal.print_stderr(f"Attached to the demo with base port {name} (pid {hello.pid}, {nodes})")
    terminal.print_stderr(
        "Type 'help' for a list of commands. 'quit' detaches and leaves the demo running."
    )
    try:
        all_ok = run_prompt(session.run, input_lines(hello.nodes))
    finally:
        session.close()
    return 0 if all_ok or stdin_is_terminal() else 1


def _select_demo(
    running: Mapping[str, "DemoSession"], base_port: int | None, persist: Path | None
) -> str:
    """Return the name of the demo that the arguments select. Raises UsageError or RefusedError."""
    wanted = None if base_port is None else str(base_port)
    if persist is not None:
        plan = cluster.load_plan(persist) if (persist / cluster.PLAN_FILE).exists() else None
        if plan is None:
            raise UsageError(
                f"{persist} is not the directory of a demo: it has no {cluster.PLAN_FILE}. "
                "To select a demo that was started without --persist, use --base-port"
            )
        wanted = plan.name
    if not running:
        raise RefusedError("no demo is running for this user; start one with 'dynakv demo'")
    shown = "; ".join(
        f"--base-port {name} ({len(s.hello.nodes)} nodes, {s.hello.endpoints})"
        for name, s in running.items()
    )
    if wanted is None and len(running) > 1:
        raise UsageError(f"several demos are running, choose one: {shown}")
    if wanted is not None and wanted not in running:
        raise RefusedError(f"no such demo is running; running demos: {shown}")
    return wanted or next(iter(running))


def _connect_to_all() -> dict[str, DemoSession]:
    """Connect to every running demo, and delete the sockets of demos that have exited."""
    sessions: dict[str, DemoSession] = {}
    parent = socket_directory()
    if not parent.is_dir():
        return sessions
    if parent.stat().st_uid != os.getuid():
        raise RefusedError(f"{parent} belongs to another user; remove it, or set TMPDIR")
    for path in sorted(parent.glob(f"*{SUFFIX}")):
        try:
            sessions[path.stem] = DemoSession(path)
        except DemoEndedError:
            path.unlink(missing_ok=True)
        except (OSError, msgspec.MsgspecError) as error:
            terminal.print_stderr(f"{path}: {error}")
    return sessions


def _encode_line(message: Struct) -> bytes:
    return msgspec.json.encode(message) + b"\n"
