"""`dynakv-admin repair`: start anti-entropy repair and wait for it, or pause automatic repair.

Each selected node compares and repairs its data with every peer that replicates some of the same
shard groups (token ranges). In Raft keyspaces, the replicas compare hashes of their records, and
one that differs is rebuilt. With `--wait`, the command restarts a failed repair until the timeout
expires. A repair can fail temporarily, for example while a Merkle tree or a Raft replica is being
rebuilt, or while a peer is down.
"""

import asyncio
import time
from typing import Final

from msgspec import Struct

from dynakv.cli.admin.tasks import fetch_tasks
from dynakv.cli.common import fanout, terminal
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.progress import ProgressDisplay
from dynakv.cli.common.terminal import EXIT_FAILED
from dynakv.errors import UsageError
from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import tasks_pb2 as pb
from dynakv.v1.ring_pb2 import GetRingStateResponse

REQUEST_TIMEOUT_MS: Final = 1_200
POLL_INTERVAL_MS: Final = 500
PROGRESS_INTERVAL_S: Final = 2.0  # The minimum time between two progress messages.


class RepairOptions(Struct, frozen=True):
    """The options of `dynakv-admin repair`."""

    keyspace: str = ""  # Empty means all keyspaces.
    group: int | None = None
    nodes: tuple[str, ...] = ()  # Empty means all nodes.
    wait_ms: int = 0  # The time limit of `--wait`. 0 means do not wait.


async def run(endpoints: list[str], options: RepairOptions) -> int:
    """Start the repairs, wait for them if `options.wait_ms` is set, and return the exit code.

    Raises:
        UsageError: A node or the keyspace does not exist.
    """
    state = await fanout.first_ring_state(endpoints)
    _check_keyspace(state, options.keyspace)
    routes = fanout.routes(state, endpoints)
    routes = fanout.select_nodes(routes, options.nodes or list(routes))
    started = await _start(routes, options)
    errors = {node: response for node, response in started.items() if isinstance(response, str)}
    for node, error in errors.items():
        terminal.print_stderr(f"dynakv-admin: {node} did not start the repair: {error}")
    task_ids = {
        node: list(response.task_ids)
        for node, response in started.items()
        if not isinstance(response, str)
    }
    count = sum(map(len, task_ids.values()))
    terminal.print_stderr(f"started {count} repair tasks on {len(task_ids)} of {len(routes)} nodes")
    if not options.wait_ms:
        return EXIT_FAILED if errors else 0
    with ProgressDisplay(PROGRESS_INTERVAL_S) as progress:
        succeeded = await _wait_for_repairs(routes, task_ids, options, progress)
    return 0 if succeeded else EXIT_FAILED


def _check_keyspace(state: GetRingStateResponse, name: str) -> None:
    """Raise UsageError if the keyspace does not exist. An empty name selects all keyspaces."""
    names = [keyspace.name for keyspace in state.keyspaces]
    if name and name not in names:
        raise UsageError(f"keyspace {name!r} does not exist; there are: {', '.join(names)}")


async def pause(endpoints: list[str], nodes: tuple[str, ...], *, paused: bool) -> int:
    """Pause or resume scheduled repair on `nodes`, or on all nodes if `nodes` is empty.

    Return the exit code, which is 1 if a node did not respond.
    """
    routes = await fanout.fetch_routes(endpoints)
    routes = fanout.select_nodes(routes, nodes or list(routes))

    async def set_paused(connection: AdminConnection) -> None:
        await connection.pause_repair(paused=paused, timeout_ms=REQUEST_TIMEOUT_MS)

    responses = await fanout.call_each(routes, set_paused, REQUEST_TIMEOUT_MS)
    errors = {node: response for node, response in responses.items() if isinstance(response, str)}
    for node, error in errors.items():
        terminal.print_stderr(f"dynakv-admin: {node} did not answer: {error}")
    action = "paused" if paused else "resumed"
    terminal.print_stderr(
        f"automatic repair {action} on {len(responses) - len(errors)} of {len(responses)} nodes"
    )
    return EXIT_FAILED if errors else 0


