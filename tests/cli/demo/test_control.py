"""Tests for the demo commands that need no node processes. `test_end_to_end.py` covers the rest."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from dynakv.cli.demo import cluster
from dynakv.cli.demo.control import DemoController, Reply
from dynakv.cli.demo.membership import DemoMembership
from dynakv.cli.demo.process import ProcessState, SupervisedNode
from dynakv.testing import Cluster


def run(line: str, *, with_links: bool = False, state: ProcessState = ProcessState.KILLED) -> Reply:
    """Execute a line in a two-node demo that has no processes, and return the reply."""
    plan = cluster.make_plan(2, 41_000, None)
    children: list[SupervisedNode] = []
    nodes = Cluster(plan.nodes, directory=Path("/nowhere"), proxies=with_links)
    DemoMembership(plan, nodes, children, lambda _: None)
    for child in children:
        child.state = state
    return asyncio.run(DemoController(children, nodes.network).run(line))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("kill 1", "n1 is killed, not running or paused"),
        ("pause 1,2", "n1 is killed, not running\nn2 is killed, not running"),
        ("resume 1", "n1 is killed, not paused"),
        ("get k via 1", "n1 is killed, not running"),
        ("get k", "no running node can be reached (see 'status')"),
        ("put k v", "no running node can be reached (see 'status')"),
        ("ring", "no running node can be reached (see 'status')"),
        ("leaders", "no running node can be reached (see 'status')"),
    ],
)
def test_a_command_that_needs_a_running_node_is_rejected(line: str, text: str) -> None:
    assert run(line).text == text


@pytest.mark.parametrize("line", ["partition 1|2", "slow 1 5", "heal"])
def test_network_commands_are_rejected_without_links(line: str) -> None:
    reply = run(line)
    assert not reply.ok
    assert reply.text.startswith("partition, slow and heal are unavailable")
    assert reply.text.endswith("start it with --links")


def test_network_commands_describe_their_effect() -> None:
    assert run("partition 1", with_links=True).text.startswith("partitioned n1 | n2.")
    assert run("partition 1>2", with_links=True).text.startswith("blocked traffic from n1 to n2.")
    assert "50 ms (100 ms per round trip)" in run("slow 1 50", with_links=True).text
    assert run("slow 1 0", with_links=True).text == "n1 is no longer slow"


def test_a_blank_line_prints_nothing_and_quit_ends_the_prompt() -> None:
    assert run("  ") == Reply("")
    assert run("quit") == Reply("", quits=True)


def test_an_unexpected_exception_becomes_a_one_line_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SupervisedNode, "pause", Mock(side_effect=AssertionError))
    reply = run("pause 1", state=ProcessState.RUNNING)
    assert not reply.ok
    assert reply.text.startswith("internal error: AssertionError")
    assert "\n" not in reply.text


def test_status_works_without_running_nodes() -> None:
    text = run("status").text
    assert text.startswith("UNAVAILABLE: n1 killed; n2 killed; no key has a quorum")
