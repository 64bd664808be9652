"""The node's background work: its progress as operators see it, and the queue of urgent repairs.

A subsystem that does background work, such as an anti-entropy exchange or a scrub, begins a task,
updates its counts, and ends it. The tasks exist only for reporting; no decision depends on them.
"""

from collections import deque
from collections.abc import Iterable
from enum import Enum
from operator import attrgetter

from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import NodeId


class RepairQueue:
    """The shard groups that need anti-entropy with a peer soon, in order of arrival.

    A subsystem queues a shard group (token range) when it knows that a peer lacks some of the
    group's data but cannot deliver that data itself. Examples are a hint that expired or did not
    fit, and a write that the peer rejected as too old for tombstone GC. The queue does not say
    which data is missing; the comparison of the Merkle trees finds that out.

    The queue is kept in memory only, because a node compares all its groups after a restart anyway.
    A node coordinates writes for every group, so it may queue a group that it does not replicate.
    It cannot compare such a group itself, and leaves that to the periodic anti-entropy of the
    group's replicas.

    Each (keyspace ID, group, peer) occurs at most once, so the size is bounded by the number of
    groups times the number of replicas.
    """

    def __init__(self) -> None:
        """Start with an empty queue."""
        self._entries: dict[tuple[int, int, NodeId], None] = {}

    def __len__(self) -> int:
        """Return the number of queued comparisons of a shard group with a peer."""
        return len(self._entries)

    def __contains__(self, entry: tuple[int, int, NodeId]) -> bool:
        """Return whether the queue contains this (keyspace ID, group, peer)."""
        return entry in self._entries

    def add(self, keyspace_id: int, group: int, peer: NodeId) -> None:
        """Queue a shard group for anti-entropy with a peer, unless it is already queued."""
        self._entries[keyspace_id, group, peer] = None

    def take(self) -> tuple[int, int, NodeId] | None:
        """Remove and return the oldest (keyspace ID, shard group, peer), or None if there is none.

        A caller that cannot compare the group at the moment must add it again.
        """
        for entry in self._entries:
            del self._entries[entry]
            return entry
        return None

    def remove_keyspace(self, keyspace_id: int) -> None:
        """Remove the queued comparisons of a keyspace that was dropped."""
        self._entries = {entry: None for entry in self._entries if entry[0] != keyspace_id}


class TaskKind(Enum):
    """The kinds of background work. The values are the names that operators see."""

    ANTI_ENTROPY = "anti-entropy"  # Compares all groups that are shared with a peer.
    REPAIR = "repair"  # The same comparison, started by an operator.
    MERKLE_REBUILD = "merkle-rebuild"  # Rebuilds Merkle trees after a crash or a salvage.
    SCRUB = "scrub"  # Reads and verifies every row, and rebuilds the Merkle trees.
    CLEANUP = "cleanup"  # Removes old tombstones and the rows of dropped keyspaces.
    RECOVERY = "recovery"
    HINTS = "hints"
    SNAPSHOT = "snapshot"
    STREAMING = "streaming"  # Copies the data of groups that this node is joining.
    HANDOFF = "handoff"  # Sends the rows of groups that this node has left to their replicas.


class TaskState(Enum):
    """The state of a task: running, or ended with or without success."""

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class TaskStatus(Struct, frozen=True):
    """The report about one task that operators see."""

    task_id: int
    kind: str
    subject: str  # The object of the work, such as a peer.
    state: str
    done: int  # The finished units of work, which are usually shard groups.
    total: int
    bytes: int  # The bytes transferred.
    age_ms: int  # The time since the task started.
    duration_ms: int  # The total running time, or 0 while the task is running.
    remaining_ms: int  # Estimated from the progress so far. 0 if unknown or if the task has ended.
    reason: str  # The reason for the failure, if the task has failed.


class Task:
    """One background task. The subsystem that runs it updates `done`, `total` and `bytes`."""

    __slots__ = (
        "bytes",
        "done",
        "ended_ms",
        "kind",
        "reason",
        "started_ms",
        "state",
        "subject",
        "task_id",
        "total",
    )

    def __init__(self, task_id: int, kind: TaskKind, subject: str, total: int, now_ms: int) -> None:
        """Create a task that starts at the monotonic time `now_ms`. Use `Tasks.begin` instead."""
        self.task_id = task_id
        self.kind = kind
        self.subject = subject
        self.total = total
        self.done = 0
        self.bytes = 0
        self.started_ms = now_ms
        self.ended_ms = 0
        self.state = TaskState.RUNNING
        self.reason = ""


