"""Checks ring changes each time that a disk stores a layout.

A layout lists the cluster's members, keyspaces and replica placement. Its epoch is its version
number. The invariants are:

* L10: There is only one layout per epoch.
* L11: A shard group gains or loses one replica at a time. A change that removes no node copies
  little more data than is needed to rebalance. At the end, every shard group has N distinct
  replicas, where N is the replication factor, or the number of members with a weight above 0 if
  that is smaller.
"""

from collections import Counter
from functools import partial

from dynakv.core.topology import planner, transition
from dynakv.core.topology.layout import Keyspace, Layout
from dynakv.core.topology.planner import RingPlan
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.placement import PlacementView


class TopologyChecker:
    """Checks each new layout (members and replica placement) against the previous version."""

    def __init__(self, placement: PlacementView) -> None:
        """Install a callback on every machine's disk, to observe the layouts that it stores."""
        self._placement = placement
        self._seen: dict[int, bytes] = {}
        self.counts: Counter[str] = Counter()
        for machine in placement.machines:
            machine.disk.on_layout = partial(self._on_layout, machine.name)

    def _on_layout(self, name: str, raw: bytes) -> None:
        layout = self._placement.decoded(raw)
        known = self._seen.setdefault(layout.epoch, raw)
        if known is not raw and known != raw:
            raise Violation(
                "L10",
                f"{name} stored a different layout for epoch {layout.epoch} than a node did before",
            )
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
        for group, (old_replicas, new_replicas) in enumerate(
            zip(old.placement, new.placement, strict=True)
        ):
            if len(set(old_replicas) ^ set(new_replicas)) > 1:
                raise Violation(
                    "L11",
                    f"shard group {group} gained or lost more than one replica at once: in layout"
                    f" epoch {after.epoch}, its replicas changed from {old_replicas} to "
                    f"{new_replicas}",
                )
            self.counts["replicas copied"] += len(set(new_replicas) - set(old_replicas))

    def _check_plan(self, before: Layout, after: Layout) -> None:
        """Check that a ring change which removes no node does not copy too much data.

        It may copy 1.3 times as many shard group replicas as an ideal placement would, plus two.
        """
        plan = RingPlan(before, transition.final_layout(after))
        remaining = {member.node_id for member in plan.after.members}
        if any(member.node_id not in remaining for member in before.members):
            return
        name = self._keyspace(before).settings.name
        ideal = planner.ideal_copies(plan, name)
        copied = planner.count_copies(self._keyspace(before), self._keyspace(plan.after))
        if copied > 1.3 * float(ideal) + 2:
            raise Violation(
                "L11",
                f"the ring change of layout epoch {after.epoch} moves too much data: it copies"
                f" {copied} shard group replicas, but {float(ideal):.1f} would be enough",
            )

    def _keyspace(self, layout: Layout) -> Keyspace:
        wanted = self._placement.keyspace_id
        return next(k for k in layout.keyspaces if k.keyspace_id == wanted)

    def check_final_state(self) -> None:
        """Check that every shard group has all of its replicas once ring changes have ended."""
        layout, keyspace = self._placement.layout, self._placement.keyspace
        holders = {member.node_id for member in layout.members if member.weight}
        n = min(keyspace.settings.replicas, len(holders))
        for group, replicas in enumerate(keyspace.placement):
            if len(set(replicas)) != n or len(replicas) != n or not set(replicas) <= holders:
                raise Violation(
                    "L11",
                    f"after the ring changes, shard group {group} has the replicas {replicas}, but"
                    f" it must have {n} distinct cluster members with a weight above 0",
                )
