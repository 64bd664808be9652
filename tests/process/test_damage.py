"""The files of real nodes are damaged. No read is wrong, and the nodes repair themselves.

Each trial damages one node of a cluster that has a leaderless and a Raft keyspace. The nightly test
runs DYNAKV_DAMAGE_TRIALS trials (default 100), which DYNAKV_DAMAGE_SEED selects.
"""

import os
import shutil
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import pytest

from dynakv.storage.sqlite.directory import COMMIT_LOG, DATABASE
from dynakv.storage.sqlite.pages import PAGE_BYTES
from dynakv.storage.sqlite.wal_check import FRAME_BYTES
from tests.process.damage import CheckedCluster, checked_cluster, poll
from tests.support.file_damage import WAL_HEADER_BYTES, flip_bit, live_pages, overwrite, wal_frames
from tests.support.processes import (
    NodeProcess,
    async_test,
    async_test_with_timeout,
    wait_for_status,
)

TRIALS: Final = int(os.environ.get("DYNAKV_DAMAGE_TRIALS", "100"))
TRIAL_TIMEOUT_S: Final = 60
# Events that show that a node has been harmed.
HARM: Final = ("halted", "corruption_detected", "data_loss_detected", "raft_group_stopped")
STOPPED, KILLED, RUNNING = "stopped", "killed", "running"
ANY_STATE: Final = (STOPPED, KILLED, RUNNING)
METADATA_TABLES: Final = ("identity", "node_state", "metadata", "metadata_total", "commit_log")


def damage_page(
    directory: Path, random: Random, *, trees: tuple[str, ...] = (), span: int = 0, kind: str = ""
) -> str:
    """Flip a bit in the first `span` bytes of a page in use, or zero the page if `span` is 0.

    Return "" if the WAL has newer versions of all matching pages.
    """
    database = directory / DATABASE
    pages = live_pages(database)
    matching = [p for p in pages if p.tree in (trees or (p.tree,)) and kind in ("", p.kind)]
    if not matching:
        return ""
    page = random.choice(matching)
    if span:
        flip_bit(database, page.offset + random.randrange(span), random)
    else:
        overwrite(database, page.offset)
    return str(page)


def damage_first_page(directory: Path, random: Random) -> str:
    overwrite(directory / DATABASE, 0, random.randbytes(random.choice((100, PAGE_BYTES))))
    return "page 1"


def truncate_database(directory: Path, random: Random) -> str:
    last = max(page.offset for page in live_pages(directory / DATABASE))
    size = random.choice((0, random.randrange(last), random.randrange(last), last + 100))
    os.truncate(directory / DATABASE, size)
    return f"to {size} bytes"


def damage_wal(directory: Path, random: Random, *, database: str, how: str) -> str:
    """Damage the part of a WAL that is in use, apart from its last frame."""
    wal = directory / f"{database}-wal"
    end = WAL_HEADER_BYTES + (len(wal_frames(wal)) - 1) * FRAME_BYTES
    offset = random.randrange(end)
    if how == "bit":
        flip_bit(wal, offset, random)
    elif how == "zero":
        overwrite(wal, offset)
    else:
        os.truncate(wal, offset)
    return f"at byte {offset} of {end}"


def remove_file(directory: Path, random: Random, *, names: tuple[str, ...]) -> str:
    name = random.choice(names)
    (directory / name).unlink()
    return name


def remove_directory(directory: Path, _: Random) -> str:
    shutil.rmtree(directory)
    return "all files"


class Damage(NamedTuple):
    """A way to damage a data directory, and the states of the node in which it applies."""

    apply: Callable[[Path, Random], str]
    states: tuple[str, ...] = ANY_STATE


DAMAGES: Final = {
    "page-header-bit": Damage(
        partial(damage_page, trees=("records", "records_by_key"), kind="leaf", span=8)
    ),
    "table-bit": Damage(partial(damage_page, trees=("records",), span=PAGE_BYTES)),
    "index-bit": Damage(partial(damage_page, trees=("records_by_key",), span=PAGE_BYTES)),
    "interior-bit": Damage(partial(damage_page, kind="internal", span=PAGE_BYTES)),
    "overflow-bit": Damage(partial(damage_page, kind="overflow", span=PAGE_BYTES)),
    "metadata-bit": Damage(partial(damage_page, trees=METADATA_TABLES, span=PAGE_BYTES)),
    "zeroed-page": Damage(damage_page),
    "first-page": Damage(damage_first_page, (STOPPED, KILLED)),
    "truncated-database": Damage(truncate_database),
    "removed-database": Damage(partial(remove_file, names=(DATABASE,))),
    "removed-log": Damage(
        partial(remove_file, names=(COMMIT_LOG, f"{COMMIT_LOG}-wal", f"{DATABASE}-wal")),
        (KILLED, RUNNING),
    ),
    "removed-directory": Damage(remove_directory, (RUNNING,)),
    **{
        f"{database}-wal-{how}": Damage(partial(damage_wal, database=database, how=how), (KILLED,))
        for database in (DATABASE, COMMIT_LOG)
        for how in ("bit", "zero", "truncated")
    },
}


