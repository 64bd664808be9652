"""STORE of one simulated process: the disk, the time it takes, and the errors it reports.

It does what the real driver does with its store: one write transaction is in flight, what waits
forms the next one, reads run beside it. It outlives the process, whose lives it tells apart; the
first error that it reports ends the life that hears of it.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from dynakv.core.store.disk_space import Fullness
from dynakv.core.store.operations import Read, ReadReply, Reply, RowKey
from dynakv.node.messages import Failed
from dynakv.node.state.write_queue import WriteQueue
from dynakv.sim.disk import Disk
from dynakv.sim.knobs import COMMIT_MS_MAX, Knobs
from dynakv.sim.timeline import MS, Timeline

Stored = Callable[[list[int], Sequence[Reply | ReadReply | Failed], int | None], None]


class Store:
    """Takes what a node asks of STORE; `stored(calls, replies, commit sequence or None)`."""

    def __init__(
        self,
        timeline: Timeline,
        random: Random,
        knobs: Knobs,
        disk: Disk,
        stored: Stored,
        failed: Callable[[str], None],
    ) -> None:
        """Begin idle; `failed(what)` is called at an error that ends the process."""
        self.disk = disk
        self.slowness = 1  # of commits, a factor
        self.read_slowness = 1
        self.fullness = Fullness.ROOMY
        self.writes_to_fail = 0
        self.syncs_to_fail = 0
        self.on_commit: Callable[[list[RowKey]], None] | None = None  # gets what was written
        self._timeline = timeline
        self._random = random
        self._knobs = knobs
        self._stored = stored
        self._failed = failed
        self._life = 0
        self.begin_life()

    def begin_life(self) -> None:
        """Forget whoever asked: a new process begins on this disk."""
        self._life += 1
        self._writes = WriteQueue()
        self._committing = False

    def fill_up(self) -> None:
        """Let a full disk become brimful, unless it has room again."""
        if self.fullness:
            self.fullness = Fullness.BRIMFUL

    def make_room(self) -> None:
        """Let the disk take everything."""
        self.fullness = Fullness.ROOMY

    def ask(self, call: int, message: Any, deadline_ms: int = 0) -> None:
        """Take one operation, which waits for `commit`, or one read, which begins now."""
        if isinstance(message, Read):
            self._read(call, message)
        else:
            self._writes.append(call, message, deadline_ms)

    def commit(self, mono_ms: int = 0) -> None:
        """Begin the next transaction; `mono_ms` is the clock of the deadlines."""
        if self._committing or not self._writes:
            return
        operations = self._writes.take(mono_ms)
        self._committing = True
        if not operations:
            self._timeline.after(0, self._left_out, self._life)
            return
        if self.writes_to_fail:
            self.writes_to_fail -= 1
            self._timeline.after(MS, self._fail, self._life, "write")
            return
        self.disk.begin(operations)
        delay_us = self._latency_us(self._knobs.commit_ms) * self.slowness
        self._timeline.after(delay_us, self._synced, self._life, delay_us // MS)

    def committed(self) -> None:
        """Let the next transaction begin: the process took the replies of the last one."""
        self._committing = False

    def _synced(self, life: int, took_ms: int) -> None:
        if life != self._life:
            return
        if self.syncs_to_fail:
            self.syncs_to_fail -= 1
            self._fail(life, "sync")
            return
        wrote = self.disk.open_rows()
        replies = self.disk.sync()
        if wrote and self.on_commit is not None:
            self.on_commit(wrote)
        self._answer(replies, took_ms, self.disk.commit_sequence)

    def _answer(self, replies: Sequence[Reply], took_ms: int, sequence: int | None) -> None:
        answers = self._writes.answers(replies, took_ms)
        self._stored([call for call, _ in answers], [reply for _, reply in answers], sequence)

    def _left_out(self, life: int) -> None:
        """Answer what was too late, where nothing else waited."""
        if life == self._life:
            self._committing = False
            self._answer([], 0, None)

    def _fail(self, life: int, what: str) -> None:
        """Fail-stop: a disk that reported an error is not asked again in this life."""
        if life == self._life:
            self._failed(f"disk {what} error")

    def _read(self, call: int, message: Read) -> None:
        """Read now or at the end of the wait: writes may overtake a read either way."""
        delay_us = self._latency_us(self._knobs.read_ms) * self.read_slowness
        rows = self.disk.read(message) if self._random.random() < 0.5 else None
        self._timeline.after(delay_us, self._has_read, self._life, call, message, rows)

    def _has_read(self, life: int, call: int, message: Read, rows: ReadReply | None) -> None:
        if life == self._life:
            self._stored([call], [self.disk.read(message) if rows is None else rows], None)

    def _latency_us(self, mean_ms: int) -> int:
        drawn_us = int(self._random.expovariate(1 / (mean_ms * MS)))
        return min(100 + drawn_us, COMMIT_MS_MAX * MS)
