"""The process's reaction to membership changes: peer connections, address changes and removal.

The layout (the cluster's metadata) records the address of every member. A node that starts at
another address has moved, and proposes its new address until the layout contains it. It refuses to
start if another process answers with the same node ID at the old address, because a copy of a data
directory must not replace the original node.

If the original is paused while the copy starts, the copy does not detect it. The original later
finds that its address was changed, and tries to change it back. A node therefore checks for a
duplicate before every proposal. The changed address alone does not prove that a copy exists,
because a ring change can be reverted. The node exits only after two consecutive checks have found a
duplicate, because the other process may be about to exit for the same reason.

If all members move at once, none of them learns a new address. An unreachable peer is therefore
dialed alternately at its address in the layout and at its address in the current `--cluster` list.
This is safe because a peer identifies itself when it answers.

A removed node receives the layout that removes it from the leader of the metadata Raft group, or
from any member that it can still reach. It then drains and exits, and its data directory cannot be
started again (`storage/sqlite/identity.py`).
"""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from dynakv.core.topology.layout import Layout, SetAddress
from dynakv.errors import RefusedError
from dynakv.interfaces import NodeView
from dynakv.node.node import Node
from dynakv.security.tls import NodeTls
from dynakv.server.config.schema import ServerConfig
from dynakv.transport.connection import start_task
from dynakv.transport.join_client import fetch_run_id, request_ring_change
from dynakv.transport.peers import PeerTransport

PROPOSE_INTERVAL_S: Final = 1.0  # Pause between two address proposals or duplicate checks.
PROBE_TIMEOUT_S: Final = 1.0  # Timeout of the check for a duplicate at the old address.
CHANGE_TIMEOUT_S: Final = 5.0  # Timeout of one request to change the address.
ADDRESS_SWITCH_S: Final = 3.0  # Time spent dialing each of a peer's two possible addresses.

log = structlog.get_logger()


def peer_addresses(config: ServerConfig, layout: Layout) -> dict[str, str]:
    """Return the address to dial for each peer, by node ID. `peers.via` overrides the layout."""
    return {
        str(member.node_id): config.peers.via.get(member.node_id, member.address)
        for member in layout.members
        if member.node_id != config.node_id
    }


async def check_no_duplicate(
    config: ServerConfig, layout: Layout, run_id: int | None = None, tls: NodeTls | None = None
) -> None:
    """Raise RefusedError if this node has moved, but its node ID still answers at the old address.

    If this process is already listening, pass its `run_id`, the random ID of this process lifetime.
    One machine can have two addresses, so the process must be able to recognize itself.
    """
    layout_address = next(m.address for m in layout.members if m.node_id == config.node_id)
    if config.advertised in (None, layout_address):
        return
    if await fetch_run_id(
        layout_address, config.node_id, layout.cluster_id, PROBE_TIMEOUT_S, tls
    ) not in (None, run_id):
        raise RefusedError(
            f"node {config.node_id} cannot run at {config.advertised}: it runs at "
            f"{layout_address} already. If data directory {config.node.data_dir} is a copy, start "
            "a new node instead, with an empty directory, its own node ID and --join"
        )


