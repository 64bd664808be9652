"""Tests of the public `Cluster`, as an application uses it."""

import socket
import subprocess
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

import httpx
import pytest
import redis

from dynakv import RefusedError, UnknownOutcomeError, UsageError
from dynakv.server import ports
from dynakv.server.ports import HOST, probe_port
from dynakv.testing import Cluster, ClusterError

TIMEOUT_S = 60
UNAVAILABLE = (RefusedError, UnknownOutcomeError)


@pytest.mark.parametrize("nodes", [0, 17])
def test_the_number_of_nodes_is_limited(nodes: int) -> None:
    with pytest.raises(UsageError, match=f"nodes = {nodes}: must be between 1 and 16"):
        Cluster(nodes)


@pytest.mark.parametrize(
    ("sides", "links"),
    [
        (["n1"], ["n1 | n2", "n1 | n3", "n1 | n4"]),
        ([["n1", "n2"]], ["n1 | n3", "n1 | n4", "n2 | n3", "n2 | n4"]),
        (["n1", "n2"], ["n1 | n2", "n1 | n3", "n1 | n4", "n2 | n3", "n2 | n4"]),
        ([["n1", "n2", "n3"], ["n4"]], ["n1 | n4", "n2 | n4", "n3 | n4"]),
    ],
)
def test_the_nodes_that_a_partition_does_not_name_form_one_side(
    sides: list[str | list[str]], links: list[str]
) -> None:
    with closing(Cluster(4)) as cluster:
        cluster.partition(*sides)
        assert cluster.network is not None
        assert list(cluster.network.partitions()) == links


def test_an_invalid_partition_is_an_error_and_blocks_nothing() -> None:
    with closing(Cluster(2)) as cluster:
        with pytest.raises(KeyError, match="there is no node 'n9'; the nodes are n1, n2"):
            cluster.partition("n9")
        with pytest.raises(UsageError, match="named only once"):
            cluster.partition("n1", ["n1", "n2"])
        with pytest.raises(UsageError, match="at least two sides"):
            cluster.partition(["n1", "n2"])
        cluster.add_node("n3", cluster["n1"].peer)
        with pytest.raises(UsageError, match="n3 has no proxies"):
            cluster.partition("n1")
        assert cluster.network is not None
        assert not list(cluster.network.partitions())
    with closing(Cluster(proxies=False)) as cluster, pytest.raises(UsageError, match="proxies"):
        cluster.partition("n1")


def test_a_closed_cluster_cannot_be_started() -> None:
    cluster = Cluster()
    cluster.close()
    assert not cluster.directory.exists()
    with pytest.raises(UsageError, match="runs only once"), cluster:
        pass


def test_the_ports_of_a_stopped_node_are_not_assigned_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with closing(Cluster(1)) as cluster:
        port = int(cluster["n1"].client.rpartition(":")[2])
        monkeypatch.setattr(ports, "PORTS", range(port, port + 1))
        with pytest.raises(OSError, match="could not find 1 free ports"):
            ports.free_ports(1)
        socket.create_server((HOST, port)).close()  # The node itself can still listen there.


@pytest.mark.slow
def test_nodes_can_be_killed_paused_and_partitioned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAKV_CA_FILE", "/of/another/cluster.crt")
    monkeypatch.setenv("DYNAKV_CONFIG", "/of/another/cluster.toml")
    with Cluster(nodes=3, settings={"limits.value_bytes_max": 1_000}) as cluster:
        client = cluster.client(timeout=TIMEOUT_S)
        impatient = cluster.client(via="n1", timeout=0.3)
        with pytest.raises(UsageError):
            client.put("large", bytes(1_001))
        assert client.increment("counter", keyspace="strong") == 1
        assert httpx.get(f"http://{cluster['n2'].http}/", timeout=TIMEOUT_S).is_success
        with redis.Redis.from_url(f"{cluster.redis_url}/1") as connection:
            assert connection.ping()

        cluster["n1"].pause()
        with pytest.raises(UNAVAILABLE):
            impatient.get("key", level="one")
        cluster["n1"].resume()

        cluster.partition("n1")
        with pytest.raises(UNAVAILABLE):
            impatient.get("key", level="quorum")
        cluster.client(via="n2", timeout=TIMEOUT_S).put("key", "value")
        cluster.heal()

        cluster["n3"].kill()
        assert cluster["n3"].exit_code == -9
        with pytest.raises(UsageError, match="n3 cannot be paused, because it is not running"):
            cluster["n3"].pause()
        with pytest.raises(ClusterError, match="n3 is not running"):
            cluster.wait_until_healthy()
        cluster["n3"].restart()
        assert [entry["starts"] for entry in cluster["n3"].log_entries() if "starts" in entry] == [
            2
        ]
        assert client.get("key", level="all") == b"value"
        assert client.count() == 1  # The health check leaves no key behind.
        cluster["n2"].pause()
    assert not any(node.running for node in cluster)
    assert not cluster.directory.exists()
    assert "dynakv-proxies" not in [thread.name for thread in threading.enumerate()]


@pytest.mark.nightly
def test_an_invalid_setting_is_reported_with_the_nodes_message() -> None:
    cluster = Cluster(2, settings={"limits.value_bytes_max": -1})
    with pytest.raises(ClusterError, match=r"limits\.value_bytes_max"), cluster:
        pass
    assert not any(node.running for node in cluster)
    assert not cluster.directory.exists()


@pytest.mark.nightly
def test_a_given_directory_is_kept_and_an_exception_gets_the_logs(tmp_path: Path) -> None:
    def fail_in_a_cluster() -> None:
        with Cluster(1, mode="raft", directory=tmp_path / "new") as cluster:
            assert cluster.client(timeout=TIMEOUT_S).increment("counter") == 1
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError, match=r"--- n1, run 1 \(pid \d+, running\)"):
        fail_in_a_cluster()
    assert '"ready"' in (tmp_path / "new" / "n1.log").read_text()


@pytest.mark.nightly
def test_running_and_paused_nodes_exit_when_their_parent_is_killed(tmp_path: Path) -> None:
    script = f"""
from dynakv.testing import Cluster
with Cluster(2, directory={str(tmp_path)!r}) as cluster:
    cluster["n2"].pause()
    print(cluster.endpoints, flush=True)
    input()
"""
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        endpoints = parent.stdout.readline().decode().split(",")
        parent.kill()
    end = time.monotonic() + TIMEOUT_S
    for endpoint in endpoints:
        while probe_port(HOST, int(endpoint.rpartition(":")[2])) is not None:
            assert time.monotonic() < end, f"{endpoint} is still in use"
            time.sleep(0.05)
