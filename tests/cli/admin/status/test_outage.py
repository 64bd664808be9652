"""What is lost without some nodes: against what a coordinator waits for, group by group.

What would be lost without some nodes, from the command line.
"""

import asyncio
import itertools
import json
from collections.abc import Iterator

import pytest

from dynakv.api.grpc.ring_state import RingState
from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.status import outage
from dynakv.cli.admin.status.outage import (
    OutageImpact,
    compute_impacts,
    describe_impacts,
    format_percent,
    parse_down_nodes,
)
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
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import cluster, state
from tests.support.rpc import FakeNodeHandle

KEYS = [b"%d" % i for i in range(2_000)]  # some of every group


def member(name: str) -> Member:
    return Member(NodeId(name), f"{name}:1")


def at_rest(nodes: str, replicas: int) -> Layout:
    settings = KeyspaceSettings("default", replicas=replicas, groups=64)
    return first_layout([member(name) for name in nodes], [settings])


def replacing_the_dead() -> Layout:
    """Return a, b and the dead c while some groups have taken d in, and none let c go."""
    before = at_rest("abc", 3)
    planned = plan_ring_change(before, [Replace(NodeId("c"), member("d"))])
    assert isinstance(planned, RingPlan)
    alive = frozenset(map(NodeId, "abd"))
    found = transition.advance_change(
        transition.begin_change(before, planned.after),
        transition.ClusterObservation(alive, alive, {}, {}),
    )
    assert found is not None
    return found


def seen_by_clients(layout: Layout) -> ring_pb2.GetRingStateResponse:
    inbox = FakeNodeHandle()
    inbox.the_layout = layout
    return asyncio.run(RingState(inbox).get(ring_pb2.GetRingStateRequest(), None))


def waited_for(keyspace: Keyspace) -> dict[int, tuple[int, int]]:
    """Return for each group how many replicas a quorum read and a quorum write wait for."""
    placement, quorum = Placement(keyspace, NodeId("a")), Consistency(ConsistencyLevel.QUORUM)
    return {
        group: (max(quorum.read_quorums(part)), quorum.write_quorum(part))
        for part, entries in placement.split_by_quorums(KEYS)
        for group in placement.groups_of([KEYS[i] for i in entries])
    }


@pytest.mark.parametrize(
    "layout",
    [replacing_the_dead(), *(at_rest("abcde", replicas) for replicas in range(1, 6))],
    ids=["moving", "N=1", "N=2", "N=3", "N=4", "N=5"],
)
def test_a_group_lacks_a_quorum_where_a_coordinator_would_wait_in_vain(layout: Layout) -> None:
    (keyspace,) = layout.keyspaces
    needed = waited_for(keyspace)
    shown = seen_by_clients(layout)
    names = [m.node_id for m in layout.members]
    for size in range(len(names) + 1):
        for away in itertools.combinations(names, size):
            up = [len(set(replicas) - set(away)) for replicas in keyspace.placement]
            (loss,) = compute_impacts(shown, frozenset(away))
            assert loss.no_read_quorum == sum(
                up[group] < read for group, (read, _) in needed.items()
            )
            assert loss.no_write_quorum == sum(
                up[group] < write for group, (_, write) in needed.items()
            )


def test_groups_on_the_move_lose_their_quorum_with_the_newcomer() -> None:
    (loss,) = compute_impacts(seen_by_clients(replacing_the_dead()), {"c", "d"})
    assert (loss.no_read_quorum, loss.no_write_quorum) == (32, 32)


def test_half_of_the_replicas_is_no_quorum() -> None:
    (loss,) = compute_impacts(seen_by_clients(at_rest("ab", 2)), frozenset(), recovering={"b"})
    assert (loss.no_read_quorum, loss.no_write_quorum) == (64, 0)


def test_one_node_of_three_costs_no_quorum_and_two_cost_all() -> None:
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


def test_a_full_disk_costs_the_write_quorum_alone() -> None:
    default = compute_impacts(state(3), {"n1"}, {"n2"})[0]
    assert (default.no_read_quorum, default.no_write_quorum) == (0, 256)


def test_recovering_replicas_cost_the_read_quorum_of_leaderless_keyspaces_alone() -> None:
    found = state(3)
    default = compute_impacts(found, frozenset(), recovering={"n1", "n2"})[0]
    assert (default.no_read_quorum, default.no_write_quorum) == (256, 0)
    found.keyspaces[0].mode = ring_pb2.MODE_RAFT
    assert not compute_impacts(found, frozenset(), recovering={"n1", "n2"})[0].loses_a_quorum


