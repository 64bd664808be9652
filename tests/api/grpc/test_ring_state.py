"""GetRingState reports the layout and the node's view of the members."""

import asyncio
from typing import Any

from msgspec.structs import replace

from dynakv.api.grpc.ring_state import RingState
from dynakv.codec.layout import LEVEL_TO_PROTO
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    KeyspaceSettings,
    Member,
    Mode,
    NodeId,
    RingChange,
    first_layout,
)
from dynakv.v1 import ring_pb2 as pb


def get_ring_state(node: Any) -> pb.GetRingStateResponse:
    return asyncio.run(RingState(node).get(pb.GetRingStateRequest(), None))


def test_members_have_their_layout_fields_and_their_reachability(node: Any) -> None:
    ring = get_ring_state(node)
    assert ring.answered_by == "n1"
    assert ring.epoch == 1
    assert ring.cluster_id == node.the_layout.cluster_id
    assert ring.digest == node.the_layout.digest()
    assert [(m.node_id, m.address, m.zone, m.weight, m.state) for m in ring.members] == [
        ("n1", "127.0.0.1:1", "z1", 1, pb.MEMBER_STATE_UP),
        ("n2", "127.0.0.1:2", "z2", 1, pb.MEMBER_STATE_DOWN),
        ("n3", "127.0.0.1:3", "z3", 1, pb.MEMBER_STATE_UNSPECIFIED),
    ]


def test_members_have_their_gossiped_statistics_if_any_are_known(node: Any) -> None:
    report = StatsReport("n2", 9, 1_500, NodeStats(1, 2, 3, 4, 5))
    views = {"n1": MemberView(True, "", 0), "n2": MemberView(False, "", None, report=report)}
    node.member_views = lambda: views
    n1, n2, _ = get_ring_state(node).members
    assert not n1.HasField("stats")
    assert n2.stats == pb.MemberStats(
        age_ms=1_500,
        epoch=1,
        requests_per_s=2,
        disk_used_bytes=3,
        disk_free_bytes=4,
        disk_total_bytes=5,
    )


def test_replicas_are_indices_into_the_members(node: Any) -> None:
    ring = get_ring_state(node)
    ((encoded,), (keyspace,)) = (ring.keyspaces, node.the_layout.keyspaces)
    assert (
        encoded.name,
        encoded.n,
        encoded.read_quorum,
        encoded.write_quorum,
        encoded.replicas_wanted,
    ) == (*("default", 3, 2, 2, 3),)
    assert (encoded.mode, encoded.default_level) == (pb.MODE_LEADERLESS, pb.LEVEL_QUORUM)
    names = [member.node_id for member in ring.members]
    assert (
        tuple(tuple(names[i] for i in group.replicas) for group in encoded.groups)
        == keyspace.placement
    )


def test_a_new_layout_replaces_the_cached_one(node: Any) -> None:
    state = RingState(node)
    request = pb.GetRingStateRequest()
    asyncio.run(state.get(request, None))
    members = [Member(NodeId("n9"), "127.0.0.1:9")]
    node.the_layout = first_layout(members, [KeyspaceSettings("default", groups=4)])
    node.up = {}
    ring = asyncio.run(state.get(request, None))
    assert [member.node_id for member in ring.members] == ["n9"]


def test_the_elapsed_time_of_a_change_is_zero_if_its_start_is_unknown(node: Any) -> None:
    layout = node.the_layout
    for started_ms, elapsed_ms in ((0, 0), (40_000, 2_000)):
        change = RingChange(1, layout.members, layout.members, (), started_ms=started_ms)
        node.the_layout = replace(layout, change=change)
        state = RingState(node, wall_ms=lambda: 42_000)
        ring = asyncio.run(state.get(pb.GetRingStateRequest(), None))
        assert ring.change.elapsed_ms == elapsed_ms


def test_proto_enums_have_the_names_of_the_python_enums() -> None:
    assert pb.ConsistencyLevel.keys()[1:] == [f"LEVEL_{level.name}" for level in ConsistencyLevel]
    assert pb.Mode.keys()[1:] == [f"MODE_{mode.name}" for mode in Mode]
    assert set(LEVEL_TO_PROTO) == set(ConsistencyLevel)
