"""`dynakv-admin accept-data-loss`: make a node stop waiting for replicas that will not return.

A node that may have lost data serves no reads from the affected shard groups (token ranges) until
it has repaired them from enough other replicas (`node/repair/recovery.py`). After this command, the
node serves these shard groups with the data that it has.

A Raft group in which the node lost data, and which has too few voters left, restarts from the best
remaining copy on any node (`node/multiraft/repair/restart.py`).
"""

import asyncio
from typing import Final

from dynakv.cli.admin.tasks import fetch_tasks
from dynakv.cli.common import fanout
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.terminal import EXIT_FAILED, print_stderr
from dynakv.errors import UsageError
from dynakv.v1.node_status_pb2 import GetNodeStatusResponse
from dynakv.v1.tasks_pb2 import TASK_STATE_DONE, TASK_STATE_RUNNING, AcceptDataLossResponse

TIMEOUT_MS: Final = 5_000
POLL_INTERVAL_MS: Final = 200


async def accept(endpoints: list[str], node: str, keyspace: str, *, yes: bool) -> int:
    """Print what may be lost, accept the loss if `yes` is set, and return the exit code.

    An empty `keyspace` selects all keyspaces. If the node has no recovering shard groups, the
    command only says so.

    Raises:
        UsageError: The node is not in the cluster, or there is a loss to accept and `yes` is not
            set.
    """
    state = await fanout.first_ring_state(endpoints)
    routes = fanout.select_nodes(fanout.routes(state, endpoints), [node])

    async def fetch_status(connection: AdminConnection) -> GetNodeStatusResponse:
        return await connection.node_status(TIMEOUT_MS)

    async def accept_loss(connection: AdminConnection) -> AcceptDataLossResponse:
        return await connection.accept_loss(keyspace, TIMEOUT_MS)

    status = (await fanout.call_each(routes, fetch_status, TIMEOUT_MS))[node]
    if isinstance(status, str):
        return _report_no_response(node, status)
    if not (status.recovering_groups or _has_raft_loss(status)):
        print_stderr(f"{node} is not recovering: nothing to accept")
        return 0
    _print_warnings(node, keyspace, status)
    if not yes:
        raise UsageError("nothing was done: add --yes to accept the data loss")
    accepted = (await fanout.call_each(routes, accept_loss, TIMEOUT_MS))[node]
    if isinstance(accepted, str):
        return _report_no_response(node, accepted)
    if status.recovering_groups:
        print_stderr(f"{node}: now serving reads for {_count(accepted.groups, 'shard group')}")
    if accepted.raft_task_id:
        return await _wait_for_restart(routes, node, accepted.raft_task_id)
    return 0


async def _wait_for_restart(routes: dict[str, NodeRoute], node: str, task_id: int) -> int:
    """Wait until the node has restarted its Raft groups, and return the exit code."""
    while True:
        response = (await fetch_tasks(routes, TIMEOUT_MS))[node]
        if isinstance(response, str):
            return _report_no_response(node, response)
        task = next((task for task in response.tasks if task.task_id == task_id), None)
        if task is None or task.state != TASK_STATE_RUNNING:
            break
        await asyncio.sleep(POLL_INTERVAL_MS / 1000)
    if task is None or task.state != TASK_STATE_DONE:
        reason = "the node has restarted. Try again" if task is None else task.reason
        print_stderr(f"dynakv-admin: {node} could not restart all of its Raft groups: {reason}")
        return EXIT_FAILED
    print_stderr(
        f"{node}: its Raft groups can elect leaders again, and are now rebuilding their damaged"
        " replicas (see 'dynakv-admin status')"
    )
    return 0


def _has_raft_loss(status: GetNodeStatusResponse) -> bool:
    return bool(status.recovering_raft_groups or status.differing_raft_groups)


def _print_warnings(node: str, keyspace: str, status: GetNodeStatusResponse) -> None:
    scope = f"keyspace {keyspace}" if keyspace else "all keyspaces"
    if keyspace:
        print_stderr(f"The numbers below cover all keyspaces, but only {scope} is affected.")
    if status.recovering_groups:
        print_stderr(_recovering_groups_warning(node, scope, status.recovering_groups))
    if _has_raft_loss(status):
        print_stderr(_raft_warning(node, scope, status))


def _raft_warning(node: str, scope: str, status: GetNodeStatusResponse) -> str:
    groups = _count(status.recovering_raft_groups + status.differing_raft_groups, "Raft group")
    return (
        f"Node {node} has lost data, or differs from the other replicas, in {groups}.\n"
        f"If you accept the loss in {scope}, a copy on this node that differs is discarded, and"
        " each group that has too few intact replicas up restarts from the best remaining copy:\n"
        "- acknowledged writes that this copy lacks are lost, even if a node that is down has"
        " them;\n"
        "- deleted and overwritten values may reappear;\n"
        "- the other copies are deleted.\n"
        "If you do nothing, a group recovers as soon as a majority of intact replicas is up."
    )


def _recovering_groups_warning(node: str, scope: str, groups: int) -> str:
    return (
        f"Node {node} is recovering {_count(groups, 'shard group')}, in which it may have lost"
        " acknowledged writes.\n"
        f"If you accept the loss in {scope}, it serves these groups with the data that it has:\n"
        "- acknowledged writes may be lost, unless another reachable replica has them;\n"
        "- deleted and overwritten values may reappear, and may be copied to other replicas;\n"
        "- quorum reads may return older values than before.\n"
        "If you do nothing, the node recovers as soon as it can reach enough other replicas."
    )


def _count(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def _report_no_response(node: str, error: str) -> int:
    print_stderr(f"dynakv-admin: {node} did not answer: {error}")
    return EXIT_FAILED
