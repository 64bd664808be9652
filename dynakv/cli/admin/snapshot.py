"""`dynakv-admin snapshot`: create, list and delete snapshots of nodes' databases.

A snapshot covers one node, and snapshots of different nodes are taken at different times. After
`dynakv restore`, the node fetches newer data from the other replicas.

The `nodes` parameters are the value of `--node`: a comma-separated list of node IDs, "all", or ""
for the first node that responds.
"""

import asyncio
import json
from typing import Final

from dynakv.cli.common import fanout, terminal
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.progress import ProgressDisplay
from dynakv.cli.common.tables import align_columns, nodes_as_json
from dynakv.reports.snapshots import SNAPSHOT_STATES, build_node_snapshots
from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import snapshots_pb2 as pb

REQUEST_TIMEOUT_MS: Final = 5_000
POLL_INTERVAL_MS: Final = 250
PROGRESS_INTERVAL_S: Final = 2.0  # The minimum time between two progress lines of a node.
EXIT_FAILED: Final = 1
ALL_NODES: Final = "all"

# The response or an error message, by node ID.
SnapshotResponses = dict[str, pb.ListSnapshotsResponse | str]


async def create(
    endpoints: list[str], nodes: str, name: str, *, wait: bool, json_output: bool = False
) -> int:
    """Start a snapshot on each selected node, and wait for completion if `wait` is set.

    Return the exit code, which is 1 if any snapshot could not be started or has failed.
    """
    routes = await _select_nodes(endpoints, nodes)

    async def create_snapshot(connection: AdminConnection) -> pb.CreateSnapshotResponse:
        return await connection.create_snapshot(name, REQUEST_TIMEOUT_MS)

    responses = await fanout.call_each(routes, create_snapshot, REQUEST_TIMEOUT_MS)
    started: dict[str, str] = {}  # The snapshot name, by node ID.
    for node, response in responses.items():
        if isinstance(response, str):
            terminal.print_stderr(f"dynakv-admin: {node} did not start the snapshot: {response}")
        else:
            started[node] = response.snapshot.name
            terminal.print_stderr(
                f"{node}: {response.snapshot.name} started, writing to {response.snapshot.path}"
            )
    if json_output:
        print(json.dumps({"started": started}), flush=True)
    code = 0 if len(started) == len(routes) else EXIT_FAILED
    if not wait:
        return code
    with ProgressDisplay(PROGRESS_INTERVAL_S) as progress:
        return max(code, await _wait_for_snapshots(routes, started, progress))


async def show(endpoints: list[str], nodes: str, *, json_output: bool) -> int:
    """Print the nodes' snapshots. Return the exit code, which is 1 if a node did not respond."""
    responses = await _fetch_snapshots(await _select_nodes(endpoints, nodes))
    print(format_json(responses) if json_output else format_table(responses))
    return EXIT_FAILED if any(isinstance(response, str) for response in responses.values()) else 0


async def delete(endpoints: list[str], nodes: str, name: str) -> int:
    """Delete the snapshot on the nodes. Return the exit code, which is 1 if any node failed."""
    routes = await _select_nodes(endpoints, nodes)

    async def delete_snapshot(connection: AdminConnection) -> pb.DeleteSnapshotResponse:
        return await connection.delete_snapshot(name, REQUEST_TIMEOUT_MS)

    code = 0
    for node, response in (
        await fanout.call_each(routes, delete_snapshot, REQUEST_TIMEOUT_MS)
    ).items():
        if isinstance(response, str):
            terminal.print_stderr(f"dynakv-admin: {node} did not delete the snapshot: {response}")
            code = EXIT_FAILED
        else:
            terminal.print_stderr(f"{node}: {name} deleted")
    return code


