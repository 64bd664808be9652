"""Tests for `RaftHost`: shared writes and messages, quiescence, and stopped members."""

import pytest

from dynakv import limits
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.keyspace_changes import CreateKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, Mode
from dynakv.node.messages.client import ChangeResponse, PutRequest, PutResponse
from dynakv.node.messages.effects import STORE, SendRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import RaftBatchRequest
from tests.node.multiraft.membership.test_rejoin import wait_until_voter, wipe
from tests.node.topology.test_meta_group import cluster_of, create
from tests.support.cluster import put_response_of
from tests.support.raft_cluster import RaftNodes

KEYS = [b"key%d" % i for i in range(40)]


def test_all_groups_of_an_iteration_share_one_transaction_and_one_batch_per_peer() -> None:
    nodes = RaftNodes()
    nodes.sent.clear()
    nodes.submit(PutRequest("default", KEYS, [b"v"] * len(KEYS)), "n1")
    effects = nodes.nodes["n1"].take_effects()
    requests = [effect for effect in effects if isinstance(effect, SendRequest)]
    writes = [request.message for request in requests if request.to == STORE]
    assert len([write for write in writes if isinstance(write, RaftWrite)]) == 1
    led = {
        group_id
        for group_id, group in nodes.nodes["n1"].raft.host.groups.items()
        if group.is_leader
    }
    touched = {(nodes.keyspace_id, nodes.group_of(key)) for key in KEYS} & led
    (write,) = [w for w in writes if isinstance(w, RaftWrite)]
    assert {(group_write.keyspace, group_write.group) for group_write in write.writes} == touched
    for peer in ("n2", "n3"):
        batches = [
            a.message for a in requests if a.to == peer and isinstance(a.message, RaftBatchRequest)
        ]
        assert len(batches) == 1
        assert len(batches[0].messages) == len(touched)


def test_a_follower_responds_only_after_its_write_is_durable() -> None:
    nodes = RaftNodes()
    leader = nodes.leader(b"k")
    follower, other = nodes.followers(b"k")
    nodes.hold_disk(follower)
    nodes.hold(other)
    call = nodes.submit(PutRequest("default", [b"k"], [b"v"]), leader)
    nodes.run()
    assert nodes.responses_to(call) == []
    nodes.release_disk(follower)
    assert nodes.responses_to(call) != []


def test_a_leader_does_not_count_its_own_copy_before_it_is_durable() -> None:
    nodes = RaftNodes()
    leader = nodes.leader(b"k")
    nodes.hold_disk(leader)
    call = nodes.submit(PutRequest("default", [b"k"], [b"v"]), leader)
    nodes.run()
    assert nodes.responses_to(call) == []
    nodes.release_disk(leader)
    nodes.run()
    assert len(nodes.responses_to(call)) == 1


def test_idle_groups_quiesce_and_a_request_activates_them() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(limits.raft.QUIESCE_TICKS * limits.defaults.RAFT_TICK_MS + 8_000)
    group_id = (nodes.keyspace_id, nodes.group_of(b"k"))
    assert all(node.raft.host.is_quiesced(group_id) for node in nodes.nodes.values())
    nodes.sent.clear()
    nodes.pass_ms(1_000)
    assert nodes.requests_sent(RaftBatchRequest) == []
    nodes.put(b"k", b"v", at="n2")
    assert nodes.value(b"k", at="n3") == b"v"
    leader = nodes.leader(b"k")
    assert not nodes.nodes[leader].raft.host.is_quiesced(group_id)


def test_a_quiesced_group_elects_a_new_leader_when_its_leader_is_down() -> None:
    nodes = RaftNodes(config={"raft_balance_ms": 60_000})
    nodes.pass_ms(limits.raft.QUIESCE_TICKS * limits.defaults.RAFT_TICK_MS + 6_000)
    leader = nodes.leader(b"k")
    nodes.cut_off(leader)
    nodes.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS + 2_500)
    assert nodes.leader(b"k") != leader