class LastExchange(Struct, frozen=True):
    """The end time and duration of the last complete anti-entropy of a keyspace with one peer."""

    ended_ms: int  # A monotonic time.
    duration_ms: int


class Tasks:
    """The running tasks, the recently ended ones, and the shared state of background repair."""

    def __init__(self, *, repair_paused: bool = False) -> None:
        """Start without tasks."""
        self.repair_queue = RepairQueue()
        self.repair_paused = repair_paused  # Operators can pause and resume background repair.
        self._last_id = 0
        self._running: dict[int, Task] = {}
        # Ended tasks are kept per kind, so that frequent small tasks do not push out the others.
        self._ended: dict[TaskKind, deque[Task]] = {}
        self.last_exchanges: dict[tuple[int, str], LastExchange] = {}  # By keyspace ID and peer.

    def begin(self, kind: TaskKind, subject: str, total: int, now_ms: int) -> Task:
        """Start reporting the progress of a background task that has `total` items to process.

        The items are usually shard groups. The task's ID is unique until the node restarts.
        """
        self._last_id += 1
        task = Task(self._last_id, kind, subject, total, now_ms)
        self._running[task.task_id] = task
        return task

    def end(self, task: Task, now_ms: int, reason: str = "") -> None:
        """End a task. It has failed if a `reason` is given, and succeeded otherwise."""
        del self._running[task.task_id]
        task.ended_ms = now_ms
        task.state = TaskState.FAILED if reason else TaskState.DONE
        task.reason = reason
        self._ended.setdefault(task.kind, deque(maxlen=limits.repair.FINISHED_TASKS_MAX)).append(
            task
        )

    def set_repair_paused(self, *, paused: bool) -> None:
        """Pause or resume background repair."""
        self.repair_paused = paused

    def record_exchange(self, keyspace: int, peer: str, exchange: LastExchange) -> None:
        """Record that anti-entropy has compared and repaired a whole keyspace with a peer."""
        self.last_exchanges[keyspace, peer] = exchange

    def remove_keyspace(self, keyspace: int) -> None:
        """Remove the times of the last anti-entropy of a keyspace that was dropped."""
        self.last_exchanges = {
            key: last for key, last in self.last_exchanges.items() if key[0] != keyspace
        }

    def statuses(self, now_ms: int) -> list[TaskStatus]:
        """Return the ended tasks followed by the running tasks, each sorted by ID."""
        ended = sorted((t for tasks in self._ended.values() for t in tasks), key=_task_id)
        return [_task_status(task, now_ms) for task in (*ended, *self._running.values())]


class RecoveryTask:
    """One task that shows operators the progress of a changing set of recovering shard groups.

    The task starts when the first group begins to recover, and ends when the last one has
    recovered.
    """

    def __init__(self, tasks: Tasks, subject: str) -> None:
        """Start without a task. `subject` describes the groups to operators."""
        self._tasks = tasks
        self._subject = subject
        self._task: Task | None = None
        self._remaining: dict[tuple[int, int], None] = {}

    def update(self, groups: Iterable[tuple[int, int]], reason: str, now_ms: int) -> None:
        """Record the groups that are still recovering. A new task shows `reason` as their cause."""
        remaining = dict.fromkeys(groups)
        if remaining and self._task is None:
            subject = f"{self._subject} ({reason})"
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


_task_id = attrgetter("task_id")


def _task_status(task: Task, now_ms: int) -> TaskStatus:
    age_ms = now_ms - task.started_ms
    running = task.state is TaskState.RUNNING
    remaining_ms = age_ms * (task.total - task.done) // task.done if running and task.done else 0
    return TaskStatus(
        task.task_id,
        task.kind.value,
        task.subject,
        task.state.value,
        task.done,
        task.total,
        task.bytes,
        age_ms,
        0 if running else task.ended_ms - task.started_ms,
        max(0, remaining_ms),
        task.reason,
    )
