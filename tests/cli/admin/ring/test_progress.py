"""How far a change of the ring is, in a sentence."""

from dynakv.cli.admin.ring.progress import change_progress
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import state


def changing(**fields: int) -> ring_pb2.GetRingStateResponse:
    """Return a ring of three whose first group goes to n3 as well."""
    found = state(3)
    keyspace = found.keyspaces[0]
    keyspace.destinations.extend(keyspace.groups)
    keyspace.destinations[0].replicas[:] = [0, 1, 2]
    keyspace.groups[0].replicas[:] = [0, 1]
    found.change.CopyFrom(ring_pb2.RingChange(**fields))
    return found


def test_nothing_is_said_where_nothing_moves() -> None:
    assert change_progress(state(3)) is None


def test_pace_and_rest_are_told_once_they_are_known() -> None:
    early = change_progress(changing(groups=10, groups_arrived=0, elapsed_ms=100))
    assert early is not None
    assert early.summary == "the ring is changing: 0 of 10 shard groups moved"
    later = change_progress(changing(groups=10, groups_arrived=4, elapsed_ms=2_000))
    assert later is not None
    assert (later.groups_per_second, later.remaining_ms) == (2.0, 3_000)
    assert later.summary.endswith("4 of 10 shard groups moved, 2 per second, about 3s left")


def test_it_says_who_has_to_come_back() -> None:
    found = changing(groups=10, groups_arrived=4)
    found.members[2].state = ring_pb2.MEMBER_STATE_DOWN
    found.members[0].state = ring_pb2.MEMBER_STATE_DOWN  # it takes nothing
    progress = change_progress(found)
    assert progress is not None
    assert progress.waits_for == ["n3"]
    assert "waiting for n3, which is down" in progress.summary


def test_it_says_which_keyspaces_an_operator_has_to_help() -> None:
    found = changing(groups=10, groups_arrived=4)
    found.keyspaces[0].groups[0].replicas[:] = [2]
    found.keyspaces[0].destinations[0].replicas[:] = [0]
    progress = change_progress(found)
    assert progress is not None
    assert progress.blocked_keyspaces == []
    found.members[2].state = ring_pb2.MEMBER_STATE_DOWN
    progress = change_progress(found)
    assert progress is not None
    assert progress.blocked_keyspaces == ["default"]
    assert "some shard groups of default have too few replicas up" in progress.summary


def test_a_revert_and_a_handover_are_called_so() -> None:
    found = changing(groups=4, groups_arrived=4)
    found.change.reverting = True
    found.change.leaving.append("n2")
    progress = change_progress(found)
    assert progress is not None
    assert progress.summary.startswith("a ring change is being reverted: 4 of 4")
    assert progress.summary.endswith("still handing off data: n2")