def test_a_quiesced_leader_steps_down_only_when_it_has_lost_its_quorum() -> None:
    nodes = RaftNodes(config={"raft_balance_ms": 60_000})
    nodes.pass_ms(limits.raft.QUIESCE_TICKS * limits.defaults.RAFT_TICK_MS + 6_000)
    leader, (first, second) = nodes.leader(b"k"), nodes.followers(b"k")
    nodes.cut_off(first)
    nodes.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS + 1_000)
    assert nodes.nodes[leader].raft.host.is_quiesced((nodes.keyspace_id, nodes.group_of(b"k")))
    nodes.cut_off(second)
    nodes.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS + 4_000)
    assert nodes.member(leader, b"k").leader is None


def test_a_failed_request_starts_an_election_before_the_leader_is_marked_down() -> None:
    nodes = RaftNodes(config={"raft_balance_ms": 60_000, "suspect_timeout_ms": 60_000})
    nodes.pass_ms(limits.raft.QUIESCE_TICKS * limits.defaults.RAFT_TICK_MS + 8_000)
    leader, (follower, _) = nodes.leader(b"k"), nodes.followers(b"k")
    assert nodes.nodes[follower].raft.host.is_quiesced((nodes.keyspace_id, nodes.group_of(b"k")))
    nodes.hold(leader)
    nodes.put(b"k", b"v", at=follower, timeout_ms=5_000)
    for _ in range(4):
        nodes.pass_ms(700)
        nodes.fail_held(leader, FailureReason.CONNECTION_LOST)
        nodes.hold(leader)
    assert nodes.nodes[follower].context.peers.is_up(leader)
    assert nodes.member(follower, b"k").leader not in {None, leader}


def groups_led(nodes: RaftNodes) -> list[int]:
    """Return the number of groups that each node leads, in ascending order."""
    return sorted(sum(g.is_leader for g in nodes.groups(node).values()) for node in nodes.nodes)


def test_one_node_leads_a_keyspace_whose_groups_are_all_on_the_same_nodes() -> None:
    nodes = RaftNodes(groups=16, config={"raft_balance_ms": 100})
    assert groups_led(nodes) == [0, 0, 16]
    nodes.pass_ms(300)
    assert groups_led(nodes) == [0, 0, 16]


def test_leaders_are_spread_from_the_start_if_there_are_more_nodes_than_replicas() -> None:
    led = groups_led(RaftNodes(nodes=4))
    assert sum(led) == 64
    assert led[0] > 0
    assert led[-1] < 32


@pytest.mark.slow
def test_leadership_returns_to_the_preferred_leader() -> None:
    nodes = RaftNodes(config={"raft_balance_ms": 500})
    leader = nodes.leader(b"k")
    nodes.cut_off(leader)
    nodes.pass_ms(5_000)
    assert nodes.leader(b"k") != leader
    nodes.reconnect(leader)
    nodes.pass_ms(6_000)
    assert nodes.leader(b"k") == leader


def test_a_member_with_a_corrupt_row_stops() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    follower, other = nodes.followers(b"k")
    nodes.pass_ms(200)  # Wait until the follower has applied it.
    nodes.corrupt_row(follower, b"k")
    nodes.put(b"k", b"w", at=leader, previous=True)
    nodes.pass_ms(500)
    group_id = (nodes.keyspace_id, nodes.group_of(b"k"))
    assert group_id in nodes.nodes[follower].raft.host.stopped
    assert any(entry.event == "raft_group_stopped" for entry in nodes.events)
    assert nodes.value(b"k", at=other) == b"w"
    assert nodes.value(b"k", at=follower) == b"w"


def test_a_node_that_shuts_down_transfers_its_leaderships_immediately() -> None:
    nodes = RaftNodes()
    nodes.nodes["n1"].resign(nodes.clock_of("n1"))
    nodes.run()
    led = [sum(group.is_leader for group in nodes.groups(node).values()) for node in nodes.nodes]
    assert led[0] == 0
    assert sum(led) == 64
    nodes.put(b"k", b"v", at="n1")
    assert nodes.value(b"k", at="n2") == b"v"
    for _ in range(150):  # The node keeps serving its peers during this time.
        nodes.pass_ms(100)
        assert not any(group.is_leader for group in nodes.nodes["n1"].raft.host.groups.values())
    nodes.restart("n1")
    nodes.pass_ms(15_000)
    assert any(group.is_leader for group in nodes.nodes["n1"].raft.host.groups.values())


