"""`dynakv-admin raft`: show the state of the Raft groups, and move their leaders."""

import asyncio
import contextlib
import json
import time
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.common import fanout, terminal
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.tables import align_columns
from dynakv.errors import RefusedError, UnreachableError
from dynakv.reports.raft import GroupReport, RaftResponses, build_reports, summarize_group
from dynakv.reports.text import format_size
from dynakv.v1 import raft_pb2 as pb

REQUEST_TIMEOUT_MS: Final = 1_200
POLL_INTERVAL_MS: Final = 50  # The interval between checks of a leadership transfer.
EXIT_FAILED: Final = 1
EXIT_DEGRADED: Final = 2
EXIT_UNKNOWN: Final = 4
_HEADINGS: Final = [
    *("KEYSPACE", "GROUP", "LEADER", "TERM", "COMMIT", "APPLIED"),
    *("FOLLOWER LAG", "LOG ENTRIES", "NOTES"),
]


class TransferTarget(Struct, frozen=True):
    """A Raft group and the ID of the node that should become its leader."""

    keyspace: str
    group: int
    node: str


async def show(endpoints: list[str], keyspace: str, *, json_output: bool) -> int:
    """Print all Raft groups and return the exit code. Raise UsageError for an invalid keyspace."""
    responses = await _fetch_from_all_nodes(endpoints, keyspace)
    reports = build_reports(responses)
    print(format_json(reports, responses) if json_output else format_table(reports, responses))
    if all(isinstance(response, str) for response in responses.values()):
        return EXIT_UNKNOWN
    all_healthy = all(report.leader and not report.stopped for report in reports)
    any_unreachable = any(isinstance(response, str) for response in responses.values())
    return 0 if all_healthy and not any_unreachable else EXIT_DEGRADED


def format_table(reports: list[GroupReport], responses: RaftResponses) -> str:
    """Format a summary line, the nodes that did not respond, and a table of the Raft groups."""
    errors = [
        f"{node}: {response}" for node, response in responses.items() if isinstance(response, str)
    ]
    if not reports:
        summary = (
            "no node answered" if len(errors) == len(responses) else "no keyspace is in Raft mode"
        )
        return "\n".join([summary, *errors])
    rows = [_HEADINGS]
    rows += [_table_row(report) for report in reports]
    return "\n".join(
        [_summarize(reports), *errors, "", *align_columns(rows, right={1, 3, 4, 5, 7})]
    )


def format_json(reports: list[GroupReport], responses: RaftResponses) -> str:
    """Format the Raft groups and the nodes that did not respond as one line of JSON."""
    errors = {node: response for node, response in responses.items() if isinstance(response, str)}
    groups = msgspec.to_builtins(list(map(summarize_group, reports)))
    return json.dumps({"groups": groups, "errors": errors})


def _summarize(reports: list[GroupReport]) -> str:
    counts: dict[str, int] = {}
    for report in reports:
        if report.leader:
            counts[report.leader] = counts.get(report.leader, 0) + 1
    parts = [f"{node} leads {counts[node]}" for node in sorted(counts)]
    leaderless = sum(not report.leader for report in reports)
    if leaderless:
        parts.append(f"{leaderless} without a reachable leader")
    stopped = sum(bool(report.stopped) for report in reports)
    if stopped:
        parts.append(f"{stopped} with a stopped member")
    groups = "1 group" if len(reports) == 1 else f"{len(reports)} groups"
    return f"{groups}: {', '.join(parts)}"


def _table_row(report: GroupReport) -> list[str]:
    notes = [f"{node} stopped: {reason}" for node, reason in report.stopped.items()]
    state = report.leader_state
    if state is None:
        return [report.keyspace, str(report.group), "-", "", "", "", "", "", "; ".join(notes)]
    if not state.active:
        notes.insert(0, "quiesced")
    lags = ", ".join(
        f"{f.node_id}: {state.last - f.match}{_follower_notes(f)}" for f in state.followers
    )
    log_size = f"{state.entries} ({format_size(state.log_bytes)})"
    progress = [str(state.term), str(state.commit), str(state.applied)]
    return [
        report.keyspace,
        str(report.group),
        report.leader,
        *progress,
        lags,
        log_size,
        "; ".join(notes),
    ]


def _follower_notes(follower: pb.RaftFollower) -> str:
    notes = ["learner"] if follower.learner else []
    if follower.state != "replicate":
        notes.append(follower.state)
    return f" ({', '.join(notes)})" if notes else ""


