"""The task that shows operators how many Raft members have been rebuilt after a loss of data."""

from collections.abc import Mapping

from dynakv.node.multiraft.group import GroupId
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Task, TaskKind, Tasks


class RejoinProgress:
    """Reports one recovery task for all Raft groups of the node.

    The task starts when the first member is stopped, and ends when the last one is a voter again.
    """

    def __init__(self, runtime: Runtime, tasks: Tasks) -> None:
        """Start without a task."""
        self._runtime = runtime
        self._tasks = tasks
        self._task: Task | None = None
        self._remaining: Mapping[GroupId, str] = {}

    def update(self, remaining: Mapping[GroupId, str]) -> None:
        """Record the groups that are still recovering, each with the reason."""
        now_ms = self._runtime.now.mono_ms
        if remaining and self._task is None:
            reason = next(iter(remaining.values()))
            subject = f"Raft groups that may have lost data ({reason})"
            self._task = self._tasks.begin(TaskKind.RECOVERY, subject, 0, now_ms)
        task = self._task
        if task is None:
            return
        task.done += sum(group_id not in remaining for group_id in self._remaining)
        task.total = task.done + len(remaining)
        self._remaining = remaining
        if not remaining:
            self._tasks.end(task, now_ms)
            self._task = None
