"""Leaders go where they are asked to, stay there, and spread evenly again when told."""

import pytest

from dynakv.core.raft.messages import MemberId
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import NodeId
from dynakv.limits.defaults import RAFT_TICK_MS
from dynakv.limits.raft import CAMPAIGN_RETRY_TICKS
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.leadership import preferred_leaders
from dynakv.node.multiraft.snapshot import OutgoingSnapshot
from dynakv.node.node import Node
from tests.support.raft_cluster import RaftNodes

KEY = b"k"
BALANCED_MS = 15_000  # some looks around


def settled() -> RaftNodes:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(BALANCED_MS)
    return nodes


def groups_of(node: Node) -> list[RaftGroup]:
    return list(node.raft.host.groups.values())


def take(nodes: RaftNodes, node_id: str) -> str:
    why = nodes.nodes[node_id].take_leadership(
        nodes.keyspace_id, nodes.group_of(KEY), nodes.clock_of(node_id)
    )
    nodes.run()
    nodes.pass_ms(200)
    return why


def test_a_node_leads_a_group_that_it_was_asked_to_lead_and_goes_on_doing_so() -> None:
    nodes = settled()
    other = nodes.others(KEY)[0]
    assert take(nodes, other) == ""
    assert nodes.leader(KEY) == other
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) == other
    assert nodes.value(KEY) == b"v"


def test_balance_takes_back_what_was_given_by_hand() -> None:
    nodes = settled()
    before, other = nodes.leader(KEY), nodes.others(KEY)[0]
    take(nodes, other)
    handed = nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other))
    nodes.run()
    nodes.pass_ms(200)
    assert handed == 1
    assert nodes.leader(KEY) == before


@pytest.mark.parametrize("committed", [False, True])
def test_balance_waits_for_what_is_committed_but_not_for_what_is_under_way(committed: bool) -> None:
    nodes = settled()
    before, (other, third) = nodes.leader(KEY), nodes.others(KEY)
    take(nodes, other)
    slow = [before] if committed else [before, third]
    for node_id in slow:
        nodes.hold_disk(node_id)
    assert bool(nodes.put(KEY, b"new", other)) == committed
    nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other))
    for node_id in slow:
        nodes.release_disk(node_id)
    nodes.pass_ms(200)
    assert nodes.leader(KEY) == (other if committed else before)
    assert nodes.value(KEY) == b"new"


def test_a_leader_keeps_a_group_while_its_snapshot_is_on_its_way() -> None:
    nodes = settled()
    other = nodes.others(KEY)[0]
    take(nodes, other)
    group = nodes.member(other, KEY)
    group.outgoing_snapshots[MemberId(9)] = OutgoingSnapshot(
        group.state.applied, 0, 0, nodes.now.mono_ms
    )
    assert nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other)) == 0
    group.outgoing_snapshots.clear()
    assert nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other)) == 1


def test_who_lost_a_leadership_that_it_was_given_does_not_want_it_back() -> None:
    nodes = settled()
    before, other = nodes.leader(KEY), nodes.others(KEY)[0]
    take(nodes, other)
    take(nodes, before)
    assert nodes.leader(KEY) == before
    take(nodes, nodes.others(KEY)[1])
    assert nodes.leader(KEY) not in (before, other)
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) not in (before, other)


@pytest.mark.parametrize("by_hand", [False, True])
def test_who_has_a_full_disk_leads_nothing_until_there_is_room(by_hand: bool) -> None:
    nodes = settled()
    leader, other = nodes.leader(KEY), nodes.others(KEY)[0]
    if by_hand:
        leader, other = other, leader
        take(nodes, leader)
    node = nodes.nodes[leader]
    node.set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.submit_until_done(KEY, b"w", at=other)
    assert not any(group.is_leader for group in groups_of(node))
    nodes.pass_ms(BALANCED_MS)
    assert not any(group.is_leader for group in groups_of(node))
    node.set_disk_usage(DiskUsage.NORMAL)
    nodes.pass_ms(BALANCED_MS)
    assert any(group.is_leader for group in groups_of(node))


def test_who_has_a_fuller_disk_lets_another_lead_though_the_roomiest_is_down() -> None:
    nodes = settled()
    leader, (down, other) = nodes.leader(KEY), nodes.others(KEY)
    nodes.cut_off(down)
    nodes.nodes[other].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(BALANCED_MS)
    take(nodes, leader)
    nodes.nodes[leader].set_disk_usage(DiskUsage.FULL)
    nodes.pass_ms(1_000)
    assert nodes.leader(KEY) == other


def test_who_has_a_full_disk_gives_no_group_to_a_node_that_is_to_leave_it() -> None:
    nodes = settled()
    leader, (leaves, other) = nodes.leader(KEY), nodes.others(KEY)
    placement = nodes.nodes[leader].context.topology.by_id[nodes.keyspace_id]
    placement.replicas[nodes.group_of(KEY)] = (NodeId(leader), NodeId(other))
    nodes.nodes[other].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(3_000)
    nodes.nodes[leader].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) != leaves


def test_a_group_that_is_not_there_cannot_be_led() -> None:
    nodes = settled()
    why = nodes.nodes["n1"].take_leadership(nodes.keyspace_id, 9_999, nodes.clock_of("n1"))
    assert "no member" in why


def test_a_group_that_has_to_go_is_given_to_who_holds_most_of_it() -> None:
    nodes = settled()
    leader, (slow, other) = nodes.leader(KEY), nodes.others(KEY)
    nodes.hold_disk(slow)
    nodes.put(KEY, b"w", at=leader)
    group = nodes.member(leader, KEY)
    nodes.nodes[leader].raft.host.leadership.transfer_to_any(group, (NodeId(slow), NodeId(other)))
    assert group.nodes[group.raft.member.transferee] == other


def test_the_first_node_does_not_lead_all_small_keyspaces() -> None:
    group = settled().member("n1", KEY)
    leaders = set()
    for keyspace in range(3):
        group.id = (keyspace, 0)
        leaders.add(preferred_leaders(group)[0])
    assert len(leaders) == 3


def test_after_a_start_of_all_nodes_nobody_waits_for_an_election_timeout() -> None:
    nodes = settled()
    for node_id in nodes.nodes:
        nodes.restart(node_id)
    nodes.pass_ms(CAMPAIGN_RETRY_TICKS * RAFT_TICK_MS * 2)
    led = {n: sum(g.is_leader for g in groups_of(node)) for n, node in nodes.nodes.items()}
    assert sum(led.values()) == len(groups_of(nodes.nodes["n1"]))
    assert all(led.values()), "one leads what others should"
