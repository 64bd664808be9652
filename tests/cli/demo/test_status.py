"""Tests for the quorum calculation and the output of the demo's `status` command."""

from pathlib import Path
from unittest.mock import AsyncMock

from dynakv.cli.demo import cluster, status
from dynakv.cli.demo.process import ProcessState, SupervisedNode
from dynakv.cli.demo.status import replicas_of
from dynakv.reports.ring import Balance, Group, RingNode, RingReport
from dynakv.testing import Cluster
from dynakv.testing.network import ProxyNetwork


def view(*up: str, replicas: list[list[str]] | None = None) -> RingReport:
    """Return a view of the ring of n1, n2 and n3 in which the nodes `up` are up."""
    nodes = [
        RingNode("up" if n in up else "down", n, "alive", "", "", "", 1, 128, 2, 2.0, 0.33, 0.0)
        for n in ("n1", "n2", "n3")
    ]
    placed = replicas or [["n1", "n2", "n3"], ["n2", "n3", "n1"]]
    groups = [Group(i, "", r) for i, r in enumerate(placed)]
    return RingReport(
        "n1", "", 1, "", "default", 3, 2, 2, len(groups), nodes, Balance(2, 2, 2, 2, 1), groups
    )


def children(*states: ProcessState) -> list[SupervisedNode]:
    plan = cluster.make_plan(3, 41_000, None)
    nodes = Cluster(plan.nodes, directory=Path("/nowhere"))
    result = [SupervisedNode(node, nodes, AsyncMock()) for node in nodes]
    for child, state in zip(result, states, strict=True):
        child.state = state
    return result


def links(*partitions: tuple[str, str]) -> ProxyNetwork:
    result = ProxyNetwork(dict.fromkeys(("n1", "n2", "n3"), "127.0.0.1:1"))
    for sender, receiver in partitions:
        result.cut([sender], [receiver])
    return result


def test_a_share_counts_the_groups_with_enough_replicas() -> None:
    placed = [["n1", "n2", "n3"], ["n1", "n2", "n3"], ["n3", "n4", "n5"], ["n1", "n4", "n5"]]
    seen = view(replicas=placed)
    assert status.quorum_share(seen, frozenset({"n1", "n2"})) == 0.5
    assert status.quorum_share(seen, frozenset({"n1", "n4", "n3"})) == 1.0
    assert status.quorum_share(seen, frozenset({"n1"})) == 0.0


def test_a_group_in_transition_needs_a_majority_of_all_its_replicas() -> None:
    seen = view(replicas=[["n1", "n2", "n3", "n4"], ["n1", "n2", "n3"]])
    assert status.quorum_share(seen, frozenset({"n1", "n2"})) == 0.5


def test_a_cut_in_either_direction_makes_a_node_unreachable() -> None:
    cut = links(("n1", "n2"))
    nodes = ["n1", "n2", "n3"]
    assert status.reachable_nodes("n1", nodes, cut) == {"n1", "n3"}
    assert status.reachable_nodes("n2", nodes, cut) == {"n2", "n3"}
    assert status.reachable_nodes("n3", nodes, cut) == {"n1", "n2", "n3"}
    assert status.reachable_nodes("n1", nodes, None) == {"n1", "n2", "n3"}


def test_a_minority_serves_no_key_and_the_majority_all() -> None:
    cut = links(("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1"))
    views = {n: view("n1", "n2", "n3") for n in ("n1", "n2", "n3")}
    shares = status.quorum_shares(views, cut)
    assert shares == {"n1": 0.0, "n2": 1.0, "n3": 1.0}
    text = status.summarize_health({}, shares, list(cut.partitions()))
    assert text == "DEGRADED: partitioned n1 | n2, n1 | n3; every key has a quorum via n2, n3"


def test_an_unresponsive_node_counts_towards_no_quorum() -> None:
    views = {"n1": view("n1", "n2"), "n2": None, "n3": None}
    assert status.quorum_shares(views, None) == {"n1": 0.0}


def test_the_summary_starts_with_the_health_level() -> None:
    assert status.summarize_health({}, {"n1": 1.0, "n2": 1.0}, []) == "OK: 2 of 2 nodes are serving"
    assert status.summarize_health({"n2": "killed"}, {"n1": 1.0}, []) == (
        "DEGRADED: n2 killed; every key has a quorum via n1"
    )
    assert status.summarize_health({"n2": "paused"}, {"n1": 0.25}, []) == (
        "PARTLY UNAVAILABLE: n2 paused; at most 25 % of the keys have a quorum"
    )
    assert status.summarize_health({"n2": "killed"}, {"n1": 0.0}, ["n1 > n3"]) == (
        "UNAVAILABLE: n2 killed; partitioned n1 > n3; no key has a quorum"
    )
    assert status.summarize_health({"n1": "killed"}, {}, []).startswith("UNAVAILABLE: n1 killed;")


def test_every_node_has_a_line_whatever_its_state() -> None:
    nodes = children(ProcessState.KILLED, ProcessState.DIED, ProcessState.KILLED)
    views: dict[str, RingReport | None] = {"n3": view("n2", "n3")}
    slow = links()
    slow.slow("n2", 50)
    lines = status.format_status(nodes, views, slow).splitlines()
    assert lines[0].startswith("UNAVAILABLE: n1 killed; n2 died;")
    assert [line.split() for line in lines[2:4]] == [
        ["n1", "killed", "127.0.0.1:41001", "-", "-"],
        ["n2", "died", "127.0.0.1:41002", "-", "-"],
    ]
    assert lines[4].split()[:5] == ["n3", "killed", "127.0.0.1:41003", "n2", "n3"]
    assert lines[5] == "  slow: n2 +50 ms"
    silent = status.format_status(nodes, {"n3": None}, None)
    assert "no response" in silent
    assert "n3 unresponsive" in silent


def test_the_replicas_of_a_key_are_those_of_its_group() -> None:
    placed = [["n1"], ["n2"]]
    assert replicas_of(view(replicas=placed), b"demo:hello") in placed
