"""Tests for the progress summary of a running ring change."""

from typing import Any

from dynakv.reports.progress import change_progress
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import state


def changing_ring(**fields: Any) -> ring_pb2.GetRingStateResponse:
    """Return the ring state of three nodes in which the first shard group is being copied to n3."""
    ring = state(3)
    keyspace = ring.keyspaces[0]
    keyspace.destinations.extend(keyspace.groups)
    keyspace.destinations[0].replicas[:] = [0, 1, 2]
    keyspace.groups[0].replicas[:] = [0, 1]
    ring.change.CopyFrom(ring_pb2.RingChange(**fields))
    return ring


def test_there_is_no_progress_without_a_running_change() -> None:
    assert change_progress(state(3)) is None


def test_rate_and_remaining_time_appear_once_they_are_known() -> None:
    early = change_progress(changing_ring(groups=10, groups_arrived=0, elapsed_ms=100))
    assert early is not None
    assert early.summary == "the ring is changing: 0 of 10 shard groups moved"
    later = change_progress(changing_ring(groups=10, groups_arrived=4, elapsed_ms=2_000))
    assert later is not None
    assert (later.groups_per_second, later.remaining_ms) == (2.0, 3_000)
    assert later.summary.endswith("4 of 10 shard groups moved, 2 per second, about 3s left")


def test_receiving_nodes_that_are_down_are_named() -> None:
    ring = changing_ring(groups=10, groups_arrived=4)
    ring.members[2].state = ring_pb2.MEMBER_STATE_DOWN
    ring.members[0].state = ring_pb2.MEMBER_STATE_DOWN  # n1 receives no groups.
    progress = change_progress(ring)
    assert progress is not None
    assert progress.waits_for == ["n3"]
    assert "waiting for n3, which is down" in progress.summary


def test_keyspaces_whose_moving_groups_lack_a_quorum_are_named() -> None:
    ring = changing_ring(groups=10, groups_arrived=4)
    ring.keyspaces[0].groups[0].replicas[:] = [2]
    ring.keyspaces[0].destinations[0].replicas[:] = [0]
    progress = change_progress(ring)
    assert progress is not None
    assert progress.blocked_keyspaces == []
    ring.members[2].state = ring_pb2.MEMBER_STATE_DOWN
    progress = change_progress(ring)
    assert progress is not None
    assert progress.blocked_keyspaces == ["default"]
    assert "some shard groups of default have too few replicas up" in progress.summary


def test_the_summary_mentions_a_revert_and_a_pending_handoff() -> None:
    ring = changing_ring(groups=4, groups_arrived=4)
    ring.change.reverting = True
    ring.change.leaving.append("n2")
    progress = change_progress(ring)
    assert progress is not None
    assert progress.summary.startswith("a ring change is being reverted: 4 of 4")
    assert progress.summary.endswith("still handing off data: n2")
