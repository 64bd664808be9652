"""The interactive prompt of `dynakv-cli`, which also reads commands from a pipe.

Each line runs the same command as on the command line, with the prompt's endpoints and keyspace and
a new client. Lines are split into words as in a POSIX shell. Only a line that starts with `#` is a
comment, because keys and values may contain that character. `ring`, `status` and similar commands
run `dynakv-admin` in a subprocess, so that this package does not import it.

On a terminal, the prompt has a history and tab completion of commands. With piped input, a failed
command does not stop the following ones, and the exit code is that of the first failure.
"""

import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import typer

from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_CODES
from dynakv.cli.kv import options
from dynakv.errors import DynaKVError, UsageError

NAME: Final = "dynakv-cli"
HISTORY_LINES_MAX: Final = 1_000

HELP: Final = """\
put KEY VALUE           write a key (alias: set); add --ttl 30s to make it expire
get KEY                 print the value of a key; add --prefix for all keys that start with KEY
delete KEY...           delete keys (alias: del)
ttl KEY                 print the time until a key expires
expire KEY TIME         make a key expire after a time, such as 30s, 12h or 7d
persist KEY             remove the expiry of a key
append KEY VALUE        append to a value (Raft keyspaces only)
incr KEY [BY]           add to an integer value (Raft keyspaces only)
cas KEY EXPECTED VALUE  write a key if it has the expected value (Raft keyspaces only)
getdel KEY              delete a key and print its value (Raft keyspaces only)
list [PREFIX]           list keys and values in order; see --limit and --keys-only
count [PREFIX]          count keys
export FILE             write all keys to a file
import FILE             write the keys of an export
batch FILE              apply the writes in a file
use KEYSPACE            switch to another keyspace
ring, status, key KEY, what-if --down NODE,..., keyspace list|create|...
                        run these dynakv-admin commands
help                    show this list
exit                    leave the prompt; Ctrl-D does the same
# COMMENT               a line that starts with # is ignored
Quote arguments that contain spaces. Commands take their usual options; try 'put --help'."""

_ADMIN_COMMANDS: Final = ("keyspace", "ring", "status", "key", "what-if")
# Subcommands of `ring` that do not accept a keyspace.
_CLUSTER_WIDE_RING_COMMANDS: Final = {"plan", "apply", "revert"}

_READ_COMMANDS: Final = (
    "get ",
    "ttl",
    "list",
    "count",
    "export",
    "use",
    "ring",
    "status",
    "key ",
    "what-if",
)


class Prompt:
    """An interpreter of command lines that share the same endpoints and current keyspace."""

    def __init__(
        self, app: typer.Typer, endpoints: Sequence[str], keyspace: str, timeout: str | None = None
    ) -> None:
        """Use the commands of `app`. No connection is made until a command runs."""
        self._endpoints = ",".join(endpoints)
        self._keyspace = keyspace
        self._timeout = timeout
        # Built once, because that takes as long as a command.
        self._app = typer.main.get_group(app)
        self._kv_commands = {*self._app.commands, *getattr(self._app, "aliases", ())} - {"shell"}

    @property
    def commands(self) -> list[str]:
        """The names of all commands."""
        return sorted([*self._kv_commands, *_ADMIN_COMMANDS, "use", "help", "exit", "quit"])

    def execute(self, line: str) -> int | None:
        """Run one line and return its exit code, or None if the line ends the session."""
        try:
            words = [] if line.lstrip().startswith("#") else shlex.split(line)
            return self._dispatch(words[0], words[1:]) if words else 0
        except ValueError as error:
            return terminal.report_error(
                NAME, UsageError(f"{error}; quote arguments that contain spaces")
            )
        except DynaKVError as error:
            return terminal.report_error(NAME, error, EXIT_CODES)

    def _dispatch(self, command: str, words: list[str]) -> int | None:
        if command in self._kv_commands:
            argv = [command, "--endpoints", self._endpoints, "--keyspace", self._keyspace]
            argv += [] if self._timeout is None else ["--timeout", self._timeout]
            return terminal.exit_code(NAME, self._app, EXIT_CODES, [*argv, *words])
        if command in _ADMIN_COMMANDS:
            return self._run_admin(command, words)
        match command:
            case "use":
                return self._use(words)
            case "help":
                print(HELP, flush=True)
                return 0
            case "exit" | "quit":
                return None
            case _:
                raise UsageError(f"no such command {command!r}; help lists them all")

    def _use(self, words: list[str]) -> int:
        if len(words) != 1:
            raise UsageError("usage: use KEYSPACE")
        (name,) = words
        with options.open_client(self._endpoints, self._keyspace, self._timeout) as client:
            options.find_keyspace(client, name)
        self._keyspace = name
        print("OK", flush=True)
        return 0

    def _run_admin(self, command: str, words: list[str]) -> int:
        """Run a `dynakv-admin` command in a subprocess that shares this terminal."""
        has_keyspace = command == "key" or (
            command == "ring" and not _CLUSTER_WIDE_RING_COMMANDS.intersection(words)
        )
        keyspace = ["--keyspace", self._keyspace] if has_keyspace else []
        argv = [sys.executable, "-m", "dynakv.cli.admin", command, *keyspace, *words]
        in_order = options.ordered_endpoints(self._endpoints)
        environment = {**os.environ, "DYNAKV_ENDPOINTS": ",".join(in_order)}
        sys.stdout.flush()
        return subprocess.run(argv, env=environment, check=False).returncode  # noqa: S603


