"""`dynakv-admin tasks`: what every node works on beside its requests.

`dynakv-admin repair`: lets nodes compare themselves with their peers now, and may wait for it.

Every chosen node compares with every peer that shares shard groups with it. With `wait` a node
whose comparison failed (a tree was being rebuilt, a peer was away) begins again until time is over.
"""

import asyncio
import time
from typing import Any, Final

from msgspec import Struct

from dynakv.cli.common import fanout, formats, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import CLEAR, align_columns, nodes_as_json, run_repeatedly
from dynakv.errors import UsageError
from dynakv.v1 import tasks_pb2 as pb
from dynakv.v1.ring_pb2 import MODE_RAFT, GetRingStateResponse

EXIT_FAILED: Final = 1
REQUEST_TIMEOUT_MS: Final = 1_200
_STATES: Final = {
    pb.TASK_STATE_RUNNING: "running",
    pb.TASK_STATE_DONE: "done",
    pb.TASK_STATE_FAILED: "failed",
}

# The response or an error message, by node ID.
TaskResponses = dict[str, pb.ListTasksResponse | str]


async def fetch_tasks(
    addresses: dict[str, str], timeout_ms: int = REQUEST_TIMEOUT_MS
) -> TaskResponses:
    """Fetch the tasks of the nodes in `addresses`, which maps node IDs to client addresses."""

    async def list_tasks(connection: AdminConnection) -> pb.ListTasksResponse:
        return await connection.tasks(timeout_ms)

    return await fanout.call_each(addresses, list_tasks, timeout_ms)


def format_table(responses: TaskResponses) -> str:
    """Format the tasks of all nodes as a table, followed by the nodes that did not respond."""
    rows: list[tuple[str, ...]] = [
        ("NODE", "ID", "TASK", "ABOUT", "STATE", "DONE", "SHIPPED", "SINCE", "LEFT", "")
    ]
    errors: list[str] = []
    paused: list[str] = []
    for node, response in responses.items():
        if isinstance(response, str):
            errors.append(f"{node}: {response}")
            continue
        if response.repair_paused:
            paused.append(node)
        rows += [_table_row(node, task) for task in response.tasks]
    lines = list(align_columns(rows, {1, 5, 6, 7, 8})) if len(rows) > 1 else ["no tasks"]
    if paused:
        lines.append(f"repair is paused on {', '.join(paused)}")
    return "\n".join([*lines, *errors])


def format_json(responses: TaskResponses) -> str:
    """Format the tasks of all nodes as one line of JSON."""
    return nodes_as_json(responses, _json_fields)


def _json_fields(response: pb.ListTasksResponse) -> dict[str, Any]:
    tasks = [
        {
            "id": task.task_id,
            "kind": task.kind,
            "about": task.subject,
            "state": _STATES.get(task.state, "unknown"),
            "done": task.done,
            "total": task.total,
            "bytes": task.bytes,
            "age_ms": task.age_ms,
            "took_ms": task.duration_ms or None,
            "left_ms": task.remaining_ms or None,
            "why": task.reason,
        }
        for task in response.tasks
    ]
    return {"repair_paused": response.repair_paused, "tasks": tasks}


async def show(endpoints: list[str], interval_ms: int, *, json_output: bool, clear: bool) -> int:
    """Print the tasks once, or repeatedly if `interval_ms` is not 0.

    Return the exit code, which is 4 if no node responded and 0 otherwise.
    """

    async def print_tasks() -> int:
        responses = await fetch_tasks(fanout.addresses(await fanout.first_ring_state(endpoints)))
        text = format_json(responses) if json_output else format_table(responses)
        print(CLEAR + text if clear and interval_ms and not json_output else text, flush=True)
        return 4 if all(isinstance(response, str) for response in responses.values()) else 0

    return await run_repeatedly(print_tasks, interval_ms)


def _table_row(node: str, task: pb.Task) -> tuple[str, ...]:
    running = task.state == pb.TASK_STATE_RUNNING
    elapsed_ms = task.age_ms if running else task.duration_ms
    return (
        node,
        str(task.task_id),
        task.kind,
        task.subject,
        _STATES.get(task.state, "unknown"),
        f"{task.done}/{task.total}",
        formats.format_size(task.bytes),
        formats.format_duration(max(1, elapsed_ms)),
        formats.format_duration(task.remaining_ms) if task.remaining_ms else "",
        task.reason,
    )


WAIT_MS_DEFAULT: Final = 600_000
WAIT_MS_MAX: Final = 24 * 3_600_000
POLL_INTERVAL_MS: Final = 500
PROGRESS_INTERVAL_MS: Final = 2_000  # The minimum time between two progress messages.


class RepairOptions(Struct, frozen=True):
    """The options of `dynakv-admin repair`."""

    keyspace: str = ""  # Empty means all keyspaces.
    group: int | None = None
    nodes: tuple[str, ...] = ()  # Empty means all nodes.
    wait: bool = False
    timeout_ms: int = WAIT_MS_DEFAULT