def format_table(responses: SnapshotResponses) -> str:
    """Format the snapshots of all nodes as a table, followed by the nodes that did not respond."""
    rows: list[tuple[str, ...]] = [
        ("NODE", "NAME", "STATE", "SIZE", "AGE", "COMMIT", "DURATION", "PATH")
    ]
    errors: list[str] = []
    for node, response in responses.items():
        if isinstance(response, str):
            errors.append(f"{node}: {response}")
        else:
            rows += [
                _table_row(node, snapshot, response.wall_ms) for snapshot in response.snapshots
            ]
    lines = list(align_columns(rows, {3, 4, 5, 6})) if len(rows) > 1 else ["no snapshots"]
    return "\n".join([*lines, *errors])


def format_json(responses: SnapshotResponses) -> str:
    """Format the snapshots of all nodes as one line of JSON."""
    return nodes_as_json(responses, build_node_snapshots)


async def _select_nodes(endpoints: list[str], nodes: str) -> dict[str, NodeRoute]:
    """Return the routes, by node ID, to the nodes that `--node` selects."""
    state = await fanout.first_ring_state(endpoints)
    routes = fanout.routes(state, endpoints)
    if nodes == ALL_NODES:
        return routes
    names = [name for name in nodes.split(",") if name] or [state.answered_by]
    return fanout.select_nodes(routes, names)


async def _fetch_snapshots(routes: dict[str, NodeRoute]) -> SnapshotResponses:
    async def list_snapshots(connection: AdminConnection) -> pb.ListSnapshotsResponse:
        return await connection.snapshots(REQUEST_TIMEOUT_MS)

    return await fanout.call_each(routes, list_snapshots, REQUEST_TIMEOUT_MS)


async def _wait_for_snapshots(
    routes: dict[str, NodeRoute], started: dict[str, str], progress: ProgressDisplay
) -> int:
    """Poll and print progress until every snapshot has completed or failed; return the exit code.

    `started` maps node IDs to snapshot names. Finished snapshots are removed from it.
    """
    code = 0
    while started:
        responses = await _fetch_snapshots({node: routes[node] for node in started})
        for node, response in responses.items():
            name = started[node]
            if isinstance(response, str):
                terminal.print_stderr(f"dynakv-admin: {node}: {response}")
                code = EXIT_FAILED
                del started[node]
                continue
            matches = [snapshot for snapshot in response.snapshots if snapshot.name == name]
            if matches and matches[-1].state == pb.SNAPSHOT_STATE_RUNNING:
                running = matches[-1]
                text = f"{node}: {_format_progress(running)}"
                progress.update(text, running.bytes_done, running.bytes_estimated, node)
                continue
            del started[node]
            if matches and matches[-1].state == pb.SNAPSHOT_STATE_COMPLETE:
                size = format_size(matches[-1].bytes_done)
                terminal.print_stderr(
                    f"{node}: {name} complete, {size}, commit {matches[-1].commit_sequence}"
                )
            else:
                error = (
                    matches[-1].error if matches else "the node restarted before it was complete"
                )
                terminal.print_stderr(f"dynakv-admin: {node}: {name} failed: {error}")
                code = EXIT_FAILED
        if started:
            await asyncio.sleep(POLL_INTERVAL_MS / 1000)
    return code


def _format_progress(snapshot: pb.Snapshot) -> str:
    rate = snapshot.bytes_done * 1000 // max(1, snapshot.duration_ms)
    done, total = (
        format_size(snapshot.bytes_done),
        format_size(snapshot.bytes_estimated),
    )
    return f"{snapshot.name}: {done} of about {total}, {format_size(rate)}/s"


def _table_row(node: str, snapshot: pb.Snapshot, now_ms: int) -> tuple[str, ...]:
    running = snapshot.state == pb.SNAPSHOT_STATE_RUNNING
    complete = snapshot.state == pb.SNAPSHOT_STATE_COMPLETE
    size = format_size(snapshot.bytes_done)
    return (
        node,
        snapshot.name,
        SNAPSHOT_STATES.get(snapshot.state, "unknown"),
        f"{size} of {format_size(snapshot.bytes_estimated)}" if running else size,
        format_duration(max(1, now_ms - snapshot.started_ms)),
        f"{snapshot.commit_sequence:,}" if complete else "",
        format_duration(snapshot.duration_ms) if snapshot.duration_ms else "",
        snapshot.error or snapshot.path,
    )
