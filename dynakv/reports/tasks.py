"""The background tasks of the nodes."""

from typing import Final

from msgspec import Struct

from dynakv.v1 import tasks_pb2 as pb

TASK_STATES: Final = {
    pb.TASK_STATE_RUNNING: "running",
    pb.TASK_STATE_DONE: "done",
    pb.TASK_STATE_FAILED: "failed",
}
# The response or an error message, by node ID.
TaskResponses = dict[str, pb.ListTasksResponse | str]


class TaskReport(Struct, frozen=True):
    """One background task. `done` and `total` count its units of work, usually shard groups."""

    id: int
    kind: str
    subject: str
    state: str  # "running", "done" or "failed".
    done: int
    total: int
    bytes: int
    age_ms: int
    duration_ms: int | None  # None while it is running.
    remaining_ms: int | None
    error: str


class NodeTasks(Struct, frozen=True):
    """The running and the recently finished tasks of one node."""

    node: str
    repair_paused: bool
    tasks: list[TaskReport]


def build_node_tasks(response: pb.ListTasksResponse) -> NodeTasks:
    """Convert a node's response to its report."""
    tasks = [
        TaskReport(
            id=task.task_id,
            kind=task.kind,
            subject=task.subject,
            state=TASK_STATES.get(task.state, "unknown"),
            done=task.done,
            total=task.total,
            bytes=task.bytes,
            age_ms=task.age_ms,
            duration_ms=task.duration_ms or None,
            remaining_ms=task.remaining_ms or None,
            error=task.reason,
        )
        for task in response.tasks
    ]
    return NodeTasks(response.node_id, response.repair_paused, tasks)
