"""The state that a node keeps about each of its peers."""

from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaReadResponse, ReplicaWriteResponse
from dynakv.node.state.context import Context
from tests.support.cluster import Cluster


def context() -> Context:
    return Cluster().nodes["n1"].context


def test_a_full_disk_is_reported_until_every_peer_has_space_again() -> None:
    peers = context().peers
    assert not peers.any_disk_full()
    peers.record_heartbeat("n2", "", DiskUsage.ALMOST_FULL)
    peers.record_heartbeat("n2", "", DiskUsage.FULL)
    peers.record_heartbeat("n3", "", DiskUsage.FULL)
    peers.record_heartbeat("n2", "", DiskUsage.NORMAL)
    assert peers.any_disk_full()
    peers.record_heartbeat("n3", "", DiskUsage.NORMAL)
    assert not peers.any_disk_full()


def test_the_epoch_of_a_peer_decreases_only_with_a_new_incarnation() -> None:
    peers = context().peers
    assert peers.record_epoch("n2", 7, 5)
    assert not peers.record_epoch("n2", 7, 4)
    assert (peers["n2"].epoch, peers.newest_epoch()) == (5, 5)
    assert peers.record_epoch("n2", 8, 2)
    assert (peers["n2"].incarnation, peers["n2"].epoch) == (8, 2)


def test_the_data_of_a_peer_that_may_have_been_rolled_back_does_not_count() -> None:
    ctx = context()
    assert ctx.peers.suspect_rollback("n2")
    read, written = ReplicaReadResponse(None, [None]), ReplicaWriteResponse(None, None)
    received: list[object] = []
    for response in (read, written):
        ctx.peers.handle_response(ctx.runtime.send_request("n2", "m", 0, received.append), response)
    assert received == [PeerFailure(FailureReason.RECOVERING), written]


def test_an_incompatible_peer_stays_down_until_it_is_compatible_again() -> None:
    peers = context().peers
    assert peers.mark_incompatible("n2", "another version")
    assert not peers.mark_incompatible("n2", "another version")
    peers.record_response("n2")
    assert not peers.is_up("n2")
    peers.mark_compatible("n2")
    peers.record_response("n2")
    assert peers.is_up("n2")
