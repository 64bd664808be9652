"""Encryption at rest on real nodes: encrypting a node, rotation, a wrong key and a lost disk."""

import asyncio
import itertools
import shutil
import stat
import sys
from functools import partial
from pathlib import Path

import pytest

from dynakv.security.encryption import MasterKeys
from dynakv.storage.sqlite.directory import DATABASE
from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.process.test_hints import count_hints
from tests.process.test_restore import SETTINGS, VICTIM, create_snapshot
from tests.support.encryption import assert_confidential, read_files
from tests.support.processes import (
    CALL_TIMEOUT_S,
    Clients,
    NodeProcess,
    async_test,
    eventually,
    wait_until,
)
from tests.support.security import running_secure_cluster, unstarted_secure_cluster

KEY, VALUE = b"confidential-key", b"confidential-value"
KEYSPACES = ("default", "raft")
SETTING = "DYNAKV__ENCRYPTION__MASTER_KEY_FILE"


async def run_dynakv(*arguments: object) -> tuple[int | None, str]:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "dynakv", *map(str, arguments)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    return process.returncode, output.decode()


async def write(clients: Clients, number: int) -> None:
    """Write one key in both modes through the victim, without retries."""
    for keyspace in KEYSPACES:
        request = pb.PutRequest(key=b"%b-%d" % (KEY, number), value=VALUE, keyspace=keyspace)
        await clients[VICTIM].Put(request, timeout=CALL_TIMEOUT_S)


async def wait_for_event(node: NodeProcess, event: str) -> None:
    await wait_until(lambda: event in node.events(), f"{node.node_id} logs {event}")


def assert_private(directory: Path) -> None:
    for path in (directory, *directory.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


async def rotate_under_load(clients: Clients, nodes: list[NodeProcess], key_file: Path) -> None:
    async def rotate() -> None:
        assert (await run_dynakv("encryption", "rotate-key", key_file))[0] == 0
        for node in nodes:
            await wait_for_event(node, "master_key_rotated")

    rotation = asyncio.create_task(rotate())
    for number in itertools.count():
        await write(clients, number)
        if rotation.done():
            break
    await rotation


async def write_hints(clients: Clients) -> None:
    while not (await count_hints(clients, [VICTIM]))[0]:
        await eventually(lambda: write(clients, 0))


@pytest.mark.slow
@async_test
async def test_a_loaded_cluster_reveals_nothing_and_survives_a_rotation_and_a_lost_disk(
    tmp_path: Path,
) -> None:
    features = {"tls": False, "auth": False, "encryption": True}
    async with running_secure_cluster(tmp_path, 3, SETTINGS, **features) as (cluster, clients):
        victim, down, key_file = cluster[VICTIM], cluster[VICTIM - 1], cluster.master_key_file
        create = keyspaces_pb2.CreateKeyspaceRequest(name="raft", mode=ring_pb2.MODE_RAFT, groups=1)
        await eventually(lambda: clients[VICTIM].CreateKeyspace(create, timeout=CALL_TIMEOUT_S))
        await eventually(lambda: write(clients, 0))
        snapshot = shutil.copy(await create_snapshot(clients, "before"), tmp_path)
        await rotate_under_load(clients, cluster.nodes, key_file)
        down.kill()
        await write_hints(clients)
        await create_snapshot(clients, "with-hints")
        cluster.kill()
        new, old = MasterKeys.load(key_file).keys
        for node in cluster.nodes:
            databases = assert_confidential(node.data_dir, KEY, VALUE, old.secret, new.secret)
            assert databases == (4 if node is victim else 2)
            assert_private(node.data_dir)
            assert new.secret.hex() not in node.output()
        _, output = await run_dynakv("encryption", "status", victim.data_dir, snapshot)
        assert output.index(f"master key {new.key_id},") < output.index(f"master key {old.key_id},")

        shutil.rmtree(victim.data_dir)
        code, output = await run_dynakv(
            *("restore", "--data-dir", victim.data_dir, "--snapshot", snapshot),
            *("--master-key-file", key_file),
        )
        assert code == 0, output
        assert_private(victim.data_dir)
        key_file.write_text(new.secret.hex())
        await cluster.start(SETTINGS)
        for keyspace in KEYSPACES:
            request = pb.GetRequest(key=KEY + b"-0", keyspace=keyspace)
            response = await eventually(partial(clients[VICTIM].Get, request, timeout=2))
            assert response.value == VALUE


@pytest.mark.slow
@async_test
async def test_an_existing_node_is_encrypted_and_then_needs_its_key(tmp_path: Path) -> None:
    with unstarted_secure_cluster(tmp_path, 1, tls=False, auth=False) as cluster:
        node, key_file = cluster[0], cluster.master_key_file
        await cluster.start()
        async with Clients(cluster) as clients:
            await eventually(lambda: clients[0].Put(pb.PutRequest(key=KEY, value=VALUE), timeout=2))
        assert_private(node.data_dir)
        node.kill()
        await node.start(env={SETTING: str(key_file)}).wait_ready()

        content = key_file.read_text()
        key_file.write_text("not a key")
        await wait_for_event(node, "master_key_reload_failed")
        async with Clients(cluster) as clients:
            response = await eventually(lambda: clients[0].Get(pb.GetRequest(key=KEY), timeout=2))
        assert response.value == VALUE
        node.kill()
        assert assert_confidential(node.data_dir, KEY, VALUE) == 2

        before = read_files(node.data_dir)
        key_file.write_text(content[::-1].strip())
        assert await node.start(env={SETTING: str(key_file)}).wait_for_exit() == 1
        assert "Add the missing key" in node.output()
        assert "corrupt" not in node.output()
        assert read_files(node.data_dir) == before


@pytest.mark.nightly
@async_test
async def test_an_encrypted_node_whose_directory_is_removed_rebuilds_itself(tmp_path: Path) -> None:
    features = {"tls": False, "auth": False, "encryption": True}
    async with running_secure_cluster(tmp_path, 3, SETTINGS, **features) as (cluster, clients):
        node = cluster[VICTIM]
        await clients[VICTIM].Put(pb.PutRequest(key=KEY, value=VALUE), timeout=CALL_TIMEOUT_S)
        shutil.rmtree(node.data_dir.rename(tmp_path / "removed"))
        await wait_for_event(node, "salvage_finished")
        await clients.wait_readable()
        assert (await clients[VICTIM].Get(pb.GetRequest(key=KEY), timeout=2)).value == VALUE
        node.kill()
        assert (node.data_dir / DATABASE).exists()
        assert_confidential(node.data_dir, KEY, VALUE)
