"""L10 and L11 while members come and go, judged at every layout that any disk takes.

L10: an epoch stands for one layout. L11: groups get or lose one replica at a time and only such as
their change wants, a change copies about as much as shares rise, and in the end every group has N
distinct replicas, N being the wanted number or that of the members with a weight.
"""

from collections import Counter
from functools import partial

from dynakv.core.topology import planner, transition
from dynakv.core.topology.layout import Keyspace, Layout
from dynakv.core.topology.planner import RingPlan
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.placement import PlacementView


class TopologyChecker:
    """Sees every layout once."""

    def __init__(self, placement: PlacementView) -> None:
        """Watch the disks of all machines."""
        self._placement = placement
        self._seen: dict[int, bytes] = {}
        self.counts: Counter[str] = Counter()
        for machine in placement.machines:
            machine.disk.on_layout = partial(self._on_layout, machine.name)

    def _on_layout(self, name: str, raw: bytes) -> None:
        layout = self._placement.decoded(raw)
        known = self._seen.setdefault(layout.epoch, raw)
        if known is not raw and known != raw:
            raise Violation("L10", f"{name} has another layout of epoch {layout.epoch}")
        before = self._seen.get(layout.epoch - 1)
        if known is raw and before is not None:
            self._check_step(self._placement.decoded(before), layout)

    def _check_step(self, before: Layout, after: Layout) -> None:
        self.counts["ring steps"] += after.change is not None
        if before.change is not None and after.change is None:
            self.counts["ring changes reverted" if before.change.reverting else "ring changes"] += 1
        if after.change is not None and after.change.start_epoch == after.epoch:
            self._check_plan(before, after)
        old, new = self._keyspace(before), self._keyspace(after)
        for group, (was, now) in enumerate(zip(old.placement, new.placement, strict=True)):
            if len(set(was) ^ set(now)) > 1:
                raise Violation("L11", f"epoch {after.epoch}, group {group}: {was} became {now}")
            self.counts["replicas copied"] += len(set(now) - set(was))

    def _check_plan(self, before: Layout, after: Layout) -> None:
        """A change without leavers copies at most two groups more than 1.3 times what is ideal."""
        plan = RingPlan(before, transition.final_layout(after))
        remaining = {member.node_id for member in plan.after.members}
        if any(member.node_id not in remaining for member in before.members):
            return
        name = self._keyspace(before).settings.name
        ideal = planner.ideal_copies(plan, name)
        copied = planner.count_copies(self._keyspace(before), self._keyspace(plan.after))
        if copied > 1.3 * float(ideal) + 2:
            raise Violation("L11", f"epoch {after.epoch} copies {copied} groups, ideal is {ideal}")

    def _keyspace(self, layout: Layout) -> Keyspace:
        wanted = self._placement.keyspace_id
        return next(k for k in layout.keyspaces if k.keyspace_id == wanted)

    def check_final_state(self) -> None:
        """Judge the layout in which everything has arrived."""
        layout, keyspace = self._placement.layout, self._placement.keyspace
        holders = {member.node_id for member in layout.members if member.weight}
        n = min(keyspace.settings.replicas, len(holders))
        for group, replicas in enumerate(keyspace.placement):
            if len(set(replicas)) != n or len(replicas) != n or not set(replicas) <= holders:
                raise Violation("L11", f"group {group} has replicas {replicas}, not {n} members")
