"""`dynakv-admin safe-to-stop`: check that every group keeps its quorum without some nodes.

Unlike `what-if --down`, the check uses the current state of the other nodes. A replica counts only
if it could serve reads and writes now, so a node that has just restarted does not count until its
peers can reach it and its Raft logs have caught up. Groups that have no replica on the stopping
nodes are ignored, because the stop does not affect them.
"""

import asyncio
import json
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Final

import msgspec
from msgspec import Struct

from dynakv import limits
from dynakv.cli.admin.status.outage import EXIT_QUORUM_LOST, parse_members
from dynakv.cli.admin.status.polling import POLL_INTERVAL_MS
from dynakv.cli.common import fanout, terminal
from dynakv.core.topology.layout import META_NAME, majority
from dynakv.errors import UnreachableError
from dynakv.reports.cluster import build_status
from dynakv.reports.nodes import NodeReport
from dynakv.reports.raft import build_reports
from dynakv.reports.replies import ClusterReplies
from dynakv.reports.text import format_duration
from dynakv.v1 import raft_pb2, ring_pb2

# The problems with which a node cannot be relied on as a replica.
_DISQUALIFYING_PROBLEMS: Final = {
    "shutting_down": "is shutting down",
    "clock_out_of_sync": "has a clock that is not in sync",
    "clock_behind": "has a clock that is behind",
    "disk_full": "is low on disk space",
    "disk_stalled": "has a stalled disk",
    "disk_backlogged": "has an overloaded disk",
}


class StopReport(Struct, frozen=True):
    """The result of `dynakv-admin safe-to-stop`. `--output json` prints these fields."""

    nodes: list[str]
    safe: bool
    permanent: bool  # Some group would lose its quorum even if all other nodes were healthy.
    reasons: list[str]


class _Group(Struct, frozen=True):
    """The voting replicas of one group, and the reason for each that cannot serve it now."""

    keyspace: str
    number: int
    replicas: frozenset[str]
    unready: Mapping[str, str]
    has_leader: bool = True  # False for a Raft group in which no node reports that it leads.
    is_changing: bool = False  # A Raft member is joining, so the number of voters may still grow.


async def run(endpoints: list[str], nodes: str, wait_ms: int, *, json_output: bool) -> int:
    """Print whether the nodes can be stopped, and return the exit code.

    Args:
        endpoints: The gRPC addresses of some nodes.
        nodes: The comma-separated IDs of the nodes to stop.
        wait_ms: Repeat the check for this long, until the stop is safe or can never become safe.
            0 checks once.
        json_output: Print JSON instead of text.

    Raises:
        UnreachableError: No node has responded to the last check.
        UsageError: A node is not a member of the cluster.
    """
    deadline_s = time.monotonic() + wait_ms / 1000
    last_reason = ""
    while True:
        cluster = await fanout.query_cluster(
            endpoints, busy_timeout_ms=fanout.BUSY_TIMEOUT_MS, with_meta_group=True
        )
        is_last = time.monotonic() >= deadline_s
        try:
            report = build_report(cluster, nodes)
        except UnreachableError as error:
            if is_last:
                raise
            reason = str(error)
        else:
            if report.safe or report.permanent or is_last:
                break
            reason = report.reasons[0]
        if reason != last_reason:
            terminal.print_stderr(f"waiting: {reason}")
            last_reason = reason
        await asyncio.sleep(POLL_INTERVAL_MS / 1000)
    print(json.dumps(msgspec.to_builtins(report), indent=2) if json_output else format_text(report))
    if wait_ms and not (report.safe or report.permanent):
        terminal.print_stderr(f"dynakv-admin: gave up after {format_duration(wait_ms)}")
    return 0 if report.safe else EXIT_QUORUM_LOST


def format_text(report: StopReport) -> str:
    """Format the report as a summary line, followed by one line for each reason."""
    nodes = ", ".join(report.nodes)
    if report.safe:
        return f"SAFE - every group keeps its quorum without {nodes}"
    return "\n".join([f"NOT SAFE - do not stop {nodes}", *(f"! {r}" for r in report.reasons)])


def build_report(cluster: ClusterReplies, nodes: str) -> StopReport:
    """Decide from the responses whether the comma-separated `nodes` can be stopped together.

    Raises:
        UnreachableError: No node has responded.
        UsageError: A node is not a member of the cluster.
        PermissionDeniedError: The user may not see all keyspaces.
    """
    status = build_status(cluster)
    states = [reply.state for reply in cluster.replies.values() if reply.state is not None]
    if not states:
        raise UnreachableError(status.summary.partition(" - ")[2])
    layout = fanout.require_complete(max(states, key=lambda state: state.epoch))
    names = parse_members(nodes, layout, "NODE")
    stopping = frozenset(names)
    unready = {m.node_id: "has only just joined" for m in layout.members}
    for node in status.nodes:
        unready[node.node] = _find_unready_reason(node, states, stopping)
    unready = {node: reason for node, reason in unready.items() if reason}
    recovering = {n.node: "is recovering lost data" for n in status.nodes if n.recovering_groups}
    groups = [
        *_leaderless_groups(layout, recovering | unready, stopping),
        *_raft_groups(cluster, layout, unready, stopping),
    ]
    # A group can appear several times, with its replicas at different steps of a ring change.
    blocked = dict.fromkeys(
        (group.keyspace, reason, group.number)
        for group in groups
        if (reason := _find_quorum_loss(group, stopping))
    )
    counts = Counter((keyspace, reason) for keyspace, reason, _ in blocked)
    reasons = [f"{_name_groups(keyspace, n)} {reason}" for (keyspace, reason), n in counts.items()]
    permanent = not layout.HasField("change") and any(
        group.has_leader and not group.is_changing and _has_too_few_replicas(group, stopping)
        for group in groups
    )
    return StopReport(names, not reasons, permanent, reasons)


