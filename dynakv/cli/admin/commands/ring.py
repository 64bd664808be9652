"""The options and help texts of `dynakv-admin ring` and of the membership commands.

The membership commands (`join`, `leave` and so on) are top-level commands that stage a ring change.
The implementation is in `cli/admin/ring/`.
"""

import sys
from enum import Enum
from typing import TYPE_CHECKING, Annotated

import typer

from dynakv.cli.admin.commands.options import (
    Endpoints,
    IfEpoch,
    Keyspace,
    Watch,
    WatchGroup,
    parse_wait_timeout_ms,
    parse_watch_interval_ms,
    run_and_exit,
)
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.client import settings
from dynakv.errors import UsageError

if TYPE_CHECKING:
    from dynakv.cli.admin.ring.staging import ChangeBuilder

ring_app = typer.Typer(cls=WatchGroup)


class RingOutput(Enum):
    """The output formats of `dynakv-admin ring`."""

    TABLE = "table"
    JSON = "json"
    SVG = "svg"


Node = Annotated[str, typer.Argument(metavar="NODE", help="The ID of the node.")]
Address = Annotated[
    str | None,
    typer.Option(
        "--address",
        metavar="HOST:PORT",
        help="The new node's peer address. [default: from its join request]",
    ),
]
Zone = Annotated[
    str | None,
    typer.Option("--zone", metavar="NAME", help="The new node's failure domain, such as a rack."),
]
Weight = Annotated[
    int | None,
    typer.Option(
        "--weight", metavar="N", min=0, help="The new node's relative share of data. 0 means none."
    ),
]


@ring_app.callback(invoke_without_command=True)
def ring(
    ctx: typer.Context,
    *,
    output: Annotated[
        RingOutput, typer.Option("--output", "-o", help="The output format.")
    ] = RingOutput.TABLE,
    groups: Annotated[
        bool, typer.Option("--groups", help="Also list each shard group's replicas.")
    ] = False,
    vnodes: Annotated[bool, typer.Option("--vnodes", help="Also list each vnode's token.")] = False,
    watch: Watch = None,
    keyspace: Keyspace = "default",
    endpoints: Endpoints = None,
) -> None:
    """Show how data is distributed, and apply ring changes.

    Without a subcommand, show each node's effective ownership of a keyspace, as the first endpoint
    that answers reports it. OWNS is the part of the keys of which a node stores a replica, so the
    column adds up to the replication factor N times 100 %. R and W are the read and write quorums.

    To change the ring, first stage changes with join, leave, replace, remove, set-weight or
    set-zone. Then review them with 'ring plan', and start them together with 'ring apply'.
    """
    from dynakv.cli.admin.ring import show

    if ctx.invoked_subcommand is not None:
        _reject_own_options(ctx, ctx.invoked_subcommand)
        return
    if watch is not None and output is RingOutput.SVG:
        raise UsageError("--watch cannot be combined with --output svg")
    options = show.RingOptions(keyspace, groups, vnodes, output.value)
    interval_ms, clear = parse_watch_interval_ms(watch), sys.stdout.isatty()
    run_and_exit(show.show(settings.endpoints(endpoints), options, interval_ms, clear=clear))


def _reject_own_options(ctx: typer.Context, command: str) -> None:
    """Raise UsageError if an option of `ring` precedes a subcommand, where it has no effect."""
    for name in ctx.params:
        source = ctx.get_parameter_source(name)
        if source is not None and source.name == "COMMANDLINE":
            raise UsageError(
                f"--{name} cannot come before '{command}': put the options of 'ring {command}'"
                " after it"
            )


