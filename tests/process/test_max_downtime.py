"""A node that exceeded the maximum downtime recovers from its peers before it serves reads."""

import asyncio
import signal
import time
from pathlib import Path
from typing import Any

import grpc
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import node_status_pb2
from tests.process.history import wait_for_equal_rows
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    Cluster,
    async_test,
    eventually,
    expect_error,
    format_error,
    unstarted_cluster,
    wait_for_status,
    wait_until,
)

pytestmark = pytest.mark.slow

RETURNING = 2
DOWNTIME_MS_MAX = 2_000
GROUPS = 8
# Hints and scheduled anti-entropy are off, so only recovery can make the replicas equal.
SETTINGS = {
    "DYNAKV__HINTS__BYTES_MAX": "0",
    "DYNAKV__REPAIR__ENABLED": "false",
    "DYNAKV__KEYSPACES": f'[{{"name": "default", "groups": {GROUPS}}}]',
}
# Only the returning node uses the short maximum downtime, and only in its second run, because a
# busy machine could make the other nodes exceed it too. Recovery is delayed by ten minutes in that
# run, and by three seconds in the third run.
SHORT_DOWNTIME = {
    **SETTINGS,
    "DYNAKV__TIMING__DOWNTIME_MS_MAX": str(DOWNTIME_MS_MAX),
    "DYNAKV__TIMING__RECOVER_AFTER_MS": "600000",
}
FAST_RECOVERY = {**SETTINGS, "DYNAKV__TIMING__RECOVER_AFTER_MS": "3000"}


async def count_recovering_groups(clients: Clients) -> int:
    """Return the number of shard groups that the returning node is recovering."""
    request = node_status_pb2.GetNodeStatusRequest()
    status = await eventually(lambda: clients[RETURNING].GetNodeStatus(request, timeout=2))
    return int(status.recovering_groups)


async def wait_for_entries(cluster: Cluster, event: str) -> list[dict[str, Any]]:
    """Wait until the returning node's latest run has logged an event, and return its entries."""
    await wait_until(lambda: event in cluster[RETURNING].events(), f"n3 logs {event}")
    return [entry for entry in cluster[RETURNING].log_entries() if entry["event"] == event]


@async_test
async def test_a_node_that_exceeded_the_maximum_downtime_serves_reads_only_after_recovery(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        await cluster.start(SETTINGS)
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            keys = [b"key-%d" % i for i in range(40)]
            for key in keys:
                await clients[0].Put(pb.PutRequest(key=key, value=b"old", level=ALL))
            cluster[RETURNING].send(signal.SIGTERM)
            await cluster[RETURNING].wait_for_exit()
            stopped_at = time.monotonic()
            for key in keys[:20]:
                put = pb.PutRequest(key=key, value=b"new", level=QUORUM)
                await eventually(lambda put=put: clients[0].Put(put, timeout=2))  # type: ignore[misc]
            for key in keys[20:]:
                delete = pb.DeleteRequest(key=key, level=QUORUM)
                await eventually(
                    lambda delete=delete: clients[1].Delete(delete, timeout=2)  # type: ignore[misc]
                )
            # The persisted HLC upper bound is slightly ahead of the clock.
            downtime_s = DOWNTIME_MS_MAX / 1000 + 1
            await wait_until(
                lambda: time.monotonic() > stopped_at + downtime_s,
                "the maximum downtime has passed",
            )

            cluster[RETURNING].start(env=SHORT_DOWNTIME)
            (entry,) = await wait_for_entries(cluster, "recovering")
            assert entry["groups"] == GROUPS
            assert f"the maximum downtime is {DOWNTIME_MS_MAX}" in entry["reason"]
            assert "dynakv-admin accept-data-loss --node n3" in entry["what_to_do"]
            assert await count_recovering_groups(clients) == GROUPS
            warning = f"n3 is recovering {GROUPS} shard groups and serves no reads"
            code, _ = await wait_for_status(cluster, warning)
            assert code != 0
            await clients.wait_readable([RETURNING], QUORUM)
            for index in range(3):
                await assert_latest_values(clients, index, keys)
            cluster[0].kill()
            get = pb.GetRequest(key=keys[0], level=QUORUM)
            error = await expect_error(clients[1].Get(get, timeout=5))
            assert error.code() is grpc.StatusCode.UNAVAILABLE, format_error(error)

            # The recovering state survives a kill. The next run recovers, because both peers are
            # up.
            cluster[RETURNING].kill()
            cluster[RETURNING].start(env=FAST_RECOVERY)
            await cluster.start(SETTINGS)
            assert (await wait_for_entries(cluster, "recovering"))[0]["groups"] == GROUPS
            await wait_for_entries(cluster, "recovered")
            assert await count_recovering_groups(clients) == 0
            await wait_for_equal_rows(cluster, tmp_path / "rows", 30)
            await clients.wait_readable()
            for index in range(3):
                await assert_latest_values(clients, index, keys)
            cluster[0].kill()
            await asyncio.gather(
                *(assert_latest_values(clients, index, keys) for index in (1, RETURNING))
            )


async def assert_latest_values(clients: Clients, index: int, keys: list[bytes]) -> None:
    """Read all keys at quorum. Assert that half were overwritten and the rest were deleted."""
    for number, key in enumerate(keys):
        get = pb.GetRequest(key=key, level=QUORUM)
        response = await eventually(lambda get=get: clients[index].Get(get, timeout=2))  # type: ignore[misc]
        assert response.exists == (number < 20), key
        assert not response.exists or response.value == b"new", key