async def run(endpoints: list[str], options: RepairOptions) -> int:
    """Start the repairs, wait for them if `options.wait` is set, and return the exit code.

    Raises:
        UsageError: A node or the keyspace does not exist, or the keyspace is in Raft mode.
    """
    state = await fanout.first_ring_state(endpoints)
    _check_repairable(state, options.keyspace)
    addresses = fanout.addresses(state)
    addresses = fanout.select_nodes(addresses, options.nodes or list(addresses))
    started = await _start(addresses, options)
    errors = {node: response for node, response in started.items() if isinstance(response, str)}
    for node, error in errors.items():
        terminal.print_stderr(f"dynakv-admin: {node} did not begin: {error}")
    task_ids = {
        node: list(response.task_ids)
        for node, response in started.items()
        if not isinstance(response, str)
    }
    count = sum(map(len, task_ids.values()))
    terminal.print_stderr(f"{count} comparisons begun on {len(task_ids)} of {len(addresses)} nodes")
    if not options.wait:
        return EXIT_FAILED if errors else 0
    succeeded = await _wait_for_repairs(addresses, task_ids, options)
    return 0 if succeeded else EXIT_FAILED


def _check_repairable(state: GetRingStateResponse, name: str) -> None:
    """Raise UsageError if the keyspace cannot be repaired. An empty name selects all keyspaces."""
    modes = {keyspace.name: keyspace.mode for keyspace in state.keyspaces}
    if name and name not in modes:
        raise UsageError(f"keyspace {name!r} does not exist; there are: {', '.join(modes)}")
    if modes.get(name) == MODE_RAFT:
        raise UsageError(
            f"keyspace {name!r} is in Raft mode: its replicas follow a log and are not compared;"
            f" 'dynakv-admin raft status -k {name}' shows how far each one is"
        )


async def pause(endpoints: list[str], nodes: tuple[str, ...], *, paused: bool) -> int:
    """Pause or resume scheduled repair on `nodes`, or on all nodes if `nodes` is empty.

    Return the exit code, which is 1 if a node did not respond.
    """
    addresses = fanout.addresses(await fanout.first_ring_state(endpoints))
    addresses = fanout.select_nodes(addresses, nodes or list(addresses))

    async def set_paused(connection: AdminConnection) -> None:
        await connection.pause_repair(paused=paused, timeout_ms=REQUEST_TIMEOUT_MS)

    responses = await fanout.call_each(addresses, set_paused, REQUEST_TIMEOUT_MS)
    errors = {node: response for node, response in responses.items() if isinstance(response, str)}
    for node, error in errors.items():
        terminal.print_stderr(f"dynakv-admin: {node} was not reached: {error}")
    action = "is paused" if paused else "goes on"
    terminal.print_stderr(
        f"repair {action}: {len(responses) - len(errors)} of {len(responses)} nodes"
    )
    return EXIT_FAILED if errors else 0


async def _start(
    addresses: dict[str, str], options: RepairOptions
) -> dict[str, pb.StartRepairResponse | str]:
    async def start(connection: AdminConnection) -> pb.StartRepairResponse:
        return await connection.start_repair(options.keyspace, options.group, REQUEST_TIMEOUT_MS)

    return await fanout.call_each(addresses, start, REQUEST_TIMEOUT_MS)


async def _wait_for_repairs(
    addresses: dict[str, str], task_ids: dict[str, list[int]], options: RepairOptions
) -> bool:
    """Poll and print progress until all repairs have succeeded. Return False on a timeout.

    `task_ids` lists the repair tasks of each node that has started them. It is updated when the
    repair of a node is restarted.
    """
    deadline = time.monotonic() + options.timeout_ms / 1000
    printed_at = time.monotonic()
    finished: dict[str, list[pb.Task]] = {}  # The repair tasks of the nodes that have finished.
    error = ""
    while len(finished) < len(addresses):
        if time.monotonic() >= deadline:
            unfinished = ", ".join(node for node in addresses if node not in finished)
            waited = formats.format_duration(options.timeout_ms)
            terminal.print_stderr(
                f"dynakv-admin: not equal within {waited}: {unfinished}: {error or 'it runs'}"
            )
            return False
        await asyncio.sleep(POLL_INTERVAL_MS / 1000)
        responses = await fetch_tasks(addresses)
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
            error = next((f"{node} {t.subject}: {t.reason}" for t in node_tasks if t.reason), error)
            await _restart(node, addresses, task_ids, options)
        if time.monotonic() - printed_at >= PROGRESS_INTERVAL_MS / 1000:
            printed_at = time.monotonic()
            terminal.print_stderr(
                f"{done} of {total} groups compared, {formats.format_size(transferred_bytes)} "
                "shipped"
            )
    finished_tasks = [task for node_tasks in finished.values() for task in node_tasks]
    transferred_bytes = sum(task.bytes for task in finished_tasks)
    terminal.print_stderr(
        f"all replicas are equal, {formats.format_size(transferred_bytes)} shipped"
        if finished_tasks
        else "nothing was compared: but for Raft keyspaces, no two nodes share a shard group"
    )
    return True


def _select_tasks(response: pb.ListTasksResponse, task_ids: list[int] | None) -> list[pb.Task]:
    return [task for task in response.tasks if task_ids is not None and task.task_id in task_ids]


async def _restart(
    node: str, addresses: dict[str, str], task_ids: dict[str, list[int]], options: RepairOptions
) -> None:
    """Restart the repair on a node. If the node does not respond, the next poll tries again."""
    task_ids.pop(node, None)
    response = (await _start({node: addresses[node]}, options))[node]
    if not isinstance(response, str):
        task_ids[node] = list(response.task_ids)
