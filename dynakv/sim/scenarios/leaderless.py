"""Simulations of a leaderless keyspace, with a fixed ring or with ring changes.

A simulation first runs load under faults, and checks safety after every event. It then goes through
these steps, whose order matters:

1. All faults are healed, and requests in flight finish.
2. The replicas must converge without any client request: equal rows, equal Merkle trees, and no
   group in recovery.
3. Every key is read at consistency level `all`, while the caches are warm.
4. All nodes restart and every key is read again, now from the disks.
5. The rows are compared once more, and each Merkle tree is compared with the rows on its disk.

With `--ring`, nodes also join and leave. After healing, the ring changes must finish, destroyed
machines must be replaced, and only the final replicas may hold any rows (invariant L11).
"""

from collections.abc import Callable, Iterable
from functools import partial

from dynakv.core.record import Record, is_purgeable
from dynakv.core.topology.layout import ConsistencyLevel, Mode, group_shift, majority, token_of
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.sim.checkers.convergence import ConvergenceChecker
from dynakv.sim.checkers.hints import HintChecker
from dynakv.sim.checkers.history import Violation, Write, record_text
from dynakv.sim.checkers.leaderless import LeaderlessChecker
from dynakv.sim.checkers.purge import PurgeChecker
from dynakv.sim.checkers.topology import TopologyChecker
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.params import SimParams, random_stream
from dynakv.sim.env.time import SECOND
from dynakv.sim.scenarios.base import SimResult, Simulation, run_simulation
from dynakv.sim.workloads.calls import Call
from dynakv.sim.workloads.keyspaces import KEY_PREFIX, LAYOUT_SYNC_S_MAX, KeyspaceWorkload
from dynakv.sim.workloads.leaderless import LeaderlessWorkload
from dynakv.sim.workloads.topology import RingOperator
from dynakv.sim.workloads.users import UserWorkload

DRAIN_S = 8  # time after healing in which the requests in flight finish
RECOVERY_S_MAX = 30  # time limit for each recovery step after healing
RING_CHANGE_S_MAX = 60  # time after healing in which all ring changes must finish
_READ_KEYS = 50
OK_PER_S_MIN = 10  # with fewer successful operations per second, a simulation proves nothing


