"""How a process follows the layout: links come and go with the members, and so does this node.

A node that was started at another address than the layout says has moved: it proposes its own
address until the layout has it. But where somebody answers under its name at the old one, it does
not start: a copied directory must not take the place of the node that it was copied from. Who was
paused just then does not answer, and finds itself moved later: so it looks before each proposal.
That its address was changed is no sign by itself, since a change of the ring can be reverted. Nor
is a single look: the other process may have seen this one, and be about to end.

Members may have moved all at once, and then nobody hears of any new address. So whoever cannot be
reached is also dialled where today's `--cluster` has it, by turns; who answers says its name.

Who is removed hears the layout that says so, from its maker or from any member that it still
reaches. It then drains and ends; its directory refuses to be started again
(`storage/identity.py`).
"""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from dynakv.core.topology.layout import Layout, SetAddress
from dynakv.errors import RefusedError
from dynakv.interfaces import NodeView
from dynakv.node.node import Node
from dynakv.server.config.schema import Config
from dynakv.transport.connection import start_task
from dynakv.transport.join_client import fetch_run_id, request_ring_change
from dynakv.transport.peers import PeerTransport

PROPOSE_S: Final = 1.0  # between two proposals of an address, or two looks at the old one
LOOK_S: Final = 1.0  # for whoever may listen at the old address
CHANGE_TIMEOUT_S: Final = 5.0  # Timeout of one request to change the address.
TURN_S: Final = 3.0  # at one of two addresses

log = structlog.get_logger()


def ways(config: Config, layout: Layout) -> dict[str, str]:
    """Return where this node dials each of its peers."""
    return {
        str(member.node_id): config.peers.via.get(member.node_id, member.address)
        for member in layout.members
        if member.node_id != config.node_id
    }


async def refuse_twin(config: Config, layout: Layout, life: int | None = None) -> None:
    """Raise RefusedError where this node runs already, at the address that the layout says.

    `life` is that of this process, if it listens: one machine may have two addresses.
    """
    known = next(m.address for m in layout.members if m.node_id == config.node_id)
    if config.advertised in (None, known):
        return
    if await fetch_run_id(known, config.node_id, layout.cluster_id, LOOK_S) not in (None, life):
        raise RefusedError(
            f"node {config.node_id} cannot run at {config.advertised}: it runs at {known}. If"
            f" data directory {config.node.data_dir} is a copy, begin with an empty one and --join,"
            " under an id of its own"
        )


class Membership:
    """Follows the layouts of one node, from `follow` on."""

    def __init__(
        self, config: Config, node: Node, inbox: NodeView, end: Callable[[], None]
    ) -> None:
        """`end` is called when the node is no member any more, or is served elsewhere."""
        self._config = config
        self._node = node
        self._inbox = inbox
        self._end = end
        self._peers: PeerTransport | None = None
        self._moving: asyncio.Task[None] | None = None
        self._seeking: asyncio.Task[None] | None = None
        self._elsewhere: set[str] = set()  # peers dialled where `--cluster` has them

    def follow(self, peers: PeerTransport) -> None:
        """Keep these links as the layout in force says, and all that come."""
        self._peers = peers
        self._node.context.topology.subscribe(self._hear)
        self._changed()
        if self._listed():
            self._seeking = start_task(self._seek())

    def _hear(self) -> None:
        """Wait for the end of the node's turn: a link that ends has something to say to it."""
        asyncio.get_running_loop().call_soon(self._changed)

    def _changed(self) -> None:
        assert self._peers is not None
        config, layout = self._config, self._node.layout
        self._dial()
        mine = next((m for m in layout.members if m.node_id == config.node_id), None)
        if mine is None:
            log.info(
                "removed",
                node_id=config.node_id,
                epoch=layout.epoch,
                reason="it left the cluster: the others hold what it held, and its data directory"
                " can be deleted",
            )
            self._end()
        elif config.advertised not in (None, mine.address) and self._moving is None:
            self._moving = start_task(self._move(mine.address))

    async def stop(self) -> None:
        """Propose nothing and seek nobody any more."""
        tasks = [task for task in (self._moving, self._seeking) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _dial(self) -> None:
        assert self._peers is not None
        listed = self._listed()
        self._elsewhere &= listed.keys()
        elsewhere = {peer: listed[peer] for peer in self._elsewhere}
        self._peers.set_peers(ways(self._config, self._node.layout) | elsewhere)

    def _listed(self) -> dict[str, str]:
        """Return the peers that `--cluster` has at another address than the layout."""
        known = ways(self._config, self._node.layout)
        via = self._config.peers.via
        return {
            member.id: member.address
            for member in self._config.cluster.members
            if known.get(member.id, member.address) != member.address and member.id not in via
        }

    async def _seek(self) -> None:
        """Dial whom nobody reaches at the other one of its two addresses."""
        while True:
            await asyncio.sleep(TURN_S)
            views = self._inbox.member_views()
            lost = {peer for peer in self._listed() if peer in views and not views[peer].up}
            if lost:
                self._elsewhere ^= lost
                self._dial()

    async def _move(self, old: str) -> None:
        """Propose this node's address until the layout has it."""
        node_id, new = self._config.node_id, self._config.advertised
        assert new is not None
        said = ""
        seen = False  # another process, at the last look
        while self._address() not in (None, new):
            try:
                await refuse_twin(
                    self._config, self._node.layout, self._node.rollback_detector.run_id
                )
            except RefusedError as error:
                if seen:
                    log.critical("duplicate_node_id", node_id=node_id, reason=str(error))
                    self._end()
                    return
                seen = True
            else:
                seen = False
                why = await self._propose(SetAddress(node_id, new))
                if not why:
                    log.info("address_changed", node_id=node_id, old_address=old, new_address=new)
                elif why != said:
                    said = why
                    log.warning(
                        "address_change_pending", node_id=node_id, new_address=new, reason=why
                    )
            await asyncio.sleep(PROPOSE_S)
        self._moving = None

    async def _propose(self, move: SetAddress) -> str:
        """Have the change made by others, who cannot answer this node's Raft member yet: they look
        for it at the old address. Return why it was not made."""
        views = self._inbox.member_views()
        own = views.pop(self._config.node_id).client_address
        known = [view.client_address for view in views.values() if view.client_address]
        if views and not known:
            return "no other member was heard from"
        return await request_ring_change(known or [own], move, CHANGE_TIMEOUT_S)

    def _address(self) -> str | None:
        members = self._node.layout.members
        return next((m.address for m in members if m.node_id == self._config.node_id), None)
