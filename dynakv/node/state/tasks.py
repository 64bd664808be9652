"""Shard groups that should be compared with a peer soon: what anti-entropy takes up first.

Whoever knows that a peer lacks something of a group, and cannot bring it there itself, marks the
group here: a hint that was too old or had no room, a row that was damaged, a fresh write refused as
old. A mark says no more than that; the comparison finds out what is missing.

In memory only: after a restart a node compares everything at once anyway. A node may mark a group
of which it is no replica, since it coordinates writes of every group. It cannot compare that one
itself; the group's own replicas do in their next round.

What a node works on beside its requests, for operators: rounds of repair, rebuilds and the like.

Whoever does such work begins a task, counts on it, and ends it; nothing is decided by it.
"""

from collections import deque
from enum import Enum
from operator import attrgetter

from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import NodeId


class RepairQueue:
    """Marks of (keyspace id, group, peer), each once, in the order in which they came.

    Bounded without a limit of its own: by the groups of a keyspace times the replicas of a group.
    """

    def __init__(self) -> None:
        """Begin with none."""
        self._marks: dict[tuple[int, int, NodeId], None] = {}

    def __len__(self) -> int:
        """Return how many marks there are."""
        return len(self._marks)

    def __contains__(self, mark: tuple[int, int, NodeId]) -> bool:
        """Say whether this mark is there."""
        return mark in self._marks

    def add(self, keyspace_id: int, group: int, peer: NodeId) -> None:
        """Mark a group; again is no different."""
        self._marks[keyspace_id, group, peer] = None

    def take(self) -> tuple[int, int, NodeId] | None:
        """Remove and return the oldest mark; None if there is none.

        Whoever takes one and cannot compare the group now adds it again.
        """
        for mark in self._marks:
            del self._marks[mark]
            return mark
        return None

    def remove_keyspace(self, keyspace_id: int) -> None:
        """Drop the marks of a keyspace that is no more. O(marks)."""
        self._marks = {mark: None for mark in self._marks if mark[0] != keyspace_id}


class TaskKind(Enum):
    """What a task is about."""

    ANTI_ENTROPY = "anti-entropy"  # comparing everything shared with a peer
    REPAIR = "repair"  # the same, because an operator asked
    MERKLE_REBUILD = "merkle-rebuild"  # of hash trees, after a crash or damage
    SCRUB = "scrub"  # reading every row, verifying it, and rebuilding the trees
    CLEANUP = "cleanup"  # dropping what nobody needs any more
    RECOVERY = "recovery"
    HINTS = "hints"
    SNAPSHOT = "snapshot"
    STREAMING = "streaming"  # copying what groups hold that came to this node
    HANDOFF = "handoff"  # giving away what groups held that left it


class TaskState(Enum):
    """How far a task is."""

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class TaskStatus(Struct, frozen=True):
    """A task as operators see it."""

    task_id: int
    kind: str
    subject: str  # what it works on, such as a peer
    state: str
    done: int  # units, mostly shard groups
    total: int
    bytes: int  # shipped
    age_ms: int  # since it began
    duration_ms: int  # until it ended; 0 while it runs
    remaining_ms: int  # an estimate from the pace so far; 0: none, or ended
    reason: str  # of one that failed


class Task:
    """One piece of work; its owner counts on `done`, `total` and `bytes`."""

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

    def __init__(self, task_id: int, kind: TaskKind, about: str, total: int, now_ms: int) -> None:
        """Begin at the monotonic moment `now_ms`; for `Tasks.begin` only."""
        self.task_id = task_id
        self.kind = kind
        self.subject = about
        self.total = total
        self.done = 0
        self.bytes = 0
        self.started_ms = now_ms
        self.ended_ms = 0
        self.state = TaskState.RUNNING
        self.reason = ""


class LastExchange(Struct, frozen=True):
    """When everything of a keyspace that a peer shares was last found or made equal."""

    ended_ms: int  # monotonic
    duration_ms: int


class Tasks:
    """The tasks that run, the last ones of each kind that ended, and the last whole rounds."""

    def __init__(self, *, repair_paused: bool = False) -> None:
        """Start without tasks."""
        self.repair_queue = RepairQueue()
        self.repair_paused = repair_paused  # Operators can pause and resume background repair.
        self._last_id = 0
        self._running: dict[int, Task] = {}
        # By kind, so that small ones that come often leave the others in sight.
        self._ended: dict[TaskKind, deque[Task]] = {}
        self.last_exchanges: dict[tuple[int, str], LastExchange] = {}  # by keyspace id and peer

    def begin(self, kind: TaskKind, subject: str, total: int, now_ms: int) -> Task:
        """Return a new task that runs; its id is unique in this life of the node."""
        self._last_id += 1
        task = Task(self._last_id, kind, subject, total, now_ms)
        self._running[task.task_id] = task
        return task

    def end(self, task: Task, now_ms: int, reason: str = "") -> None:
        """End a task, well or (`reason`) not."""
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
        """Record that a complete anti-entropy exchange of a keyspace with a peer has succeeded."""
        self.last_exchanges[keyspace, peer] = exchange

    def remove_keyspace(self, keyspace: int) -> None:
        """Forget the rounds of a keyspace that is gone. O(rounds)."""
        self.last_exchanges = {
            of: last for of, last in self.last_exchanges.items() if of[0] != keyspace
        }

    def statuses(self, now_ms: int) -> list[TaskStatus]:
        """Return all tasks, those that ended first; rising ids among each."""
        ended = sorted((t for tasks in self._ended.values() for t in tasks), key=_task_id)
        return [_figures(task, now_ms) for task in (*ended, *self._running.values())]


_task_id = attrgetter("task_id")


def _figures(task: Task, now_ms: int) -> TaskStatus:
    age_ms = now_ms - task.started_ms
    running = task.state is TaskState.RUNNING
    left_ms = age_ms * (task.total - task.done) // task.done if running and task.done else 0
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
        max(0, left_ms),
        task.reason,
    )
