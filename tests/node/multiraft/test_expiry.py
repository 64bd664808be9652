"""Claims about `dynakv.node.multiraft.expiry`: what means nothing any more goes, and nothing else."""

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


@pytest.mark.parametrize("fullness", DiskUsage)
def test_expired_records_go_on_every_member_though_nobody_asks_for_anything(
    fullness: DiskUsage,
) -> None:
    """Nor could write: time has to go on in a group whose disks are all full."""
    nodes = RaftNodes(config={"raft_expiry_interval_ms": 10})
    nodes.put(b"kept", b"v", ttls_ms=[600_000])
    nodes.put(b"k", b"v", ttls_ms=[500])
    for node in nodes.nodes.values():
        node.set_disk_usage(fullness)
    nodes.pass_ms(8_000)
    assert nodes.rows(b"k") == {}
    assert len(nodes.rows(b"kept")) == 3
    nodes.sent.clear()
    nodes.pass_ms(8_000)  # what is left gives nobody any work
    assert not [
        ask for _, ask in nodes.sent if isinstance(ask.message, RaftWrite | RaftBatchRequest)
    ]


def test_sessions_go_when_nothing_that_they_know_could_be_run_any_more() -> None:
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
    nodes.put(b"k", b"5")  # which lets group time pass
    nodes.pass_ms(4_000)
    assert not any(where in disk.rows for disk in nodes.disks.values())
    nodes.request(old)  # too late: not run again
    assert nodes.value(b"k") == b"5"


def test_nothing_is_swept_from_under_a_snapshot() -> None:
    """At the moment that the pages show, the row may still have lived, and refused a command."""
    nodes = RaftNodes(
        groups=1,
        config={
            "raft_log_entries_max": 10,
            "raft_log_entries_kept": 2,
            "raft_expiry_interval_ms": 5,
        },
    )
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]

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
    nodes.join_again(follower)
    while not nodes.held_requests[leader]:
        nodes.pass_ms(10)
    assert isinstance(lock(b"b", 60_000), ConditionFailed)
    nodes.pass_ms(2_500)
    nodes.put(b"k", b"x", at=leader)  # group time goes on
    nodes.pass_ms(1_500)
    nodes.release(leader)
    nodes.pass_ms(2_000)
    assert isinstance(lock(b"c", 60_000), Applied)
    nodes.pass_ms(500)
    for disk in nodes.disks.values():
        held = {row.value for (*_, key), row in disk.rows.items() if key == b"lock"}  # type: ignore[union-attr]
        assert held == {b"c"}


def test_where_much_expires_the_sweep_hurries() -> None:
    nodes = RaftNodes(groups=1, config={"raft_expiry_interval_ms": 100})
    keys = [b"%04d" % i for i in range(10 * limits.storage.PAGE_ROWS_MAX)]
    for start in range(0, len(keys), 500):
        some = keys[start : start + 500]
        nodes.request(PutKeys("default", some, [b"v"] * len(some), [5_000] * len(some)))
    nodes.pass_ms(6_000)  # they expire while the sweep rests
    nodes.put(b"k", b"v")  # group time goes on
    disk = nodes.disks["n1"]
    while len(disk.rows) > len(keys):
        nodes.pass_ms(10)
    nodes.pass_ms(500)
    assert not any(nodes.rows(key) for key in keys)


def test_expired_records_go_though_a_disk_is_full_and_a_follower_waits_for_a_snapshot() -> None:
    config = {"raft_log_entries_max": 32, "raft_log_entries_kept": 8, "raft_expiry_interval_ms": 20}
    nodes = RaftNodes(groups=1, config=config)
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    for i in range(600):
        nodes.put(b"%04d" % i, b"v", at=leader, ttls_ms=[1_000])
        nodes.pass_ms(50)
    assert nodes.member(leader, b"k").outgoing_snapshots
    assert sum(where[0] == nodes.keyspace_id for where in nodes.disks[leader].rows) < 400
