"""The options and help texts of `dynakv-admin snapshot`. See `cli/admin/snapshot.py`."""

from typing import Annotated, Any

import typer

from dynakv.cli.admin.commands.options import Endpoints, run_and_exit
from dynakv.cli.common import terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.client import settings
from dynakv.errors import UsageError

app = typer.Typer(help="Create, list and delete snapshots of nodes.", no_args_is_help=True)


def _node_option(text: str) -> Any:
    return typer.Option("--node", metavar="NODE,...|all", help=text)


@app.command()
def create(
    *,
    node: Annotated[
        str, _node_option("Nodes to snapshot. [default: the first node that answers]")
    ] = "",
    name: Annotated[
        str,
        typer.Option("--name", metavar="NAME", help="The snapshot's name. [default: a timestamp]"),
    ] = "",
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until the snapshot is complete.")
    ] = False,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Take a snapshot of a running node's database.

    The snapshot is stored on the node's machine, and can restore only that node (see 'dynakv
    restore'). Snapshots of several nodes are not taken at the same instant.

    Exit codes: 0 started or, with --wait, complete; 1 failed on some node; 4 no node answered.
    """
    from dynakv.cli.admin import snapshot

    addresses, json_output = settings.endpoints(endpoints), output is Output.JSON
    run_and_exit(snapshot.create(addresses, node, name, wait=wait, json_output=json_output))


@app.command("list")
def list_(
    *,
    node: Annotated[str, _node_option("Nodes whose snapshots to list.")] = "all",
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """List the nodes' snapshots, including those in progress.

    COMMIT is the sequence number of the node's last storage commit that the snapshot contains.
    """
    from dynakv.cli.admin import snapshot

    json_output = output is Output.JSON
    run_and_exit(snapshot.show(settings.endpoints(endpoints), node, json_output=json_output))


@app.command()
def delete(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the snapshot.")],
    *,
    node: Annotated[str, _node_option("Nodes on which to delete it.")],
    yes: Annotated[
        bool, typer.Option("--yes", help="Confirm the deletion. It cannot be undone.")
    ] = False,
    endpoints: Endpoints = None,
) -> None:
    """Delete a snapshot from a node's machine."""
    from dynakv.cli.admin import snapshot

    if not any(node.split(",")):
        raise UsageError("--node must name at least one node")
    if not yes:
        nodes = "all nodes" if node == "all" else node
        terminal.print_stderr(f"this deletes snapshot {name} on {nodes}")
        raise UsageError("nothing was deleted: add --yes to confirm")
    run_and_exit(snapshot.delete(settings.endpoints(endpoints), node, name))
