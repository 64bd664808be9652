"""The key counts of `dynakv-admin status`.

Nodes keep no count, so a count scans the keyspace. To keep the command cheap on a large cluster,
each keyspace gets a single short call. If that call covers only some shard groups, the total is
estimated from them, because keys are hashed evenly into the groups.
"""

import asyncio
import contextlib
from typing import Final, Literal

from msgspec import Struct

from dynakv.cli.common import formats
from dynakv.cli.common.connection import AdminConnection
from dynakv.core.topology.layout import STAGING_PREFIX
from dynakv.errors import DynaKVError, UsageError
from dynakv.reports.cluster import ClusterStatus, Health
from dynakv.v1 import auth_pb2
from dynakv.v1.kvstore_pb2 import CountRequest, CountResponse

# The limit for all keyspaces together. A node ends each call after about `COUNT_CALL_MS`.
TIMEOUT_MS: Final = 2_000

_READING: Final = (auth_pb2.PERMISSION_READ, auth_pb2.PERMISSION_ADMIN)


class KeyCount(Struct, frozen=True):
    """The number of live keys in a keyspace."""

    keys: int
    accuracy: Literal["exact", "estimate", "lower_bound"]


async def count_keys(status: ClusterStatus) -> dict[str, KeyCount]:
    """Return the counts by keyspace, without the keyspaces that could not be counted."""
    counts: dict[str, KeyCount] = {}
    usable = sorted((n for n in status.nodes if n.state == "up"), key=lambda n: bool(n.problems))
    addresses = [node.address for node in usable if node.address]
    if status.health is Health.UNAVAILABLE or not addresses:
        return counts  # Failed counts would only add to the error rates during an outage.
    timeout_ms, cluster_id = formats.request_timeout_ms(TIMEOUT_MS), int(status.cluster_id, 16)

    async def count(connection: AdminConnection, keyspace: str, groups: int) -> None:
        request = CountRequest(keyspace=keyspace, cluster_id=cluster_id)
        counts[keyspace] = extrapolate(await connection.call("Count", request, timeout_ms), groups)

    with contextlib.suppress(TimeoutError, DynaKVError):
        async with asyncio.timeout(timeout_ms / 1000), AdminConnection(addresses) as connection:
            readable = await _readable_keyspaces(connection)
            for keyspace in status.keyspaces:
                is_staging = keyspace.keyspace.startswith(STAGING_PREFIX)
                if not is_staging and not readable.isdisjoint(("*", keyspace.keyspace)):
                    await count(connection, keyspace.keyspace, keyspace.groups)
    return counts


def extrapolate(first: CountResponse, groups: int) -> KeyCount:
    """Derive the count of a keyspace with `groups` shard groups from the first part of a count."""
    if not first.next_cursor:
        return KeyCount(first.count, "exact")
    if first.groups_counted and first.count:
        return KeyCount(first.count * groups // first.groups_counted, "estimate")
    return KeyCount(first.count, "lower_bound")


async def _readable_keyspaces(connection: AdminConnection) -> set[str]:
    """Return the keyspaces whose keys the user may all read. "*" stands for all keyspaces.

    A count of another keyspace would be too low, or would put a denial into the audit log.
    """
    try:
        identity = await connection.call("WhoAmI", auth_pb2.WhoAmIRequest())
    except UsageError:  # Authentication is off.
        return {"*"}
    return {
        grant.keyspace or "*"
        for role in identity.roles
        for grant in role.grants
        if grant.permission in _READING and not grant.prefix
    }
