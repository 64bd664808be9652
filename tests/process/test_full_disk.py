"""Clients fill a node's small disk. The node rejects writes in time, and can still restart."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import grpc.aio
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import Clients, async_test, format_error, unstarted_cluster

pytestmark = pytest.mark.slow

DISK_MB = 96


@contextmanager
def small_disk(path: Path) -> Iterator[list[str]]:
    """Mount a small tmpfs at `path` in a new namespace. Yield a command prefix that enters it."""
    path.mkdir()
    mount = f"mount -t tmpfs -o size={DISK_MB}m none '{path}' && echo mounted && exec cat"
    with subprocess.Popen(
        ["unshare", "-rm", "sh", "-c", mount], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        if holder.stdout.readline() != b"mounted\n":
            pytest.skip("mounting a tmpfs in a user namespace is not permitted here")
        yield ["nsenter", "-U", "-m", "-w", "--preserve-credentials", "-t", str(holder.pid)]
        holder.stdin.close()


async def try_write(clients: Clients, request: pb.PutRequest | pb.DeleteRequest) -> str:
    """Send a write. Return its error message, or an empty string if it succeeded."""
    call = clients[0].Put if isinstance(request, pb.PutRequest) else clients[0].Delete
    try:
        await call(request, timeout=10)
    except grpc.aio.AioRpcError as error:
        return format_error(error)
    return ""


@async_test
async def test_filling_the_disk_with_values_and_tombstones_does_not_crash_the_node(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path, 1) as cluster, small_disk(cluster[0].data_dir) as in_namespace:
        await cluster[0].start(prefix=in_namespace).wait_ready()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            puts = deletions = 0
            while not (error := await try_write(clients, put(puts))):
                puts += 1
            assert "whose disks are almost full: n1" in error
            while not (error := await try_write(clients, delete_absent_key(deletions))):
                deletions += 1
            assert "whose disks are almost full: n1" in error
            assert puts > DISK_MB * 2
            assert deletions
            cluster.kill()
            await cluster[0].start(prefix=in_namespace).wait_ready()
            await clients.wait_readable()
            for number in range(puts):
                found = await clients[0].Get(pb.GetRequest(key=b"%d" % number), timeout=10)
                assert found.value == put(number).value


def put(number: int) -> pb.PutRequest:
    return pb.PutRequest(key=b"%d" % number, value=b"%d" % number * (1 << 16), skip_old_value=True)


def delete_absent_key(number: int) -> pb.DeleteRequest:
    """Return a delete of an absent key that is so long that it needs its own index page."""
    return pb.DeleteRequest(key=b"%01010d" % number, skip_old_value=True)
