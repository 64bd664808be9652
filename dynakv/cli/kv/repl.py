"""`dynakv-cli` without a command: its commands one by one, typed or piped in.

They are the very commands of the command line, with the endpoints and the keyspace of the prompt,
and each has a connection of its own. Words are split as a POSIX shell splits them; only a line that
begins with `#` is a comment, since keys and values may have one. `ring`, `status` and the like are
dynakv-admin's: they run as a process of their own, since a client knows nothing of the admin
commands. On a terminal there are a history and completion of the commands by Tab; piped in, a
command that failed does not stop the ones behind it, and the first failure's code is the exit code.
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
from dynakv.cli.kv.main import app
from dynakv.errors import DynaKVError, UsageError

NAME: Final = "dynakv-cli"
HISTORY_LINES_MAX: Final = 1_000

HELP: Final = """\
put KEY VALUE           write a key; --ttl 30s lets it expire
get KEY                 print its value
delete KEY...           delete keys
expire KEY TIME         let a key expire: 30s, 12h, 7d from now
persist KEY             take its deadline off
append KEY VALUE        add to the end of a value (Raft keyspaces, as are the next three)
incr KEY [BY]           add to a number
cas KEY EXPECTED VALUE  write where it has this value
getdel KEY              delete a key and print the value it had
list [PREFIX]           print keys and values in order; --limit 100, --keys-only, --count
batch FILE              write many keys
use KEYSPACE            work in another keyspace
ring, status, key KEY, what-if --down NODE,..., keyspace list|create|...
                        as dynakv-admin
help, exit              words with spaces stand in quotes; Ctrl-D also ends
# COMMENT               on a line of its own
All take the options of the command line: 'put --help' shows those of put."""

_ADMIN: Final = ("keyspace", "ring", "status", "key", "what-if")
_OF_ALL: Final = {"plan", "apply", "revert"}  # behind `ring`: they take no keyspace

_READS: Final = ("get ", "list", "use", "ring", "status", "key ", "what-if")


class Prompt:
    """The commands, at the same endpoints and in one keyspace."""

    def __init__(self, endpoints: Sequence[str], keyspace: str) -> None:
        """Connect to nothing yet."""
        self._endpoints = ",".join(endpoints)
        self._keyspace = keyspace
        self._app = typer.main.get_group(app)  # made once: that takes as long as a command
        self._ours = set(self._app.commands) - {"shell"}

    @property
    def commands(self) -> list[str]:
        """The first words that are known."""
        return sorted([*self._ours, *_ADMIN, "use", "help", "exit", "quit"])

    def do(self, line: str) -> int | None:
        """Do what a line says and return its exit code; None where it asks to end."""
        try:
            words = [] if line.lstrip().startswith("#") else shlex.split(line)
            return self._do(words[0], words[1:]) if words else 0
        except ValueError as error:
            return terminal.complain(
                NAME, UsageError(f"{error}; words with spaces stand in quotes")
            )
        except DynaKVError as error:
            return terminal.complain(NAME, error, EXIT_CODES)

    def _do(self, command: str, words: list[str]) -> int | None:
        if command in self._ours:
            ours = [command, "--endpoints", self._endpoints, "--keyspace", self._keyspace]
            return terminal.exit_code(NAME, self._app, EXIT_CODES, [*ours, *words])
        if command in _ADMIN:
            return self._admin(command, words)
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
        state = options.run(self._endpoints, lambda connection: connection.ring_state())
        known = [keyspace.name for keyspace in state.keyspaces]
        if name not in known:
            raise UsageError(f"keyspace {name!r} does not exist; there are {', '.join(known)}")
        self._keyspace = name
        print("OK", flush=True)
        return 0

    def _admin(self, command: str, words: list[str]) -> int:
        """Run a command of dynakv-admin beside us, on our terminal."""
        has_keyspace = command == "key" or (command == "ring" and not _OF_ALL.intersection(words))
        keyspace = ["--keyspace", self._keyspace] if has_keyspace else []
        whole = [sys.executable, "-m", "dynakv.cli.admin", command, *keyspace, *words]
        in_order = options.in_order(self._endpoints)
        environment = {**os.environ, "DYNAKV_ENDPOINTS": ",".join(in_order)}
        sys.stdout.flush()
        return subprocess.run(whole, env=environment, check=False).returncode  # noqa: S603


def run(endpoints: Sequence[str], keyspace: str) -> int:
    """Read commands from stdin until it ends; return the exit code.

    That is 0 on a terminal, else that of the first command which failed.
    """
    interactive = sys.stdin.isatty()
    if hasattr(sys.stdin, "reconfigure"):
        sys.stdin.reconfigure(errors="surrogateescape")  # a key may be any bytes
    prompt = Prompt(endpoints, keyspace)
    if interactive:
        terminal.say(f"{', '.join(endpoints)}; help lists the commands")
        lines = iter(_typed, None)
    else:
        # No command may take the ones behind it for the value that it lacks.
        lines, sys.stdin = iter(sys.stdin), None
    failed = 0
    with _history(prompt.commands) if interactive else contextlib.nullcontext():
        for line in lines:
            try:
                code = prompt.do(line)
            except KeyboardInterrupt:  # of what runs in another process
                code = terminal.EXIT_INTERRUPTED
            if code is None:
                break
            if code == terminal.EXIT_UNREAD:
                return code
            if code == terminal.EXIT_INTERRUPTED:
                reads = line.lstrip().startswith(_READS)
                terminal.say(f"interrupted{'' if reads else '; a write may have happened'}")
            failed = failed or code
    return 0 if interactive else failed


def _typed() -> str | None:
    """Return the next line that is typed, None at the end of the input."""
    while True:
        try:
            return input("dynakv> ")
        except EOFError:
            terminal.say("")
            return None
        except KeyboardInterrupt:
            terminal.say("")  # forget what was typed, as a shell does


@contextlib.contextmanager
def _history(commands: Sequence[str]) -> Any:
    """Remember lines from one prompt to the next, where Python has readline."""
    try:
        import readline
    except ImportError:
        yield
        return
    state = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    path = Path(state) / "dynakv" / "history"

    def complete(text: str, nth: int) -> str | None:
        if readline.get_begidx():
            return None  # keys are too many to offer
        found = [f"{command} " for command in commands if command.startswith(text)]
        return found[nth] if nth < len(found) else None

    readline.set_completer(complete)
    readline.parse_and_bind("tab: complete")
    with contextlib.suppress(OSError):  # none yet, or not ours to read
        readline.read_history_file(path)
    try:
        yield
    finally:
        readline.set_history_length(HISTORY_LINES_MAX)
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.touch(mode=0o600)  # it holds values
            readline.write_history_file(path)
        except OSError as error:
            terminal.say(f"{NAME}: the history cannot be kept: {error}")
