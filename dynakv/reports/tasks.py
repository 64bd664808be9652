"""The background tasks of the nodes."""

from typing import Final

from dynakv.v1 import tasks_pb2 as pb

_STATES: Final = {
    pb.TASK_STATE_RUNNING: "running",
    pb.TASK_STATE_DONE: "done",
    pb.TASK_STATE_FAILED: "failed",
}
# The response or an error message, by node ID.
TaskResponses = dict[str, pb.ListTasksResponse | str]