class LayoutWatcher:
    """Reacts to changes of the layout (the cluster's members and replica placement).

    It updates the peer connections, proposes this node's address if that has changed, and shuts the
    process down if the node was removed.
    """

    def __init__(
        self,
        config: ServerConfig,
        node: Node,
        view: NodeView,
        shutdown: Callable[[], None],
        tls: NodeTls | None = None,
    ) -> None:
        """Set up the watcher. `shutdown` is called if the node is removed or has a duplicate."""
        self._config = config
        self._node = node
        self._view = view
        self._tls = tls
        self._shutdown = shutdown
        self.duplicate_error: RefusedError | None = None  # Set if a duplicate caused the shutdown.
        self._peers: PeerTransport | None = None
        self._address_task: asyncio.Task[None] | None = None
        self._search_task: asyncio.Task[None] | None = None
        # Peers currently dialed at their `--cluster` address.
        self._using_configured_address: set[str] = set()

    def start(self, peers: PeerTransport) -> None:
        """Connect to the current cluster members, and follow every later membership change."""
        self._peers = peers
        self._node.context.topology.subscribe(self._on_layout_change)
        self._apply_layout()
        if self._configured_addresses():
            self._search_task = start_task(self._search_for_moved_peers())

    def _on_layout_change(self) -> None:
        """Schedule the update of the peer connections for after the node's current event.

        It cannot run at once, because closing a connection calls back into the node.
        """
        asyncio.get_running_loop().call_soon(self._apply_layout)

    def _apply_layout(self) -> None:
        assert self._peers is not None
        config, layout = self._config, self._node.layout
        self._update_peers()
        member = next((m for m in layout.members if m.node_id == config.node_id), None)
        if member is None:
            log.info(
                "removed",
                node_id=config.node_id,
                epoch=layout.epoch,
                reason=(
                    "this node was removed from the cluster; the other nodes have its data, and its"
                    " data directory can be deleted"
                ),
            )
            self._shutdown()
        elif config.advertised not in (None, member.address) and self._address_task is None:
            self._address_task = start_task(self._change_address(member.address))

    @property
    def has_lost_membership(self) -> bool:
        """True if this node was removed, or if another process uses its node ID."""
        members = [member.node_id for member in self._node.layout.members]
        return self.duplicate_error is not None or self._config.node_id not in members

    async def stop(self) -> None:
        """Cancel the background tasks that propose this node's new address and dial moved peers."""
        tasks = [task for task in (self._address_task, self._search_task) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _update_peers(self) -> None:
        assert self._peers is not None
        listed = self._configured_addresses()
        self._using_configured_address &= listed.keys()
        overrides = {peer: listed[peer] for peer in self._using_configured_address}
        self._peers.set_peers(peer_addresses(self._config, self._node.layout) | overrides)

    def _configured_addresses(self) -> dict[str, str]:
        """Return the peers' `--cluster` addresses that differ from the cluster metadata."""
        known = peer_addresses(self._config, self._node.layout)
        via = self._config.peers.via
        return {
            member.id: member.address
            for member in self._config.cluster.members
            if known.get(member.id, member.address) != member.address and member.id not in via
        }

    async def _search_for_moved_peers(self) -> None:
        """Dial each unreachable peer alternately at its stored and at its `--cluster` address."""
        while True:
            await asyncio.sleep(ADDRESS_SWITCH_S)
            views = self._view.member_views()
            unreachable = {
                peer
                for peer in self._configured_addresses()
                if peer in views and not views[peer].up
            }
            if unreachable:
                self._using_configured_address ^= unreachable
                self._update_peers()

    async def _change_address(self, old: str) -> None:
        """Propose this node's new address until the cluster metadata contains it.

        Shut the process down if another process with this node ID is found twice in a row.
        """
        node_id, new = self._config.node_id, self._config.advertised
        assert new is not None
        last_reason = ""
        duplicate_seen = False  # True if the previous check found a duplicate.
        while self._address_in_layout() not in (None, new):
            try:
                await check_no_duplicate(
                    self._config, self._node.layout, self._node.rollback_detector.run_id, self._tls
                )
            except RefusedError as error:
                if duplicate_seen:
                    log.critical("duplicate_node_id", node_id=node_id, reason=str(error))
                    self.duplicate_error = error
                    self._shutdown()
                    return
                duplicate_seen = True
            else:
                duplicate_seen = False
                reason = await self._propose(SetAddress(node_id, new))
                if not reason:
                    log.info("address_changed", node_id=node_id, old_address=old, new_address=new)
                elif reason != last_reason:
                    last_reason = reason
                    log.warning(
                        "address_change_pending", node_id=node_id, new_address=new, reason=reason
                    )
            await asyncio.sleep(PROPOSE_INTERVAL_S)
        self._address_task = None

    async def _propose(self, move: SetAddress) -> str:
        """Ask other members to change this node's address. Return the error, or "" on success.

        This node cannot propose the change to the metadata Raft group itself, because the other
        members still send their Raft messages to its old address.
        """
        views = self._view.member_views()
        del views[self._config.node_id]
        assert self._peers is not None
        # A member's client address is known only after a message from that member has arrived.
        reached = [self._peers.address_of(peer) for peer in views if views[peer].client_address]
        known = [address for address in reached if address is not None]
        if views and not known:
            return "no other member has been reached yet"
        addresses = known or [self._config.peer_address]
        cluster_id = self._node.layout.cluster_id
        return await request_ring_change(addresses, cluster_id, move, CHANGE_TIMEOUT_S, self._tls)

    def _address_in_layout(self) -> str | None:
        members = self._node.layout.members
        return next((m.address for m in members if m.node_id == self._config.node_id), None)
