"""Tests for the background removal of expired records and sessions from Raft groups."""

import pytest

from dynakv import limits
from dynakv.core.statemachine.commands import (
    Applied,
    ConditionFailed,
    IfAbsent,
    Increment,
    OperationResult,
    Put,
)
from dynakv.core.statemachine.schema import session_keyspace
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.messages.client import ExecuteRequest, ExecuteResponse
from dynakv.node.messages.client import PutRequest as PutKeys
from dynakv.node.messages.raft import RaftBatchRequest, SnapshotChunkRequest
from tests.support.raft_cluster import RaftNodes


@pytest.mark.parametrize("usage", DiskUsage)
def test_expired_records_are_removed_on_every_member_without_client_requests(
    usage: DiskUsage,
) -> None:
    """Group time must advance even if all disks are too full for client writes."""
    nodes = RaftNodes(config={"raft_expiry_interval_ms": 10})
    nodes.put(b"kept", b"v", ttls_ms=[600_000])
    nodes.put(b"k", b"v", ttls_ms=[500])
    for node in nodes.nodes.values():
        node.set_disk_usage(usage)
    nodes.pass_ms(8_000)
    assert nodes.rows(b"k") == {}
    assert len(nodes.rows(b"kept")) == 3
    nodes.sent.clear()
    nodes.pass_ms(8_000)  # The remaining record causes no writes or messages.
    assert not [
        request
        for _, request in nodes.sent
        if isinstance(request.message, RaftWrite | RaftBatchRequest)
    ]


def test_sessions_are_removed_once_all_their_request_ids_are_too_old() -> None:
    nodes = RaftNodes(config={"raft_expiry_interval_ms": 10})
    now_ms = nodes.now.wall_ms
    old = ExecuteRequest("default", [(Increment(b"k", 1),)], [7], [1], [1], [now_ms])
    nodes.request(old)
    place = session_keyspace(nodes.keyspace_id, 0)
    where = (place, nodes.group_of(b"k"), (7).to_bytes(8, "big"))
    nodes.pass_ms(3_000)
    assert all(where in disk.rows for disk in nodes.disks.values())
    nodes.now = type(nodes.now)(
        nodes.now.wall_ms + 3 * limits.raft.REQUEST_WINDOW_MS,
        nodes.now.mono_ms + 3 * limits.raft.REQUEST_WINDOW_MS,
    )
    nodes.pass_ms(6_000)
    nodes.put(b"k", b"5")  # This advances group time.
    nodes.pass_ms(4_000)
    assert not any(where in disk.rows for disk in nodes.disks.values())
    nodes.request(old)  # The request ID is too old, so it is not applied again.
    assert nodes.value(b"k") == b"5"


def test_rows_that_an_outgoing_snapshot_needs_are_not_removed() -> None:
    """The row may have been live at the snapshot's index, and made a later command fail."""
    nodes = RaftNodes(
        groups=1,
        config={
            "raft_log_entries_max": 10,
            "raft_log_entries_kept": 2,
            "raft_expiry_interval_ms": 5,
        },
    )
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]

    def lock(value: bytes, ttl_ms: int) -> OperationResult:
        put = Put(b"lock", value, ttl_ms, 0, IfAbsent())
        (part,) = nodes.request(ExecuteRequest("default", [(put,)]), leader)
        assert isinstance(part, ExecuteResponse)
        return part.results[0][0]

    nodes.cut_off(follower)
    for i in range(40):
        nodes.put(b"k", b"%d" % i, at=leader)
    assert isinstance(lock(b"a", 2_000), Applied)
    nodes.hold(leader, SnapshotChunkRequest)
    nodes.reconnect(follower)
    while not nodes.held_requests[leader]:
        nodes.pass_ms(10)
    assert isinstance(lock(b"b", 60_000), ConditionFailed)
    nodes.pass_ms(2_500)
    nodes.put(b"k", b"x", at=leader)  # This advances group time.
    nodes.pass_ms(1_500)
    nodes.release(leader)
    nodes.pass_ms(2_000)
    assert isinstance(lock(b"c", 60_000), Applied)
    nodes.pass_ms(500)
    for disk in nodes.disks.values():
        stored = {row.value for (*_, key), row in disk.rows.items() if key == b"lock"}
        assert stored == {b"c"}


def test_scanning_speeds_up_when_many_records_have_expired() -> None:
    nodes = RaftNodes(groups=1, config={"raft_expiry_interval_ms": 100})
    keys = [b"%04d" % i for i in range(10 * limits.storage.PAGE_ROWS_MAX)]
    for start in range(0, len(keys), 500):
        batch = keys[start : start + 500]
        nodes.request(PutKeys("default", batch, [b"v"] * len(batch), [5_000] * len(batch)))
    nodes.pass_ms(6_000)  # They expire during the pause between two passes.
    nodes.put(b"k", b"v")  # This advances group time.
    disk = nodes.disks["n1"]
    while len(disk.rows) > len(keys):
        nodes.pass_ms(10)
    nodes.pass_ms(500)
    assert not any(nodes.rows(key) for key in keys)


@pytest.mark.slow
def test_expired_records_are_removed_while_a_follower_with_a_full_disk_awaits_a_snapshot() -> None:
    config = {"raft_log_entries_max": 32, "raft_log_entries_kept": 8, "raft_expiry_interval_ms": 20}
    nodes = RaftNodes(groups=1, config=config)
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    for i in range(600):
        nodes.put(b"%04d" % i, b"v", at=leader, ttls_ms=[1_000])
        nodes.pass_ms(50)
    assert nodes.member(leader, b"k").outgoing_snapshots
    assert sum(where[0] == nodes.keyspace_id for where in nodes.disks[leader].rows) < 400
