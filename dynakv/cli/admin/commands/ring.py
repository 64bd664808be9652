"""The command line of `dynakv-admin ring`, `join`, `leave` and their like
(`cli/admin/ring/staging.py`).
"""

from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING, Annotated

import typer

from dynakv.cli.admin.commands.options import (
    Endpoints,
    Keyspace,
    OptionalIntervalGroup,
    Output,
    OutputOption,
    Watch,
)
from dynakv.errors import UsageError

if TYPE_CHECKING:
    from dynakv.cli.admin.ring.staging import State
    from dynakv.core.topology.layout import MemberChange

ring_app = typer.Typer(cls=OptionalIntervalGroup)


class RingOutput(Enum):
    """How a ring is written to stdout."""

    TABLE = "table"
    JSON = "json"
    SVG = "svg"


Node = Annotated[str, typer.Argument(metavar="NODE")]
Address = Annotated[
    str | None,
    typer.Option("--address", metavar="HOST:PORT", help="For its peers. [default: as it says]"),
]
Zone = Annotated[str | None, typer.Option("--zone", metavar="NAME", help="Where it stands.")]
Weight = Annotated[
    int | None, typer.Option("--weight", metavar="N", min=0, help="Share of the ring; 0: no data.")
]
IfEpoch = Annotated[
    int | None,
    typer.Option("--if-epoch", metavar="E", help="Only while the layout has this epoch."),
]


@ring_app.callback(invoke_without_command=True)
def ring(
    ctx: typer.Context,
    *,
    output: Annotated[RingOutput, typer.Option("--output", "-o")] = RingOutput.TABLE,
    groups: Annotated[
        bool, typer.Option("--groups", help="Also list each shard group's replicas.")
    ] = False,
    vnodes: Annotated[bool, typer.Option("--vnodes", help="Also list each vnode's token.")] = False,
    watch: Watch = None,
    keyspace: Keyspace = "default",
    endpoints: Endpoints = None,
) -> None:
    """Show which node holds how much of a keyspace, and change that.

    As the first endpoint that answers sees it. Changes are staged first (join, leave, replace,
    remove, set-weight, set-zone), then looked at (ring plan) and applied together (ring apply).
    """
    import asyncio
    import sys

    from dynakv.cli.admin.ring import show
    from dynakv.cli.admin.status import render
    from dynakv.cli.common.tables import use_color
    from dynakv.client.settings import endpoints as chosen

    if ctx.invoked_subcommand is not None:
        _hand_on(ctx, ctx.invoked_subcommand, endpoints)
        return
    if watch is not None and output is RingOutput.SVG:
        raise UsageError("--watch is for tables and JSON, not for a drawing")
    asked = show.RingOptions(keyspace, groups, vnodes, output.value)
    interval_ms = 0 if watch is None else render.interval_ms(watch)
    clear = sys.stdout.isatty()
    asyncio.run(show.show(chosen(endpoints), asked, interval_ms, color=use_color(), clear=clear))


def _hand_on(ctx: typer.Context, command: str, endpoints: str | None) -> None:
    """Let a command that follows ask the same nodes, unless it names others; no other option of
    `ring` means anything to it. Raises UsageError."""
    for name in ctx.params:
        source = ctx.get_parameter_source(name)
        if name != "endpoints" and source is not None and source.name == "COMMANDLINE":
            raise UsageError(
                f"--{name} belongs to 'ring' itself, not to 'ring {command}', whose options follow"
            )
    if endpoints is not None:
        ctx.default_map = {command: {"endpoints": endpoints}}


