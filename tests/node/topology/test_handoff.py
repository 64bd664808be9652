"""Tests that a former replica hands off its rows to the current replicas before deleting them."""

from collections import deque

import pytest

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PutMetadata, ScanRecords
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Member, NodeId, Replace, decode
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest, KeyDigestsResponse
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import START, Cluster, put_response_of, values, warm_cluster

NEW = Member(NodeId("n4"), "127.0.0.1:4")


def blocked_handoff(groups: int = 64, **config: int) -> Cluster:
    """Start to replace n3 with n4, and block the handoff so that n3 still has its rows."""
    cluster = warm_cluster(
        config={"repair_pause_ms": 0, "cache_bytes_max": 0} | config, groups=groups
    )
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    while cluster.nodes["n3"].context.topology.by_name["default"].replicates(0):
        cluster.pass_ms(10)
    for node in ("n1", "n2", "n4"):
        cluster.failing[node, KeyDigestsRequest] = FailureReason.CONNECTION_LOST
    cluster.pass_ms(3_000)
    return cluster


def finish(cluster: Cluster) -> None:
    cluster.failing.clear()
    while cluster.nodes["n1"].layout.change is not None:
        cluster.pass_ms(1_000)


def former_group_markers(cluster: Cluster) -> list[str]:
    return [name for name in cluster.disks["n3"].metadata if name.startswith(metadata.FORMER_GROUP)]


def test_the_node_keeps_its_rows_and_its_membership_while_no_replica_accepts_them() -> None:
    cluster = blocked_handoff()
    assert former_group_markers(cluster)
    assert cluster.disks["n3"].rows
    cluster.pass_ms(10_000)
    assert cluster.disks["n3"].rows
    assert "n3" in {member.node_id for member in cluster.nodes["n1"].layout.members}
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert "n3" not in {member.node_id for member in cluster.nodes["n1"].layout.members}


def test_a_row_that_only_the_leaving_node_has_is_handed_off() -> None:
    cluster = blocked_handoff()
    key = next(where for where in cluster.disks["n3"].rows)[2]  # A key of a group that n3 has left.
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    (group,) = placement.groups_of([key])
    newer = make_record(key, b"only on n3", 0, (START.wall_ms + 1_000) << 16, 1)
    cluster.disks["n3"].rows[cluster.keyspace_id, group, key] = newer
    finish(cluster)
    cluster.pass_ms(1_000)
    found = cluster.get(key)
    assert found is not None
    assert found.value == b"only on n3"


@pytest.mark.slow
def test_large_rows_are_handed_off_in_several_messages() -> None:
    cluster = blocked_handoff()
    key = next(where for where in cluster.disks["n3"].rows)[2]
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    (group,) = placement.groups_of([key])
    same_group = [k for i in range(9_999) if placement.groups_of([k := b"%d" % i]) == [group]][:7]
    for large in same_group:
        row = make_record(large, bytes(1 << 20), 0, (START.wall_ms + 1_000) << 16, 1)
        cluster.disks["n3"].rows[cluster.keyspace_id, group, large] = row
    cluster.sent.clear()
    cluster.disks["n3"].bytes_read = 0
    finish(cluster)
    assert cluster.disks["n3"].bytes_read < 8 << 20
    messages = [request.message for sender, request in cluster.sent if sender == "n3"]
    sizes = [
        sum(len(r.value or b"") for r in s.records)
        for s in messages
        if isinstance(s, ReplicaWriteRequest)
    ]
    assert 0 < max(sizes) <= limits.coordinator.READ_RESPONSE_BYTES_MAX
    assert sum(sizes) >= 7 << 20
    assert not former_group_markers(cluster)


def test_handoff_resumes_after_a_restart() -> None:
    cluster = blocked_handoff()
    cluster.restart("n3")
    assert former_group_markers(cluster)
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert not former_group_markers(cluster)


def test_a_corrupt_row_does_not_block_the_handoff() -> None:
    cluster = blocked_handoff()
    cluster.corrupt_row("n3", next(iter(cluster.data_rows("n3")))[2])
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert cluster.salvages == ["n3"]


