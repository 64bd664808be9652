"""The process that reads a node's log exits. The node still serves, and halts on a disk error."""

import os
import resource
import signal
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import QUORUM, Clients, async_test, unstarted_cluster, wait_until

pytestmark = pytest.mark.slow

EXIT_SOFTWARE = 70

# Like `dynakv start 2> >(tee)`. The output of tee goes to the log file that the test reads.
TEE = ("bash", "-c", 'exec 2> >(exec tee); echo $! >"$0"; exec "$@"')


@async_test
async def test_a_node_with_a_closed_log_pipe_still_serves_and_halts_on_a_disk_error(
    tmp_path: Path,
) -> None:
    pid_file = tmp_path / "tee.pid"
    with unstarted_cluster(tmp_path) as cluster:
        cluster[0].start(prefix=[*TEE, str(pid_file)])
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            os.kill(int(pid_file.read_text()), signal.SIGKILL)
            cluster[2].kill()  # n1 tries to log this event.
            await wait_until(lambda: "peer_down" in cluster[1].events(), "n2 sees that n3 is down")
            for number in range(200):
                put = pb.PutRequest(key=b"%d" % number, value=b"v", level=QUORUM)
                await clients[0].Put(put, timeout=10)
            cluster[2].start()
            await clients.wait_writable()  # Succeeds only if n1 has detected that n3 is back.
            # From now on, the files of n1 cannot grow.
            resource.prlimit(cluster[0].pid, resource.RLIMIT_FSIZE, (1, 1))
            put = pb.PutRequest(key=b"large", value=bytes(1 << 20), level=QUORUM)
            await clients[1].Put(put, timeout=10)
            assert await cluster[0].wait_for_exit() == EXIT_SOFTWARE
