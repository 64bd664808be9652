"""Options and helpers that several `dynakv-admin` commands share."""

import re
from collections.abc import Coroutine, Sequence
from typing import Annotated, Any, Final, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup, TyperOption

from dynakv.cli.common import formats, terminal
from dynakv.cli.common.program import ProgramGroup
from dynakv.errors import UsageError

WATCH_SECONDS_DEFAULT: Final = "2"
WATCH_INTERVAL_MS_MAX: Final = 3_600_000
WAIT_MS_MAX: Final = 24 * 3_600_000

_BARE_NUMBER: Final = re.compile(r"[0-9]+(\.[0-9]+)?")


Endpoints = Annotated[
    str | None,
    typer.Option(
        "--endpoints",
        "-e",
        metavar="HOST:PORT,...",
        help="Client addresses of one or more nodes. "
        "[default: $DYNAKV_ENDPOINTS, else 127.0.0.1:50051]",
    ),
]
Keyspace = Annotated[str, typer.Option("--keyspace", "-k", metavar="NAME", help="The keyspace.")]
KeyspaceFilter = Annotated[
    str, typer.Option("--keyspace", "-k", metavar="NAME", help="Only this keyspace. [default: all]")
]
IfEpoch = Annotated[
    int | None,
    typer.Option(
        "--if-epoch",
        metavar="EPOCH",
        help="Do nothing unless the cluster layout still has this epoch (version number).",
    ),
]
Yes = Annotated[bool, typer.Option("--yes", help="Confirm the change. It cannot be undone.")]
Watch = Annotated[
    str | None,
    typer.Option(
        "--watch", metavar="[SECONDS]", help="Refresh every SECONDS (2 if omitted) until Ctrl-C."
    ),
]


def run_and_exit(command: Coroutine[Any, Any, int]) -> NoReturn:
    """Run a coroutine and end the command with its result as the exit code."""
    import asyncio

    raise typer.Exit(asyncio.run(command))


def require_yes(effect: str, *, yes: bool) -> None:
    """Raise UsageError unless the user has confirmed a destructive command."""
    if not yes:
        terminal.print_stderr(f"this {effect}")
        raise UsageError("nothing was changed: add --yes to confirm")


def parse_wait_timeout_ms(
    ctx: typer.Context, timeout: str | None, default: str, *, waits: bool
) -> int:
    """Return the time limit of `--wait` or `--wait-for`. Raise UsageError if it is invalid.

    If the command does not wait, return 0, and apply `--timeout` to each request instead.
    """
    if not waits:
        ctx.with_resource(formats.request_timeout(timeout))
        return 0
    text = default if timeout is None else timeout
    return formats.parse_duration_ms(text, "--timeout", WAIT_MS_MAX)


def parse_watch_interval_ms(watch: str | None) -> int:
    """Parse `--watch`, where a bare number means seconds. Return 0 if it was not given.

    Raises:
        UsageError: The value is not a duration, or is out of range.
    """
    if watch is None:
        return 0
    unit = "s" if _BARE_NUMBER.fullmatch(watch) else ""
    return formats.parse_duration_ms(f"{watch}{unit}", "--watch", WATCH_INTERVAL_MS_MAX)


def add_default_interval(args: Sequence[str]) -> list[str]:
    """Insert the default interval after a `--watch` that has no value.

    Typer does not support options whose value is optional.
    """
    completed: list[str] = []
    for i, arg in enumerate(args):
        completed.append(arg)
        following = args[i + 1] if i + 1 < len(args) else ""
        if arg == "--watch" and not following[:1].isdigit():
            completed.append(WATCH_SECONDS_DEFAULT)
    return completed


class WatchCommand(TyperCommand):
    """A command that accepts `--watch` with or without an interval."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, add_default_interval(args))


class WatchGroup(TyperGroup):
    """A command group that accepts `--watch` with or without an interval."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, add_default_interval(args))


class AdminGroup(ProgramGroup):
    """The commands of `dynakv-admin`, all of which accept `--timeout`."""

    def __init__(self, **arguments: Any) -> None:
        """Add `--timeout` to each command that has no time limit of its own."""
        super().__init__(**arguments)
        commands: list[Any] = list(self.commands.values())
        while commands:
            command = commands.pop()
            commands += getattr(command, "commands", {}).values()
            names = {parameter.name for parameter in command.params}
            if "endpoints" in names and "timeout" not in names:
                option = TyperOption(
                    param_decls=["--timeout"],
                    metavar="TIME",
                    help="Time limit of each request. [default: $DYNAKV_TIMEOUT, else 1.2s to 5s]",
                    expose_value=False,
                    callback=_apply_request_timeout,
                )
                command.params.append(option)


def _apply_request_timeout(ctx: Any, _: Any, timeout: str | None) -> None:
    if timeout is not None:
        ctx.with_resource(formats.request_timeout(timeout))