class LeaderlessSimulation(Simulation):
    """A simulation of a leaderless keyspace on a fixed set of nodes."""

    def __init__(self, params: SimParams) -> None:
        """Build the cluster, the workloads and the checkers."""
        self.checker = LeaderlessChecker(params.clock_error_ms, params.gc_grace_ms)
        super().__init__(params, Mode.LEADERLESS)
        self._shift = group_shift(params.groups)
        quorums = (self.keyspace.n, self.keyspace.read_quorum, self.keyspace.write_quorum)
        random = random_stream(params.seed, "workload")
        self.workload = LeaderlessWorkload(
            self.events, random, self.trace, params, self.checker, self.processes, quorums
        )
        self.hint_checker = HintChecker(self.placement)
        self.purge_checker = PurgeChecker(self.placement)
        self.convergence_checker = ConvergenceChecker(self.placement)
        self.keyspaces = KeyspaceWorkload(
            self.events, self.trace, self.workload, self.members, params.seed
        )
        self.users = UserWorkload(self.keyspaces, params.seed)
        self._unread: dict[bytes, None] = {}
        self.workload.is_below_gc_watermark = self.is_below_gc_watermark
        for process in self.machines:
            process.on_delayed_write = self._on_delayed_write
            process.disk.on_written = partial(self._on_written, process.name)

    def is_below_gc_watermark(self, key: bytes, time: int) -> bool:
        """Return true if GC may have purged tombstones of this key that have timestamp `time`."""
        return time <= self.purge_checker.watermark(token_of(key, hash_tags=False) >> self._shift)

    def _on_delayed_write(self, write: ReplicaWriteRequest) -> None:
        """Count the records of a delayed write that tombstone GC has overtaken meanwhile."""
        late = sum(
            self.is_below_gc_watermark(r.key, max(r.value_time, r.expiry_time))
            for r in write.records
        )
        self.workload.count("delayed writes below the GC watermark", late)

    def _on_written(self, name: str, records: Iterable[Record]) -> None:
        for record in records:
            self.checker.stored(record.value, name)

    def _watch(self, disk: Disk) -> Callable[[str, list[Record]], None]:
        def watch(_: str, records: list[Record]) -> None:
            mine = [record for record in records if not record.key.startswith(KEY_PREFIX)]
            self.checker.sent(disk.incarnation, mine, self.events.now_us)

        return watch

    # --- the run -----------------------------------------------------------------------------

    def run(self) -> None:
        """Run the simulation to its end, or raise `Violation`."""
        self._run_with_faults()
        self._heal()
        self._converge()
        self._wait_until_recovered()
        self._read_everything("warm")
        self._restart_all()
        self._read_everything("cold")
        self._run_for(3 * SECOND)  # lets the read repairs of the last reads finish
        self._compare_rows()
        self._check_trees()
        self.keyspaces.check_final_state()
        self.users.check_final_state()
        self._require_load(self.workload.counts, OK_PER_S_MIN)

    def _run_with_faults(self) -> None:
        end_us = self._begin()
        self.workload.run(end_us)
        self._start_operators(end_us)
        self.faults.run()
        self.events.run_until(end_us)

    def _start_operators(self, end_us: int) -> None:
        """Start the simulated administrators, who change the layout until `end_us`."""
        self.keyspaces.run(end_us)
        self.users.run(end_us)

    def _wait_for_changes(self) -> None:
        """Wait for ring changes to finish. A simulation with a fixed ring has none."""

    def _heal(self) -> None:
        self.workload.healed = True
        self.faults.heal()
        self._wait_for_changes()
        self._run_for(DRAIN_S * SECOND)
        end_us = self.events.now_us + (LAYOUT_SYNC_S_MAX - DRAIN_S) * SECOND
        while not self.keyspaces.layouts_agree():
            if self.events.now_us >= end_us:
                epochs = self.keyspaces.epochs()
                raise Violation(
                    "L10",
                    f"{LAYOUT_SYNC_S_MAX} s after the faults ended, the nodes still have different"
                    f" layouts; epoch by node: {epochs}",
                )
            self._run_for(SECOND)
        end_us = self.events.now_us + RECOVERY_S_MAX * SECOND
        while remaining := self.hint_checker.find_remaining():
            if self.events.now_us >= end_us:
                raise Violation(
                    "L12",
                    f"hints are still undelivered {RECOVERY_S_MAX} s after the faults ended:"
                    f" {remaining}",
                )
            self._run_for(SECOND)
        self.hint_checker.check_hint_counts()

    def _converge(self) -> None:
        """Check that replicas and their Merkle trees become equal without client requests (L2)."""
        began_us = self.events.now_us
        # A write that no replica acknowledged gets no hint, so it has to wait for anti-entropy.
        compared_s = 2 * self.params.repair_interval_ms // 1000
        seconds_max = max(RECOVERY_S_MAX, compared_s) + self._repair_s()
        while True:
            differences = self.convergence_checker.find_differences()
            if not differences:
                break
            if self.events.now_us - began_us >= seconds_max * SECOND:
                raise Violation(
                    "L2",
                    f"the replicas have not converged {seconds_max} s after the faults ended:\n    "
                    + "\n    ".join(differences),
                )
            self._run_for(SECOND // 2)
        self.workload.count("ms to converge", (self.events.now_us - began_us) // 1000)

    def _repair_s(self) -> int:
        """Estimate the seconds that repair needs to transfer all rows of one node."""
        params = self.params
        rows = max(len(process.disk.rows) for process in self.processes)
        page_ms = params.repair_pause_ms + 2 * params.delay_ms + params.read_ms + params.commit_ms
        return rows // params.repair_page_rows * page_ms // 1000

    def _check_trees(self) -> None:
        """Check that every Merkle tree matches the rows on its node's disk, and always did.

        A node counts the times that it rebuilt a tree and found the old one wrong. Tombstone GC is
        still running, so a tree may briefly lag behind its disk.
        """
        for _ in range(30):
            wrong = self.convergence_checker.find_wrong_trees()
            if not wrong:
                return
            self._run_for(SECOND // 10)
        raise Violation("trees", "\n    ".join(wrong))

    def _read_everything(self, round_name: str) -> None:
        """Read every key and write through every node at level `all`, until all succeed."""
        end_us = self.events.now_us + RECOVERY_S_MAX * SECOND
        self._unread = dict.fromkeys(self.checker.keys)
        probes = [b"probe-%s-%d" % (round_name.encode(), i) for i in range(len(self.processes))]
        unwritten = dict.fromkeys(range(len(self.processes)))
        while self._unread or unwritten:
            if self.events.now_us >= end_us:
                raise Violation(
                    "L2",
                    f"the cluster is still unavailable without faults: for {RECOVERY_S_MAX} s with"
                    f" {round_name} caches, writes failed through the nodes with indexes"
                    f" {list(unwritten)}, and {len(self._unread)} keys could not be read, such as"
                    f" {list(self._unread)[:5]}",
                )
            for i in unwritten:
                self._probe(i, probes[i], unwritten)
            self._read_remaining_keys()
            self._run_for(SECOND)

    def _probe(self, node: int, key: bytes, unwritten: dict[int, None]) -> None:
        def written(call: Call) -> None:
            if call.ok:
                unwritten.pop(node, None)

        write = Write(key, self.workload.value())
        self.workload.put([write], ConsistencyLevel.ALL, node=node, callback=written)

    def _read_remaining_keys(self) -> None:
        keys = list(self._unread)

        def read(call: Call) -> None:
            for i in call.request.found:
                self._unread.pop(call.request.keys[i], None)

        for start in range(0, len(keys), _READ_KEYS):
            self.workload.get(
                keys[start : start + _READ_KEYS],
                ConsistencyLevel.ALL,
                node=start // _READ_KEYS,
                callback=read,
            )

    # --- the end -----------------------------------------------------------------------------

    def _compare_rows(self) -> None:
        """Check that all replicas of each key have the same row, and that it is up to date."""
        for key in self.checker.keys:
            group = token_of(key, hash_tags=False) >> self._shift
            row_key = (int(self.keyspace.keyspace_id), group, key)
            watermark = self.purge_checker.watermark(group)
            replicas = [self._by_name[node_id] for node_id in self.placement.replicas(group)]
            rows = [
                _unless_purgeable(process.disk.rows.get(row_key), watermark) for process in replicas
            ]
            first = rows[0]
            if any(row != first for row in rows):
                texts = [f"{p.name}: {record_text(r)}" for p, r in zip(replicas, rows, strict=True)]
                raise Violation("L2", f"replicas of {key!r} differ:\n    " + "\n    ".join(texts))
            if first is not None:
                self.trace.add(f"final {key!r} {first.checksum:x}")
            self.checker.ended(key, first, self.events.now_us)

    def result(self, violation: Violation | None) -> SimResult:
        """Return the result of the simulation up to now."""
        faults = dict(self.faults.counts)
        faults["suppressed by the fault budget"] = self.faults.suppressed
        self.workload.count("reads checked", self.checker.checked_reads)
        self.workload.count("hints checked", self.hint_checker.removed)
        self.workload.count("expires checked", self.checker.decided_expires)
        self.workload.count("records purged", self.purge_checker.count)
        self.workload.count(
            "iterations with several clients",
            sum(p.multi_client_iterations for p in self.processes),
        )
        return self._result(violation, self.workload.counts, faults)


def simulate(params: SimParams) -> SimResult:
    """Run a leaderless simulation and return its result. A violation is returned, not raised."""
    return run_simulation(LeaderlessSimulation(params))


def _unless_purgeable(row: Record | None, watermark: int) -> Record | None:
    """Return the row, or None if GC may purge it at any moment."""
    return None if row is None or is_purgeable(row, watermark) else row


class RingSimulation(LeaderlessSimulation):
    """A simulation of a leaderless keyspace in which nodes join and leave."""

    def __init__(self, params: SimParams) -> None:
        """Add a simulated administrator who changes the ring, and a checker for those changes."""
        super().__init__(params)
        self.topology_checker = TopologyChecker(self.placement)
        self.operator = RingOperator(
            self.workload, self.placement, self.members, self.faults.may_lose_data
        )
        # A group in transition has one more replica, so an explicit `r` counts as a quorum only if
        # it is a majority of N + 1. An explicit `w` counts if it reaches the keyspace's write
        # quorum.
        replicas_max = params.replicas + 1
        self.workload.n, self.workload.read_quorum = replicas_max, majority(replicas_max)
        self.workload.write_quorum = majority(params.replicas)

    def _start_operators(self, end_us: int) -> None:
        super()._start_operators(end_us)
        self.operator.run(end_us)

    def _wait_for_changes(self) -> None:
        """Check that all ring changes finish in time once the faults have ended (L11).

        The time limit grows with the amount of data that may have to be streamed.
        """
        began_us = self.events.now_us
        seconds_max = RING_CHANGE_S_MAX + self._repair_s()
        while not self.operator.is_done():
            if self.events.now_us - began_us >= seconds_max * SECOND:
                raise Violation(
                    "L11",
                    f"the ring change has not finished {seconds_max} s after the faults ended:"
                    f" {self._describe_change()}",
                )
            self._run_for(SECOND // 2)
        self.workload.count("ms to finish ring changes", (self.events.now_us - began_us) // 1000)
        self.topology_checker.check_final_state()

    def _describe_change(self) -> str:
        layout, keyspace = self.placement.layout, self.placement.keyspace
        epochs = {p.name: self.placement.layout_of(p).epoch for p in self.processes}
        first = keyspace.transitions[0] if keyspace.transitions else None
        replicas = keyspace.placement[first.group] if first else ()
        return (
            f"layout epoch {layout.epoch}, members {[m.node_id for m in layout.members]}, epochs on"
            f" disk {epochs}; {len(keyspace.transitions)} shard groups are moving, such as {first}"
            f" to the replicas {replicas}; the change is {layout.change}"
        )

    def result(self, violation: Violation | None) -> SimResult:
        """Return the result of the simulation up to now."""
        for name, count in self.topology_checker.counts.items():
            self.workload.count(name, count)
        self.workload.count("rows handed off", self.purge_checker.handed_off)
        return super().result(violation)


def simulate_ring(params: SimParams) -> SimResult:
    """Run a leaderless simulation with ring changes, and return its result."""
    return run_simulation(RingSimulation(params))
