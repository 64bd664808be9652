"""The `dynakv-admin` application and its top-level commands.

The other modules of this package add the command groups and the membership commands. In a help
text, a line with only a backspace character stops Typer from re-wrapping the next paragraph.
"""

import sys
from enum import Enum
from typing import Annotated, Any, Final, NoReturn

import typer

from dynakv.cli.admin.commands import auth, backup, keyspace, raft, ring, snapshot
from dynakv.cli.admin.commands.options import (
    AdminGroup,
    Endpoints,
    Keyspace,
    KeyspaceFilter,
    Watch,
    WatchCommand,
    parse_wait_timeout_ms,
    parse_watch_interval_ms,
    run_and_exit,
)
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.client import settings
from dynakv.errors import UnreachableError, UsageError

# The exit codes of errors that any command can raise.
EXIT_CODES: Final[dict[type[BaseException], int]] = {UnreachableError: 4}
NEW_NODE_SYNTAX: Final = "NODE[:ZONE[:WEIGHT]]"

app = terminal.create_app(
    "dynakv-admin",
    "Inspect and manage a running DynaKV cluster. Start with 'dynakv-admin status'.\n\n"
    "Exit codes: 0 success or healthy; 1 failed; 2 degraded; 3 unavailable, or a change with an "
    "unknown outcome; 4 no node answered; 64 usage error; 77 not logged in, or not allowed.",
    group=AdminGroup,
)

app.add_typer(ring.ring_app, name="ring")
app.add_typer(keyspace.app, name="keyspace")
app.add_typer(raft.app, name="raft")
app.add_typer(backup.app, name="backup")
app.add_typer(snapshot.app, name="snapshot")


class WaitFor(Enum):
    """The values of `status --wait-for`."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"


@app.command(cls=WatchCommand)
def status(
    ctx: typer.Context,
    *,
    output: OutputOption = Output.TABLE,
    watch: Watch = None,
    wait_for: Annotated[
        WaitFor | None,
        typer.Option("--wait-for", help="Wait until the cluster is at least this healthy."),
    ] = None,
    timeout: Annotated[
        str | None,
        typer.Option(
            "--timeout",
            metavar="TIME",
            help="Time limit of --wait-for (default: 30s), or else of each request.",
        ),
    ] = None,
    no_count: Annotated[
        bool, typer.Option("--no-count", help="Do not count keys, which is a short scan.")
    ] = False,
    endpoints: Endpoints = None,
) -> None:
    """Show the health of the cluster and of each node.

    The command queries all nodes. It waits 1.2 s for a node that the others report as down, and up
    to 5 s for one that may only be busy. The health depends on which replicas are up, which Raft
    groups have a leader, and the problems that the nodes report, such as corruption, diverging
    replicas or a stalled disk. Below the tables, "!" marks a problem and "-" marks a note.

    \b
    Health and exit code:
      HEALTHY      0  All nodes are up, and none has a problem.
      DEGRADED     2  There is a problem, but every key has a quorum.
      UNAVAILABLE  3  Some keys cannot be read or written at level quorum.
      UNKNOWN      4  No node answered.

    \b
    Columns:
      READS/S           Client keys that the node recently read as coordinator.
      WRITES/S          The same for writes.
      P50/P99 MS        Median and 99th percentile of their latency.
      CLOCK OFFSET      How far the node's clock is ahead of the others.
      PENDING           Keys of client requests that are in progress.
      KEYS              Live keys. "~" is an estimate, and "+" a lower bound.
      PAIRS REPAIRED    Pairs of nodes that have completed a repair.
      LAST FULL REPAIR  Every pair has completed a repair since then.
      SLOWEST REPAIR    Duration of the slowest pair's latest repair.
      TOMBSTONES DUE    Deleted or expired records old enough to be purged.
      GC BLOCKED BY     Nodes that must be back before they can be purged.
    """
    from dynakv.cli.admin.status import polling
    from dynakv.reports.cluster import Health

    options = polling.StatusOptions(
        interval_ms=parse_watch_interval_ms(watch),
        wait_for=None if wait_for is None else Health(wait_for.value),
        timeout_ms=parse_wait_timeout_ms(ctx, timeout, "30s", waits=wait_for is not None),
        json_output=output is Output.JSON,
        count_keys=not no_count,
    )
    run_and_exit(polling.show(settings.endpoints(endpoints), options))


@app.command("key")
def show_key(
    name: Annotated[str, typer.Argument(metavar="KEY", help="The key, 1 to 4,096 bytes.")],
    *,
    output: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    endpoints: Endpoints = None,
) -> None:
    """Show the replicas of a key and what each one stores.

    The command reads each replica directly and does not trigger read repair. STAMP is the version
    of the value: the time of the write and the ID of the writer.

    Exit codes: 0 all replicas agree; 2 they differ, or one did not answer; 4 none answered.
    """
    from dynakv.cli.admin import key

    raw_key = formats.parse_key(name)
    json_output = output is Output.JSON
    run_and_exit(
        key.show(settings.endpoints(endpoints), keyspace, raw_key, json_output=json_output)
    )


def _option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, metavar=metavar, help=text)


@app.command("what-if")
def what_if(
    *,
    down: Annotated[str, _option("--down", "NODE,...", "Nodes to treat as down.")] = "",
    join: Annotated[list[str] | None, _option("--join", NEW_NODE_SYNTAX, "A node to add.")] = None,
    leave: Annotated[list[str] | None, _option("--leave", "NODE,...", "Nodes to remove.")] = None,
    replace: Annotated[
        list[str] | None,
        _option("--replace", f"OLD={NEW_NODE_SYNTAX}", "A node to replace with a new one."),
    ] = None,
    weight: Annotated[
        list[str] | None, _option("--set-weight", "NODE=WEIGHT", "A new weight for a node.")
    ] = None,
    zone: Annotated[
        list[str] | None, _option("--set-zone", "NODE=ZONE", "A new zone for a node.")
    ] = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Predict the effect of an outage or a ring change.

    With --down, show the percentage of keys that would lose a quorum. With the other options, which
    can be combined and repeated, show how much data would move, as 'ring plan' does. The command
    changes nothing, and ignores which nodes are actually up.

    Exit codes: 0 every key keeps its quorums; 3 some keys would lose one; 4 no node answered.
    """
    from dynakv.cli.admin.ring import plan
    from dynakv.cli.admin.status import outage

    if bool(down) == bool(join or leave or replace or weight or zone):
        raise UsageError("give either --down or a ring change such as --join n4, but not both")
    addresses, json_output = settings.endpoints(endpoints), output is Output.JSON
    if down:
        run_and_exit(outage.show(addresses, down, json_output=json_output))
    changes = plan.ChangeOptions(join or (), leave or (), replace or (), weight or (), zone or ())
    run_and_exit(plan.show(addresses, changes, json_output=json_output))


