"""The command line of `dynakv-admin snapshot`; what its commands do is in `cli/admin/snapshot.py`."""

from typing import Annotated

import typer

from dynakv.cli.admin.commands.options import Endpoints, Output, OutputOption
from dynakv.cli.common import terminal
from dynakv.errors import UsageError

app = typer.Typer(help="Make, list and remove snapshots of nodes.", no_args_is_help=True)

Nodes = Annotated[
    str, typer.Option("--node", metavar="NODE,...|all", help="[default: the one that answers]")
]


@app.command()
def create(
    *,
    node: Nodes = "",
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="[default: the time]")] = "",
    wait: Annotated[bool, typer.Option("--wait", help="Until it is complete.")] = False,
    endpoints: Endpoints = None,
) -> None:
    """Copy a node's database while it serves; it stays on the node's machine.

    A snapshot restores that node and no other (see `dynakv restore`). Snapshots of several nodes
    are of different moments. Exit codes: 0 begun, or with --wait complete; 1 not; 4 no
    node answered.
    """
    import asyncio

    from dynakv.cli.admin import snapshot
    from dynakv.client.settings import endpoints as chosen

    raise typer.Exit(asyncio.run(snapshot.create(chosen(endpoints), node, name, wait=wait)))


@app.command("list")
def list_(
    *,
    node: Annotated[str, typer.Option("--node", metavar="NODE,...", help="[default: all]")] = "all",
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Show the snapshots that lie on the nodes, and the one that each is making."""
    import asyncio

    from dynakv.cli.admin import snapshot
    from dynakv.client.settings import endpoints as chosen

    as_data = output is Output.JSON
    raise typer.Exit(asyncio.run(snapshot.show(chosen(endpoints), node, json_output=as_data)))


@app.command()
def delete(
    name: Annotated[str, typer.Argument(metavar="NAME")],
    *,
    node: Annotated[str, typer.Option("--node", metavar="NODE,...|all", help="Whose.")],
    yes: Annotated[bool, typer.Option("--yes", help="Do it: it cannot be undone.")] = False,
    endpoints: Endpoints = None,
) -> None:
    """Remove a snapshot from a node's machine."""
    import asyncio

    from dynakv.cli.admin import snapshot
    from dynakv.client.settings import endpoints as chosen

    if not any(node.split(",")):
        raise UsageError("--node names no node")
    if not yes:
        whose = "all nodes" if node == "all" else node
        terminal.print_stderr(f"this removes snapshot {name} of {whose}")
        raise UsageError("nothing was removed: say --yes to do it")
    raise typer.Exit(asyncio.run(snapshot.delete(chosen(endpoints), node, name)))
