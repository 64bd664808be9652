"""Tests for the computation of lost quorums, and for `dynakv-admin what-if`.

The computation is checked against the quorums that a real coordinator waits for in each group.
"""

import asyncio
import itertools
import json
from collections.abc import Iterator

import pytest

from dynakv.api.grpc.ring_state import RingState
from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.status.outage import parse_members
from dynakv.cli.common import terminal
from dynakv.core.topology import transition
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    Keyspace,
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    Replace,
    first_layout,
)
from dynakv.core.topology.planner import RingPlan, plan_ring_change
from dynakv.errors import UsageError
from dynakv.node.coordinator.consistency import Consistency
from dynakv.node.state.placement import Placement
from dynakv.reports.outage import OutageImpact, compute_impacts, describe_impacts, format_percent
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import cluster, state
from tests.support.rpc import FakeNodeHandle

KEYS = [b"%d" % i for i in range(2_000)]  # Enough keys to cover every shard group.


def member(name: str) -> Member:
    return Member(NodeId(name), f"{name}:1")


def stable_layout(nodes: str, replicas: int) -> Layout:
    settings = KeyspaceSettings("default", replicas=replicas, groups=64)
    return first_layout([member(name) for name in nodes], [settings])


def layout_during_replace() -> Layout:
    """Return a layout in which d is replacing the dead node c.

    Some shard groups have already added d, and none has dropped c yet.
    """
    before = stable_layout("abc", 3)
    planned = plan_ring_change(before, [Replace(NodeId("c"), member("d"))])
    assert isinstance(planned, RingPlan)
    alive = frozenset(map(NodeId, "abd"))
    result = transition.advance_change(
        transition.begin_change(before, planned.after),
        transition.ClusterObservation(alive, alive, {}, {}),
    )
    assert result is not None
    return result


def ring_state_of(layout: Layout) -> ring_pb2.GetRingStateResponse:
    handle = FakeNodeHandle()
    handle.the_layout = layout
    return asyncio.run(RingState(handle).get(ring_pb2.GetRingStateRequest(), None))


def coordinator_quorums(keyspace: Keyspace) -> dict[int, tuple[int, int]]:
    """Return, by shard group, how many replicas a quorum read and a quorum write wait for."""
    placement, quorum = Placement(keyspace, NodeId("a")), Consistency(ConsistencyLevel.QUORUM)
    return {
        group: (max(quorum.read_quorums(part)), quorum.write_quorum(part))
        for part, entries in placement.split_by_quorums(KEYS)
        for group in placement.groups_of([KEYS[i] for i in entries])
    }


@pytest.mark.parametrize(
    "layout",
    [layout_during_replace(), *(stable_layout("abcde", replicas) for replicas in range(1, 6))],
    ids=["moving", "N=1", "N=2", "N=3", "N=4", "N=5"],
)
def test_lost_quorums_match_the_quorums_of_the_coordinator(layout: Layout) -> None:
    (keyspace,) = layout.keyspaces
    needed = coordinator_quorums(keyspace)
    ring = ring_state_of(layout)
    names = [m.node_id for m in layout.members]
    for size in range(len(names) + 1):
        for down in itertools.combinations(names, size):
            up = [len(set(replicas) - set(down)) for replicas in keyspace.placement]
            (impact,) = compute_impacts(ring, frozenset(down))
            assert impact.no_read_quorum == sum(
                up[group] < read for group, (read, _) in needed.items()
            )
            assert impact.no_write_quorum == sum(
                up[group] < write for group, (_, write) in needed.items()
            )


def test_groups_in_transition_lose_their_quorum_without_the_new_replica() -> None:
    (impact,) = compute_impacts(ring_state_of(layout_during_replace()), {"c", "d"})
    assert (impact.no_read_quorum, impact.no_write_quorum) == (32, 32)


def test_half_of_the_replicas_is_not_a_read_quorum() -> None:
    (impact,) = compute_impacts(
        ring_state_of(stable_layout("ab", 2)), frozenset(), recovering={"b"}
    )
    assert (impact.no_read_quorum, impact.no_write_quorum) == (64, 0)


def test_quorums_survive_one_of_three_nodes_down_but_not_two() -> None:
    default = compute_impacts(state(3), {"n2"})[0]
    assert (
        default.under_replicated,
        default.no_read_quorum,
        default.no_write_quorum,
        default.no_replica,
    ) == (256, 0, 0, 0)
    default = compute_impacts(state(3), {"n1", "n2"})[0]
    assert (default.no_read_quorum, default.no_write_quorum, default.no_replica) == (256, 256, 0)
    assert compute_impacts(state(3), {"n1", "n2", "n3"})[0].no_replica == 256


def test_a_full_disk_affects_only_the_write_quorum() -> None:
    default = compute_impacts(state(3), {"n1"}, {"n2"})[0]
    assert (default.no_read_quorum, default.no_write_quorum) == (0, 256)


def test_recovering_replicas_affect_only_leaderless_read_quorums() -> None:
    result = state(3)
    default = compute_impacts(result, frozenset(), recovering={"n1", "n2"})[0]
    assert (default.no_read_quorum, default.no_write_quorum) == (256, 0)
    result.keyspaces[0].mode = ring_pb2.MODE_RAFT
    assert not compute_impacts(result, frozenset(), recovering={"n1", "n2"})[0].loses_a_quorum


