"""`dynakv-admin tasks`: show the running and recently finished background tasks of all nodes."""

from typing import Final

from dynakv.cli.common import fanout
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.tables import CLEAR, align_columns, nodes_as_json, run_repeatedly
from dynakv.reports.tasks import TASK_STATES, TaskResponses, build_node_tasks
from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import tasks_pb2 as pb

EXIT_NO_ANSWER: Final = 4
REQUEST_TIMEOUT_MS: Final = 1_200
_HEADINGS: Final = (
    *("NODE", "ID", "TASK", "SUBJECT", "STATE"),
    *("PROGRESS", "TRANSFERRED", "ELAPSED", "REMAINING", "ERROR"),
)


async def fetch_tasks(
    routes: dict[str, NodeRoute], timeout_ms: int = REQUEST_TIMEOUT_MS
) -> TaskResponses:
    """Fetch the tasks of the nodes in `routes`, by node ID."""

    async def list_tasks(connection: AdminConnection) -> pb.ListTasksResponse:
        return await connection.tasks(timeout_ms)

    return await fanout.call_each(routes, list_tasks, timeout_ms)


def format_table(responses: TaskResponses) -> str:
    """Format the tasks of all nodes as a table, followed by the nodes that did not respond."""
    rows: list[tuple[str, ...]] = [_HEADINGS]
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
    return nodes_as_json(responses, build_node_tasks)


async def show(endpoints: list[str], interval_ms: int, *, json_output: bool, clear: bool) -> int:
    """Print the tasks once, or repeatedly if `interval_ms` is not 0.

    Return the exit code, which is 4 if no node responded and 0 otherwise.
    """

    async def print_tasks() -> int:
        responses = await fetch_tasks(await fanout.fetch_routes(endpoints))
        text = format_json(responses) if json_output else format_table(responses)
        print(CLEAR + text if clear and interval_ms and not json_output else text, flush=True)
        return (
            EXIT_NO_ANSWER
            if all(isinstance(response, str) for response in responses.values())
            else 0
        )

    return await run_repeatedly(print_tasks, interval_ms)


def _table_row(node: str, task: pb.Task) -> tuple[str, ...]:
    running = task.state == pb.TASK_STATE_RUNNING
    elapsed_ms = task.age_ms if running else task.duration_ms
    return (
        node,
        str(task.task_id),
        task.kind,
        task.subject,
        TASK_STATES.get(task.state, "unknown"),
        f"{task.done}/{task.total}",
        format_size(task.bytes),
        format_duration(max(1, elapsed_ms)),
        format_duration(task.remaining_ms) if task.remaining_ms else "",
        task.reason,
    )
