"""A node that cannot start exits with a specific code and a one-line message, and loses no data."""

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.schema import FORMAT
from dynakv.v1 import kvstore_pb2 as pb
from tests.process.history import stamps_on_disk
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    NodeProcess,
    async_test,
    expect_error,
    format_error,
    retry_advice,
    running_cluster,
    stamp_of,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

FAILED, USAGE = 1, 64


async def assert_start_fails(
    node: NodeProcess,
    code: int,
    pattern: str,
    *extra: str,
    arguments: Sequence[str] | None = None,
    env: Mapping[str, str] | None = None,
    prefix: Sequence[str] = (),
) -> None:
    """Start a node, and assert that it exits with `code` and one line that matches `pattern`.

    JSON log lines are ignored. The node may have logged events, such as contact with its peers.
    """
    node.start(*extra, arguments=arguments, env=env, prefix=prefix)
    found = await node.wait_for_exit()
    assert found == code, node.output()
    lines = [line for line in node.output().splitlines() if not line.startswith("{")]
    assert len(lines) == 1, node.output()
    assert re.fullmatch(pattern, lines[0]), lines[0]


@async_test
async def test_a_port_in_use_is_reported_with_its_purpose(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path, 2) as cluster:
        first, second = cluster.nodes
        await first.start().wait_ready()
        for flag, purpose in (("--listen-client", "clients"), ("--listen-peer", "peers")):
            pattern = (
                rf"dynakv: cannot listen on {re.escape(first.client)} for {purpose}: another "
                rf"process uses the port. "
                rf".* with {flag}"
            )
            await assert_start_fails(second, FAILED, pattern, flag, first.client)
        await second.start().wait_ready()  # The failed starts left no state behind.


@async_test
async def test_a_data_directory_cannot_be_used_by_a_second_process_or_another_node(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path, 2) as (cluster, clients):
        first, second = cluster.nodes
        put = pb.PutRequest(key=b"k", value=b"v", level=ALL, skip_old_value=True)
        stamp = (await clients[0].Put(put, timeout=10)).stamp
        data_dir = re.escape(str(first.data_dir))
        twin = NodeProcess(first.node_id, tmp_path / "twin")
        (tmp_path / "twin").mkdir()
        twin.arguments = [*first.arguments, "--listen-client", twin.client]
        pattern = (
            rf"dynakv: node n1 cannot start: data directory {data_dir} is in use by process"
            rf" {first.pid} \(it holds {data_dir}/lock\)"
        )
        try:
            await assert_start_fails(twin, FAILED, pattern)
        finally:
            twin.kill()
        await clients.wait_readable()  # The original node is not affected.
        cluster.kill()
        pattern = (
            rf"dynakv: node n2 cannot start: data directory {data_dir}"
            r" belongs to node 'n1', not 'n2'"
        )
        await assert_start_fails(second, FAILED, pattern, "--data-dir", str(first.data_dir))
        await cluster.start()
        await clients.wait_readable()
        found = await clients[0].Get(pb.GetRequest(key=b"k", level=ALL), timeout=10)
        assert stamp_of(found) == stamp


@async_test
async def test_a_database_in_a_newer_format_is_rejected_and_left_unchanged(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1) as (cluster, clients):
        node = cluster[0]
        await clients[0].Put(pb.PutRequest(key=b"k", value=b"v", skip_old_value=True), timeout=10)
        node.kill()
        database = node.data_dir / "dynakv.db"
        set_format(database, 99)
        before = database.read_bytes()
        pattern = (
            rf"dynakv: node n1 cannot start: database {re.escape(str(database))} has format 99, "
            rf"and this release of DynaKV reads at most format {FORMAT}\. .*"
        )
        await assert_start_fails(node, FAILED, pattern)
        assert database.read_bytes() == before
        set_format(database, FORMAT)
        await node.start().wait_ready()
        await clients.wait_readable()
        assert (await clients[0].Get(pb.GetRequest(key=b"k"), timeout=10)).value == b"v"


def set_format(database: Path, number: int) -> None:
    connection = pages.connect(database, "create", PUBLIC_KEY)
    connection.execute(f"PRAGMA user_version = {number}")
    connection.close()


@pytest.mark.parametrize("mode", [0o500, 0], ids=["read-only", "closed"])
@async_test
async def test_a_data_directory_without_permissions_is_rejected(tmp_path: Path, mode: int) -> None:
    prefix: list[str] = []
    if os.geteuid() == 0:  # Root ignores permissions unless these capabilities are dropped.
        if shutil.which("setpriv") is None:
            pytest.skip("root ignores file permissions, and setpriv is not installed")
        prefix = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
    with unstarted_cluster(tmp_path, 1) as cluster:
        node = cluster[0]
        node.data_dir.mkdir()
        node.data_dir.chmod(mode)
        data_dir = re.escape(str(node.data_dir))
        pattern = (
            rf"dynakv: node n1 cannot start: data directory {data_dir} cannot be read and written:"
            r" Permission denied"
        )
        try:
            await assert_start_fails(node, FAILED, pattern, prefix=prefix)
            node.data_dir.chmod(0o700)
            assert list(node.data_dir.iterdir()) == []
            await node.start(prefix=prefix).wait_ready()
        finally:
            node.data_dir.chmod(0o700)


