"""Real nodes repair themselves after single bits of one node's stored metadata have changed.

The tests change the values through SQL, so every page passes its authentication.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random

import apsw
import pytest
from msgspec.structs import replace

from dynakv.core.topology.layout import decode, encode
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.directory import DATABASE
from tests.process.damage import checked_cluster, poll
from tests.support.processes import async_test


def flip_epoch_and_keyspace_id(connection: apsw.Connection) -> None:
    stored = connection.execute("SELECT layout FROM identity").get
    layout = decode(stored)
    first, *others = layout.keyspaces
    keyspaces = (replace(first, keyspace_id=first.keyspace_id ^ 1), *others)
    flipped = encode(replace(layout, epoch=layout.epoch | 4, keyspaces=keyspaces))
    connection.execute("UPDATE identity SET layout = ?", (stored[:8] + flipped[8:],))


def flip_commit_sequence(connection: apsw.Connection) -> None:
    connection.execute("UPDATE node_state SET commit_sequence = commit_sequence | 1 << 20")


def flip_clock_bound(connection: apsw.Connection) -> None:
    connection.execute("UPDATE node_state SET hlc_upper_bound_ms = hlc_upper_bound_ms | 1 << 45")


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(flip_epoch_and_keyspace_id, marks=pytest.mark.slow),
        pytest.param(flip_commit_sequence, marks=pytest.mark.nightly),
        pytest.param(flip_clock_bound, marks=pytest.mark.nightly),
    ],
)
@async_test
async def test_a_node_with_damaged_metadata_repairs_itself_and_harms_no_peer(
    tmp_path: Path, damage: Callable[[apsw.Connection], None]
) -> None:
    async with checked_cluster(tmp_path) as checked:
        n1, n2, n3 = checked.nodes
        n3.kill()  # The writes are then only in its commit log.
        await n3.wait_for_exit()
        with closing(pages.connect(n3.data_dir / DATABASE, "write", PUBLIC_KEY)) as connection:
            damage(connection)
        checked.start(n3)

        async def has_salvaged() -> bool:
            await checked.read(n1)
            return "salvage_finished" in n3.events()

        await poll(has_salvaged, "n3 salvages its directory")
        await checked.wait_healthy()
        assert not {"recovering", "layout_applied"} & {*n1.events(), *n2.events()}
        n1.kill()
        await checked.read_all(n3)
        await checked.write(n3, Random(1), 0.1)