@ring_app.command()
def plan(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Show what is staged, what it would copy to which node, and how even the outcome is.

    BYTES and the time are estimates, from the sizes of the databases now and the pace of a move on
    idle nodes. Requests of clients come first: under load it takes several times as long.
    """
    from dynakv.cli.admin.ring import staging
    from dynakv.client.settings import endpoints as chosen

    raise typer.Exit(staging.show_plan(chosen(endpoints), json_output=output is Output.JSON))


@ring_app.command()
def apply(
    *,
    if_epoch: IfEpoch = None,
    force: Annotated[
        bool, typer.Option("--force", help="Go on without a replica that is down; needs --yes.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do what may break a promise.")] = False,
    wait: Annotated[bool, typer.Option("--wait", help="Until the change is over.")] = False,
    timeout: Annotated[
        str | None, typer.Option("--timeout", metavar="TIME", help="Of --wait. [default: 1h]")
    ] = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Begin with everything that is staged. Clients are served all the time.

    With --wait and nothing staged it stays until the change under way is over, if there is one.
    It goes on by itself, whichever nodes are restarted meanwhile. --force is for keyspaces with two
    replicas of which one is lost. Exit codes: 0 begun, or with --wait over; 1 refused, or not over
    in time, or reverted; 3 unknown, `ring` shows what became of it; 4 no node answered; 64 usage.
    """
    from dynakv.cli.admin.ring import staging
    from dynakv.cli.common import formats
    from dynakv.client.settings import endpoints as chosen

    if timeout is not None and not wait:
        raise UsageError("--timeout is for --wait")
    wait_ms = 0
    if wait:
        wait_ms = formats.parse_duration_ms(timeout or "1h", "--timeout", staging.WAIT_MS_MAX)
    options = staging.ApplyOptions(if_epoch, force, yes, wait_ms)
    raise typer.Exit(staging.apply(chosen(endpoints), options, json_output=output is Output.JSON))


@ring_app.command()
def revert(
    *, if_epoch: IfEpoch = None, output: OutputOption = Output.TABLE, endpoints: Endpoints = None
) -> None:
    """Forget what is staged; if nothing is, lead the change under way back to where it began."""
    from dynakv.cli.admin.ring import staging
    from dynakv.client.settings import endpoints as chosen

    as_data = output is Output.JSON
    raise typer.Exit(staging.revert(chosen(endpoints), if_epoch, json_output=as_data))


def join(
    node: Node,
    *,
    address: Address = None,
    zone: Zone = None,
    weight: Weight = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage that a new node joins; one that waits (dynakv start --join) has said where it is."""
    from dynakv.cli.admin.ring import staging

    change = staging.join_change(staging.NewNode(node, address, zone, weight))
    _stage(change, output, endpoints)


def replace(
    old: Annotated[str, typer.Argument(metavar="OLD", help="Dead or alive.")],
    new: Annotated[str, typer.Argument(metavar="NEW")],
    *,
    address: Address = None,
    zone: Zone = None,
    weight: Weight = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage that a new node takes the place of another one, its groups, zone and weight."""
    from dynakv.cli.admin.ring import staging

    change = staging.replace_change(old, staging.NewNode(new, address, zone, weight))
    _stage(change, output, endpoints)


def leave(node: Node, *, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Stage that a node leaves: it hands over what it holds, and then stops."""
    _go(node, output, endpoints, dead=False)


def remove(node: Node, *, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Stage that a dead node is removed: the others make the copies that it held anew.

    What was acknowledged at level quorum is on them. Should it come back, it does not serve.
    """
    _go(node, output, endpoints, dead=True)


def _go(node: str, output: Output, endpoints: str | None, *, dead: bool) -> None:
    from dynakv.cli.admin.ring import staging

    change = staging.leave_change(node, dead=dead)
    _stage(change, output, endpoints)


def set_weight(
    node: Node,
    weight: Annotated[int, typer.Argument(metavar="N", min=0, help="Share of the ring.")],
    *,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage that a node gets another weight, 0 to 64; with 0 it holds no data."""
    from dynakv.core.topology.layout import NodeId, SetWeight

    change = SetWeight(NodeId(node), weight)
    _stage(lambda _: change, output, endpoints)


def set_zone(
    node: Node,
    zone: Annotated[str, typer.Argument(metavar="ZONE", help="Empty: none.")],
    *,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage that a node stands in another zone."""
    from dynakv.core.topology.layout import NodeId, SetZone

    change = SetZone(NodeId(node), zone)
    _stage(lambda _: change, output, endpoints)


def _stage(
    change: "Callable[[State], MemberChange]", output: Output, endpoints: str | None
) -> None:
    from dynakv.cli.admin.ring import staging
    from dynakv.client.settings import endpoints as chosen

    raise typer.Exit(staging.stage(chosen(endpoints), change, json_output=output is Output.JSON))


def add_to(app: typer.Typer) -> None:
    """Give an application the commands that stage changes."""
    for name, command in (
        ("join", join),
        ("leave", leave),
        ("replace", replace),
        ("remove", remove),
        ("set-weight", set_weight),
        ("set-zone", set_zone),
    ):
        app.command(name)(command)
