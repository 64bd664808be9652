"""Options that several commands of `dynakv-admin` have."""

from enum import Enum
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup


class Output(Enum):
    """How data is written to stdout."""

    TABLE = "table"
    JSON = "json"


Endpoints = Annotated[
    str | None,
    typer.Option(
        "--endpoints",
        "-e",
        metavar="HOST:PORT,...",
        help="Nodes to ask. [default: $DYNAKV_ENDPOINTS, else 127.0.0.1:50051]",
    ),
]
Keyspace = Annotated[str, typer.Option("--keyspace", "-k", metavar="NAME")]
OutputOption = Annotated[Output, typer.Option("--output", "-o")]
Watch = Annotated[
    str | None,
    typer.Option("--watch", metavar="[SECONDS]", help="Look again and again, every 2 s."),
]


def _with_interval(args: list[str]) -> list[str]:
    """Let `--watch` stand alone, which typer's options cannot."""
    if "--watch" not in args:
        return args
    from dynakv.cli.admin.status.render import with_interval

    return with_interval(args)


class OptionalInterval(TyperCommand):
    """A command with `Watch`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, _with_interval(args))


class OptionalIntervalGroup(TyperGroup):
    """A command with `Watch` that has commands of its own."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, _with_interval(args))