def test_a_node_that_shuts_down_also_transfers_leaderships_that_it_gets_later() -> None:
    nodes = RaftNodes(config={"gossip": False})
    stopping = nodes.followers(b"k")[0]
    node, clock = nodes.nodes[stopping], nodes.clock_of(stopping)
    node.resign(clock)
    node.take_leadership(nodes.keyspace_id, nodes.group_of(b"k"), clock)
    nodes.run()
    assert nodes.leader(b"k") == stopping
    assert node.leaderships_to_transfer() == 1
    nodes.pass_ms(node.context.config.raft_tick_ms)
    assert nodes.leader(b"k") != stopping
    assert node.leaderships_to_transfer() == 0


def test_a_node_that_shuts_down_transfers_the_leadership_of_the_meta_group() -> None:
    nodes = RaftNodes(groups=1)
    nodes.move_meta_leader("n2")
    node = nodes.nodes["n2"]
    node.resign(nodes.now)
    assert node.leaderships_to_transfer()  # A transfer counts until it has finished.
    nodes.run()
    meta = node.raft.host.groups[int(node.layout.meta.keyspace_id), 0]
    assert meta.leader in ("n1", "n3")
    assert node.leaderships_to_transfer() == 0


@pytest.mark.parametrize("hung", [0, 1])
def test_a_node_that_shuts_down_gives_up_on_a_follower_with_a_hung_disk(hung: int) -> None:
    nodes = RaftNodes(groups=1)
    stopping, followers = nodes.leader(b"k"), list(nodes.followers(b"k"))
    nodes.hold_disk(followers.pop(hung))
    nodes.nodes[stopping].resign(nodes.now)
    nodes.pass_ms(limits.server.SHUTDOWN_TRANSFER_MS)
    assert nodes.leader(b"k") == followers[0]
    assert nodes.nodes[stopping].leaderships_to_transfer() == 0


def test_a_node_has_nothing_to_transfer_if_the_other_nodes_shut_down_too() -> None:
    nodes = RaftNodes(groups=1)
    for follower in nodes.followers(b"k"):
        nodes.nodes[follower].resign(nodes.now)
        nodes.pass_ms(200)
    leader = nodes.nodes[nodes.leader(b"k")]
    leader.resign(nodes.now)
    assert leader.leaderships_to_transfer() == 0


def test_a_majority_of_full_disks_can_still_change_the_layout() -> None:
    """A layout change may be the only way to free disk space."""
    cluster = cluster_of()
    for name in ("n2", "n3"):
        cluster.nodes[name].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.pass_ms(2_000)
    (changed,) = cluster.request(create("x"))
    assert isinstance(changed, ChangeResponse)


def test_a_leader_with_a_hung_disk_retries_its_requests_at_the_new_leader() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    leader = nodes.leader(b"k")
    nodes.hold_disk(leader)
    call = nodes.submit(PutRequest("default", [b"k"], [b"w"], timeout_ms=20_000), leader)
    nodes.pass_ms(5_000)
    (stored,) = nodes.responses_to(call)
    assert isinstance(stored, PutResponse)


def test_a_keyspace_created_after_two_nodes_lost_data_is_served() -> None:
    """An earlier data loss does not affect the groups that are bootstrapped afterwards."""
    nodes = RaftNodes(groups=1)
    nodes.pass_ms(3_000)
    for name in ("n2", "n3"):
        wipe(nodes, name)
        wait_until_voter(nodes, name)
    nodes.pass_ms(2_000)
    settings = KeyspaceSettings("later", mode=Mode.RAFT, groups=4)
    (changed,) = nodes.request(CreateKeyspace(settings))
    assert isinstance(changed, ChangeResponse), changed
    nodes.pass_ms(3_000)
    for name in nodes.nodes:
        put_response_of(nodes.request(PutRequest("later", [b"k"], [b"v"]), name))


def test_a_clock_that_was_ahead_in_an_earlier_run_does_not_advance_group_time() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    leader, other = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.cut_off(leader)
    nodes.pass_ms(5_000)
    nodes.request(PutRequest("default", [b"k"], [b"v"], [3_600_000]), other)
    nodes.disks[leader].hlc_upper_bound_ms = nodes.now.wall_ms + 7_200_000
    nodes.restart(leader)
    nodes.reconnect(leader)
    nodes.pass_ms(60_000)
    assert nodes.leader(b"k") == leader  # Leadership was transferred back.
    nodes.put(b"other", b"v", at=other)
    assert nodes.value(b"k") == b"v"
