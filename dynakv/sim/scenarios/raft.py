"""Simulations of a Raft keyspace, with a fixed ring or with ring changes.

A simulation runs load under faults, and checks Raft's safety properties after every event. After
the faults have ended, every Raft group must elect a leader within ten election timeouts, every node
must serve requests, every damaged member must rejoin, and all replicas must apply the same log
entries. The history of each key must be linearizable. A read that accepts stale data must not
return a value that was overwritten longer ago than the read's maximum age.

With `--ring`, nodes also join and leave. After the faults have ended, the ring changes must finish,
the voters of each Raft group must be exactly its assigned replicas, and no other node may hold any
of its rows (invariant L11).
"""

from dynakv.core.statemachine.commands import Put
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    state_from_row,
    state_keyspace,
    system_keyspaces,
)
from dynakv.core.topology.layout import Mode
from dynakv.node.messages.client import ExecuteRequest, ExecuteResponse, GetRequest
from dynakv.node.multiraft.group import RaftGroup
from dynakv.sim.checkers.history import Violation
from dynakv.sim.checkers.raft import RaftChecker
from dynakv.sim.checkers.topology import TopologyChecker
from dynakv.sim.env.meta_group import is_full_member
from dynakv.sim.env.params import SimParams, random_stream
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND
from dynakv.sim.linearizability.checker import Outcome, check
from dynakv.sim.linearizability.models import APPEND, CAS_REGISTER, COUNTER, WATCHED_KEY
from dynakv.sim.scenarios.base import SimResult, Simulation, run_simulation
from dynakv.sim.workloads.raft import Attempt, RaftWorkload, StaleRead
from dynakv.sim.workloads.topology import RingOperator

MODELS = {"r": CAS_REGISTER, "a": APPEND, "c": COUNTER, "w": WATCHED_KEY}
ELECTION_TIMEOUTS = 10  # time to elect leaders after healing; a timeout is up to 20 ticks
DRAIN_S = 8
RECOVERY_S_MAX = 30
RING_CHANGE_S_MAX = 60  # time after healing in which all ring changes must finish
OK_PER_S_MIN = 5  # lower than in leaderless mode, because each client waits for its response


