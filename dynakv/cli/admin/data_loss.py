"""`dynakv-admin accept-data-loss`: make a node stop waiting for replicas that will not return.

A node that may have lost data serves no reads from the affected shard groups (token ranges) until
it has repaired them from enough other replicas (`node/repair/recovery.py`). After this command, the
node serves these shard groups with the data that it has.
"""

from typing import Final

from dynakv.cli.common import fanout
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.terminal import EXIT_FAILED, print_stderr
from dynakv.errors import UsageError
from dynakv.v1.node_status_pb2 import GetNodeStatusResponse
from dynakv.v1.tasks_pb2 import AcceptDataLossResponse

TIMEOUT_MS: Final = 5_000


async def accept(endpoints: list[str], node: str, keyspace: str, *, yes: bool) -> int:
    """Print what may be lost, accept the loss if `yes` is set, and return the exit code.

    An empty `keyspace` selects all keyspaces. If the node has no recovering shard groups, the
    command only says so.

    Raises:
        UsageError: The node is not in the cluster, or there is a loss to accept and `yes` is not
            set.
    """
    state = await fanout.first_ring_state(endpoints)
    addresses = fanout.select_nodes(fanout.addresses(state), [node])

    async def fetch_status(connection: AdminConnection) -> GetNodeStatusResponse:
        return await connection.node_status(TIMEOUT_MS)

    async def accept_loss(connection: AdminConnection) -> AcceptDataLossResponse:
        return await connection.accept_loss(keyspace, TIMEOUT_MS)

    status = (await fanout.call_each(addresses, fetch_status, TIMEOUT_MS))[node]
    if isinstance(status, str):
        return _report_no_response(node, status)
    if not status.recovering_groups:
        print_stderr(f"{node} is not recovering: nothing to accept")
        return 0
    scope = f"keyspace {keyspace}" if keyspace else "all keyspaces"
    print_stderr(_recovering_groups_warning(node, scope, status.recovering_groups))
    if not yes:
        raise UsageError("nothing was done: add --yes to accept the data loss")
    accepted = (await fanout.call_each(addresses, accept_loss, TIMEOUT_MS))[node]
    if isinstance(accepted, str):
        return _report_no_response(node, accepted)
    print_stderr(f"{node}: now serving reads for {_count(accepted.groups, 'shard group')}")
    return 0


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