# --- Leadership --------------------------------------------------------------------------------


async def transfer_leader(endpoints: list[str], target: TransferTarget, timeout_ms: int) -> int:
    """Transfer a group's leadership, wait until the target node leads, and return the exit code.

    Raises:
        UsageError: The node, keyspace or group does not exist.
        RefusedError: The target node is unreachable or cannot become the leader.
    """
    routes = fanout.select_nodes(await fanout.fetch_routes(endpoints), [target.node])
    try:
        return await _take_leadership(routes[target.node], target, timeout_ms)
    # Only the target is unreachable, so this must not get the exit code for "no node answered".
    except UnreachableError as error:
        raise RefusedError(str(error)) from error


async def _take_leadership(route: NodeRoute, target: TransferTarget, timeout_ms: int) -> int:
    deadline = time.monotonic() + timeout_ms / 1000
    async with AdminConnection.to_node(route, timeout_ms) as connection:
        request = pb.TakeLeadershipRequest(keyspace=target.keyspace, group=target.group)
        await connection.administer("TakeLeadership", request, timeout_ms)
        while True:
            listing = pb.ListRaftGroupsRequest(keyspace=target.keyspace)
            response = await connection.administer("ListRaftGroups", listing, timeout_ms)
            state = _find_group(response.groups, target.group)
            if state is not None and state.role == "leader":
                print(
                    f"{target.node} is now the leader of group {target.group}"
                    f" of keyspace {target.keyspace}"
                )
                return 0
            if time.monotonic() > deadline:
                break
            await asyncio.sleep(POLL_INTERVAL_MS / 1000)
            # Repeat the request, because the leader may have changed and the new one has not
            # received it.
            with contextlib.suppress(RefusedError):
                await connection.administer("TakeLeadership", request, timeout_ms)
    leader = state.leader if state is not None and state.leader else "unknown"
    terminal.print_stderr(
        f"dynakv-admin: {target.node} did not become the leader of group {target.group}"
        f" of keyspace {target.keyspace} within {timeout_ms / 1000:g} s. The leader is {leader};"
        " see 'dynakv-admin raft status'"
    )
    return EXIT_FAILED


async def rebalance(endpoints: list[str], keyspace: str) -> int:
    """Tell each node to transfer the Raft groups that it leads to their preferred leaders.

    Return the exit code, which is 1 if a node did not respond.
    """
    routes = await fanout.fetch_routes(endpoints)

    async def rebalance_leaders(connection: AdminConnection) -> int:
        request = pb.RebalanceLeadersRequest(keyspace=keyspace)
        response = await connection.administer("RebalanceLeaders", request, REQUEST_TIMEOUT_MS)
        return int(response.groups)

    results = await fanout.call_each(routes, rebalance_leaders, REQUEST_TIMEOUT_MS)
    for node, result in results.items():
        if isinstance(result, str):
            terminal.print_stderr(f"dynakv-admin: {node} did not rebalance: {result}")
        else:
            groups = "1 group" if result == 1 else f"{result} groups"
            print(f"{node} is handing off the leadership of {groups}")
    return EXIT_FAILED if any(isinstance(result, str) for result in results.values()) else 0


async def _fetch_from_all_nodes(endpoints: list[str], keyspace: str) -> RaftResponses:
    routes = await fanout.fetch_routes(endpoints)
    # Validate the keyspace first, so that a wrong name is a usage error and not a failure of every
    # node.
    if keyspace:
        request = pb.ListRaftGroupsRequest(keyspace=keyspace)
        async with AdminConnection(endpoints, REQUEST_TIMEOUT_MS) as connection:
            await connection.administer("ListRaftGroups", request, REQUEST_TIMEOUT_MS)
    return await fetch_groups(routes, keyspace)


async def fetch_groups(routes: dict[str, NodeRoute], keyspace: str) -> RaftResponses:
    """Fetch the Raft groups of each node. An empty `keyspace` selects all keyspaces."""
    request = pb.ListRaftGroupsRequest(keyspace=keyspace)

    async def list_groups(connection: AdminConnection) -> pb.ListRaftGroupsResponse:
        response: pb.ListRaftGroupsResponse = await connection.administer(
            "ListRaftGroups", request, REQUEST_TIMEOUT_MS
        )
        return response

    return await fanout.call_each(routes, list_groups, REQUEST_TIMEOUT_MS)


def _find_group(groups: Iterable[pb.RaftGroup], number: int) -> pb.RaftGroup | None:
    return next((group for group in groups if group.group == number), None)
