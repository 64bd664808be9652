"""Tests for when a node proposes a new address, and when it stops because it has a duplicate."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from dynakv.core.gossip.reachability import MemberView
from dynakv.core.topology.layout import Layout, SetAddress
from dynakv.server import membership
from dynakv.server.config.load import load
from dynakv.server.membership import LayoutWatcher
from tests.support.driver import run

HERE, THERE = "10.0.0.1:1", "10.0.0.9:9"
OWN_RUN_ID = 5


class MovedNode:
    """A node that runs at HERE although its layout says THERE.

    `run_ids["there"]` is the run ID of the process that answers at THERE, if there is one.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **run_ids: int) -> None:
        members = f"a={HERE},b=10.0.0.2:2"
        flags = {"node.id": "a", "cluster.members": members, "insecure": True}
        config = load(flags=flags).config
        self.run_ids = run_ids
        self.proposed: list[SetAddress] = []
        self.ended = False
        self.node: Any = SimpleNamespace(
            layout=self.layout(config.layout(), THERE),
            rollback_detector=SimpleNamespace(run_id=OWN_RUN_ID),
            context=SimpleNamespace(topology=SimpleNamespace(subscribe=lambda callback: None)),
        )
        monkeypatch.setattr(membership, "fetch_run_id", self.fetch_run_id)
        monkeypatch.setattr(membership, "request_ring_change", self.request_ring_change)
        view: Any = SimpleNamespace(member_views=lambda: {"a": MemberView(True, "a:1", 0)})
        self.membership = LayoutWatcher(config, cast(Any, self.node), view, self.end)

    @staticmethod
    def layout(layout: Layout, address: str) -> Layout:
        first, *others = layout.members
        return replace(layout, members=(replace(first, address=address), *others))

    async def fetch_run_id(
        self, address: str, node_id: str, cluster_id: int, within_s: float, tls: None
    ) -> int | None:
        assert (node_id, cluster_id) == ("a", self.node.layout.cluster_id)
        return self.run_ids.get("there") if address == THERE else OWN_RUN_ID

    async def request_ring_change(
        self, known: Sequence[str], cluster_id: int, change: SetAddress, within_s: float, tls: None
    ) -> str:
        self.proposed.append(change)
        self.node.layout = self.layout(self.node.layout, change.address)
        return ""

    def end(self) -> None:
        self.ended = True

    async def follow(self) -> None:
        peers: Any = SimpleNamespace(set_peers=lambda addresses: None)
        self.membership.start(peers)
        await asyncio.sleep(10)
        await self.membership.stop()


def test_a_node_stops_if_a_copy_replaced_it_while_it_was_paused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        moved = MovedNode(monkeypatch, there=77)
        await moved.follow()
        assert moved.ended
        assert moved.proposed == []

    run(test)


def test_a_node_keeps_running_if_its_duplicate_exits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        moved = MovedNode(monkeypatch, there=77)
        asyncio.get_running_loop().call_later(0.5, moved.run_ids.clear)
        await moved.follow()
        assert not moved.ended
        assert len(moved.proposed) == 1

    run(test)


@pytest.mark.parametrize("run_ids", [{}, {"there": OWN_RUN_ID}])
def test_a_node_proposes_its_address_if_it_has_no_duplicate(
    monkeypatch: pytest.MonkeyPatch, run_ids: dict[str, int]
) -> None:
    """This happens after a ring change was reverted, or when one machine has two addresses."""

    async def test() -> None:
        moved = MovedNode(monkeypatch, **run_ids)
        await moved.follow()
        assert moved.proposed == [SetAddress(moved.node.layout.members[0].node_id, HERE)]
        assert not moved.ended

    run(test)