@pytest.mark.parametrize(
    ("part", "whole", "text"),
    [
        (0, 256, "0 %"),
        (1, 256, "under 1 %"),
        (31, 256, "12 %"),
        (255, 256, "over 99 %"),
        (256, 256, "100 %"),
    ],
)
def test_a_share_is_never_rounded_to_nothing_or_to_all(part: int, whole: int, text: str) -> None:
    assert format_percent(part, whole) == text


def loss(name: str = "default", **counts: int) -> OutageImpact:
    fields = (
        dict.fromkeys(("under_replicated", "no_read_quorum", "no_write_quorum", "no_replica"), 0)
        | counts
    )
    return OutageImpact(name, 3, 2, 2, 100, **fields)


@pytest.mark.parametrize(
    ("found", "text"),
    [
        ([loss()], "all replicas of every key are up"),
        ([loss(under_replicated=100)], "every key still has a quorum"),
        ([loss(under_replicated=12, no_write_quorum=12)], "12 % of keys have no write quorum"),
        ([loss(under_replicated=12, no_read_quorum=12)], "12 % of keys have no read quorum"),
        (
            [loss(no_read_quorum=7, no_write_quorum=7)],
            "7 % of keys have no write quorum and no read quorum",
        ),
        (
            [loss(no_read_quorum=5, no_write_quorum=7)],
            "7 % of keys have no write quorum, 5 % no read quorum",
        ),
        (
            [loss(no_write_quorum=3), loss("b", no_write_quorum=9)],
            "9 % of keys in keyspace b have no write quorum, and 1 more keyspace lacks quorums",
        ),
        (
            [
                loss("b", no_read_quorum=100),
                loss(no_read_quorum=100),
                loss("c", no_read_quorum=9),
                loss("d", under_replicated=9),
            ],
            "100 % of keys in keyspace b have no read quorum, and 2 more keyspaces lack quorums",
        ),
        ([loss(), loss("b", under_replicated=1)], "every key still has a quorum"),
    ],
)
def test_the_sentence_names_the_worst_and_counts_the_others(
    found: list[OutageImpact], text: str
) -> None:
    assert describe_impacts(found) == text


def test_nodes_are_named_once_and_must_be_members() -> None:
    found = state(3)
    assert parse_down_nodes(" n2,n1,,n2 ", found) == ["n2", "n1"]
    with pytest.raises(
        UsageError, match=r"--down: 'n9' is not a member; the members are n1, n2, n3"
    ):
        parse_down_nodes("n1,n9", found)
    with pytest.raises(UsageError, match=r"--down: ',' names no node"):
        parse_down_nodes(",", found)


def test_a_loss_of_either_quorum_counts() -> None:
    assert not outage.compute_impacts(state(3), {"n1"})[0].loses_a_quorum
    assert loss(no_read_quorum=1).loses_a_quorum
    assert loss(no_write_quorum=1).loses_a_quorum


@pytest.fixture
def endpoint() -> Iterator[str]:
    with cluster() as nodes:
        yield nodes[0].address


def run(*words: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["what-if", *words])


def test_one_node_of_three_may_go(endpoint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("-e", endpoint, "--down", "n2") == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "with n2 down, every key still has a quorum"
    assert lines[2].split("  ")[0] == "KEYSPACE"
    assert lines[3].split() == ["default", "3", "2", "2", "100", "%", "0", "%", "0", "%", "0", "%"]


def test_two_of_three_may_not(endpoint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("-e", endpoint, "--down", "n2,n3", "-o", "json") == 3
    found = json.loads(capsys.readouterr().out)
    assert found["down"] == ["n2", "n3"]
    keyspace = found["keyspaces"][0]
    assert (keyspace["groups"], keyspace["no_read_quorum"], keyspace["no_write_quorum"]) == (
        256,
        256,
        256,
    )


def test_a_stranger_is_a_usage_error(endpoint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("-e", endpoint, "--down", "n9") == 64
    line = "dynakv-admin: --down: 'n9' is not a member; the members are n1, n2, n3\n"
    assert capsys.readouterr().err == line
    for words in ([], ["--down", "n1", "--join", "n4"]):
        assert run("-e", endpoint, *words) == 64
        assert "give either --down or a ring change" in capsys.readouterr().err


def test_a_change_is_computed_and_nothing_is_lost(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "--join", "n4", "-o", "json") == 0
    found = json.loads(capsys.readouterr().out)
    assert found["keyspaces"][0]["copies"] == found["nodes"][3]["groups_after"] == 192
    assert run("-e", endpoint, "--leave", "n3", "--set-weight", "n1=2") == 0
    assert capsys.readouterr().out.startswith("this change copies 0 of 512 shard group replicas")
    assert run("-e", endpoint, "--leave", "n9") == 64
    assert "'n9' is not a member; the members are n1, n2, n3" in capsys.readouterr().err
