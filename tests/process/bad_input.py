"""Helpers for the bad input tests: a shared cluster, and a check that its data is unchanged."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import ALL, Clients, Cluster, eventually, unstarted_cluster

Contents = list[tuple[bytes, bytes, int, int, int]]

_RECORDS = {b"known": b"value", b"other": b"x" * 1000, b"\x00nul": b""}


def cluster_with_records(directory: Path) -> Iterator[Cluster]:
    """Yield a running cluster that holds a few records. Fixtures use this with `yield from`."""

    async def begin(cluster: Cluster) -> None:
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            await clients.wait_writable()
            for index in range(len(clients)):
                # This value does not fit a frame of the data lane, so it opens the bulk lanes too.
                large = pb.PutRequest(key=b"warm", value=bytes(1 << 19), level=ALL)
                await eventually(lambda index=index, large=large: clients[index].Put(large))  # type: ignore[misc]
            for key, value in _RECORDS.items():
                await clients[0].Put(pb.PutRequest(key=key, value=value, level=ALL))

    with unstarted_cluster(directory) as cluster:
        asyncio.run(begin(cluster))
        yield cluster


async def contents(clients: Clients) -> list[Contents]:
    """List all keys through each node, with their values, stamps and expiry times."""
    return [await _list_all(clients, index) for index in range(len(clients))]


async def _list_all(clients: Clients, index: int) -> Contents:
    rows: Contents = []
    cursor = b""
    while True:
        page = await clients[index].List(pb.ListRequest(cursor=cursor), timeout=10)
        for e in page.entries:
            rows.append((e.key, e.value, e.stamp.time, e.stamp.writer, e.expires_at_ms))
        cursor = page.next_cursor
        if not cursor:
            return rows


async def assert_unchanged(clients: Clients, before: list[Contents]) -> None:
    """Assert that every node still serves reads and writes, and lists the same data as before."""
    assert await contents(clients) == before
    for index in range(len(clients)):
        probe = b"probe/%d" % index
        await clients[index].Put(pb.PutRequest(key=probe, value=probe, level=ALL), timeout=10)
        found = await clients[index].Get(pb.GetRequest(key=probe, level=ALL), timeout=10)
        assert found.value == probe
        await clients[index].Delete(pb.DeleteRequest(key=probe, level=ALL), timeout=10)
    assert await contents(clients) == before
