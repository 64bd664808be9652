"""A node on a small disk of its own that clients fill: it refuses in time, and starts again."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import grpc.aio
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.harness import Clients, bounded, planned, told

pytestmark = pytest.mark.slow

DISK_MB = 96


@contextmanager
def small_disk(path: Path) -> Iterator[list[str]]:
    """Mount a small disk at `path`, for those whose command begins with what this yields."""
    path.mkdir()
    mount = f"mount -t tmpfs -o size={DISK_MB}m none '{path}' && echo mounted && exec cat"
    with subprocess.Popen(
        ["unshare", "-rm", "sh", "-c", mount], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        if holder.stdout.readline() != b"mounted\n":
            pytest.skip("nobody may mount here")
        yield ["nsenter", "-U", "-m", "-w", "--preserve-credentials", "-t", str(holder.pid)]
        holder.stdin.close()


async def taken(clients: Clients, request: pb.PutRequest | pb.DeleteRequest) -> str:
    """Return why a write was refused; nothing where it was taken."""
    call = clients[0].Put if isinstance(request, pb.PutRequest) else clients[0].Delete
    try:
        await call(request, timeout=10)
    except grpc.aio.AioRpcError as error:
        return told(error)
    return ""


@bounded
async def test_neither_values_nor_deletions_of_absent_keys_end_a_node(tmp_path: Path) -> None:
    with planned(tmp_path, 1) as cluster, small_disk(cluster[0].data_dir) as inside:
        await cluster[0].start(prefix=inside).ready()
        async with Clients(cluster) as clients:
            await clients.until_writable()
            puts = deletions = 0
            while not (why := await taken(clients, put(puts))):
                puts += 1
            assert "whose disks are nearly full: n1" in why
            while not (why := await taken(clients, absent(deletions))):
                deletions += 1
            assert "whose disks are nearly full: n1" in why
            assert puts > DISK_MB * 2
            assert deletions
            cluster.kill()
            await cluster[0].start(prefix=inside).ready()
            await clients.until_serving()
            for nth in range(puts):
                found = await clients[0].Get(pb.GetRequest(key=b"%d" % nth), timeout=10)
                assert found.value == put(nth).value


def put(nth: int) -> pb.PutRequest:
    return pb.PutRequest(key=b"%d" % nth, value=b"%d" % nth * (1 << 16))


def absent(nth: int) -> pb.DeleteRequest:
    """Return a deletion whose key takes a page of its own in the index."""
    return pb.DeleteRequest(key=b"%01010d" % nth)
