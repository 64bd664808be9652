"""A simulated administrator who changes the ring, and starts and stops machines to match.

This operator adds, removes, replaces and reweights cluster members, one or several at a time, even
while another change is in progress. Some changes are only staged, and some are reverted halfway.
Now and then a machine is destroyed with its data, and then replaced. Each request goes to a random
member.

A new member starts on an empty disk with the layout (the cluster's members, keyspaces and replica
placement) that added it. A removed machine keeps serving clients for a while. It is switched off
once another member has stored a layout without it, and its name may be reused with an empty disk.
With `old_directories`, a machine that was down or cut off during its removal rejoins with its old
data. Its directory has no record of the removal, so it starts normally.

The operator causes only failures that DynaKV promises to survive. It destroys one machine at a
time, only while no other node has lost data, and only if every shard group has at least three
replicas.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.layout import (
    Join,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetWeight,
)
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.sim.env.params import SimParams, random_stream
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue
from dynakv.sim.env.trace import Trace

_RECONCILE_US = 100 * MS
_MEMBERS_MIN = 3  # a smaller cluster has fewer replicas and serves too little under faults
_TIMEOUT_MS = 2_500
_STOP_DELAY_US_MAX = 5 * SECOND  # until a removed machine is switched off
_START_DELAY_US_MAX = 2 * SECOND  # until a new member is started
_DESTROY_SHARE = 0.15  # probability that a machine is destroyed before a change


class Clients(Protocol):
    """The part of the leaderless or Raft workload that the ring operator uses."""

    events: EventQueue
    trace: Trace
    params: SimParams
    processes: Sequence[Process]

    def count(self, name: str) -> None:
        """Increment a counter in the summary of the simulation."""

    def client_delay_us(self) -> int:
        """Draw the network delay between a client and a node."""


class RingOperator:
    """Requests random ring changes, and starts and stops machines as they join and leave."""

    def __init__(
        self,
        workload: Clients,
        placement: PlacementView,
        members: list[Process],
        may_lose_data: Callable[[Process], bool],
    ) -> None:
        """Create the operator.

        It updates two lists in place: `members`, and `workload.processes`, which also includes
        removed machines that are still running.
        """
        self._workload = workload
        self._events = workload.events
        self._placement = placement
        self._members = members
        self._running: list[Process] = workload.processes  # type: ignore[assignment]
        self._may_lose_data = may_lose_data
        self._random = random_stream(workload.params.seed, "ring_operator")
        self._destroyed: Process | None = None
        self._old_directories: dict[str, None] = {}  # removed machines that kept their data
        # time at which each machine is due to be switched on or off
        self._due_us: dict[str, int] = {}
        self._until_us = 0

    def run(self, until_us: int) -> None:
        """Change the ring until `until_us`. Machines are still started and stopped after that."""
        self._until_us = until_us
        self._reconcile_machines()
        self._random_change()

    def is_done(self) -> bool:
        """Return true if no ring change is in progress and exactly the cluster's members run."""
        layout = self._placement.layout
        names = [str(member.node_id) for member in layout.members]
        running = [process.name for process in self._running]
        return layout.change is None and self._destroyed is None and names == running

    # --- machines ----------------------------------------------------------------------------

    def _reconcile_machines(self) -> None:
        """Switch on the machines that joined and switch off those that left, after a delay."""
        self._events.after(_RECONCILE_US, self._reconcile_machines)
        layout = self._placement.layout
        names = {str(is_member.node_id) for is_member in layout.members}
        for machine in self._placement.machines:
            is_member, is_running = machine.name in names, machine in self._running
            if is_member == is_running:
                self._due_us.pop(machine.name, None)
                continue
            healed = self._events.now_us >= self._until_us
            late_us = int(
                self._random.random() * (_START_DELAY_US_MAX if is_member else _STOP_DELAY_US_MAX)
            )
            due_us = self._due_us.setdefault(machine.name, self._events.now_us + late_us)
            if self._events.now_us >= due_us or healed:
                if is_member:
                    self._admit(machine, layout)
                elif self._removal_is_known(machine):
                    self._switch_off(machine)
        self._members[:] = [machine for machine in self._running if machine.name in names]
        if self._destroyed is not None and self._events.now_us >= self._until_us:
            self._replace_destroyed(layout)

    def _admit(self, machine: Process, layout: Layout) -> None:
        """Start a machine that has joined the cluster, normally with an empty disk."""
        if machine.name in self._old_directories:
            del self._old_directories[machine.name]
            self._workload.count("machines back with old directories")
        else:
            machine.disk.wipe(
                self._random.getrandbits(64) | 1 << 63, topology_layout.encode(layout)
            )
        machine.off = False
        self._running.append(machine)
        self._running.sort(key=lambda process: process.name)
        self._workload.count("machines admitted")
        machine.start()

    def _removal_is_known(self, machine: Process) -> bool:
        """Return true if another cluster member has stored the removal of this machine."""
        others = (self._placement.layout_of(m) for m in self._members if m is not machine)
        return any(all(m.node_id != machine.name for m in layout.members) for layout in others)

    def _switch_off(self, machine: Process) -> None:
        machine.off = True
        machine.crash("removed")
        known = self._placement.layout_of(machine).members
        if self._workload.params.old_directories and any(m.node_id == machine.name for m in known):
            self._old_directories[machine.name] = None
        else:
            machine.disk.wipe(0)
        self._running.remove(machine)
        self._workload.count("machines switched off")
        if machine is self._destroyed:
            self._destroyed = None

    def _destroy_machine(self) -> None:
        """Switch a random cluster member off permanently, if no data can be lost by that."""
        machine = self._random.choice(self._members)
        safe = self._replicas_min(self._placement.layout) >= 3
        if self._destroyed is None and safe and self._may_lose_data(machine):
            self._workload.count("machines destroyed")
            self._destroyed = machine
            machine.off = True
            machine.crash("destroyed")

    def _replicas_min(self, layout: Layout) -> int:
        """Return the lowest replica count of any shard group, now or after the current change."""
        destinations = () if layout.change is None else layout.change.destinations
        keyspace_id = self._placement.keyspace_id
        targets = [
            destination.n for destination in destinations if destination.keyspace_id == keyspace_id
        ]
        return min([*map(len, self._placement.keyspace.placement), *targets])

    # --- changes -----------------------------------------------------------------------------

    def _random_change(self) -> None:
        if self._events.now_us >= self._until_us:
            return
        per_s = self._workload.params.ring_changes_per_s
        self._events.after(int(self._random.expovariate(per_s / SECOND)), self._random_change)
        layout, random = self._placement.layout, self._random
        if self._workload.params.faults and random.random() < _DESTROY_SHARE:
            self._destroy_machine()
        if self._destroyed is not None and random.random() < 0.7:
            self._replace_destroyed(layout)
        elif layout.change is not None and random.random() < 0.25:
            self._request_change(RevertRing(timeout_ms=_TIMEOUT_MS))
        else:
            changes = self._random_member_changes(layout)
            if_epoch = layout.epoch if random.random() < 0.3 else 0
            apply = random.random() < 0.9
            if changes:
                self._request_change(
                    ChangeRing(changes, apply, if_epoch=if_epoch, timeout_ms=_TIMEOUT_MS)
                )

    def _random_member_changes(self, layout: Layout) -> tuple[MemberChange, ...]:
        """Draw up to three membership changes that fit each other and any running ring change."""
        random = self._random
        after = layout.members if layout.change is None else layout.change.target_members
        remaining = [member.node_id for member in after]
        free = self._spare_machines(layout)
        changes: list[MemberChange] = []
        for _ in range(random.choice((1, 1, 2, 3))):
            kind = random.choice((Join, Join, Leave, Leave, Replace, SetWeight))
            if kind is Join and free:
                changes.append(Join(self._take_new_member(free)))
            elif kind is Leave and len(remaining) > _MEMBERS_MIN:
                changes.append(Leave(remaining.pop(random.randrange(len(remaining)))))
            elif kind is Replace and free and len(remaining) >= _MEMBERS_MIN:
                gone = remaining.pop(random.randrange(len(remaining)))
                changes.append(Replace(gone, self._take_new_member(free)))
            elif kind is SetWeight and remaining:
                node_id = remaining.pop(random.randrange(len(remaining)))
                changes.append(SetWeight(node_id, random.choice((1, 2, 3))))
        return tuple(changes)

    def _spare_machines(self, layout: Layout) -> list[str]:
        """Return the names of the machines that are neither members nor running."""
        known = {str(member.node_id) for member in layout.members}
        on = {process.name for process in self._running}
        return [m.name for m in self._placement.machines if m.name not in known | on]

    def _take_new_member(self, free: list[str]) -> Member:
        name = free.pop(self._random.randrange(len(free)))
        return Member(NodeId(name), f"{name}:1", weight=self._random.choice((1, 1, 2)))

    def _replace_destroyed(self, layout: Layout) -> None:
        """Request that the destroyed machine is replaced, or removed if there is no spare."""
        assert self._destroyed is not None
        lost = NodeId(self._destroyed.name)
        after = layout.members if layout.change is None else layout.change.target_members
        if all(member.node_id != lost for member in after):
            return
        if layout.staged:  # the staged changes may involve the same machines
            self._request_change(RevertRing(layout.epoch, _TIMEOUT_MS))
            return
        free = self._spare_machines(layout)
        healed = self._events.now_us >= self._until_us
        if not free and len(after) <= _MEMBERS_MIN and not healed:
            return  # wait until a removed machine becomes a spare
        replaced = Replace(lost, self._take_new_member(free)) if free else Leave(lost)
        self._request_change(
            ChangeRing((replaced,), True, if_epoch=layout.epoch, timeout_ms=_TIMEOUT_MS)
        )

    def _request_change(self, change: ChangeRing | RevertRing) -> None:
        workload, kind = self._workload, type(change).__name__
        process = self._random.choice(self._members)
        workload.trace.add(f"operator requests {change} through {process.name}")
        self._events.after(
            workload.client_delay_us(), process.client, change, _ChangeCall(workload, kind)
        )


class _ChangeCall:
    """A ring change request in flight, whose response is only counted.

    The operator learns the outcome from the cluster metadata on the nodes' disks.
    """

    def __init__(self, workload: Clients, kind: str) -> None:
        self._workload = workload
        self._kind = kind

    def handle_response(self, response: object) -> bool:
        """Count the response in the summary of the simulation."""
        description = type(response).__name__.lower()
        if isinstance(response, ErrorResponse):
            description = response.failure.kind.value
            self._workload.trace.add(f"operator refused: {response.failure.reason}")
        assert isinstance(response, ChangeResponse | ErrorResponse)
        self._workload.count(f"{self._kind} {description}")
        return True

    def handle_disconnect(self) -> None:
        """Do nothing, because the operator does not wait for responses."""
