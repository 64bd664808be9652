"""Tests for leader balancing, manual leadership transfer, and transfer away from full disks."""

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
BALANCED_MS = 15_000  # Several balancing intervals.


def balanced_cluster() -> RaftNodes:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(BALANCED_MS)
    return nodes


def groups_of(node: Node) -> list[RaftGroup]:
    return list(node.raft.host.groups.values())


def transfer_to(nodes: RaftNodes, node_id: str) -> str:
    error = nodes.nodes[node_id].take_leadership(
        nodes.keyspace_id, nodes.group_of(KEY), nodes.clock_of(node_id)
    )
    nodes.run()
    nodes.pass_ms(200)
    return error


def test_a_manually_transferred_leadership_stays_on_its_node() -> None:
    nodes = balanced_cluster()
    other = nodes.followers(KEY)[0]
    assert transfer_to(nodes, other) == ""
    assert nodes.leader(KEY) == other
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) == other
    assert nodes.value(KEY) == b"v"


def test_rebalancing_undoes_a_manual_transfer() -> None:
    nodes = balanced_cluster()
    before, other = nodes.leader(KEY), nodes.followers(KEY)[0]
    transfer_to(nodes, other)
    handed = nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other))
    nodes.run()
    nodes.pass_ms(200)
    assert handed == 1
    assert nodes.leader(KEY) == before


@pytest.mark.parametrize("committed", [False, True])
def test_a_transfer_needs_the_committed_entries_but_not_those_in_flight(committed: bool) -> None:
    nodes = balanced_cluster()
    before, (other, third) = nodes.leader(KEY), nodes.followers(KEY)
    transfer_to(nodes, other)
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


def test_a_leader_keeps_a_group_while_it_sends_a_snapshot() -> None:
    nodes = balanced_cluster()
    other = nodes.followers(KEY)[0]
    transfer_to(nodes, other)
    group = nodes.member(other, KEY)
    group.outgoing_snapshots[MemberId(9)] = OutgoingSnapshot(
        group.state.applied, 0, 0, nodes.now.mono_ms
    )
    assert nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other)) == 0
    group.outgoing_snapshots.clear()
    assert nodes.nodes[other].rebalance_leaders(None, nodes.clock_of(other)) == 1


def test_a_node_does_not_reclaim_a_manual_leadership_that_it_lost() -> None:
    nodes = balanced_cluster()
    before, other = nodes.leader(KEY), nodes.followers(KEY)[0]
    transfer_to(nodes, other)
    transfer_to(nodes, before)
    assert nodes.leader(KEY) == before
    transfer_to(nodes, nodes.followers(KEY)[1])
    assert nodes.leader(KEY) not in (before, other)
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) not in (before, other)


@pytest.mark.parametrize("manual", [False, True])
@pytest.mark.slow
def test_a_node_with_a_full_disk_leads_nothing_until_it_has_space(manual: bool) -> None:
    nodes = balanced_cluster()
    leader, other = nodes.leader(KEY), nodes.followers(KEY)[0]
    preferred = leader
    if manual:
        leader, other = other, leader
        transfer_to(nodes, leader)
    node = nodes.nodes[leader]
    node.set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.put_and_wait(KEY, b"w", at=other)
    assert not any(group.is_leader for group in groups_of(node))
    nodes.pass_ms(BALANCED_MS)
    assert not any(group.is_leader for group in groups_of(node))
    node.set_disk_usage(DiskUsage.NORMAL)
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) == preferred


@pytest.mark.slow
def test_a_full_leader_transfers_to_an_almost_full_node_if_the_emptiest_is_down() -> None:
    nodes = balanced_cluster()
    leader, (down, other) = nodes.leader(KEY), nodes.followers(KEY)
    nodes.cut_off(down)
    nodes.nodes[other].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(BALANCED_MS)
    transfer_to(nodes, leader)
    nodes.nodes[leader].set_disk_usage(DiskUsage.FULL)
    nodes.pass_ms(1_000)
    assert nodes.leader(KEY) == other


def test_a_full_leader_does_not_transfer_to_a_node_that_is_leaving_the_group() -> None:
    nodes = balanced_cluster()
    leader, (leaves, other) = nodes.leader(KEY), nodes.followers(KEY)
    placement = nodes.nodes[leader].context.topology.by_id[nodes.keyspace_id]
    placement.replicas[nodes.group_of(KEY)] = (NodeId(leader), NodeId(other))
    nodes.nodes[other].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(3_000)
    nodes.nodes[leader].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.pass_ms(BALANCED_MS)
    assert nodes.leader(KEY) != leaves


def test_leadership_of_an_unknown_group_cannot_be_requested() -> None:
    nodes = balanced_cluster()
    error = nodes.nodes["n1"].take_leadership(nodes.keyspace_id, 9_999, nodes.clock_of("n1"))
    assert "not a member" in error


def test_a_transfer_prefers_the_member_with_the_longest_log() -> None:
    nodes = balanced_cluster()
    leader, (slow, other) = nodes.leader(KEY), nodes.followers(KEY)
    nodes.hold_disk(slow)
    nodes.put(KEY, b"w", at=leader)
    group = nodes.member(leader, KEY)
    nodes.nodes[leader].raft.host.leadership.transfer_to_any(group, (NodeId(slow), NodeId(other)))
    assert group.nodes[group.raft.member.transferee] == other


def test_small_keyspaces_have_different_preferred_leaders() -> None:
    nodes = balanced_cluster()
    group, topology = nodes.member("n1", KEY), nodes.nodes["n1"].context.topology
    leaders = set()
    for keyspace in range(3):
        group.id = (keyspace, 0)
        leaders.add(preferred_leaders(group, topology)[0])
    assert len(leaders) == 3


def test_groups_elect_leaders_before_the_election_timeout_after_a_full_restart() -> None:
    nodes = balanced_cluster()
    preferred = nodes.leader(KEY)
    for node_id in nodes.nodes:
        nodes.restart(node_id)
    nodes.pass_ms(CAMPAIGN_RETRY_TICKS * RAFT_TICK_MS * 2)
    led = {n: sum(g.is_leader for g in groups_of(node)) for n, node in nodes.nodes.items()}
    assert sum(led.values()) == len(groups_of(nodes.nodes["n1"]))
    assert nodes.leader(KEY) == preferred
