"""One run in Raft mode in which members come and go: all that `raft_cluster.py` judges, and L11.

    python -m dynakv.sim --raft --ring --seed 7

When everything heals, changes of the ring that are under way must come to their end by themselves;
then the members of every group must be exactly the replicas of that moment, and nobody else hold
anything of it.
"""

from dataclasses import replace
from random import Random

from dynakv.core.statemachine.schema import hidden_keyspaces
from dynakv.sim.history import Violation
from dynakv.sim.knobs import Knobs
from dynakv.sim.process import Process
from dynakv.sim.raft_cluster import RaftCluster
from dynakv.sim.raft_knobs import draw_raft
from dynakv.sim.ring_judge import RingJudge
from dynakv.sim.ring_knobs import SPARES
from dynakv.sim.ring_operator import RingOperator
from dynakv.sim.timeline import SECOND
from dynakv.sim.universe import Result, outcome_of
from dynakv.sim.wiping import whole

CHANGED_S_MAX = 60  # after healing no change is under way any more


class RaftRingCluster(RaftCluster):
    """Everything of one run."""

    def __init__(self, knobs: Knobs) -> None:
        """Build the universe of these knobs."""
        super().__init__(knobs)
        self.ring_judge = RingJudge(self.placing)
        self.operator = RingOperator(self.workload, self.placing, self.members, self._may_burn)

    def _may_burn(self, _: Process) -> bool:
        """Say whether a machine may be lost: while every member of every group knows all."""
        keyspace_id = int(self.keyspace.keyspace_id)
        return all(whole(process, keyspace_id, self.processes) for process in self.processes)

    def _begin(self) -> int:
        end_us = super()._begin()
        self.operator.run(end_us)
        return end_us

    def _heal(self) -> None:
        super()._heal()
        began_us = self.timeline.now_us
        while why := self._unfinished():
            if self.timeline.now_us - began_us >= CHANGED_S_MAX * SECOND:
                raise Violation("L11", f"{CHANGED_S_MAX} s after healing: {why}")
            self._run_for(SECOND // 2)
        self.workload.count_by("ms to end changes", (self.timeline.now_us - began_us) // 1000)
        self.ring_judge.judge_the_end()

    def _unfinished(self) -> str:
        """Return what of the changes is not done yet, empty if nothing."""
        layout, keyspace = self.placing.layout, self.placing.keyspace
        if not self.operator.over():
            running = [process.name for process in self.processes]
            return f"epoch {layout.epoch}, {running} are on, the change is {layout.change}"
        groups = [
            group
            for process in self.processes
            if process.node is not None
            for group in process.node.raft.consensus.groups.values()
            if group.leads and group.where[0] == keyspace.keyspace_id
        ]
        for group in groups:
            voters = group.state.membership.voters
            nodes = sorted(str(group.nodes.get(member)) for member in voters)
            if nodes != sorted(keyspace.placement[group.where[1]]):
                return f"group {group.where[1]} has the members {nodes}"
        places = (int(keyspace.keyspace_id), *hidden_keyspaces(int(keyspace.keyspace_id)))
        for machine in self.machines:
            for place, number, key in machine.disk.rows:
                if place in places and machine.name not in keyspace.placement[number]:
                    return f"{machine.name} still has {key!r} of group {number}"
        return ""

    def result(self, violation: Violation | None) -> Result:
        """Return what the run came to so far."""
        for what, count in self.ring_judge.counts.items():
            self.workload.count_by(what, count)
        return super().result(violation)


def draw_raft_ring(seed: int, seconds: int, nodes: int | None = None) -> Knobs:
    """Return the universe of a seed; `nodes` overrides the size of its cluster at first."""
    random = Random(seed ^ 0x3A11)  # noqa: S311 - a seed decides, nothing is secret
    return replace(
        draw_raft(seed, seconds, nodes),
        spares=SPARES,
        meta=True,
        ring_changes_per_s=random.choice((0.1, 0.2, 0.5)),
    )


def simulate_raft_ring(knobs: Knobs) -> Result:
    """Run one universe and return what it came to; never raises Violation."""
    return outcome_of(RaftRingCluster(knobs))
