"""Tests for the ring report and its table and JSON formats."""

import json
from collections.abc import Sequence

import pytest

from dynakv.cli.admin.ring.report import format_json, format_table
from dynakv.core.topology.layout import KeyspaceSettings, Layout, Member, NodeId, first_layout
from dynakv.errors import UsageError
from dynakv.reports.ring import build_report
from dynakv.v1 import ring_pb2


def member(i: int, zone: str = "", weight: int = 1) -> Member:
    return Member(NodeId(f"n{i}"), f"127.0.0.1:{50150 + i}", zone, weight=weight)


def state_of(
    members: Sequence[Member], down: Sequence[str] = (), unknown: Sequence[str] = ()
) -> ring_pb2.GetRingStateResponse:
    layout: Layout = first_layout(members, [KeyspaceSettings("small", replicas=2, groups=8)])
    names: list[str] = [m.node_id for m in layout.members]
    states = dict.fromkeys(names, ring_pb2.MEMBER_STATE_UP)
    states |= dict.fromkeys(down, ring_pb2.MEMBER_STATE_DOWN)
    states |= dict.fromkeys(unknown, ring_pb2.MEMBER_STATE_UNSPECIFIED)
    return ring_pb2.GetRingStateResponse(
        answered_by="n1",
        cluster_id=layout.cluster_id,
        epoch=1,
        digest=layout.digest(),
        members=[
            ring_pb2.Member(
                node_id=m.node_id,
                address=m.address,
                zone=m.zone,
                weight=m.weight,
                state=states[m.node_id],
                gossip=ring_pb2.GOSSIP_STATE_ALIVE,
            )
            for m in layout.members
        ],
        keyspaces=[
            ring_pb2.Keyspace(
                mode=ring_pb2.MODE_LEADERLESS,
                name=k.settings.name,
                n=k.n,
                read_quorum=k.read_quorum,
                write_quorum=k.write_quorum,
                groups=[
                    ring_pb2.ShardGroup(replicas=[names.index(r) for r in replicas])
                    for replicas in k.placement
                ],
            )
            for k in layout.keyspaces
        ],
    )


FIVE = [member(i) for i in range(1, 6)]


def test_shares_add_up_to_one_and_group_counts_to_all_replicas() -> None:
    report = build_report(state_of(FIVE), "default")
    assert sum(n.groups for n in report.nodes) == 256 * 3
    assert sum(n.share for n in report.nodes) == pytest.approx(1, abs=1e-5)
    assert sum(n.ownership for n in report.nodes) == pytest.approx(3, abs=1e-5)
    assert [n.ideal_groups for n in report.nodes] == [153.6] * 5


def test_balance_compares_each_node_with_its_own_ideal() -> None:
    members = [member(1, "a"), member(2, "b"), member(3, "c"), member(4, "c")]
    report = build_report(state_of(members), "default")
    assert report.balance.min < 150
    assert (report.balance.max, report.balance.ideal_max) == (256, 256)
    assert report.balance.ideal_min == 128
    assert 1 <= report.balance.worst_ratio <= 1.11


def test_a_node_with_weight_0_is_listed_but_excluded_from_the_balance() -> None:
    report = build_report(state_of([*FIVE, member(6, weight=0)]), "default")
    last = report.nodes[-1]
    assert (last.node, last.vnodes, last.groups, last.share) == ("n6", 0, 0, 0)
    assert report.balance.min > 0


def test_vnodes_follow_the_weight_and_are_listed_in_ring_order() -> None:
    report = build_report(state_of([member(1), member(2, weight=2)]), "default", vnodes=True)
    assert [n.vnodes for n in report.nodes] == [128, 256]
    assert report.vnodes is not None
    tokens = [v.token for v in report.vnodes]
    assert tokens == sorted(tokens)
    assert len(tokens) == 384


def test_groups_are_listed_with_their_first_token() -> None:
    report = build_report(state_of(FIVE), "small", groups=True)
    assert report.groups is not None
    assert [g.start for g in report.groups] == [f"{i << 61:016x}" for i in range(8)]
    assert all(len(set(g.replicas)) == 2 for g in report.groups)


def test_a_node_is_up_down_or_unknown() -> None:
    report = build_report(state_of(FIVE, down=["n2"], unknown=["n3"]), "default")
    assert [n.state for n in report.nodes] == ["up", "down", "unknown", "up", "up"]


def test_gossip_states_are_named_and_an_unspecified_one_is_a_question_mark() -> None:
    state = state_of(FIVE)
    for ring_member, gossip_state in zip(state.members, ring_pb2.GossipState.values(), strict=True):
        ring_member.gossip = gossip_state  # type: ignore[assignment]
    report = build_report(state, "default")
    assert [n.gossip for n in report.nodes] == ["?", "alive", "suspect", "dead", "left"]


def test_a_keyspace_that_does_not_exist_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="keyspace 'x' does not exist; there are: default, small"):
        build_report(state_of(FIVE), "x")


def test_the_table_of_three_nodes() -> None:
    state = state_of(FIVE[:3], down=["n3"])
    state.members[2].gossip = ring_pb2.GOSSIP_STATE_DEAD
    stats = state.members[2].stats
    stats.age_ms, stats.epoch, stats.requests_per_s = 42_000, 7, 1_200
    stats.disk_used_bytes, stats.disk_free_bytes = 3 << 20, 1 << 30
    report = build_report(state, "small")
    lines = format_table(report, color=False).splitlines()
    assert lines[0] == "keyspace small: leaderless, 8 shard groups, N=2, R=1, W=2"
    assert lines[1] == f"layout epoch 1, digest {report.digest}, reported by n1"
    assert lines[3] == (
        "STATE  NODE  GOSSIP  ZONE  PEER ADDRESS     EPOCH  REQ/S     DATA     FREE  AGE"
        "  VNODES  GROUPS  IDEAL    OWNS"
    )
    assert lines[4].startswith(
        "UP     n1    alive   -     127.0.0.1:50151      ?      ?        ?        ?    ?     128  "
    )
    assert lines[6].startswith(
        "DOWN   n3    dead    -     127.0.0.1:50153      7  1,200  3.0 MiB  1.0 GiB  42s     128  "
    )
    assert lines[8].startswith("balance: min ")
    assert all(line == line.rstrip() for line in lines)


def test_each_of_three_nodes_owns_all_keys() -> None:
    table = format_table(build_report(state_of(FIVE[:3]), "default"), color=False)
    assert table.count("  100.0 %  " + "#" * 20) == 3


def test_color_marks_only_the_state() -> None:
    report = build_report(state_of(FIVE[:2], down=["n2"]), "default")
    plain = format_table(report, color=False)
    colored = format_table(report, color=True)
    assert "\x1b" not in plain
    assert "\x1b[32mUP\x1b[0m" in colored
    assert "\x1b[31mDOWN\x1b[0m" in colored


def test_json_includes_groups_and_vnodes_only_on_request() -> None:
    state = state_of(FIVE)
    content = json.loads(format_json(build_report(state, "small")))
    assert content["epoch"] == 1
    assert content["digest"] == f"{state.digest:016x}"
    assert [n["node"] for n in content["nodes"]] == ["n1", "n2", "n3", "n4", "n5"]
    assert content["balance"]["ideal_max"] == pytest.approx(3.2)
    assert "groups" not in content
    content = json.loads(format_json(build_report(state, "small", groups=True, vnodes=True)))
    assert len(content["groups"]) == 8
    assert len(content["vnodes"]) == 640
