"""The `dynakv-admin` command: look at a running cluster.

Only the command line is here; what a command does is imported when it runs, so that `--help` and
completion answer at once. Exit codes: 0 healthy, or done; 1 the command failed; 2 degraded; 3
unavailable; 4 unknown, since no node answered; 64 usage.
"""

from enum import Enum
from typing import Annotated, Any, Final, NoReturn

import typer

from dynakv.cli.admin.commands import keyspace, raft, ring, snapshot
from dynakv.cli.admin.commands.options import (
    Endpoints,
    Keyspace,
    OptionalInterval,
    Output,
    OutputOption,
    Watch,
)
from dynakv.cli.common import terminal
from dynakv.errors import UnreachableError, UsageError

EXIT_LOST: Final = 3  # some key would lose a quorum
# Of errors, whatever the command.
EXIT_CODES: Final[dict[type[BaseException], int]] = {UnreachableError: 4}

app = terminal.create_app(
    "dynakv-admin",
    "Look at a running DynaKV cluster.\n\nExit codes: 0 healthy, or done; 1 failed; 2 degraded; "
    "3 unavailable; 4 unknown, no node answered; 64 usage.",
)

app.add_typer(snapshot.app, name="snapshot")
app.add_typer(keyspace.app, name="keyspace")
app.add_typer(raft.app, name="raft")
app.add_typer(ring.ring_app, name="ring")


NEW_NODE: Final = "NODE[:ZONE[:WEIGHT]]"


def _change(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, metavar=metavar, help=text)


class Wanted(Enum):
    """What can be waited for."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"


@app.command(cls=OptionalInterval)
def status(
    *,
    output: OutputOption = Output.TABLE,
    watch: Watch = None,
    wait_for: Annotated[
        Wanted | None,
        typer.Option("--wait-for", help="Look until it is so or better, then end."),
    ] = None,
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", metavar="TIME", help="Of --wait-for. [default: 30s]"),
    ] = None,
    endpoints: Endpoints = None,
) -> None:
    """Ask every node, say in a sentence how the cluster is, and show what each node says.

    Takes less than two seconds whatever state the nodes are in. CLOCK is the node's clock
    against the others'. WAITING are keys of clients without an answer yet. The verdict counts
    replicas that are up and Raft groups that have a leader, not whether replicas hold the same: ALL
    SINCE says when every replica of a keyspace was last compared with every other one, TO DROP how
    many deleted and expired records are old enough to go.
    """
    import asyncio
    import sys

    from dynakv.cli.admin.status import render
    from dynakv.cli.admin.status.cluster import Health
    from dynakv.cli.common.tables import use_color
    from dynakv.client.settings import endpoints as chosen

    if timeout is not None and wait_for is None:
        raise UsageError("--timeout is for --wait-for")
    wanted = Health(wait_for.value) if wait_for is not None else None
    plan = render.StatusOptions(watch, wanted, timeout, json=output is Output.JSON)
    looking = render.run(chosen(endpoints), plan, color=use_color(), clear=sys.stdout.isatty())
    raise typer.Exit(asyncio.run(looking))


@app.command()
def key(
    name: Annotated[str, typer.Argument(metavar="KEY", help="1 to 4,096 bytes.")],
    *,
    output: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    endpoints: Endpoints = None,
) -> None:
    """Show where a key lives and what each of its replicas holds itself.

    Exit codes: 0 all replicas agree; 2 they differ, or one did not answer; 4 none answered.
    """
    import asyncio

    from dynakv.cli.admin import key as admin_key
    from dynakv.cli.common import fanout, formats
    from dynakv.cli.common.tables import use_color
    from dynakv.client.settings import endpoints as chosen

    raw = formats.parse_key(name)
    asked = chosen(endpoints)

    async def look() -> admin_key.KeyReport:
        where = admin_key.locate_key(await fanout.first_ring_state(asked), keyspace, raw)
        return admin_key.build_report(
            raw, where, await fanout.inspect_key(where.replicas, raw, keyspace)
        )

    shown = asyncio.run(look())
    print(
        admin_key.format_json(shown)
        if output is Output.JSON
        else admin_key.format_table(shown, color=use_color())
    )
    raise typer.Exit(shown.exit_code)


@app.command("what-if")
def what_if(
    *,
    down: Annotated[
        str, typer.Option("--down", metavar="NODE,...", help="Nodes to think away.")
    ] = "",
    join: Annotated[list[str] | None, _change("--join", NEW_NODE, "A node that comes.")] = None,
    leave: Annotated[list[str] | None, _change("--leave", "NODE,...", "Nodes that go.")] = None,
    replace: Annotated[
        list[str] | None, _change("--replace", f"OLD={NEW_NODE}", "One for another.")
    ] = None,
    weight: Annotated[
        list[str] | None, _change("--set-weight", "NODE=WEIGHT", "A share that changes.")
    ] = None,
    zone: Annotated[
        list[str] | None, _change("--set-zone", "NODE=ZONE", "A node that stands elsewhere.")
    ] = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Say which share of the keys would lose a quorum with nodes down, or what a change would move.

    Computed from the layout, whatever state the nodes are in now; nothing is changed. Changes may
    be given together and more than once. Exit codes: 0 every key keeps its quorums; 3 some would
    lose one; 4 no node answered.
    """
    import asyncio

    from dynakv.cli.admin.ring import plan
    from dynakv.cli.admin.status import outage
    from dynakv.cli.common import fanout
    from dynakv.client.settings import endpoints as chosen

    wanted = plan.ChangeOptions(join or (), leave or (), replace or (), weight or (), zone or ())
    changing = wanted != plan.ChangeOptions((), (), (), (), ())
    if bool(down) == changing:
        raise UsageError("name either nodes that are --down or a change such as --join n4")
    state = asyncio.run(fanout.first_ring_state(chosen(endpoints)))
    if changing:
        moved = plan.build_plan(state, plan.parse_changes(wanted, state))
        as_json = output is Output.JSON
        print(plan.format_json(moved) if as_json else plan.format_table(moved))
        return
    shown = outage.build_report(state, outage.parse_down_nodes(down, state))
    print(outage.format_json(shown) if output is Output.JSON else outage.format_table(shown))
    raise typer.Exit(EXIT_LOST if shown.loses_a_quorum else 0)


