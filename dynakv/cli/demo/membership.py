"""Adding nodes to a running demo and removing them.

The demo reserves IDs and ports for some spare nodes when it starts. The running nodes therefore
already have network proxies for a node that is added later, and it can be partitioned like all
others. It joins in the normal way, with `dynakv start --join --auto`. When a node has left, its
data is deleted and it becomes a spare again.

The demo is not notified when a node is removed with `dynakv-admin`. It therefore checks the member
list when a node exits by itself, and reads the member lists in the data directories when a
persistent demo starts.
"""

import asyncio
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynakv.cli.admin.ring.staging import apply_now, fetch_member_ids
from dynakv.cli.common import terminal
from dynakv.cli.demo.cluster import PLAN_FILE, DemoPlan, check_ports, save_plan
from dynakv.cli.demo.process import NodeExitedError, ProcessState, SupervisedNode
from dynakv.cli.demo.security import DemoSecrets
from dynakv.core.topology.layout import Leave, NodeId
from dynakv.errors import StorageError, UnreachableError, UsageError
from dynakv.testing.cluster import Cluster
from dynakv.testing.process import NodePorts, NodeProcess

LEAVE_TIMEOUT_S: Final = 100  # Time allowed for a leaving node to hand off its data.
POLL_INTERVAL_S: Final = 0.1


class DemoMembership:
    """Adds and removes the nodes of one demo.

    The list `children` is shared with the demo, which stops the processes at the end.
    """

    def __init__(
        self,
        plan: DemoPlan,
        cluster: Cluster,
        children: list[SupervisedNode],
        on_exit: Callable[[NodeExitedError], None],
        *,
        in_memory: bool = False,
    ) -> None:
        """Append the cluster's nodes to `children`, without starting them.

        `on_exit` is called when a member exits unexpectedly.
        """
        self._plan = plan
        self._cluster = cluster
        self._directory = cluster.directory
        self._children = children
        self._on_exit = on_exit
        self._in_memory = in_memory
        children.extend(map(self._supervise, cluster.nodes))

    def _supervise(self, node: NodeProcess) -> SupervisedNode:
        if self._plan.secure:
            secrets = DemoSecrets(self._directory)
            node.env |= secrets.node_variables(node.node_id, in_memory=self._in_memory)
        return SupervisedNode(node, self._cluster, self._handle_exit, in_memory=self._in_memory)

    def add_node(self) -> SupervisedNode:
        """Add a spare node to the demo and return it. It joins the cluster when it is started.

        Raises:
            UsageError: There is no spare node, or no running node to join.
            RefusedError: One of its ports is in use.
        """
        if not self._plan.spares:
            limit = len(self._plan.nodes)
            raise UsageError(
                f"this demo is limited to {limit} nodes; remove one, or start a demo with more "
                "--nodes"
            )
        running = [child for child in self._children if child.state is ProcessState.RUNNING]
        if not running:
            raise UsageError("no node is running, so a new node cannot join; restart one first")
        node = self._plan.spares[0]
        check_ports(DemoPlan(self._plan.base_port, [node], []))
        seed = running[0].node.peer
        child = self._supervise(self._cluster.add_node(node, seed))
        child.join_address = seed
        self._children.append(child)
        self._plan.nodes.append(self._plan.spares.pop(0))
        _save_if_persistent(self._plan, self._directory)
        return child

    async def remove_node(self, child: SupervisedNode) -> None:
        """Remove a running or dead node from the cluster, and wait until it has left.

        Raises:
            DynaKVError: The node cannot leave, or has not left within the time limit.
        """
        name, others = child.node.node_id, self._other_endpoints(child)
        if not others:
            raise UsageError(
                f"{name} cannot leave, because no other node is running to take over its data"
            )
        if child.state is ProcessState.PAUSED:
            raise UsageError(f"{name} is paused: resume or kill it first")
        if name in await fetch_member_ids(others):
            await apply_now(others, Leave(NodeId(name)))
        if child.state is ProcessState.RUNNING:
            child.state = ProcessState.LEAVING
        end = time.monotonic() + LEAVE_TIMEOUT_S
        while child.node.running or name in await fetch_member_ids(others):
            if time.monotonic() > end:
                raise UsageError(
                    f"{name} is still leaving after {LEAVE_TIMEOUT_S} s; 'ring' shows the progress"
                )
            await asyncio.sleep(POLL_INTERVAL_S)
        self._discard(child)

    async def _handle_exit(self, child: SupervisedNode, error: NodeExitedError) -> None:
        """Discard a node that exited because it left the cluster, and report any other exit.

        A node that failed to join is not a member either, but its exit is reported.
        """
        name = child.node.node_id
        try:
            has_left = name not in await fetch_member_ids(self._other_endpoints(child))
        except UnreachableError:
            has_left = False
        if child.state is not ProcessState.DIED:
            return  # The node was restarted in the meantime, or the demo is stopping.
        if has_left and child.has_joined:
            self._discard(child)
            terminal.print_stderr(f"\n{_left_message(name)}")
        else:
            self._on_exit(error)

    def _other_endpoints(self, child: SupervisedNode) -> list[str]:
        """Return the client addresses of the other running nodes."""
        running = (c for c in self._children if c.state is ProcessState.RUNNING)
        return [other.node.client for other in running if other is not child]

    def _discard(self, child: SupervisedNode) -> None:
        if child in self._children:
            self._children.remove(child)
            self._cluster.nodes.remove(child.node)
            (ports,) = (n for n in self._plan.nodes if n.node_id == child.node.node_id)
            _discard_node(ports, self._plan, self._directory)


def discard_departed_nodes(plan: DemoPlan, directory: Path) -> None:
    """Remove the nodes that are no longer members from a persistent demo, and report each one.

    The member list is taken from the newest cluster metadata in the demo's data directories.
    """
    # Imported here because it takes longer to import than the rest of the demo.
    from dynakv.security.encryption import MasterKeys
    from dynakv.storage.unsafe_recovery import read_state

    master_keys = MasterKeys.load(DemoSecrets(directory).master_key_file) if plan.secure else None
    layouts = []
    for node in plan.nodes:
        # The node has no data yet, or will report the error itself when it starts.
        with suppress(StorageError):
            layouts.append(read_state(directory / node.node_id, master_keys).layout)
    newest = max(layouts, key=lambda layout: layout.epoch, default=None)
    members = [] if newest is None else [member.node_id for member in newest.members]
    departed = [node for node in plan.nodes if node.node_id not in members]
    if departed == plan.nodes:
        # Either the demo is new, or all of its nodes were replaced and each will report that on
        # start.
        return
    for node in departed:
        _discard_node(node, plan, directory)
        terminal.print_stderr(_left_message(node.node_id))


def _left_message(node_id: str) -> str:
    return f"{node_id} has left the cluster; the other nodes have taken over its data"


def _discard_node(node: NodePorts, plan: DemoPlan, directory: Path) -> None:
    """Delete the data of a node that has left, and free its ID and ports for a later `add`."""
    plan.nodes.remove(node)
    plan.spares.insert(0, node)
    _save_if_persistent(plan, directory)
    shutil.rmtree(directory / node.node_id, ignore_errors=True)


def _save_if_persistent(plan: DemoPlan, directory: Path) -> None:
    if (directory / PLAN_FILE).exists():
        save_plan(plan, directory)
