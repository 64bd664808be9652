"""Salvage on real nodes where the peers cannot simply supply everything, or an operator is needed.

`test_damage.py` covers damage to one node of three.
"""

import asyncio
import socket
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from dynakv.core.topology.layout import group_shift, token_of
from dynakv.errors import EXIT_SOFTWARE
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.directory import DATABASE
from dynakv.v1 import tasks_pb2
from tests.process.damage import LEADERLESS, RAFT, CheckedCluster, Key, checked_cluster, poll
from tests.support.file_damage import flip_bit, live_pages
from tests.support.processes import NodeProcess, async_test, run_admin, wait_for_status, wait_until

GROUPS = {LEADERLESS: 8, RAFT: 4}


def keys_of_group(checked: CheckedCluster, group: int) -> set[Key]:
    """Return the keys of the shard group with this number, in both keyspaces."""
    return {
        (database, key)
        for database, key in checked.expected
        if token_of(key, hash_tags=False) >> group_shift(GROUPS[database]) == group
    }


def damage_group(checked: CheckedCluster, node: NodeProcess, group: int) -> list[Key]:
    """Make one record of a group fail its checksum in both keyspaces, and return their keys."""
    keys = keys_of_group(checked, group)
    damaged = [min(key for key in keys if key[0] == database) for database in GROUPS]
    with closing(pages.connect(node.data_dir / DATABASE, "write", PUBLIC_KEY)) as connection:
        for _, key in damaged:
            connection.execute("UPDATE records SET checksum = ~checksum WHERE key = ?", (key,))
            assert connection.changes() == 1
    return damaged


async def restart_with_damage(checked: CheckedCluster, groups: dict[NodeProcess, int]) -> list[Key]:
    """Damage a group on each of these nodes, and wait until they have salvaged."""
    await asyncio.gather(*(checked.stop(node) for node in groups))
    damaged = [key for node, group in groups.items() for key in damage_group(checked, node, group)]
    for node in groups:
        checked.start(node)
    for node in groups:

        async def has_salvaged(node: NodeProcess = node) -> bool:
            await checked.read(node)
            return node.events().count("ready") > 0 and "salvage_finished" in node.events()

        await poll(has_salvaged, f"{node.node_id} salvages its directory")
    return damaged


async def wait_until_only_these_fail(
    checked: CheckedCluster, node: NodeProcess, keys: set[Key]
) -> None:
    """Wait until a node serves all other keys, and rejects these with advice for the operator."""
    errors: dict[Key, str] = {}

    async def is_settled() -> bool:
        errors.clear()
        errors.update(await checked.read(node))
        return errors.keys() == keys and all("accept-data-loss" in e for e in errors.values())

    try:
        await poll(is_settled, "only the damaged groups fail, and their errors give advice")
    except AssertionError as error:
        error.add_note(f"{len(errors)} errors, {len(keys)} expected: {set(errors.values())}")
        raise


async def accept_loss(checked: CheckedCluster, node: NodeProcess) -> None:
    arguments = ("accept-data-loss", "--node", node.node_id, "--yes")
    code, output = await run_admin(*arguments, cluster=checked.cluster)
    assert code == 0, output


@pytest.mark.nightly
@async_test
async def test_damage_to_different_groups_on_two_nodes_heals(tmp_path: Path) -> None:
    async with checked_cluster(tmp_path) as checked:
        n1, n2, n3 = checked.nodes
        await restart_with_damage(checked, {n1: 0, n2: 1})
        await checked.wait_healthy()
        n3.kill()
        await checked.write(n1, Random(1), 0.1)
        await checked.read_all(n2)


@pytest.mark.nightly
@async_test
async def test_a_group_with_one_good_copy_waits_for_an_operator(tmp_path: Path) -> None:
    async with checked_cluster(tmp_path) as checked:
        n1, n2, n3 = checked.nodes
        await checked.read_all(n3)
        for node in checked.nodes:
            await checked.stop(node)
        damage_group(checked, n1, 2)
        damage_group(checked, n2, 2)
        for node in checked.nodes:
            checked.start(node)
        await wait_until_only_these_fail(checked, n3, keys_of_group(checked, 2))
        assert (await wait_for_status(checked.cluster, "accept-data-loss"))[0] != 0
        await accept_loss(checked, n1)
        await accept_loss(checked, n2)
        await checked.wait_healthy()
        await checked.read_all(n1)  # n3 still had every value