@ring_app.command()
def plan(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Show the staged changes and the data that they would move.

    The size and the duration are estimates, based on the current database sizes and the transfer
    rate of idle nodes. Client requests have priority, so a change takes several times as long under
    load. MINIMUM is the number of shard group replicas that an ideal placement would copy.
    """
    from dynakv.cli.admin.ring import staging

    json_output = output is Output.JSON
    raise typer.Exit(staging.show_plan(settings.endpoints(endpoints), json_output=json_output))


@ring_app.command()
def apply(
    ctx: typer.Context,
    *,
    if_epoch: IfEpoch = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Proceed without a replica that is down. Requires --yes."),
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Confirm --force, which can cause stale reads.")
    ] = False,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until the change is done.")] = False,
    timeout: Annotated[
        str | None,
        typer.Option(
            "--timeout",
            metavar="TIME",
            help="Time limit of --wait (default: 1h), or else of each request.",
        ),
    ] = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Apply all staged changes and start moving data.

    The cluster keeps serving clients, and the change continues even if nodes restart. If nothing is
    staged, --wait waits for the change that is already running, if there is one. --force is for
    keyspaces with two replicas, of which one is permanently lost.

    Exit codes: 0 started or, with --wait, done; 1 refused, reverted or not done in time; 3 unknown
    outcome, check with 'ring'; 4 no node answered; 64 usage error.
    """
    from dynakv.cli.admin.ring import staging

    wait_ms = parse_wait_timeout_ms(ctx, timeout, "1h", waits=wait)
    options = staging.ApplyOptions(if_epoch, force, yes, wait_ms)
    json_output = output is Output.JSON
    raise typer.Exit(staging.apply(settings.endpoints(endpoints), options, json_output=json_output))


@ring_app.command()
def revert(
    *, if_epoch: IfEpoch = None, output: OutputOption = Output.TABLE, endpoints: Endpoints = None
) -> None:
    """Discard the staged changes, or undo the running change.

    If changes are staged, they are discarded. Otherwise the running change is reversed, and its
    shard groups move back to their previous nodes.
    """
    from dynakv.cli.admin.ring import staging

    addresses = settings.endpoints(endpoints)
    raise typer.Exit(staging.revert(addresses, if_epoch, json_output=output is Output.JSON))


def join(
    node: Node,
    *,
    address: Address = None,
    zone: Zone = None,
    weight: Weight = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage adding a new node.

    If the node was started with 'dynakv start --join' and is waiting, its address, zone and weight
    come from its join request. Otherwise --address is required. No data moves until 'ring apply'.
    """
    from dynakv.cli.admin.ring import staging

    _stage(staging.join_change(staging.NewNode(node, address, zone, weight)), output, endpoints)


def replace(
    old: Annotated[str, typer.Argument(metavar="OLD", help="The node to replace, up or down.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The ID of the new node.")],
    *,
    address: Address = None,
    zone: Zone = None,
    weight: Weight = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage replacing a node with a new one.

    The new node takes over the old node's shard groups and, by default, its zone and weight. No
    data moves until 'ring apply'.
    """
    from dynakv.cli.admin.ring import staging

    change = staging.replace_change(old, staging.NewNode(new, address, zone, weight))
    _stage(change, output, endpoints)


def leave(node: Node, *, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Stage decommissioning a node that is up.

    After 'ring apply', the node hands off its data and then stops. Use 'remove' for a dead node.
    """
    from dynakv.cli.admin.ring import staging

    _stage(staging.leave_change(node, dead=False), output, endpoints)


def remove(node: Node, *, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Stage removing a node that is permanently down.

    After 'ring apply', the other nodes re-replicate its data. They have every write that was
    acknowledged at level quorum. If the node comes back, it does not serve requests.
    """
    from dynakv.cli.admin.ring import staging

    _stage(staging.leave_change(node, dead=True), output, endpoints)


def set_weight(
    node: Node,
    weight: Annotated[int, typer.Argument(metavar="N", min=0, help="The new weight, 0 to 64.")],
    *,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage changing a node's share of the data.

    A node's share is proportional to its weight, and a node with weight 0 stores no data. No data
    moves until 'ring apply'.
    """
    from dynakv.core.topology.layout import NodeId, SetWeight

    _stage(lambda _: SetWeight(NodeId(node), weight), output, endpoints)


def set_zone(
    node: Node,
    zone: Annotated[str, typer.Argument(metavar="ZONE", help="The new zone, or '' for none.")],
    *,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Stage moving a node to another zone.

    A zone is a failure domain, such as a rack. The replicas of a key are spread over the zones. No
    data moves until 'ring apply'.
    """
    from dynakv.core.topology.layout import NodeId, SetZone

    _stage(lambda _: SetZone(NodeId(node), zone), output, endpoints)


def _stage(build_change: "ChangeBuilder", output: Output, endpoints: str | None) -> None:
    from dynakv.cli.admin.ring import staging

    addresses = settings.endpoints(endpoints)
    raise typer.Exit(staging.stage(addresses, build_change, json_output=output is Output.JSON))


def add_membership_commands(app: typer.Typer) -> None:
    """Register the commands that stage ring changes as top-level commands of `app`."""
    for name, command in (
        ("join", join),
        ("leave", leave),
        ("replace", replace),
        ("remove", remove),
        ("set-weight", set_weight),
        ("set-zone", set_zone),
    ):
        app.command(name)(command)