@app.command(cls=OptionalInterval)
def tasks(
    *,
    output: OutputOption = Output.TABLE,
    watch: Watch = None,
    endpoints: Endpoints = None,
) -> None:
    """Show what every node works on: anti-entropy, repairs, rebuilds, sweeps, recovery, hints.

    DONE counts shard groups, for deliveries of hints it counts hints; SHIPPED are bytes of keys and
    values in either direction.
    """
    import asyncio
    import sys

    from dynakv.cli.admin import maintenance
    from dynakv.cli.admin.status import render
    from dynakv.client.settings import endpoints as chosen

    interval_ms = 0 if watch is None else render.interval_ms(watch)
    looking = maintenance.show(
        chosen(endpoints),
        interval_ms,
        json_output=output is Output.JSON,
        clear=sys.stdout.isatty(),
    )
    raise typer.Exit(asyncio.run(looking))


@app.command()
def repair(
    *,
    keyspace: Annotated[
        str, typer.Option("--keyspace", "-k", metavar="NAME", help="[default: all]")
    ] = "",
    group: Annotated[
        int | None, typer.Option("--group", "-g", metavar="N", min=0, help="One shard group.")
    ] = None,
    node: Annotated[
        str, typer.Option("--node", metavar="NODE,...", help="Nodes to repair. [default: all]")
    ] = "",
    wait: Annotated[bool, typer.Option("--wait", help="Until all replicas are equal.")] = False,
    timeout: Annotated[
        str | None, typer.Option("--timeout", metavar="TIME", help="Of --wait. [default: 10m]")
    ] = None,
    pause: Annotated[
        bool, typer.Option("--pause", help="Let nodes compare nothing by themselves.")
    ] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Let them do so again.")] = False,
    endpoints: Endpoints = None,
) -> None:
    """Let nodes compare their replicas with those of their peers now, and ship what differs.

    They do so by themselves, every 10 minutes and after each return, unless they are paused: until
    --resume, or a restart of the node. Hints, recovery and the collection of deleted keys go on.
    Exit codes: 0 begun, or with --wait equal; 1 some node did not begin, or was not equal in time;
    4 no node answered.
    """
    import asyncio

    from dynakv.cli.admin import maintenance
    from dynakv.cli.common import formats
    from dynakv.client.settings import endpoints as chosen

    if timeout is not None and not wait:
        raise UsageError("--timeout is for --wait")
    if group is not None and not keyspace:
        raise UsageError("--group is one of a keyspace: name it with --keyspace")
    nodes = tuple(name for name in node.split(",") if name)
    if pause or resume:
        if pause and resume:
            raise UsageError("--pause or --resume, not both")
        if wait or keyspace:
            raise UsageError("--pause and --resume go with --node only: they are for all of a node")
        raise typer.Exit(asyncio.run(maintenance.pause(chosen(endpoints), nodes, paused=pause)))
    timeout_ms = maintenance.WAIT_MS_DEFAULT
    if timeout is not None:
        timeout_ms = formats.parse_duration_ms(timeout, "--timeout", maintenance.WAIT_MS_MAX)
    plan = maintenance.RepairOptions(keyspace, group, nodes, wait, timeout_ms)
    raise typer.Exit(asyncio.run(maintenance.run(chosen(endpoints), plan)))


@app.command("accept-data-loss")
def accept_data_loss(
    *,
    node: Annotated[
        str,
        typer.Option("--node", metavar="NODE", help="The node that lost data or has corrupt rows."),
    ],
    keyspace: Annotated[
        str,
        typer.Option("--keyspace", "-k", metavar="NAME", help="Only this keyspace. [default: all]"),
    ] = "",
    yes: Annotated[
        bool, typer.Option("--yes", help="Confirm the data loss. It cannot be undone.")
    ] = False,
    endpoints: Endpoints = None,
) -> None:
    """Make a recovering node serve the data that it has left.

    A node that was restored from a snapshot, was down for too long or has corrupt rows repairs
    itself from the other replicas. Use this command only if too few of them will ever return.
    Acknowledged writes may be lost, and deleted keys may reappear.

    Without --yes, the command only prints what may be lost.
    """
    import asyncio

    from dynakv.cli.admin import data_loss
    from dynakv.client.settings import endpoints as chosen

    raise typer.Exit(asyncio.run(data_loss.accept(chosen(endpoints), node, keyspace, yes=yes)))


ring.add_to(app)


def main() -> NoReturn:
    """Run the `dynakv-admin` command."""
    terminal.run("dynakv-admin", app, EXIT_CODES)