async def _start(
    routes: dict[str, NodeRoute], options: RepairOptions
) -> dict[str, pb.StartRepairResponse | str]:
    async def start(connection: AdminConnection) -> pb.StartRepairResponse:
        return await connection.start_repair(options.keyspace, options.group, REQUEST_TIMEOUT_MS)

    return await fanout.call_each(routes, start, REQUEST_TIMEOUT_MS)


async def _wait_for_repairs(
    routes: dict[str, NodeRoute],
    task_ids: dict[str, list[int]],
    options: RepairOptions,
    progress: ProgressDisplay,
) -> bool:
    """Poll and print progress until all repairs have succeeded. Return False on a timeout.

    `task_ids` lists the repair tasks of each node that has started them. It is updated when the
    repair of a node is restarted.
    """
    deadline = time.monotonic() + options.wait_ms / 1000
    finished: dict[str, list[pb.Task]] = {}  # The repair tasks of the nodes that have finished.
    last_errors: dict[str, str] = {}  # The latest failure of each node.
    error = ""
    while len(finished) < len(routes):
        if time.monotonic() >= deadline:
            unfinished = ", ".join(node for node in routes if node not in finished)
            waited = format_duration(options.wait_ms)
            terminal.print_stderr(
                f"dynakv-admin: the repair did not finish within {waited} on {unfinished}"
                f" ({error or 'it is still running'})"
            )
            return False
        await asyncio.sleep(POLL_INTERVAL_MS / 1000)
        responses = await fetch_tasks(routes)
        done = total = transferred_bytes = 0
        for node, response in responses.items():
            if isinstance(response, str):  # An unreachable node does not count as finished.
                error = f"{node}: {response}"
                continue
            node_tasks = _select_tasks(response, task_ids.get(node))
            done += sum(task.done for task in node_tasks)
            total += sum(task.total for task in node_tasks)
            transferred_bytes += sum(task.bytes for task in node_tasks)
            if node in task_ids and len(node_tasks) < len(task_ids[node]):
                # The node has restarted, or the tasks have dropped out of its task history.
                del task_ids[node]
            if node in finished or any(task.state == pb.TASK_STATE_RUNNING for task in node_tasks):
                continue
            if node in task_ids and all(task.state == pb.TASK_STATE_DONE for task in node_tasks):
                finished[node] = node_tasks
                continue
            error = _report_failure(node, node_tasks, last_errors) or error
            await _restart(node, routes, task_ids, options)
        text = f"{done} of {total} shard groups compared"
        progress.update(f"{text}, {format_size(transferred_bytes)} transferred", done, total)
    finished_tasks = [task for node_tasks in finished.values() for task in node_tasks]
    transferred_bytes = sum(task.bytes for task in finished_tasks)
    terminal.print_stderr(
        f"all replicas are in sync, {format_size(transferred_bytes)} transferred"
        if finished_tasks
        else "nothing to repair: no two nodes share any of the selected shard groups"
    )
    return True


def _report_failure(node: str, tasks: list[pb.Task], last_errors: dict[str, str]) -> str:
    """Return the first failure among a node's tasks, or "", and print it unless it is a repeat."""
    error = next((f"{node} {task.subject}: {task.reason}" for task in tasks if task.reason), "")
    if error and last_errors.get(node) != error:
        last_errors[node] = error
        terminal.print_stderr(f"starting again after a failure: {error}")
    return error


def _select_tasks(response: pb.ListTasksResponse, task_ids: list[int] | None) -> list[pb.Task]:
    return [task for task in response.tasks if task_ids is not None and task.task_id in task_ids]


async def _restart(
    node: str, routes: dict[str, NodeRoute], task_ids: dict[str, list[int]], options: RepairOptions
) -> None:
    """Restart the repair on a node. If the node does not respond, the next poll tries again."""
    task_ids.pop(node, None)
    response = (await _start({node: routes[node]}, options))[node]
    if not isinstance(response, str):
        task_ids[node] = list(response.task_ids)
