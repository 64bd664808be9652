"""What the commands of a demo refuse; what they do is tested with real nodes."""

import asyncio
from pathlib import Path

import pytest

from dynakv.cli.admin.ring.show import Balance, Group, Node, Ring
from dynakv.cli.demo import cluster, control
from dynakv.cli.demo.cluster import Child, Growth, State
from dynakv.cli.demo.control import Control, Reply, replicas_of
from dynakv.cli.demo.network import Links


def run(line: str, *, with_links: bool = False, state: State = State.KILLED) -> Reply:
    """Return the answer of a demo of two nodes, none of which has a process."""
    plan = cluster.plan(2, 41_000, None)
    children: list[Child] = []
    Growth(plan, Path("/nowhere"), None, children, lambda _: None)
    for child in children:
        child.state = state
    links = Links({node.node_id: node.peer for node in plan.nodes}) if with_links else None
    return asyncio.run(Control(children, links).run(line))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("kill 1", "n1 is killed, not running or paused"),
        ("pause 1,2", "n1 is killed, not running\nn2 is killed, not running"),
        ("resume 1", "n1 is killed, not paused"),
        ("get k via 1", "n1 is killed, not running"),
        ("get k", "no running node can be reached ('status' shows them)"),
        ("put k v", "no running node can be reached ('status' shows them)"),
        ("ring", "no running node can be reached ('status' shows them)"),
        ("leaders", "no running node can be reached ('status' shows them)"),
    ],
)
def test_a_node_that_does_not_run_is_named(line: str, text: str) -> None:
    assert run(line).text == text


@pytest.mark.parametrize("line", ["partition 1|2", "slow 1 5", "heal"])
def test_without_links_nothing_can_be_cut(line: str) -> None:
    reply = run(line)
    assert not reply.ok
    assert reply.text.startswith("this demo has no links to cut or slow")
    assert reply.text.endswith("start it with --links")


def test_links_say_what_was_done_to_them() -> None:
    assert run("partition 1", with_links=True).text.startswith("cut: n1 | n2; nothing passes.")
    assert run("partition 1>2", with_links=True).text.startswith("what n1 sends to n2 is lost;")
    assert "50 ms longer, a round trip 100 ms" in run("slow 1 50", with_links=True).text
    assert run("slow 1 0", with_links=True).text == "n1 is no longer slow"


def test_a_blank_line_says_nothing_and_quit_leaves() -> None:
    assert run("  ") == Reply("")
    assert run("quit") == Reply("", leaves=True)


def test_what_nobody_expected_is_one_line_and_no_exception() -> None:
    reply = run("kill 1", state=State.RUNNING)  # it runs without a process: that cannot be
    assert not reply.ok
    assert reply.text.startswith("internal error: AssertionError")
    assert "\n" not in reply.text


def test_status_needs_no_node_that_runs() -> None:
    text = run("status").text
    assert text.startswith("UNAVAILABLE: n1 killed; n2 killed; no key has a quorum")


def view(*up: str, replicas: list[list[str]] | None = None) -> Ring:
    """Return the ring of n1, n2, n3 as a node sees it that takes `up` for alive."""
    nodes = [
        Node("UN" if n in up else "DN", n, "alive", "", "", "", 1, 128, 2, 2.0, 0.33)
        for n in ("n1", "n2", "n3")
    ]
    placed = replicas or [["n1", "n2", "n3"], ["n2", "n3", "n1"]]
    groups = [Group(i, "", r) for i, r in enumerate(placed)]
    return Ring(
        "n1", "", 1, "", "default", 3, 2, 2, len(groups), nodes, Balance(2, 2, 2, 2, 1), groups
    )


def children(*states: State) -> list[Child]:
    plan = cluster.plan(3, 41_000, None)
    made = [Child(node, plan, Path("/nowhere"), None, lambda _: None) for node in plan.nodes]
    for child, state in zip(made, states, strict=True):
        child.state = state
    return made


def links(*cuts: tuple[str, str]) -> Links:
    made = Links(dict.fromkeys(("n1", "n2", "n3"), "127.0.0.1:1"))
    for sender, receiver in cuts:
        made.cut([sender], [receiver])
    return made