class RaftSimulation(Simulation):
    """A simulation of a Raft keyspace on a fixed set of nodes."""

    def __init__(self, params: SimParams) -> None:
        """Build the cluster, the workload and the checker."""
        super().__init__(params, Mode.RAFT)
        self.checker = RaftChecker(int(self.keyspace.keyspace_id), self.machines)
        self.network.on_send = self.checker.check_frame
        random = random_stream(params.seed, "workload")
        self.workload = RaftWorkload(self.events, random, self.trace, params, self.processes)

    # --- the run -----------------------------------------------------------------------------

    def run(self) -> None:
        """Run the simulation to its end, or raise `Violation`."""
        end_us = self._begin()
        self.workload.run()
        self.faults.run()
        self._run_with_faults(end_us)
        self._heal()
        self._serve_everywhere("warm")
        self._check_histories()
        self._wait_until_recovered()
        self._wait_until_equal()
        self._restart_all()
        self._serve_everywhere("cold")
        self._wait_until_equal()
        self._require_load(self.workload.counts, OK_PER_S_MIN)

    def _run_with_faults(self, end_us: int) -> None:
        """Run until `end_us`, and up to half as long again if too few operations have succeeded.

        The harshest seeds leave a Raft group without a leader for most of the time.
        """
        self.events.run_until(end_us)
        for _ in range(self.params.seconds // 2):
            if self.workload.counts.get("ok", 0) >= OK_PER_S_MIN * self.params.seconds:
                break
            self._run_for(SECOND)

    def _heal(self) -> None:
        self.workload.healed = True
        self.faults.heal()
        began_us = self.events.now_us
        # One extra second lets clocks get back in sync and the last slow commits finish.
        ticks = 2 * 10 * ELECTION_TIMEOUTS
        within_us = ticks * self.params.raft_tick_ms * MS + SECOND
        while missing := self._groups_without_leader():
            if self.events.now_us - began_us > within_us:
                raise Violation(
                    "raft leader",
                    f"Raft groups {missing} did not elect a leader in time after the faults ended",
                )
            self._run_for(SECOND // 10)
        self.workload.count_by("ms to elect leaders", (self.events.now_us - began_us) // 1000)
        self.workload.stopped = True
        self._run_for(DRAIN_S * SECOND)

    def _groups_without_leader(self) -> list[int]:
        groups = [group for process in self.processes for group in _groups_of(process)]
        led = {group.id for group in groups if group.is_leader}
        keyspace_id = int(self.keyspace.keyspace_id)
        return [group for group in range(self.params.groups) if (keyspace_id, group) not in led]

    def _serve_everywhere(self, round_name: str) -> None:
        """Check that two keys can be written and read back through every node."""
        unserved = dict.fromkeys(
            (node, probe) for node in range(len(self.processes)) for probe in (0, 1)
        )
        end_us = self.events.now_us + RECOVERY_S_MAX * SECOND
        while unserved:
            if self.events.now_us >= end_us:
                raise Violation(
                    "raft availability",
                    f"without faults and with {round_name} caches, test keys could not be written"
                    f" and read for {RECOVERY_S_MAX} s; as (node index, key number): "
                    f"{list(unserved)}",
                )
            for node, probe in unserved:
                self._probe(node, probe, unserved)
            self._run_for(SECOND)

    def _probe(self, node: int, probe: int, unserved: dict[tuple[int, int], None]) -> None:
        key = b"probe-%d-%d" % (node, probe)

        def written(response: object) -> None:
            if isinstance(response, ExecuteResponse):
                self.workload.send(GetRequest("default", [key]), Attempt(read), node)

        def read(response: object) -> None:
            records = getattr(response, "records", None)
            if records and records[0] is not None:
                unserved.pop((node, probe), None)

        message = ExecuteRequest("default", [(Put(key, b"v"),)])
        self.workload.send(message, Attempt(written), node)

    # --- the end -----------------------------------------------------------------------------

    def _check_histories(self) -> None:
        for kind, model in MODELS.items():
            seen = [operation for operation in self.workload.seen if operation.key[0] == kind]
            for verdict in check(seen, model):
                if verdict.outcome is not Outcome.LINEARIZABLE:
                    history = "\n    ".join(
                        str(operation) for operation in seen if operation.key == verdict.key
                    )
                    undecided = verdict.outcome is Outcome.UNKNOWN
                    rule = "raft search limit" if undecided else "raft linearizability"
                    raise Violation(rule, f"{verdict}\n    {history}")
        for stale in self.workload.stale:
            self._check_stale_read(stale)

    def _check_stale_read(self, stale: StaleRead) -> None:
        """Check that a stale read's value was not overwritten longer ago than its maximum age."""
        if stale.key[0] != "r":
            return
        slack_ms = 2 * self.params.clock_error_ms
        since_us = stale.started_us - (stale.max_age_ms + slack_ms) * MS
        of_key = [operation for operation in self.workload.seen if operation.key == stale.key]
        writes = [operation for operation in of_key if operation.ended is not None]
        if stale.value is None:
            deleted = any(operation.f == "delete" for operation in of_key)
            early = [w for w in writes if w.f == "write" and (w.ended or 0) < since_us]
            if early and not deleted:
                raise Violation(
                    "raft staleness",
                    f"a read was staler than its limit of {stale.max_age_ms} ms: it did not find"
                    f" key {stale.key} after {early[0]}",
                )
            return
        matching_writes = [
            w for w in writes if w.f in ("write", "cas") and _written_value(w.value) == stale.value
        ]
        for write in matching_writes:
            assert write.ended is not None
            for later in writes:
                overwrites = later.f in ("write", "delete") and later.started > write.ended
                assert later.ended is not None
                if overwrites and later.ended < since_us:
                    raise Violation(
                        "raft staleness",
                        f"a read was staler than its limit of {stale.max_age_ms} ms: for key"
                        f" {stale.key} it returned the value of {write}, although {later} had"
                        " overwritten it",
                    )

    def _wait_until_equal(self) -> None:
        """Wait until all replicas of each group have applied the same log index."""
        for _ in range(RECOVERY_S_MAX):
            unequal = [g for g in range(self.params.groups) if len(self._applied(g)) > 1]
            if not unequal:
                return
            self._run_for(SECOND)
        raise Violation(
            "raft converge",
            f"the replicas of Raft groups {unequal} have not applied the same log entries after"
            f" {RECOVERY_S_MAX} s; the applied indexes in group {unequal[0]} are"
            f" {self._applied(unequal[0])}",
        )

    def _applied(self, group: int) -> set[int]:
        keyspace = int(self.keyspace.keyspace_id)
        applied: set[int] = set()
        for node in self.placement.replicas(group):
            row = self._by_name[node].disk.rows.get((state_keyspace(keyspace), group, STATE_KEY))
            applied.add(0 if row is None else state_from_row(row).applied)
        return applied

    def result(self, violation: Violation | None) -> SimResult:
        """Return the result of the simulation up to now."""
        checker, counts = self.checker, self.workload.counts
        counts["elections"] = checker.elections
        counts["equal states"] = checker.states_compared
        counts["messages checked"] = checker.messages_checked
        return self._result(violation, counts, dict(self.faults.counts))


def simulate_raft(params: SimParams) -> SimResult:
    """Run a Raft simulation and return its result. A violation is returned, not raised."""
    return run_simulation(RaftSimulation(params))


def _groups_of(process: Process) -> list[RaftGroup]:
    return [] if process.node is None else list(process.node.raft.host.groups.values())


def _written_value(value: object) -> object:
    return value[1] if isinstance(value, tuple) else value


class RaftRingSimulation(RaftSimulation):
    """A simulation of a Raft keyspace in which nodes join and leave."""

    def __init__(self, params: SimParams) -> None:
        """Add a simulated administrator who changes the ring, and a checker for those changes."""
        super().__init__(params)
        self.topology_checker = TopologyChecker(self.placement)
        self.operator = RingOperator(self.workload, self.placement, self.members, self._may_destroy)

    def _may_destroy(self, _: Process) -> bool:
        """Return true if a machine may lose its data: every Raft member must be a voter."""
        keyspace_id = int(self.keyspace.keyspace_id)
        return all(
            is_full_member(process, keyspace_id, self.processes) for process in self.processes
        )

    def _begin(self) -> int:
        end_us = super()._begin()
        self.operator.run(end_us)
        return end_us

    def _heal(self) -> None:
        super()._heal()
        began_us = self.events.now_us
        while reason := self._unfinished():
            if self.events.now_us - began_us >= RING_CHANGE_S_MAX * SECOND:
                raise Violation(
                    "L11",
                    f"the ring change has not finished {RING_CHANGE_S_MAX} s after the faults"
                    f" ended: {reason}",
                )
            self._run_for(SECOND // 2)
        self.workload.count_by("ms to finish ring changes", (self.events.now_us - began_us) // 1000)
        self.topology_checker.check_final_state()

    def _unfinished(self) -> str:
        """Describe a part of the ring changes that is unfinished, or return "" if all are done."""
        layout, keyspace = self.placement.layout, self.placement.keyspace
        if not self.operator.is_done():
            running = [process.name for process in self.processes]
            return (
                f"the layout has epoch {layout.epoch}, the nodes {running} are running, and the"
                f" change in progress is {layout.change}"
            )
        groups = [
            group
            for process in self.processes
            if process.node is not None
            for group in process.node.raft.host.groups.values()
            if group.is_leader and group.id[0] == keyspace.keyspace_id
        ]
        for group in groups:
            voters = group.state.membership.voters
            nodes = sorted(str(group.nodes.get(member)) for member in voters)
            if nodes != sorted(keyspace.placement[group.id[1]]):
                return (
                    f"the voters of Raft group {group.id[1]} are {nodes}, but its replicas should"
                    f" be {keyspace.placement[group.id[1]]}"
                )
        places = (int(keyspace.keyspace_id), *system_keyspaces(int(keyspace.keyspace_id)))
        for machine in self.machines:
            for place, number, key in machine.disk.rows:
                if place in places and machine.name not in keyspace.placement[number]:
                    return (
                        f"{machine.name} is not a replica of Raft group {number}, but still stores"
                        f" its key {key!r}"
                    )
        return ""

    def result(self, violation: Violation | None) -> SimResult:
        """Return the result of the simulation up to now."""
        for name, count in self.topology_checker.counts.items():
            self.workload.count_by(name, count)
        return super().result(violation)


def simulate_raft_ring(params: SimParams) -> SimResult:
    """Run a Raft simulation with ring changes, and return its result."""
    return run_simulation(RaftRingSimulation(params))