def count_harm(node: NodeProcess) -> int:
    return sum(event in HARM for event in node.events())


async def apply_damage(
    checked: CheckedCluster, victim: NodeProcess, name: str, state: str, random: Random
) -> None:
    """Stop, kill or pause a node, and damage its files."""
    while True:
        if state == STOPPED:
            await checked.stop(victim)
        elif state == KILLED:
            victim.kill()
        else:
            victim.send(signal.SIGSTOP)
        if description := DAMAGES[name].apply(victim.data_dir, random):
            print(f"{name} on {state} {victim.node_id}: {description}")
            return
        victim.kill()
        checked.start(victim)  # A start moves all pages from the WAL into the main file.
        await checked.wait_healthy()


async def run_trial(checked: CheckedCluster, name: str, state: str, random: Random) -> bool:
    """Damage one node and check the cluster. Return True if the node salvaged its directory.

    The result is False only if the node has read its whole database without an error. That happens
    if it overwrites a damaged page from its cache before it reads the page.
    """
    victim, *others = random.sample(checked.nodes, len(checked.nodes))
    harm_before = [count_harm(node) for node in others]
    await checked.write(victim, random, 0.02)
    if "wal" in name:
        await checked.read_every_page(victim)  # flushes the memtable into the WAL of the database
        await checked.write(victim, random, 0.02)
    await apply_damage(checked, victim, name, state, random)
    salvages = victim.events().count("salvage_finished") if state == RUNNING else 0
    if state == RUNNING:
        victim.send(signal.SIGCONT)
    else:
        checked.start(victim)

    def has_salvaged() -> bool:
        assert victim.running, f"{victim.node_id} has exited"
        return victim.events().count("salvage_finished") > salvages

    async def has_read_the_damage() -> bool:
        await checked.read(victim)
        if name.startswith("removed") or "wal" in name:
            return has_salvaged()
        return has_salvaged() or await checked.read_every_page(victim)

    await checked.write(others[0], random, 0.02)
    await poll(has_read_the_damage, f"{victim.node_id} reads the damage")
    # The victim is now restarting or recovering, and all keys must be available without it.
    await checked.write(others[1], random, 0.02)
    await checked.read_all(others[0])
    await checked.read_all(victim)
    await checked.wait_healthy()
    await checked.write(victim, random, 0.02)
    await checked.read_all(victim)
    assert [count_harm(node) for node in others] == harm_before
    assert victim.events().count("salvage_finished") <= salvages + 1
    assert "Traceback" not in victim.output()
    return has_salvaged()


async def run_trials(directory: Path, trials: list[tuple[str, str]], seed: int) -> int:
    """Run the trials on one cluster, and return the number in which the node salvaged."""
    salvaged = 0
    async with checked_cluster(directory) as checked:
        # A clean shutdown moves all rows from the WAL into the main file.
        for node in checked.nodes:
            node.send(signal.SIGTERM)
        for node in checked.nodes:
            await node.wait_for_exit()
        await checked.cluster.start(checked.settings)
        await checked.wait_healthy()
        for number, (name, state) in enumerate(trials):
            started_s = time.monotonic()
            has_salvaged = await run_trial(checked, name, state, Random(f"{seed}/{number}"))
            salvaged += has_salvaged
            print(f"  trial {number}: {has_salvaged=}, {time.monotonic() - started_s:.1f} s")
        assert (await wait_for_status(checked.cluster, "HEALTHY"))[0] == 0
        # Every pair of nodes must have all data.
        for node in checked.nodes:
            node.send(signal.SIGSTOP)
            await checked.read_all(next(other for other in checked.nodes if other is not node))
            node.send(signal.SIGCONT)
    return salvaged


@pytest.mark.slow
@async_test
async def test_a_node_repairs_a_sample_of_damage(tmp_path: Path) -> None:
    trials = [("table-bit", STOPPED), ("removed-database", RUNNING)]
    assert await run_trials(tmp_path, trials, seed=1) == len(trials)


@pytest.mark.nightly
@pytest.mark.timeout((TRIALS + 2) * TRIAL_TIMEOUT_S)
@async_test_with_timeout((TRIALS + 1) * TRIAL_TIMEOUT_S)
async def test_a_node_repairs_every_kind_of_damage(tmp_path: Path) -> None:
    seed = int(os.environ.get("DYNAKV_DAMAGE_SEED") or Random().getrandbits(32))
    print(f"DYNAKV_DAMAGE_SEED={seed}")
    random = Random(seed)
    combinations = [(name, state) for name, damage in DAMAGES.items() for state in damage.states]
    random.shuffle(combinations)
    trials = [combinations[number % len(combinations)] for number in range(TRIALS)]
    assert await run_trials(tmp_path, trials, seed) >= 0.8 * TRIALS