def test_a_share_counts_the_groups_with_enough_replicas() -> None:
    placed = [["n1", "n2", "n3"], ["n1", "n2", "n3"], ["n3", "n4", "n5"], ["n1", "n4", "n5"]]
    seen = view(replicas=placed)
    assert control.quorum_share(seen, frozenset({"n1", "n2"})) == 0.5
    assert control.quorum_share(seen, frozenset({"n1", "n4", "n3"})) == 1.0
    assert control.quorum_share(seen, frozenset({"n1"})) == 0.0


def test_a_group_on_the_move_needs_a_majority_of_all_its_replicas() -> None:
    seen = view(replicas=[["n1", "n2", "n3", "n4"], ["n1", "n2", "n3"]])
    assert control.quorum_share(seen, frozenset({"n1", "n2"})) == 0.5


def test_a_cut_of_either_way_makes_a_node_unreachable() -> None:
    cut = links(("n1", "n2"))
    nodes = ["n1", "n2", "n3"]
    assert control.reachable("n1", nodes, cut) == {"n1", "n3"}
    assert control.reachable("n2", nodes, cut) == {"n2", "n3"}
    assert control.reachable("n3", nodes, cut) == {"n1", "n2", "n3"}
    assert control.reachable("n1", nodes, None) == {"n1", "n2", "n3"}


def test_a_minority_serves_no_key_and_the_majority_all() -> None:
    cut = links(("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1"))
    views = {n: view("n1", "n2", "n3") for n in ("n1", "n2", "n3")}
    shares = control.quorum_shares(views, cut)
    assert shares == {"n1": 0.0, "n2": 1.0, "n3": 1.0}
    text = control.verdict({}, shares, list(cut.cuts()))
    assert text == "DEGRADED: cut n1 | n2, n1 | n3; every key has a quorum through n2, n3"


def test_a_node_that_does_not_answer_counts_for_nobody() -> None:
    views = {"n1": view("n1", "n2"), "n2": None, "n3": None}
    assert control.quorum_shares(views, None) == {"n1": 0.0}


def test_the_verdict_stands_first() -> None:
    assert control.verdict({}, {"n1": 1.0, "n2": 1.0}, []) == "OK: all 2 nodes serve"
    assert control.verdict({"n2": "killed"}, {"n1": 1.0}, []) == (
        "DEGRADED: n2 killed; every key has a quorum through n1"
    )
    assert control.verdict({"n2": "paused"}, {"n1": 0.25}, []) == (
        "UNAVAILABLE in part: n2 paused; at best 25 % of the keys have a quorum"
    )
    assert control.verdict({"n2": "killed"}, {"n1": 0.0}, ["n1 > n3"]) == (
        "UNAVAILABLE: n2 killed; cut n1 > n3; no key has a quorum"
    )
    assert control.verdict({"n1": "killed"}, {}, []).startswith("UNAVAILABLE: n1 killed;")


def test_every_node_has_a_line_whatever_its_state() -> None:
    nodes = children(State.KILLED, State.DIED, State.KILLED)
    views: dict[str, Ring | None] = {"n3": view("n2", "n3")}
    slow = links()
    slow.slow("n2", 50)
    lines = control.as_text(nodes, views, slow).splitlines()
    assert lines[0].startswith("UNAVAILABLE: n1 killed; n2 died;")
    assert [line.split() for line in lines[2:4]] == [
        ["n1", "killed", "127.0.0.1:41001", "-", "-"],
        ["n2", "died", "127.0.0.1:41002", "-", "-"],
    ]
    assert lines[4].split()[:5] == ["n3", "killed", "127.0.0.1:41003", "n2", "n3"]
    assert lines[5] == "  slow: n2 +50 ms"
    silent = control.as_text(nodes, {"n3": None}, None)
    assert "does not answer" in silent
    assert "n3 silent" in silent


def test_the_replicas_of_a_key_are_those_of_its_group() -> None:
    placed = [["n1"], ["n2"]]
    assert replicas_of(view(replicas=placed), b"demo:hello") in placed
