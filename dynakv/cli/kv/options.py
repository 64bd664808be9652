"""Options, arguments and printed words that the commands of `dynakv-cli` share."""

import os
import re
import sys
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, NoReturn, TypeVar

import typer
from typer.core import TyperCommand

from dynakv import limits
from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_NOT_FOUND
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import UsageError

if TYPE_CHECKING:
    from dynakv.cli.common.connection import AtomicConnection, Reach, Version

Result = TypeVar("Result")
_NEGATIVE = re.compile(r"-\.?[0-9]")
# Of the endpoints of earlier commands: the prompt runs many, and a host that is off costs each 2 s.
_orders: dict[frozenset[str], list[str]] = {}
Key = Annotated[str, typer.Argument(metavar="KEY", help="1 to 4,096 bytes.")]
Endpoints = Annotated[
    str | None,
    typer.Option(
        "--endpoints",
        "-e",
        metavar="HOST:PORT,...",
        help="Nodes to try, in this order. [default: $DYNAKV_ENDPOINTS, else 127.0.0.1:50051]",
    ),
]
Keyspace = Annotated[str, typer.Option("--keyspace", "-k", metavar="NAME")]
LevelOption = Annotated[
    ConsistencyLevel | None,
    typer.Option("--level", help="Replicas to wait for. [default: the keyspace's]"),
]
Replicas = typer.Option(metavar="N", help="Replicas to wait for, instead of a level.")
Timeout = Annotated[
    str | None,
    typer.Option("--timeout", metavar="TIME", help="Of each node asked: 500ms, 5s. [default: 2s]"),
]


class Command(TyperCommand):
    """A command that takes `-5` for a number: no option is a digit."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Put the words that are no options behind a `--` where one is such a number."""
        if not any(map(_NEGATIVE.match, args)):
            return super().parse_args(ctx, args)
        valued = {name for p in self.params if not getattr(p, "is_flag", True) for name in p.opts}
        options: list[str] = []
        words: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                words += rest
            elif word[:1] != "-" or word == "-" or _NEGATIVE.match(word):
                words.append(word)
            else:
                options += [word, *islice(rest, word in valued)]
        return super().parse_args(ctx, [*options, "--", *words])


def run(endpoints: str | None, use: "Callable[[AtomicConnection], Awaitable[Result]]") -> Result:
    """Return what `use` makes of a connection to the first endpoint that can be reached."""
    import asyncio

    from dynakv.cli.common.connection import AtomicConnection

    names = in_order(endpoints)

    async def connected() -> Result:
        async with AtomicConnection(names) as connection:
            try:
                return await use(connection)
            finally:
                _orders[frozenset(names)] = list(connection.endpoints)

    return asyncio.run(connected())


def in_order(endpoints: str | None) -> list[str]:
    """Return the endpoints as they are to be tried: the one that answered last comes first."""
    from dynakv.client.settings import endpoints as chosen

    names = chosen(endpoints)
    return _orders.get(frozenset(names), names)


def reach_of(
    keyspace: str,
    level: ConsistencyLevel | None,
    replicas: int | None,
    flag: str,
    timeout: str | None,
) -> "Reach":
    """Return how far a request goes. Raises UsageError."""
    from dynakv.cli.common import formats
    from dynakv.cli.common.connection import Reach

    if replicas is not None and not 1 <= replicas <= limits.topology.REPLICAS_MAX:
        raise UsageError(
            f"{flag} = {replicas}: must be between 1 and {limits.topology.REPLICAS_MAX}"
        )
    if replicas is not None and level is not None:
        raise UsageError(f"{flag} and --level exclude each other")
    timeout_ms = 0
    if timeout is not None:
        timeout_ms = formats.parse_duration_ms(timeout, "--timeout", limits.api.DEADLINE_MS_MAX)
    return Reach(keyspace, level, replicas or 0, timeout_ms)


def key_of(text: str) -> bytes:
    """Return the bytes of KEY. Raises UsageError."""
    from dynakv.cli.common import formats

    return formats.parse_key(text)


def value_of(text: str | None) -> bytes:
    """Return the bytes of VALUE, read from stdin where it was left out. Raises UsageError."""
    most = limits.api.VALUE_BYTES_HARD_MAX
    if text is not None:
        value = os.fsencode(text)
    elif sys.stdin is None or sys.stdin.isatty():
        raise UsageError("VALUE is missing; give it as a word or pipe it in")
    else:
        value = sys.stdin.buffer.read(most + 1)
        if not value:  # a forgotten VALUE in a cron job must not erase one
            raise UsageError('VALUE is missing and stdin is empty; an empty value is given as ""')
    if len(value) > most:
        raise UsageError(f"VALUE has more than {most} bytes, the most that any node accepts")
    return value


def print_version(version: "Version") -> None:
    """Say that a write was done."""
    from dynakv.cli.common import formats

    print("OK", formats.format_stamp(version.time, version.writer), flush=True)


def no_value(key: str, what: str = "value") -> NoReturn:
    """Say that there is none, and end."""
    shown = os.fsencode(key).decode(errors="backslashreplace")
    terminal.print_stderr(f"dynakv-cli: {shown!r} has no {what}")
    raise typer.Exit(EXIT_NOT_FOUND)
