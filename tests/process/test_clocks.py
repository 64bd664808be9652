"""One node's wall clock is off by an hour, using libfaketime. Its monotonic clock is unchanged.

The node must detect this and stop coordinating requests until its clock is correct, while it keeps
working as a replica. No stamp with the wrong time may enter the cluster, because such a stamp
would hide later writes.
"""

import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from dynakv import testing
from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from tests.process.history import (
    Load,
    Operation,
    Outcome,
    failures,
    perform,
    read_everything,
    violations,
)
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    Cluster,
    async_test,
    expect_error,
    format_error,
    retry_advice,
    unstarted_cluster,
    wait_for_status,
    wait_until,
)

LIBRARY = Path("/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1")
CLOCK_OFFSET_MS_MAX = 500
VICTIM, OTHERS = 2, [0, 1]
DEGRADED = 2  # The exit code of `dynakv-admin status`.

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not LIBRARY.exists(), reason=f"libfaketime is not installed: {LIBRARY}"),
]


class FakeClock:
    """A wall clock with an adjustable offset, for a process that is started with `env`."""

    def __init__(self, directory: Path) -> None:
        """Start with an offset of zero."""
        self._file = directory / "faketime"
        self.set(0)
        self.env = {
            "LD_PRELOAD": str(LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            # Seconds. Without a cache, every clock call reads the file.
            "FAKETIME_CACHE_DURATION": "1",
            "DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            # Otherwise timed waits on condition variables return at once, and the node spins.
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }

    def set(self, offset_s: int) -> None:
        """Set the offset from the real time. The process sees the jump within a second."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{offset_s:+d}\n")
        new.rename(self._file)


async def assert_refuses_to_coordinate(clients: Clients) -> None:
    put = pb.PutRequest(key=b"wrong hour", value=b"x", skip_old_value=True)
    error = await expect_error(clients[VICTIM].Put(put, timeout=10))
    assert error.code().name == "UNAVAILABLE", format_error(error)
    assert "the clock of node n3 is out of sync" in (error.details() or "")
    assert retry_advice(error) == "safe"
    error = await expect_error(clients[VICTIM].Get(pb.GetRequest(key=b"wrong hour"), timeout=10))
    assert error.code().name == "UNAVAILABLE", format_error(error)
    assert "the clock of node n3 is out of sync" in (error.details() or "")


async def assert_status_reports_the_clock(cluster: Cluster) -> None:
    """Assert that `dynakv-admin status` reports which node rejects requests, and the reason."""
    reason = "n3 rejects requests because its clock is out of sync"
    code, output = await wait_for_status(cluster, reason)
    assert code == DEGRADED, output
    assert output.startswith("DEGRADED"), output


def assert_stamps_have_the_real_time(history: Iterable[Operation], started_ms: int) -> None:
    latest_ms = time.time_ns() // 1_000_000 + CLOCK_OFFSET_MS_MAX
    for operation in history:
        if operation.outcome is Outcome.OK and operation.stamp is not None:
            assert started_ms <= operation.stamp[0] >> 16 <= latest_ms, operation


@pytest.mark.parametrize(
    "offset_s", [3600, pytest.param(-3600, marks=pytest.mark.nightly)], ids=["ahead", "behind"]
)
@async_test
async def test_a_node_stops_coordinating_after_a_clock_jump_and_writes_no_wrong_stamps(
    tmp_path: Path, offset_s: int
) -> None:
    clock = FakeClock(tmp_path)
    with unstarted_cluster(tmp_path) as cluster:
        cluster[VICTIM].start(env=clock.env)
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            started_ms = time.time_ns() // 1_000_000
            async with Load(clients, seed=6) as before:
                await before.wait_for_writes(200)
            async with Load(clients, seed=7, nodes=OTHERS) as load:
                await load.wait_for_writes(100)
                clock.set(offset_s)
                await wait_until(
                    lambda: "clock_jumped" in cluster[VICTIM].events(), "n3 logs the clock jump"
                )
                for _ in range(20):
                    await assert_refuses_to_coordinate(clients)
                await assert_status_reports_the_clock(cluster)
                await load.wait_for_writes(200)
            # The node still works as a replica, based on the last wall time that was in sync.
            await clients.wait_readable(OTHERS)
            for number in range(10):
                key, node = b"key-%03d" % number, OTHERS[number % 2]
                await perform(clients, load.history, "put", key, node, b"jump %d" % number, ALL)
                await perform(clients, load.history, "get", key, node, level=ALL)
            await assert_refuses_to_coordinate(clients)
            clock.set(0)
            await clients.wait_readable()
            history = before.history + load.history
            async with Load(clients, seed=8) as after:
                await after.wait_for_writes(200)
            history += after.history
            assert failures(history, lambda _: True) == []
            await read_everything(clients, history, QUORUM)
            await read_everything(clients, history, ALL)
            assert violations(history) == []
            assert_stamps_have_the_real_time(history, started_ms)
            assert not (await clients[0].Get(pb.GetRequest(key=b"wrong hour", level=ALL))).exists


@pytest.mark.parametrize(
    "offset_s", [pytest.param(3600, marks=pytest.mark.nightly), -3600], ids=["ahead", "behind"]
)
@async_test
async def test_a_node_started_with_a_wrong_clock_coordinates_only_after_it_is_corrected(
    tmp_path: Path, offset_s: int
) -> None:
    clock = FakeClock(tmp_path)
    with unstarted_cluster(tmp_path) as cluster:
        started_ms = time.time_ns() // 1_000_000
        clock.set(offset_s)
        cluster[VICTIM].start(env=clock.env)
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_readable(OTHERS)  # Level `all` needs n3 as a replica.
            async with Load(clients, seed=9, nodes=OTHERS) as load:
                await load.wait_for_writes(200)
                for _ in range(20):
                    await assert_refuses_to_coordinate(clients)
            assert failures(load.history, lambda _: True) == []
            cluster[VICTIM].kill()
            clock.set(0)
            await cluster[VICTIM].start(env=clock.env).wait_ready()
            await clients.wait_readable()
            async with Load(clients, seed=10) as after:
                await after.wait_for_writes(200)
            history = load.history + after.history
            assert failures(history, lambda _: True) == []
            await read_everything(clients, history, ALL)
            assert violations(history) == []
            assert_stamps_have_the_real_time(history, started_ms)


@pytest.mark.nightly
def test_a_key_that_was_written_an_hour_ahead_rejects_writes_instead_of_losing_them(
    tmp_path: Path,
) -> None:
    """A client's stamp does not raise the node's stored clock bound, so the node serves writes."""
    clock = FakeClock(tmp_path)
    clock.set(3600)
    with testing.Cluster(1, proxies=False) as cluster:
        (node,) = cluster
        node.stop()
        node.start(env=clock.env).wait_until_ready()
        cluster.client().put("key", "ahead")
        node.restart()
        client = cluster.client()
        # A slow node may have stored its clock bound, and then rejects all writes.
        with pytest.raises(RefusedError, match="see 'Clocks'"):
            client.put("key", "new")
        assert client.get("key") == b"ahead"
