"""The options and help texts of `dynakv-admin raft`. See `cli/admin/raft.py`."""

from typing import Annotated

import typer

from dynakv import limits
from dynakv.cli.admin.commands.options import (
    Endpoints,
    Keyspace,
    KeyspaceFilter,
    run_and_exit,
)
from dynakv.cli.common import formats
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.client import settings

app = typer.Typer(help="Inspect Raft groups and move their leaders.", no_args_is_help=True)


@app.command()
def status(
    *,
    keyspace: KeyspaceFilter = "",
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Show each Raft group's leader and follower lag.

    COMMIT and APPLIED are the leader's log indexes. FOLLOWER LAG is the number of log entries by
    which each follower is behind. LOG ENTRIES is the part of the log that the leader retains. A
    quiesced group is idle and sends no heartbeats, which is normal. The group (meta) replicates the
    cluster layout.

    Exit codes: 0 every group has a leader and all of its members; 2 some group does not; 4 no node
    answered.
    """
    from dynakv.cli.admin import raft

    json_output = output is Output.JSON
    run_and_exit(raft.show(settings.endpoints(endpoints), keyspace, json_output=json_output))


@app.command("transfer-leader")
def transfer_leader(
    *,
    keyspace: Keyspace,
    group: Annotated[
        int, typer.Option("--group", "-g", metavar="N", min=0, help="The number of the Raft group.")
    ],
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The new leader.")],
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="TIME", help="Time limit for the transfer.")
    ] = "5s",
    endpoints: Endpoints = None,
) -> None:
    """Make a node the leader of a Raft group.

    The current leader must be up, and the new leader's log must be up to date. Automatic balancing
    leaves the group alone until the node loses the leadership or you run 'raft rebalance'.

    Exit codes: 0 the node is the leader; 1 it is not; 4 no node answered.
    """
    from dynakv.cli.admin import raft

    timeout_ms = formats.parse_duration_ms(timeout, "--timeout", limits.api.DEADLINE_MS_MAX)
    target = raft.TransferTarget(keyspace, group, to)
    run_and_exit(raft.transfer_leader(settings.endpoints(endpoints), target, timeout_ms))


@app.command()
def rebalance(*, keyspace: KeyspaceFilter = "", endpoints: Endpoints = None) -> None:
    """Move each Raft group to its preferred leader.

    The preferred leaders are spread over the nodes, unless all groups of the keyspace are on the
    same nodes. One of those nodes then leads all groups, which costs less.

    The nodes do this automatically every few seconds, except for groups that were moved with 'raft
    transfer-leader'. This command includes those groups.

    Exit codes: 0 every node accepted the request; 1 some node did not; 4 no node answered.
    """
    from dynakv.cli.admin import raft

    run_and_exit(raft.rebalance(settings.endpoints(endpoints), keyspace))
