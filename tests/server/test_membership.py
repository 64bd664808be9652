"""Claims about `dynakv.server.membership`: where a node proposes its address, and where it ends."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from dynakv.core.gossip.reachability import MemberView
from dynakv.core.topology.layout import Layout, SetAddress
from dynakv.server import membership
from dynakv.server.config.load import load
from dynakv.server.membership import LayoutWatcher
from tests.support.driver import run

HERE, THERE = "10.0.0.1:1", "10.0.0.9:9"
OWN_LIFE = 5


class Moved:
    """A node at HERE whose layout says THERE; `lives` says who answers at an address."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **lives: int) -> None:
        members = f"a={HERE},b=10.0.0.2:2"
        flags = {"node.id": "a", "cluster.members": members, "insecure": True}
        config = load(flags=flags).config
        self.lives = lives
        self.proposed: list[SetAddress] = []
        self.ended = False
        self.node: Any = SimpleNamespace(
            layout=self.layout(config.layout(), THERE),
            rollback_detector=SimpleNamespace(run_id=OWN_LIFE),
            context=SimpleNamespace(topology=SimpleNamespace(subscribe=lambda callback: None)),
        )
        monkeypatch.setattr(membership, "fetch_run_id", self.life_at)
        monkeypatch.setattr(membership, "request_ring_change", self.request_ring_change)
        inbox: Any = SimpleNamespace(member_views=lambda: {"a": MemberView(True, "a:1", 0)})
        self.membership = LayoutWatcher(config, self.node, inbox, self.end)

    @staticmethod
    def layout(layout: Layout, address: str) -> Layout:
        first, *others = layout.members
        return replace(layout, members=(replace(first, address=address), *others))

    async def life_at(
        self, address: str, node_id: str, cluster_id: int, within_s: float
    ) -> int | None:
        assert (node_id, cluster_id) == ("a", self.node.layout.cluster_id)
        return self.lives.get("there") if address == THERE else OWN_LIFE

    async def request_ring_change(
        self, known: Sequence[str], change: SetAddress, within_s: float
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


def test_a_node_whose_place_a_copy_took_while_it_was_paused_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        moved = Moved(monkeypatch, there=77)
        await moved.follow()
        assert moved.ended
        assert moved.proposed == []

    run(test)


def test_a_node_outlives_a_copy_that_saw_it_and_is_about_to_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        moved = Moved(monkeypatch, there=77)
        asyncio.get_running_loop().call_later(0.5, moved.lives.clear)
        await moved.follow()
        assert not moved.ended
        assert len(moved.proposed) == 1

    run(test)


@pytest.mark.parametrize("lives", [{}, {"there": OWN_LIFE}])
def test_a_node_proposes_its_address_where_nobody_else_runs_under_its_name(
    monkeypatch: pytest.MonkeyPatch, lives: dict[str, int]
) -> None:
    """As after a change of the ring was reverted, and where a machine has two addresses."""

    async def test() -> None:
        moved = Moved(monkeypatch, **lives)
        await moved.follow()
        assert moved.proposed == [SetAddress(moved.node.layout.members[0].node_id, HERE)]
        assert not moved.ended

    run(test)
