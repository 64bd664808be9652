"""Tests for loading groups: a member restarts with all its state, or does not start."""

from collections import deque

import pytest
from msgspec.structs import replace

from dynakv.core.record import Record
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    log_keyspace,
    state_from_row,
    state_keyspace,
    state_to_row,
)
from dynakv.core.store import metadata
from dynakv.core.store.operations import ReadRecords, ScanRecords
from dynakv.core.topology.keyspace_changes import CreateKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, Mode
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.topology import FetchLayoutRequest
from dynakv.node.multiraft.startup import member_id
from tests.node.membership.test_rollback_detection import copy_of
from tests.node.topology.test_changes import changed_of
from tests.support.raft_cluster import RaftNodes


def test_term_vote_and_log_are_loaded_from_disk() -> None:
    nodes = RaftNodes()
    for i in range(10):
        nodes.put(b"k", b"%d" % i)
    before = nodes.member("n2", b"k").raft.member
    nodes.cut_off("n2")
    nodes.restart("n2")
    after = nodes.member("n2", b"k").raft.member
    assert (after.term, after.vote, after.log.last) == (before.term, before.vote, before.log.last)
    entries = [m.log.slice(m.log.first, m.log.last + 1, 1 << 30) for m in (before, after)]
    assert entries[0] == entries[1]


def test_a_member_with_a_corrupt_log_or_state_is_not_started() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    group = nodes.group_of(b"k")
    for place in (state_keyspace(nodes.keyspace_id), log_keyspace(nodes.keyspace_id)):
        rows = nodes.disks["n3"].rows
        where = next(w for w in rows if w[0] == place and w[1] == group)
        intact = rows[where]
        assert isinstance(intact, Record)
        rows[where] = replace(intact, checksum=intact.checksum ^ 1)
        nodes.restart("n3")
        assert (nodes.keyspace_id, group) not in nodes.nodes["n3"].raft.host.groups
        assert nodes.value(b"k", at="n3") == b"v"
        rows[where] = intact


@pytest.mark.parametrize("field", ["offset", "applied", "commit", "offset_term"])
def test_a_member_whose_state_breaks_its_invariant_is_rebuilt(field: str) -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    group_id = (nodes.keyspace_id, nodes.group_of(b"k"))
    rows, where = nodes.disks["n3"].rows, (state_keyspace(group_id[0]), group_id[1], STATE_KEY)
    state = state_from_row(rows[where])
    rows[where] = state_to_row(replace(state, **{field: 1 << 20}))
    nodes.restart("n3")
    assert group_id in nodes.nodes["n3"].raft.host.recovering()
    assert nodes.value(b"k", at="n3") == b"v"
    nodes.wait_until_recovered()
    assert nodes.member("n3", b"k").raft.member.id != state.member_id


def test_a_member_with_a_missing_log_entry_is_not_started() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    group = nodes.group_of(b"k")
    rows = nodes.disks["n3"].rows
    where = next(w for w in rows if w[0] == log_keyspace(nodes.keyspace_id) and w[1] == group)
    del rows[where]
    nodes.restart("n3")
    assert (nodes.keyspace_id, group) not in nodes.nodes["n3"].raft.host.groups


def test_member_ids_differ_between_keyspaces_and_nodes() -> None:
    assert len({member_id(k, n) for k in (1, 2) for n in ("n1", "n2")}) == 4
    assert STATE_KEY


def test_data_loss_detected_during_loading_still_stops_the_members_after_a_restart() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(1_500)
    image = copy_of(nodes.disks["n3"])
    nodes.put(b"k", b"w")
    nodes.pass_ms(1_500)  # Wait until the peers' progress is persisted.
    nodes.disks["n3"] = image
    nodes.hold_disk("n3")
    nodes.nodes["n3"] = nodes.start("n3", starts=2)
    for _ in range(20):  # Its disk completes writes but no reads.
        nodes.pass_ms(10)
        requests, nodes.held_disks["n3"] = nodes.held_disks["n3"], deque()
        for request in requests:
            if not isinstance(request.message, ReadRecords | ScanRecords):
                nodes._serve("n3", request)
    assert metadata.LOST_RUNS in image.metadata
    nodes.cut_off("n3")
    nodes.restart("n3", starts=3)
    assert not nodes.nodes["n3"].raft.host.groups


def test_a_node_that_lost_data_does_not_bootstrap_a_group_that_it_may_have_joined() -> None:
    nodes = RaftNodes(groups=1)
    nodes.pass_ms(1_500)
    image = copy_of(nodes.disks["n3"])
    settings = KeyspaceSettings("later", mode=Mode.RAFT, groups=1)
    keyspace_id = changed_of(nodes.request(CreateKeyspace(settings))).keyspace_id
    nodes.pass_ms(1_500)
    nodes.disks["n3"] = image
    for peer in ("n1", "n2"):
        nodes.failing[peer, FetchLayoutRequest] = FailureReason.CONNECTION_LOST
    nodes.restart("n3")
    nodes.pass_ms(500)
    nodes.restart("n3", starts=3)  # No peer reports the data loss again in this run.
    nodes.failing.clear()
    while nodes.nodes["n3"].layout.keyspace("later") is None:
        nodes.pass_ms(10)
    host = nodes.nodes["n3"].raft.host
    assert (keyspace_id, 0) in host.stopped
    nodes.pass_ms(10_000)
    own_id = host.groups[keyspace_id, 0].raft.member.id
    assert own_id != member_id(keyspace_id, "n3")