def _find_unready_reason(
    node: NodeReport, states: Sequence[ring_pb2.GetRingStateResponse], stopping: Set[str]
) -> str:
    """Return the reason why a node counts towards no quorum, or "" if there is none."""
    if node.state == "down":
        return "is down"
    if node.database_bytes is None:
        return "did not report a running storage engine"
    for kind, reason in _DISQUALIFYING_PROBLEMS.items():
        if kind in node.problem_kinds:
            return reason
    for state in states:
        if state.answered_by not in stopping and any(
            m.node_id == node.node and m.state == ring_pb2.MEMBER_STATE_DOWN for m in state.members
        ):
            return f"is unreachable from {state.answered_by}"
    return ""


def _placements(
    layout: ring_pb2.GetRingStateResponse, keyspace: ring_pb2.Keyspace, unavailable: Set[str]
) -> Iterator[tuple[int, frozenset[str]]]:
    """Yield the number and the replicas of each group, now, during and after a ring change."""
    now, after = (
        [frozenset(layout.members[i].node_id for i in group.replicas) for group in placement]
        for placement in (keyspace.groups, keyspace.destinations)
    )
    yield from enumerate(now)
    for number, (current, target) in enumerate(zip(now, after, strict=False)):
        yield number, target
        # A group gains a replica before it loses one, and the order of the moves is not known. For
        # each size that it passes through, assume that it has the most unavailable replicas.
        kept = current & target
        moving = sorted(current ^ target, key=lambda node: (node not in unavailable, node))
        smaller, larger = sorted((len(current), len(target)))
        for size in range(smaller, larger + 2):
            yield number, kept.union(moving[: size - len(kept)])


def _leaderless_groups(
    layout: ring_pb2.GetRingStateResponse, unready: Mapping[str, str], stopping: Set[str]
) -> Iterator[_Group]:
    for keyspace in layout.keyspaces:
        if keyspace.mode != ring_pb2.MODE_RAFT:
            for number, replicas in _placements(layout, keyspace, {*unready, *stopping}):
                yield _Group(keyspace.name, number, replicas, unready)


def _raft_groups(
    cluster: ClusterReplies,
    layout: ring_pb2.GetRingStateResponse,
    unready: Mapping[str, str],
    stopping: Set[str],
) -> Iterator[_Group]:
    """Yield each Raft group as its leader reports it, and as the layout places it."""
    responses = {r.raft.node_id: r.raft for r in cluster.replies.values() if r.raft is not None}
    running = {
        (node, group.keyspace, group.group)
        for node, response in responses.items()
        for group in response.groups
        if not group.reason
    }
    led = set()
    for report in build_reports({**responses}):
        if report.leader_state is None:
            continue
        led.add((report.keyspace, report.group))
        voters = [follower for follower in report.leader_state.followers if not follower.learner]
        behind = {
            voter.node_id: "has not caught up with the leader"
            for voter in voters
            if (voter.node_id, report.keyspace, report.group) not in running
            or _is_behind(voter, report.leader_state)
        }
        replicas = frozenset({report.leader, *(voter.node_id for voter in voters)})
        has_learner = len(voters) < len(report.leader_state.followers)
        is_changing = has_learner or bool(report.stopped)
        yield _Group(
            report.keyspace, report.group, replicas, {**behind, **unready}, is_changing=is_changing
        )
    if (META_NAME, 0) not in led:
        members = frozenset(member.node_id for member in layout.members)
        yield _Group(META_NAME, 0, members, unready, has_leader=False)
    for keyspace in layout.keyspaces:
        if keyspace.mode == ring_pb2.MODE_RAFT:
            for number, replicas in _placements(layout, keyspace, {*unready, *stopping}):
                has_leader = (keyspace.name, number) in led
                yield _Group(keyspace.name, number, replicas, unready, has_leader)


def _is_behind(follower: raft_pb2.RaftFollower, leader: raft_pb2.RaftGroup) -> bool:
    lag = leader.commit - follower.match
    return follower.state == "snapshot" or lag > limits.raft.CAUGHT_UP_LAG_MAX


def _has_too_few_replicas(group: _Group, stopping: Set[str]) -> bool:
    return len(group.replicas - stopping) < majority(len(group.replicas))


def _find_quorum_loss(group: _Group, stopping: Set[str]) -> str:
    """Describe why the stop is unsafe for a group, or return "" if it is safe.

    The result is a phrase that follows the group's name.
    """
    if group.replicas.isdisjoint(stopping):
        return ""
    if not group.has_leader:
        return "must elect a leader first"
    remaining, count = group.replicas - stopping, len(group.replicas)
    if _has_too_few_replicas(group, stopping):
        return f"would keep only {len(remaining)} of {count} replicas, which is not a majority"
    causes = [f"{n} {group.unready[n]}" for n in sorted(remaining) if n in group.unready]
    if len(remaining) - len(causes) >= majority(count):
        return ""
    return f"would have no quorum, because {' and '.join(causes)}"


def _name_groups(keyspace: str, count: int) -> str:
    if keyspace == META_NAME:
        return "the meta group"
    return f"{count} {'group' if count == 1 else 'groups'} of keyspace {keyspace}"