def test_a_row_that_was_purged_during_the_handoff_does_not_block_it() -> None:
    cluster = blocked_handoff()
    rows = cluster.disks["n3"].rows

    def purge(_: str, reply: object) -> object:
        if isinstance(reply, KeyDigestsResponse):
            for record in reply.records:
                for where in [where for where in rows if where[2] == record.key]:
                    del rows[where]
        return reply

    cluster.alter = purge
    finish(cluster)
    assert not rows


def test_a_write_that_was_accepted_at_the_last_moment_is_handed_off() -> None:
    """A write that is still queued for the disk when its group moves away is invisible to a scan.

    Applying a layout waits for the writes that were accepted before the layout was durable, but not
    for those that were accepted during that wait.
    """
    cluster = warm_cluster(config={"repair_pause_ms": 0, "cache_bytes_max": 0})
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    for _ in range(100):
        cluster.hold_disk("n3")
        cluster.pass_ms(100)
        coming = [
            request
            for request in cluster.held_disks["n3"]
            if metadata.LAYOUT in metadata_entries(request)
        ]
        if coming and groups_moved_from_n3(metadata_entries(coming[-1])[metadata.LAYOUT]):
            break
        cluster.release_disk("n3")
    group = groups_moved_from_n3(metadata_entries(coming[-1])[metadata.LAYOUT])[0]
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    key = next(k for i in range(9_999) if placement.groups_of([k := b"%d" % i]) == [group])
    for i in (1, 2):
        row = make_record(key, b"late", 0, i << 16, 1)
        write = ReplicaWriteRequest(cluster.keyspace_id, placement.epoch, [row])
        cluster.nodes["n3"].handle_request(i << 30, write, cluster.now, "n2")
        cluster._peer_calls[i << 30] = "n2", 0
        cluster.run()
        requests = cluster.held_disks["n3"]
        late = [request for request in requests if isinstance(request.message, MergeRecords)]
        assert len(late) == i
        cluster.held_disks["n3"] = deque(late)
        for request in requests:
            if request not in late:
                cluster._serve("n3", request)
        cluster.run()
    assert cluster.nodes["n3"].context.topology.by_name["default"].is_leaderless_replica[group]
    cluster._serve("n3", cluster.held_disks["n3"].popleft())
    cluster.run()
    assert not cluster.nodes["n3"].context.topology.by_name["default"].is_leaderless_replica[group]
    assert not [a for a in cluster.held_disks["n3"] if isinstance(a.message, ScanRecords)]
    cluster.release_disk("n3")
    finish(cluster)
    assert not cluster.disks["n3"].rows


def metadata_entries(request: SendRequest) -> dict[str, bytes | None]:
    return request.message.entries if isinstance(request.message, PutMetadata) else {}


def groups_moved_from_n3(raw: bytes | None) -> list[int]:
    """Return the groups that an encoded layout has just moved away from n3."""
    assert raw is not None
    (keyspace,) = decode(raw).keyspaces
    transitions = [
        m
        for m in keyspace.transitions
        if m.since_epoch == keyspace.epoch and "n3" in m.previous_replicas
    ]
    return [m.group for m in transitions if "n3" not in keyspace.placement[m.group]]


def test_a_stale_former_group_marker_is_ignored_for_a_current_replica() -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0, "cache_bytes_max": 0}, groups=4)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    before = cluster.data_rows("n3")
    for group in range(4):
        name = metadata.group_key(metadata.FORMER_GROUP, cluster.keyspace_id, group)
        cluster.disks["n3"].metadata[name] = b""
    cluster.restart("n3")
    cluster.pass_ms(5_000)
    assert cluster.data_rows("n3") == before


def test_an_empty_page_of_deleted_rows_does_not_end_the_scan() -> None:
    """The database lists deleted rows until the commit log has been flushed to it."""
    cluster = blocked_handoff(groups=4, repair_page_rows=4)
    own = {}
    for where, row in cluster.data_rows("n3").items():
        assert isinstance(row, Record)
        own[where] = make_record(row.key, b"only on n3", 0, row.value_time + 1, 1)
    cluster.disks["n3"].rows.update(own)
    finish(cluster)
    assert not cluster.disks["n3"].rows
    for _, _, key in own:
        assert b"only on n3" in values(cluster, key).values()