@pytest.mark.slow
@async_test
async def test_a_single_node_serves_its_intact_groups_and_salvages_once_a_day(
    tmp_path: Path,
) -> None:
    one_day = {"DYNAKV__STORAGE__SALVAGE_INTERVAL_MS_MIN": "86400000"}
    async with checked_cluster(tmp_path, 1, **one_day) as checked:
        (node,) = checked.nodes
        lost = await restart_with_damage(checked, {node: 1})
        assert "restarting" in node.events()
        await wait_until_only_these_fail(checked, node, keys_of_group(checked, 1))
        listed = await checked.stub(node).ListTasks(tasks_pb2.ListTasksRequest())
        subjects = [task.subject for task in listed.tasks if task.kind == "recovery"]
        assert len(subjects) == 2
        assert all("checksum" in subject for subject in subjects)
        assert list(node.data_dir.glob(f"damaged-*/{DATABASE}"))
        await accept_loss(checked, node)
        await checked.wait_healthy()
        checked.expected |= dict.fromkeys(lost)
        await checked.read_all(node)

        await checked.stop(node)
        damage_group(checked, node, 2)
        checked.start(node)

        async def has_exited() -> bool:
            await checked.read(node)
            return not node.running

        await poll(has_exited, "the node waits for an operator")
        assert await node.wait_for_exit() == EXIT_SOFTWARE
        assert f"dynakv salvage --data-dir {node.data_dir}" in node.output()
        command = [sys.executable, "-m", "dynakv", "salvage", "--data-dir", str(node.data_dir)]
        assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0
        checked.start(node)
        await wait_until_only_these_fail(checked, node, keys_of_group(checked, 2))


@pytest.mark.nightly
@async_test
async def test_a_single_node_stops_without_its_database_until_it_is_moved_back(
    tmp_path: Path,
) -> None:
    async with checked_cluster(tmp_path, 1) as checked:
        (node,) = checked.nodes
        (node.data_dir / DATABASE).rename(tmp_path / DATABASE)
        assert await node.wait_for_exit() == EXIT_SOFTWARE
        assert "move it back" in node.output()
        (tmp_path / DATABASE).rename(node.data_dir / DATABASE)
        checked.start(node)
        await checked.wait_healthy()
        await checked.read_all(node)


@pytest.mark.nightly
@async_test
async def test_damage_that_a_snapshot_finds_is_salvaged_and_reported_to_systemd(
    tmp_path: Path,
) -> None:
    """The scrub is too rare to run, and no client reads, so only the snapshot finds the damage."""
    with (
        tempfile.TemporaryDirectory() as short_path,  # a socket's path has at most 107 bytes
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"{short_path}/notify")
        manager.setblocking(False)
        settings = {
            "NOTIFY_SOCKET": manager.getsockname(),
            "DYNAKV__REPAIR__SCRUB_INTERVAL_MS": "86400000",
        }
        async with checked_cluster(tmp_path, 1, **settings) as checked:
            (node,) = checked.nodes
            await checked.stop(node)
            checked.start(node)
            await checked.wait_healthy()
            page = next(p for p in live_pages(node.data_dir / DATABASE) if p.kind == "overflow")
            flip_bit(node.data_dir / DATABASE, page.offset)
            assert not await checked.read_every_page(node)
            await wait_until(lambda: node.events().count("ready") == 2, "the node has restarted")
            assert {entry["pid"] for entry in node.log_entries() if "pid" in entry} == {node.pid}
            await checked.stop(node)
        messages = [manager.recv(100).partition(b"=")[0].decode() for _ in range(5)]
    assert messages == ["READY", "STOPPING", "READY", "EXTEND_TIMEOUT_USEC", "READY"]
