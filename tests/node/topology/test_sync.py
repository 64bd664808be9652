"""Tests for fetching and applying layouts, and for the behaviour of restored nodes."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import (
    Join,
    Member,
    NodeId,
    Replace,
    compute_digest,
    decode,
    encode,
)
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import LogEvent, SendResponse
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import KeyDigestsRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.node.replica.replica import placement_for
from tests.node.topology.test_changes import (
    agreed_layout,
    changed_of,
    create,
    epochs,
    failure_of_change,
    led_by_n1,
    names,
)
from tests.support.cluster import Cluster, failure_of, put_response_of, values, warm_cluster
from tests.support.repair import record


def test_a_peer_with_an_older_epoch_is_not_incompatible() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n3")
    cluster.submit(create(), "n1")
    cluster.pass_ms(3_000)
    assert epochs(cluster) == [2, 2, 1]
    assert [entry for entry in cluster.events if entry.event == "peer_incompatible"] == []
    assert cluster.nodes["n3"].context.peers.reachability.states() == {"n1": True, "n2": True}


def test_an_invalid_layout_is_rejected_and_not_stored() -> None:
    cluster = warm_cluster()
    node = cluster.nodes["n1"]
    without_members = encode(replace(node.layout, epoch=2, members=()))
    nested = b"\x81\xa1x" + b"\x91" * 100_000
    wrong_digest = bytes(8) + encode(replace(node.layout, epoch=2))[8:]
    for raw in (without_members, compute_digest(nested) + nested, wrong_digest):
        node.handle_request(1, PushLayoutRequest(raw), node.context.runtime.now, "n9")
        event, response = node.take_effects()
        assert isinstance(event, LogEvent)
        assert event.event == "layout_rejected"
        assert response == SendResponse(1, PeerFailure(FailureReason.UNSUPPORTED))


def test_a_failed_fetch_is_retried() -> None:
    cluster = led_by_n1()
    cluster.failing["n1", FetchLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.failing["n3", PushLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.failing["n2", FetchLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.submit(create(), "n1")
    cluster.pass_ms(1_500)
    assert epochs(cluster) == [2, 2, 1]
    cluster.failing.clear()
    cluster.pass_ms(1_500)
    assert epochs(cluster) == [2, 2, 2]


def test_a_failed_fetch_continues_with_another_peer_that_has_the_layout() -> None:
    cluster = led_by_n1()
    cluster.failing["n3", PushLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.hold("n1", FetchLayoutRequest)
    cluster.submit(create(), "n1")
    cluster.run()
    for peer in ("n1", "n2"):
        cluster.nodes["n3"].handle_header(cluster.nodes[peer].header(), cluster.now)
    cluster.run()
    assert ("n3", "n1") in cluster.requests_sent(FetchLayoutRequest)
    assert epochs(cluster) == [2, 2, 1]
    cluster.fail_held("n1", FailureReason.CONNECTION_LOST)
    assert epochs(cluster) == [2, 2, 2]


def test_a_layout_that_is_being_persisted_is_not_fetched_again() -> None:
    cluster = led_by_n1()
    # The push fails, so n3 has to fetch the layout.
    cluster.failing["n3", PushLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.hold_disk("n3")
    cluster.submit(create(), "n1")
    cluster.sent.clear()
    cluster.pass_ms(5_000)
    assert epochs(cluster) == [2, 2, 1]
    fetched = [sender for sender, _ in cluster.requests_sent(FetchLayoutRequest)]
    assert fetched.count("n3") == 1
    cluster.release_disk("n3")
    assert epochs(cluster) == [2, 2, 2]


def restore_with_layout(cluster: Cluster, node: str, layout: bytes) -> None:
    """Restart a node on a restored directory that has no rows and an older layout."""
    disk = cluster.disks[node]
    disk.rows.clear()
    disk.metadata.clear()
    disk.metadata.update(metadata.entries_for_restore(decode(layout), node, "restored"))
    disk.metadata[metadata.LAYOUT] = layout
    cluster.restart(node)


def recovering(cluster: Cluster, node: str, keyspace_id: int) -> int:
    return sum(
        keyspace == keyspace_id for keyspace, _ in cluster.nodes[node].context.store.recovering
    )


def test_a_restored_node_does_not_serve_a_keyspace_that_it_may_have_held_before() -> None:
    cluster = warm_cluster(config={"recover_after_ms": 1_000})
    before = encode(cluster.layout)
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    cluster.hold("n3", ReplicaWriteRequest)
    # n1 and n2 acknowledge the write.
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))
    restore_with_layout(cluster, "n2", before)
    cluster.pass_ms(500)
    assert epochs(cluster) == [2, 2, 2]
    assert recovering(cluster, "n2", keyspace_id) == 16
    names_ = {name for name in cluster.disks["n2"].metadata if name.startswith(metadata.RECOVERING)}
    assert metadata.group_key(metadata.RECOVERING, keyspace_id, 0) in names_
    # n3 never got the write and n2 has lost it, so they must not form a quorum that reports it
    # absent.
    cluster.unreachable = {"n1"}
    answers = cluster.request(GetRequest("x", [b"k"]), "n3")
    assert failure_of(answers).kind is ErrorKind.UNAVAILABLE


def test_a_restored_node_treats_keyspaces_as_new_once_all_members_have_responded() -> None:
    cluster = warm_cluster(config={"recover_after_ms": 1_000})
    restore_with_layout(cluster, "n2", encode(cluster.layout))
    assert cluster.disks["n2"].metadata[metadata.RESTORED]
    cluster.pass_ms(3_000)
    assert metadata.RESTORED not in cluster.disks["n2"].metadata
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    assert recovering(cluster, "n2", keyspace_id) == 0
    cluster.restart("n2", starts=3)
    assert recovering(cluster, "n2", keyspace_id) == 0


def test_a_restored_meta_leader_creates_no_layout_before_the_members_have_responded() -> None:
    cluster = led_by_n1()
    before = encode(cluster.layout)
    changed_of(cluster.request(create(), "n1"))
    for peer in ("n2", "n3"):
        cluster.failing[peer, PeerHeartbeatRequest] = FailureReason.CONNECTION_LOST
    restore_with_layout(cluster, "n1", before)
    context = cluster.nodes["n1"].context
    for peer in ("n2", "n3"):  # Simulate delayed frames that were sent before the change.
        context.peers.clear_epoch(peer)
        context.peers.record_epoch(peer, int(peer[1:]) * 1000, 1)
        context.peers.record_response(peer)
    cluster.move_meta_leader("n1")
    failure = failure_of_change(cluster, create("y"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "node n1 was restored from a backup, and is still checking" in failure.reason
    cluster.failing.clear()
    cluster.pass_ms(3_000)
    assert names(agreed_layout(cluster)) == ["default", "x"]
    assert changed_of(cluster.request(create("y"), "n1")).epoch == 3


def test_the_merkle_trees_of_a_new_keyspace_are_valid_from_the_start() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    for node_id in cluster.nodes:
        cluster.restart(node_id)
    cluster.move_meta_leader("n1")
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))
    roots = []
    for node in cluster.nodes.values():
        trees, group = (
            node.context.store.trees,
            node.context.topology.by_id[keyspace_id].groups_of([b"k"])[0],
        )
        assert all(trees.is_known(keyspace_id, any_group) for any_group in range(16))
        roots.append(trees.root(keyspace_id, group))
    assert len(set(roots)) == 1
    assert roots[0] != trees.root(keyspace_id, (group + 1) % 16)


def start_replacement(cluster: Cluster) -> None:
    """Start to replace n3 with n4, and wait for the layout that gives n4 its first groups."""
    new = Member(NodeId("n4"), "127.0.0.1:4")
    changed_of(cluster.request(ChangeRing((Replace(NodeId("n3"), new),), apply=True)))
    cluster.admit("n4")
    while not cluster.nodes["n1"].layout.keyspaces[0].transitions:
        cluster.pass_ms(10)


def test_an_old_epoch_is_rejected_while_the_next_layout_is_being_persisted() -> None:
    """Otherwise a write could be stored after a new replica has copied its peers' rows."""
    cluster = warm_cluster()
    start_replacement(cluster)
    context = cluster.nodes["n2"].context
    (keyspace,) = context.topology.layout.keyspaces
    assert keyspace.oldest_accepted_epoch < keyspace.epoch
    cluster.hold_disk("n2")
    cluster.pass_ms(500)
    assert (
        context.topology.oldest_accepted_epoch(context.topology.by_id[cluster.keyspace_id])
        == keyspace.epoch
    )
    # The next layout is still being persisted.
    assert context.topology.layout.keyspaces == (keyspace,)
    group = next(
        i
        for i, is_replica in enumerate(context.topology.by_name["default"].is_leaderless_replica)
        if is_replica
    )
    request = KeyDigestsRequest(
        cluster.keyspace_id, keyspace.oldest_accepted_epoch, group, [0], None, 1
    )
    replies: list[object] = []
    assert placement_for(context.topology, request.keyspace, request.epoch, replies.append) is None
    assert replies == [PeerFailure(FailureReason.WRONG_EPOCH)]