def run(
    app: typer.Typer, endpoints: Sequence[str], keyspace: str, timeout: str | None = None
) -> int:
    """Run commands from stdin until the input ends, and return the exit code.

    The exit code is 0 on a terminal. Otherwise it is that of the first command that failed.
    """
    interactive = sys.stdin.isatty()
    if hasattr(sys.stdin, "reconfigure"):
        sys.stdin.reconfigure(errors="surrogateescape")  # A key may contain any bytes.
    prompt = Prompt(app, endpoints, keyspace, timeout)
    if interactive:
        terminal.print_stderr(f"{', '.join(endpoints)}; help lists the commands")
        lines = iter(_read_line, None)
    else:
        # Hide stdin from the commands, so that a `put` without a value does not read the next
        # lines.
        lines, sys.stdin = iter(sys.stdin), None
    failed = 0
    with _history(prompt.commands) if interactive else contextlib.nullcontext():
        for line in lines:
            try:
                code = prompt.execute(line)
            except KeyboardInterrupt:  # Ctrl-C while a `dynakv-admin` subprocess is running.
                code = terminal.EXIT_INTERRUPTED
            if code is None:
                break
            if code == terminal.EXIT_BROKEN_PIPE:
                return code
            if code == terminal.EXIT_INTERRUPTED:
                reads = line.lstrip().startswith(_READ_COMMANDS)
                terminal.print_stderr(
                    f"interrupted{'' if reads else '; a write may have happened'}"
                )
            failed = failed or code
    return 0 if interactive else failed


def _read_line() -> str | None:
    """Read the next line from the terminal, or return None at the end of the input."""
    while True:
        try:
            return input("dynakv> ")
        except EOFError:
            terminal.print_stderr("")
            return None
        except KeyboardInterrupt:
            terminal.print_stderr("")  # Discard the current line, as a shell does.


@contextlib.contextmanager
def _history(commands: Sequence[str]) -> Any:
    """Enable tab completion and a persistent history, if the readline module is available."""
    try:
        import readline
    except ImportError:
        yield
        return
    state = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    path = Path(state) / "dynakv" / "history"

    def complete(text: str, nth: int) -> str | None:
        if readline.get_begidx():
            return None  # Only command names are completed, not keys.
        found = [f"{command} " for command in commands if command.startswith(text)]
        return found[nth] if nth < len(found) else None

    readline.set_completer(complete)
    readline.parse_and_bind("tab: complete")
    with contextlib.suppress(OSError):  # The file may be missing or unreadable.
        readline.read_history_file(path)
    try:
        yield
    finally:
        readline.set_history_length(HISTORY_LINES_MAX)
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.touch(mode=0o600)  # The history contains values, so keep it private.
            readline.write_history_file(path)
        except OSError as error:
            terminal.print_stderr(f"{NAME}: cannot save the history: {error}")