@pytest.mark.parametrize(
    ("part", "total", "text"),
    [
        (0, 256, "0 %"),
        (1, 256, "under 1 %"),
        (31, 256, "12 %"),
        (255, 256, "over 99 %"),
        (256, 256, "100 %"),
    ],
)
def test_a_percentage_is_never_rounded_to_0_or_100(part: int, total: int, text: str) -> None:
    assert format_percent(part, total) == text


def make_impact(name: str = "default", **counts: int) -> OutageImpact:
    fields = (
        dict.fromkeys(("under_replicated", "no_read_quorum", "no_write_quorum", "no_replica"), 0)
        | counts
    )
    return OutageImpact(name, 3, 2, 2, 100, **fields)


@pytest.mark.parametrize(
    ("result", "text"),
    [
        ([make_impact()], "all replicas of every key are up"),
        ([make_impact(under_replicated=100)], "every key still has a quorum"),
        (
            [make_impact(under_replicated=12, no_write_quorum=12)],
            "12 % of keys have no write quorum",
        ),
        ([make_impact(under_replicated=12, no_read_quorum=12)], "12 % of keys have no read quorum"),
        (
            [make_impact(no_read_quorum=7, no_write_quorum=7)],
            "7 % of keys have no write quorum and no read quorum",
        ),
        (
            [make_impact(no_read_quorum=5, no_write_quorum=7)],
            "7 % of keys have no write quorum, 5 % no read quorum",
        ),
        (
            [make_impact(no_write_quorum=3), make_impact("b", no_write_quorum=9)],
            "9 % of keys in keyspace b have no write quorum, and 1 more keyspace lacks quorums",
        ),
        (
            [
                make_impact("b", no_read_quorum=100),
                make_impact(no_read_quorum=100),
                make_impact("c", no_read_quorum=9),
                make_impact("d", under_replicated=9),
            ],
            "100 % of keys in keyspace b have no read quorum, and 2 more keyspaces lack quorums",
        ),
        ([make_impact(), make_impact("b", under_replicated=1)], "every key still has a quorum"),
    ],
)
def test_the_summary_names_the_worst_keyspace_and_counts_the_others(
    result: list[OutageImpact], text: str
) -> None:
    assert describe_impacts(result) == text


def test_down_nodes_are_deduplicated_and_must_be_members() -> None:
    result = state(3)
    assert parse_members(" n2,n1,,n2 ", result) == ["n2", "n1"]
    with pytest.raises(
        UsageError, match=r"--down: 'n9' is not a member; the members are n1, n2, n3"
    ):
        parse_members("n1,n9", result)
    with pytest.raises(UsageError, match=r"--down: ',' names no node"):
        parse_members(",", result)


def test_a_loss_of_either_quorum_counts() -> None:
    assert not compute_impacts(state(3), {"n1"})[0].loses_a_quorum
    assert make_impact(no_read_quorum=1).loses_a_quorum
    assert make_impact(no_write_quorum=1).loses_a_quorum


@pytest.fixture
def endpoint() -> Iterator[str]:
    with cluster() as nodes:
        yield nodes[0].address


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["what-if", *args])


def test_what_if_exits_with_0_if_all_quorums_remain(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "--down", "n2") == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "with n2 down, every key still has a quorum"
    assert lines[2].split("  ")[0] == "KEYSPACE"
    assert lines[3].split() == ["default", "3", "2", "2", "100", "%", "0", "%", "0", "%", "0", "%"]


def test_what_if_exits_with_3_if_a_quorum_is_lost(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "--down", "n2,n3", "-o", "json") == 3
    result = json.loads(capsys.readouterr().out)
    assert result["down"] == ["n2", "n3"]
    keyspace = result["keyspaces"][0]
    assert (keyspace["groups"], keyspace["no_read_quorum"], keyspace["no_write_quorum"]) == (
        256,
        256,
        256,
    )


def test_what_if_rejects_unknown_nodes_and_invalid_option_combinations(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "--down", "n9") == 64
    line = "dynakv-admin: --down: 'n9' is not a member; the members are n1, n2, n3\n"
    assert capsys.readouterr().err == line
    for args in ([], ["--down", "n1", "--join", "n4"]):
        assert run("-e", endpoint, *args) == 64
        assert "give either --down or a ring change" in capsys.readouterr().err


def test_what_if_shows_the_plan_for_a_ring_change(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "--join", "n4", "-o", "json") == 0
    result = json.loads(capsys.readouterr().out)
    assert result["keyspaces"][0]["copies"] == result["nodes"][3]["groups_after"] == 192
    assert run("-e", endpoint, "--leave", "n3", "--set-weight", "n1=2") == 0
    assert capsys.readouterr().out.startswith("this change copies 0 of 512 shard group replicas")
    assert run("-e", endpoint, "--leave", "n9") == 64
    assert "'n9' is not a member; the members are n1, n2, n3" in capsys.readouterr().err