def test_a_layout_waits_for_all_transactions_of_earlier_writes() -> None:
    """Overwriting large values takes several transactions."""
    cluster = warm_cluster()
    keyspace, epoch, keys = cluster.keyspace_id, cluster.layout.epoch, (b"0", b"1", b"2", b"3")
    large = bytes(limits.storage.REPLACED_BYTES_MAX // 3 + 1)
    for key in keys:
        cluster.request(ReplicaWriteRequest(keyspace, epoch, [record(key, large)]), "n2")
    cluster.hold_disk("n2")
    cluster.submit(
        ReplicaWriteRequest(keyspace, epoch, [record(key, None, ms=1) for key in keys]), "n2"
    )
    cluster.submit(create(), "n1")
    cluster.pass_ms(100)
    found: list[bytes | None] = []
    subscribe = cluster.nodes["n2"].context.topology.subscribe
    subscribe(lambda: found.extend(values(cluster, key)["n2"] for key in keys))
    cluster.release_disk("n2")
    assert epochs(cluster) == [2, 2, 2]
    assert found == [None] * len(keys)


def test_a_restored_node_recovers_the_groups_that_it_may_have_joined_before() -> None:
    cluster = warm_cluster(config={"recover_after_ms": 60_000, "repair_pause_ms": 0})
    new = Member(NodeId("n4"), "127.0.0.1:4")
    changed_of(cluster.request(ChangeRing((Join(new),), apply=True)))
    cluster.admit("n4")
    joined = cluster.nodes["n4"].context.store.persisted.layout
    while cluster.nodes["n1"].layout.change is not None:
        cluster.pass_ms(1_000)
    restore_with_layout(cluster, "n4", joined)
    cluster.pass_ms(500)
    context = cluster.nodes["n4"].context
    assert context.topology.layout.epoch == cluster.nodes["n1"].layout.epoch
    assert (
        len(context.store.recovering)
        == sum(context.topology.by_name["default"].is_leaderless_replica)
        > 0
    )
