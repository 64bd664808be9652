"""x"""

import asyncio
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynakv.cli.admin.ring.staging import change_now, members_of
from dynakv.cli.common import terminal
from dynakv.cli.demo.cluster import PLAN, DemoNode, Plan, refuse_taken_ports, remember
from dynakv.cli.demo.network import Links
from dynakv.cli.demo.process import Child, ChildDiedError, State
from dynakv.core.topology.layout import Leave, NodeId
from dynakv.errors import StorageError, UnreachableError, UsageError

LEAVES_S: Final = 100  # for a node to hand over what it holds
LOOK_S: Final = 0.1


class Growth:
    """Changes who belongs to one demo. `children` are those of the demo, which stops them."""

    def __init__(
        self,
        plan: Plan,
        directory: Path,
        links: Links | None,
        children: list[Child],
        died: Callable[[ChildDiedError], None],
    ) -> None:
        """Add the nodes of the plan to `children`, not started. `died` hears of a member's end."""
        self._plan = plan
        self._directory = directory
        self._links = links
        self._children = children
        self._died = died
        children.extend(map(self._child, plan.nodes))

    def _child(self, node: DemoNode) -> Child:
        return Child(node, self._plan, self._directory, self._links, self._ended)

    def next(self) -> Child:
        """Return a node that may be started to join. Raises UsageError and RefusedError."""
        if not self._plan.spares:
            most = len(self._plan.nodes)
            raise UsageError(f"this demo has room for {most} nodes: remove one, or start another")
        running = [child for child in self._children if child.state is State.RUNNING]
        if not running:
            raise UsageError("no node runs that another one could join")
        node = self._plan.spares[0]
        refuse_taken_ports(Plan(self._plan.base_port, [node], []))
        child = self._child(node)
        child.joins_at = running[0].node.peer
        self._children.append(child)
        self._plan.nodes.append(self._plan.spares.pop(0))
        _remember(self._plan, self._directory)
        return child

    async def leave(self, child: Child) -> None:
        """Let a node, alive or dead, leave the cluster; return when it has. Raises DynaKVError."""
        name, others = child.node.node_id, self._others(child)
        if not others:
            raise UsageError(f"{name} cannot leave: no other node runs that could take its keys")
        if child.state is State.PAUSED:
            raise UsageError(f"{name} is paused: resume or kill it first")
        if name in await members_of(others):
            await change_now(others, Leave(NodeId(name)))
        if child.state is State.RUNNING:
            child.state = State.LEAVING
        end = time.monotonic() + LEAVES_S
        while child.runs or name in await members_of(others):
            if time.monotonic() > end:
                raise UsageError(f"{name} has not left after {LEAVES_S} s; it goes on ('ring')")
            await asyncio.sleep(LOOK_S)
        self._forget(child)

    async def _ended(self, child: Child, error: ChildDiedError) -> None:
        """Forget a node that ended because it has left; any other end is a death.

        One that was never admitted has no directory yet.
        """
        name = child.node.node_id
        try:
            gone = name not in await members_of(self._others(child))
        except UnreachableError:
            gone = False
        if child.state is not State.DIED:
            return  # it was started again meanwhile, or all are being stopped
        if gone and (self._directory / name).exists():
            self._forget(child)
            terminal.print_stderr(f"\n{_has_left(child.node)}")
        else:
            self._died(error)

    def _others(self, child: Child) -> list[str]:
        """Return where the other nodes that run serve clients."""
        running = (c for c in self._children if c.state is State.RUNNING)
        return [other.node.client for other in running if other is not child]

    def _forget(self, child: Child) -> None:
        if child in self._children:
            self._children.remove(child)
            _forget(child.node, self._plan, self._directory)


def forget_who_left(plan: Plan, directory: Path) -> None:
    """Forget the nodes of a kept cluster that are no members any more, and say so.

    The newest layout in its data directories counts.
    """
    # takes longer to import than the whole demo
    from dynakv.storage.unsafe_recovery import read_state

    layouts = []
    for node in plan.nodes:
        with suppress(StorageError):  # of no data yet; or the node itself will say what is wrong
            layouts.append(read_state(directory / node.node_id).layout)
    newest = max(layouts, key=lambda layout: layout.epoch, default=None)
    members = [] if newest is None else [member.node_id for member in newest.members]
    gone = [node for node in plan.nodes if node.node_id not in members]
    if gone == plan.nodes:
        return  # it is new; or all were replaced by others, and each says so when it is started
    for node in gone:
        _forget(node, plan, directory)
        terminal.print_stderr(_has_left(node))


def _has_left(node: DemoNode) -> str:
    return f"{node.node_id} has left the cluster: the others hold what it held"


def _forget(node: DemoNode, plan: Plan, directory: Path) -> None:
    """Remove what a node that has left keeps, and free its place."""
    plan.nodes.remove(node)
    plan.spares.insert(0, node)
    _remember(plan, directory)
    shutil.rmtree(directory / node.node_id, ignore_errors=True)


def _remember(plan: Plan, directory: Path) -> None:
    if (directory / PLAN).exists():
        remember(plan, directory)