@async_test
async def test_the_member_list_only_initializes_a_new_data_directory(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        put = pb.PutRequest(key=b"k", value=b"v", level=ALL, skip_old_value=True)
        await clients[0].Put(put, timeout=10)
        node = cluster[0]
        members = cluster.members()
        fewer = members.rpartition(",")[0]
        node.kill()
        longer = cluster.arguments_for(node, f"{members},n4=127.0.0.1:9")
        pattern = (
            r"dynakv: node n1 cannot start: data directory .* 'n4' is in the configured member"
            r" list, but the cluster's members are n1, n2, n3\. Editing the list .* --join\. .*"
        )
        await assert_start_fails(node, FAILED, pattern, arguments=longer)
        without = longer[: longer.index("--listen-peer")]  # No member list and no peer address.
        await node.start(arguments=without).wait_ready()
        assert next(e["peer"] for e in node.log_entries() if e["event"] == "ready") == node.peer
        await clients.wait_readable()
        node.kill()
        for given in (fewer, f"{members},east", members.replace(cluster[2].peer, "127.0.0.1:9")):
            await node.start(arguments=cluster.arguments_for(node, given)).wait_ready()
            await clients.wait_readable()
            found = await clients[0].Get(pb.GetRequest(key=b"k", level=ALL), timeout=10)
            assert found.value == b"v"
            node.kill()


@async_test
async def test_nodes_with_different_member_lists_reject_each_other(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        first, second, misconfigured = cluster.nodes
        first.start()
        second.start()
        misconfigured.start(
            arguments=cluster.arguments_for(misconfigured, f"{cluster.members()},east")
        )
        for node, peer in (
            (first, misconfigured),
            (second, misconfigured),
            (misconfigured, first),
            (misconfigured, second),
        ):
            await wait_until(
                lambda node=node, peer=peer: any(  # type: ignore[misc]
                    e["event"] == "peer_incompatible" and e["peer"] == peer.node_id
                    for e in node.log_entries()
                ),
                f"{node.node_id} logs that {peer.node_id} is incompatible",
            )
        async with Clients(cluster) as clients:
            # The two nodes with the same list form a quorum. The third is never part of one.
            await clients.wait_readable([0, 1], level=QUORUM)
            for number in range(30):
                key = b"k%d" % number
                await clients[number % 2].Put(
                    pb.PutRequest(key=key, value=key, skip_old_value=True), timeout=10
                )
            for index, level in ((2, QUORUM), (0, ALL), (1, ALL)):
                put = pb.PutRequest(key=b"refused", value=b"x", level=level, skip_old_value=True)
                error = await expect_error(clients[index].Put(put, timeout=10))
                assert error.code().name == "UNAVAILABLE", format_error(error)
                assert retry_advice(error) == "safe"
                get = pb.GetRequest(key=b"k0", level=level)
                error = await expect_error(clients[index].Get(get, timeout=10))
                assert error.code().name in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), format_error(
                    error
                )
            found = await clients[0].Get(pb.GetRequest(key=b"refused"), timeout=10)
            assert not found.exists
        cluster.kill()
        assert stamps_on_disk(misconfigured.data_dir, tmp_path / "copy") == {}


@async_test
async def test_an_invalid_configuration_exits_with_code_64_and_a_hint(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path, 2) as cluster:
        node = cluster[0]
        file = tmp_path / "node.toml"
        for text, pattern in (
            (
                "[timing]\nheartbeatms = 5",
                r"unknown key; did you mean 'timing.heartbeat_interval_ms'\?",
            ),
            ("[nod]\nid = 'n1'", r"unknown key; did you mean 'node'\?"),
            ('[[keyspaces]]\nname = "a"\nreplicas = 17', "must be at most 16"),
            ('[[keyspaces]]\nname = "a"\nreplicas = 0', "must be at least 1"),
            ('[[keyspaces]]\nname = "a"\ngroups = 3', "must be a power of two between 1 and 4096"),
            ("[limits]\nvalue_bytes_max = 8388609", "must be at most 8388608"),
        ):
            file.write_text(text)
            message = rf"dynakv: \S+ = .* \({re.escape(str(file))}\): {pattern}"
            await assert_start_fails(node, USAGE, message, "--config", str(file))
        await assert_start_fails(
            node,
            USAGE,
            r'dynakv: node.id = "n9" \(--node-id\): is not in cluster.members, which are n1, n2',
            *("--node-id", "n9"),
        )
        await assert_start_fails(
            node,
            USAGE,
            r"dynakv: timing.suspects_ms = \"4\" \(DYNAKV__TIMING__SUSPECTS_MS\): unknown key; .*",
            env={"DYNAKV__TIMING__SUSPECTS_MS": "4"},
        )
        await assert_start_fails(
            node,
            USAGE,
            r'dynakv: listen.client = "0.0.0.0:18000" \(--listen-client\): listens beyond .*',
            *("--listen-client", "0.0.0.0:18000"),
        )
        assert not node.data_dir.exists()
