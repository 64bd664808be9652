"""The scrub of Raft groups, which runs the consistency check for one group after another.

A pass over the groups of this node starts every `scrub_interval_ms`, and when an operator requests
a repair. All members of a group take part in each check, so the periodic pass skips the groups that
were checked recently at another node's request. Groups with an alarm are checked again soon,
because a replica that was down may have returned and may complete a majority.
"""

from collections import deque

from msgspec import Struct

from dynakv import limits
from dynakv.node.multiraft.group import GroupId
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.repair.consistency import ConsistencyChecker
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import Task, TaskKind


class _ScrubPass(Struct):
    """The progress of one pass over some of the node's Raft groups."""

    task: Task
    groups: deque[GroupId]  # The groups that have no result yet.
    # Only checks with a greater serial number count, because they started after this pass.
    after_serial: int
    attempts: int = 0  # The number of requests for a check of the first of `groups`.
    problem: str = ""  # The first problem that was found.


class RaftScrubber:
    """Requests a check of each local Raft group in turn, and reports each pass as a task."""

    def __init__(self, ctx: Context, host: RaftHost, checker: ConsistencyChecker) -> None:
        """Schedule the first pass at a random time, so that the nodes do not all start at once."""
        self._ctx = ctx
        self._host = host
        self._checker = checker
        self._passes: deque[_ScrubPass] = deque()  # Only the first one makes progress.
        self._polling = False
        self._recheck_scheduled = False
        checker.on_finished = self._on_check_finished
        first_ms = int(ctx.runtime.random.random() * ctx.config.scrub_interval_ms)
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + first_ms, self._start_periodic_pass)

    def repair(self, keyspace_id: int | None, group: int | None) -> list[int]:
        """Check the local Raft groups of one or all keyspaces, or one group, for an operator.

        Returns:
            The ID of the new task, or nothing if this node has no such Raft group. The task fails
            unless all voters of each group were found to have the same records.
        """
        groups = [
            group_id
            for group_id in self._assigned_groups()
            if keyspace_id in (None, group_id[0]) and group in (None, group_id[1])
        ]
        return [self._add_pass(TaskKind.REPAIR, groups)] if groups else []

    def _assigned_groups(self) -> list[GroupId]:
        placements = self._ctx.topology.by_id.items()
        return [(keyspace, group) for keyspace, p in placements for group in p.raft_groups]

    def _start_periodic_pass(self) -> None:
        runtime, interval_ms = self._ctx.runtime, self._ctx.config.scrub_interval_ms
        runtime.call_at(runtime.now.mono_ms + interval_ms, self._start_periodic_pass)
        recent_ms = runtime.now.mono_ms - interval_ms // 2
        groups = [
            group_id
            for group_id in self._assigned_groups()
            if (last := self._checker.results.get(group_id)) is None or last.ended_ms < recent_ms
        ]
        if groups and not any(p.task.kind is TaskKind.SCRUB for p in self._passes):
            self._add_pass(TaskKind.SCRUB, groups)

    def _on_check_finished(self) -> None:
        if self._checker.alarms():
            self._schedule_recheck()
        if self._skip_finished_groups():
            self._request_check()

    def _schedule_recheck(self) -> None:
        if not self._recheck_scheduled:
            self._recheck_scheduled = True
            runtime = self._ctx.runtime
            runtime.call_at(runtime.now.mono_ms + limits.raft.ALARM_RECHECK_MS, self._recheck)

    def _recheck(self) -> None:
        self._recheck_scheduled = False
        groups = list(self._checker.alarms())
        if groups:
            self._schedule_recheck()
            if not self._passes:
                self._add_pass(TaskKind.SCRUB, groups)

    def _add_pass(self, kind: TaskKind, groups: list[GroupId]) -> int:
        ctx = self._ctx
        task = ctx.tasks.begin(kind, "Raft groups", len(groups), ctx.runtime.now.mono_ms)
        self._passes.append(_ScrubPass(task, deque(groups), self._checker.started))
        if not self._polling:
            self._poll()
        return task.task_id

    def _poll(self) -> None:
        self._skip_finished_groups()
        self._polling = bool(self._passes)
        if self._polling:
            self._request_check()
            ctx = self._ctx
            poll_ms = limits.raft.POLL_TICKS * ctx.config.raft_tick_ms
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + poll_ms, self._poll)

    def _request_check(self) -> None:
        if self._passes and not self._checker.is_running(self._passes[0].groups[0]):
            scrub = self._passes[0]
            scrub.attempts += 1
            self._checker.request_check(self._host.groups[scrub.groups[0]])

    def _skip_finished_groups(self) -> bool:
        """Advance to the first group that still needs a check. Return True if any was finished."""
        ctx, advanced = self._ctx, False
        while self._passes:
            scrub = self._passes[0]
            problem = self._find_result(scrub)
            if problem is None:
                break
            keyspace, group = scrub.groups.popleft()
            if problem and not scrub.problem:
                name = ctx.topology.by_id[keyspace].name
                scrub.problem = f"shard group {group} of keyspace {name}: {problem}"
            scrub.task.done += 1
            scrub.attempts, advanced = 0, True
            if not scrub.groups:
                ctx.tasks.end(self._passes.popleft().task, ctx.runtime.now.mono_ms, scrub.problem)
        return advanced

    def _find_result(self, scrub: _ScrubPass) -> str | None:
        """Return the problem of the pass's next group, "" if it has none, or None if unknown."""
        group_id = scrub.groups[0]
        placement = self._host.placement(group_id[0])
        if placement is None or not placement.is_replica[group_id[1]]:
            return ""
        if group_id in self._host.stopped or group_id not in self._host.groups:
            return self._host.stopped.get(group_id, "this replica has not been loaded yet")
        result = self._checker.results.get(group_id)
        if result is not None and result.serial > scrub.after_serial:
            return result.problem
        is_running = self._checker.is_running(group_id)
        if scrub.attempts >= limits.raft.CHECK_ATTEMPTS_MAX and not is_running:
            return "no leader started the consistency check"
        return None
