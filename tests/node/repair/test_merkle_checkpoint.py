"""Tests that a Merkle checkpoint restores a tree at startup only if the group is unchanged."""

import pytest

from dynakv.core.store.merkle import LEAVES
from dynakv.core.store.operations import PutMetadata
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.repair.merkle_checkpoint import decode_checkpoint, encode_checkpoint
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, record, tree_matches_disk, write_to

GROUP = 5
QUIET: dict[str, object] = {"merkle_checkpoint_delay_ms": 1_000, "repair_pause_ms": 60_000}


def checkpoint_key(cluster: Cluster, group: int) -> str:
    return f"merkle_checkpoint/{keyspace_of(cluster):016x}/{group}"


def is_known(cluster: Cluster, group: int) -> bool:
    return cluster.nodes["n1"].context.store.trees.is_known(keyspace_of(cluster), group)


def count_checkpoints(cluster: Cluster) -> int:
    return sum(name.startswith("merkle_checkpoint/") for name in cluster.disks["n1"].metadata)


def single_node() -> Cluster:
    """Return a cluster of one node that has one record in `GROUP`."""
    cluster = Cluster(1, config=QUIET)
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    return cluster


def test_an_idle_group_is_checkpointed_and_known_at_once_after_a_crash() -> None:
    cluster = single_node()
    cluster.pass_ms(3_000)
    assert count_checkpoints(cluster) == 64  # Empty groups are idle too.
    cluster.restart("n1")
    assert all(is_known(cluster, group) for group in range(64))
    assert tree_matches_disk(cluster, "n1", GROUP)
    assert cluster.nodes["n1"].context.metrics.rebuilds == 0


def test_a_group_written_since_its_checkpoint_is_unknown_after_a_crash() -> None:
    cluster = single_node()
    cluster.pass_ms(3_000)
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 2)[1]))
    assert checkpoint_key(cluster, GROUP) not in cluster.disks["n1"].metadata
    cluster.hold_disk("n1")
    cluster.nodes["n1"] = cluster.start("n1", starts=2)
    cluster.run()
    assert not is_known(cluster, GROUP)
    assert is_known(cluster, GROUP + 1)


def test_a_checkpoint_is_removed_once_however_many_writes_follow() -> None:
    cluster = single_node()
    cluster.pass_ms(3_000)
    cluster.sent.clear()
    for key in keys_of(cluster, GROUP, 9):
        write_to(cluster, "n1", record(key, ms=9))
    cleared = [a.message for _, a in cluster.sent if isinstance(a.message, PutMetadata)]
    assert cleared == [PutMetadata({checkpoint_key(cluster, GROUP): None})]


def test_a_group_with_a_write_in_flight_is_not_checkpointed() -> None:
    cluster = single_node()
    cluster.pass_ms(3_000)
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 2)[1]))
    cluster.hold_disk("n1")
    save = record(keys_of(cluster, GROUP, 3)[2])
    keyspace = cluster.layout.keyspaces[0]
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, [save]), "n1")
    cluster.pass_ms(5_000)
    flushed = [a.message for a in cluster.held_disks["n1"] if isinstance(a.message, PutMetadata)]
    assert not any(checkpoint_key(cluster, GROUP) in message.entries for message in flushed)
    cluster.release_disk("n1")
    cluster.pass_ms(3_000)
    assert checkpoint_key(cluster, GROUP) in cluster.disks["n1"].metadata
    cluster.restart("n1")
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_a_slow_disk_leaves_no_checkpoint_that_misses_a_write() -> None:
    cluster = single_node()
    keyspace = cluster.layout.keyspaces[0]
    late = record(keys_of(cluster, GROUP, 2)[1])
    other = record(keys_of(cluster, GROUP + 1, 1)[0])
    cluster.hold_disk("n1")
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, [other]), "n1")
    cluster.pass_ms(2_500)  # A check finds the group idle.
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, [late]), "n1")
    cluster.pass_ms(1_000)  # Another check runs.
    cluster.release_disk("n1")
    cluster.restart("n1")
    assert not is_known(cluster, GROUP) or tree_matches_disk(cluster, "n1", GROUP)


def test_drain_checkpoints_every_known_group() -> None:
    cluster = single_node()
    drained: list[bool] = []
    cluster.nodes["n1"].drain(lambda: drained.append(True), cluster.now)
    cluster.run()
    assert drained == [True]
    assert count_checkpoints(cluster) == 64
    cluster.restart("n1")
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_drain_waits_for_writes_in_flight() -> None:
    cluster = single_node()
    cluster.hold_disk("n1")
    keyspace = cluster.layout.keyspaces[0]
    late = record(keys_of(cluster, GROUP, 2)[1])
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, [late]), "n1")
    drained: list[bool] = []
    cluster.nodes["n1"].drain(lambda: drained.append(True), cluster.now)
    cluster.run()
    assert not drained
    cluster.release_disk("n1")
    cluster.run()
    assert drained == [True]
    cluster.restart("n1")
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_drain_also_checkpoints_groups_changed_by_a_late_write() -> None:
    cluster = single_node()
    cluster.pass_ms(3_000)  # Every group has a checkpoint.
    keyspace = cluster.layout.keyspaces[0]
    late = [record(key) for key in keys_of(cluster, GROUP, 3)[1:]]
    cluster.hold_disk("n1")
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, late[:1]), "n1")
    drained: list[bool] = []
    cluster.nodes["n1"].drain(lambda: drained.append(True), cluster.now)
    cluster.request(ReplicaWriteRequest(int(keyspace.keyspace_id), keyspace.epoch, late[1:]), "n1")
    cluster.release_disk("n1")
    cluster.run()
    assert drained == [True]
    assert checkpoint_key(cluster, GROUP) in cluster.disks["n1"].metadata
    cluster.restart("n1")
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_a_group_with_an_unknown_tree_is_not_checkpointed() -> None:
    cluster = single_node()
    cluster.nodes["n1"].context.store.trees.invalidate(keyspace_of(cluster), GROUP)
    cluster.nodes["n1"].drain(lambda: None, cluster.now)
    cluster.run()
    assert checkpoint_key(cluster, GROUP) not in cluster.disks["n1"].metadata


@pytest.mark.parametrize("leaves", [[0] * LEAVES, list(range(LEAVES)), [2**64 - 1] * LEAVES])
def test_a_checkpoint_decodes_to_its_leaves(leaves: list[int]) -> None:
    assert decode_checkpoint(encode_checkpoint(leaves)) == leaves


def test_a_corrupt_checkpoint_is_rejected() -> None:
    encoded = bytearray(encode_checkpoint(list(range(LEAVES))))
    encoded[40] ^= 1
    assert decode_checkpoint(bytes(encoded)) is None
    assert decode_checkpoint(b"") is None
