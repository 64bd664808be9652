"""Checks ring changes each time that a disk stores a layout.

* L10: There is only one layout per epoch.
* L11: A shard group gains or loses one replica at a time. A change copies little more data than the
  new quotas require. At the end, every group has N distinct replicas, where N is the replication
  factor, or the number of members with a weight above 0 if that is smaller.
"""

from collections import Counter
from functools import partial

from dynakv.core.topology import planner, transition
from dynakv.core.topology.layout import Keyspace, Layout
from dynakv.core.topology.planner import RingPlan
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.placement import PlacementView


class TopologyChecker:
    """Checks each new layout against the layout of the previous epoch."""

    def __init__(self, placement: PlacementView) -> None:
        """Install the callback on the disks of all machines."""
        self._placement = placement
        self._seen: dict[int, bytes] = {}
        self.counts: Counter[str] = Counter()
        for machine in placement.machines:
            machine.disk.on_layout = partial(self._on_layout, machine.name)

    def _on_layout(self, name: str, raw: bytes) -> None:
        layout = self._placement.decoded(raw)
        known = self._seen.setdefault(layout.epoch, raw)
        if known is not raw and known != raw:
            raise Violation("L10", f"{name} has a different layout for epoch {layout.epoch}")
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
        """Check that a change which removes no node copies at most 1.3 times the ideal, plus 2."""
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
        """Check that every shard group has all of its replicas after the changes have ended."""
        layout, keyspace = self._placement.layout, self._placement.keyspace
        holders = {member.node_id for member in layout.members if member.weight}
        n = min(keyspace.settings.replicas, len(holders))
        for group, replicas in enumerate(keyspace.placement):
            if len(set(replicas)) != n or len(replicas) != n or not set(replicas) <= holders:
                raise Violation("L11", f"group {group} has replicas {replicas}, not {n} members")