@app.command("doctor")
def run_doctor(
    *,
    skip: Annotated[str, _option("--skip", "CHECK,...", "Checks to leave out.")] = "",
    backup_age_max: Annotated[
        str, _option("--backup-age-max", "TIME", "Report a last backup that is older than this.")
    ] = "26h",
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Check for common mistakes, and say how to fix each one.

    The command changes nothing. Run it from the network of your clients, because it dials the
    addresses that the nodes advertise to them.

    \b
    Checks:
      health        All nodes are up, and every key has a quorum.
      meta-group    The meta group has a leader and its full size.
      clocks        The clocks agree, and have not jumped.
      open-files    The descriptor limit allows all client connections.
      disk-space    At least 20 % of each disk is free.
      fsync         Commits to the disk are fast enough.
      addresses     The advertised addresses can be reached.
      settings      All nodes have the same settings and version.
      certificates  No certificate expires soon.
      security      Authentication is not bypassed; secret files are private.
      repair        Anti-entropy repair is running, and is not overdue.
      backup        There is a recent backup.
      restore       No restore of a backup is unfinished.

    Exit codes: 0 no findings; 2 only warnings; 3 a critical finding; 4 no node answered.
    """
    from dynakv import limits
    from dynakv.cli.admin.doctor import command

    age_ms = formats.parse_duration_ms(backup_age_max, "--backup-age-max", limits.api.TTL_MS_MAX)
    skipped, json_output = [name for name in skip.split(",") if name], output is Output.JSON
    run_and_exit(
        command.run(settings.endpoints(endpoints), skipped, age_ms, json_output=json_output)
    )


@app.command("safe-to-stop")
def check_safe_to_stop(
    ctx: typer.Context,
    nodes: Annotated[
        str,
        typer.Argument(metavar="NODE,...", help="The node, or several that will stop together."),
    ],
    *,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until it is safe.")] = False,
    timeout: Annotated[
        str | None,
        _option(
            "--timeout", "TIME", "Time limit of --wait (default: 10m), or else of each request."
        ),
    ] = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Check that every group keeps its quorum without a node.

    Run this before each step of a rolling restart or upgrade. The check covers the shard groups of
    all keyspaces and the meta group. Another replica counts only if it is up, reachable, not
    recovering and, in a Raft group, has caught up with the leader. The command changes nothing and
    takes no lock, so stop nodes from only one place at a time.

    --wait ends at once if waiting cannot help, as in a keyspace with fewer than three replicas.

    Exit codes: 0 safe; 3 not safe; 4 no node answered.
    """
    from dynakv.cli.admin.status import safe_to_stop

    wait_ms = parse_wait_timeout_ms(ctx, timeout, "10m", waits=wait)
    addresses, json_output = settings.endpoints(endpoints), output is Output.JSON
    run_and_exit(safe_to_stop.run(addresses, nodes, wait_ms, json_output=json_output))


@app.command("tasks", cls=WatchCommand)
def show_tasks(
    *,
    output: OutputOption = Output.TABLE,
    watch: Watch = None,
    endpoints: Endpoints = None,
) -> None:
    """Show the background tasks of all nodes.

    The list has the running and the recently finished tasks, such as repairs, hint deliveries,
    Merkle tree rebuilds, cleanups and recoveries. PROGRESS counts shard groups, or hints for a hint
    delivery. TRANSFERRED is the size of the keys and values that were sent or received.
    """
    from dynakv.cli.admin import tasks

    interval_ms = parse_watch_interval_ms(watch)
    json_output, clear = output is Output.JSON, sys.stdout.isatty()
    run_and_exit(
        tasks.show(settings.endpoints(endpoints), interval_ms, json_output=json_output, clear=clear)
    )


@app.command("repair")
def run_repair(
    ctx: typer.Context,
    *,
    keyspace: KeyspaceFilter = "",
    group: Annotated[
        int | None,
        typer.Option(
            "--group", "-g", metavar="N", min=0, help="Only this shard group. Requires --keyspace."
        ),
    ] = None,
    node: Annotated[
        str, typer.Option("--node", metavar="NODE,...", help="Nodes to repair. [default: all]")
    ] = "",
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until all replicas are in sync.")
    ] = False,
    timeout: Annotated[
        str | None,
        typer.Option(
            "--timeout",
            metavar="TIME",
            help="Time limit of --wait (default: 10m), or else of each request.",
        ),
    ] = None,
    pause: Annotated[
        bool, typer.Option("--pause", help="Pause automatic repair instead of starting one.")
    ] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Resume automatic repair.")] = False,
    endpoints: Endpoints = None,
) -> None:
    """Start, pause or resume anti-entropy repair.

    In a repair, each node compares its data with the other replicas, and they exchange the
    differences. Nodes do this automatically every 10 minutes, and whenever a node comes back. In
    Raft keyspaces, the replicas compare a hash of their records, and one that differs is rebuilt.

    --pause stops automatic repair until --resume or until the node restarts. Hinted handoff,
    recovery and tombstone GC continue.

    Exit codes: 0 started or, with --wait, in sync; 1 a node did not start or did not finish in
    time; 4 no node answered.
    """
    from dynakv.cli.admin import repair

    wait_ms = parse_wait_timeout_ms(ctx, timeout, "10m", waits=wait)
    if group is not None and not keyspace:
        raise UsageError("--group requires --keyspace")
    nodes = tuple(name for name in node.split(",") if name)
    if pause or resume:
        if pause and resume:
            raise UsageError("give either --pause or --resume, but not both")
        if wait or keyspace:
            raise UsageError(
                "--pause and --resume apply to whole nodes and cannot be combined with --keyspace"
                " or --wait"
            )
        run_and_exit(repair.pause(settings.endpoints(endpoints), nodes, paused=pause))
    options = repair.RepairOptions(keyspace, group, nodes, wait_ms)
    run_and_exit(repair.run(settings.endpoints(endpoints), options))


@app.command("accept-data-loss")
def accept_data_loss(
    *,
    node: Annotated[
        str,
        typer.Option("--node", metavar="NODE", help="The node that lost data."),
    ],
    keyspace: KeyspaceFilter = "",
    yes: Annotated[
        bool, typer.Option("--yes", help="Confirm the data loss. It cannot be undone.")
    ] = False,
    endpoints: Endpoints = None,
) -> None:
    """Make a recovering node serve the data it has left.

    A node that was restored from a snapshot, was down for too long or had corrupt files repairs
    itself from the other replicas. Use this command only if too few of them will ever return.
    Acknowledged writes may be lost, and deleted keys may reappear.

    A Raft group that has too few intact replicas restarts from the best remaining copy.

    Without --yes, the command only prints what may be lost.
    """
    from dynakv.cli.admin import data_loss

    run_and_exit(data_loss.accept(settings.endpoints(endpoints), node, keyspace, yes=yes))


ring.add_membership_commands(app)
auth.add_commands(app)


def main() -> NoReturn:
    """Run the `dynakv-admin` command."""
    terminal.run("dynakv-admin", app, EXIT_CODES)
