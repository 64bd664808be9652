"""The parts that all simulations share: machines, network, fault injector and result.

As in production, the nodes gossip, a Raft group replicates the cluster's metadata, and every peer
message is encoded and decoded. Each machine, the network, the workload and each kind of fault has
its own random number generator, which is derived from the seed and the component's name.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from dynakv.core.record import Record
from dynakv.core.store.metadata import RECOVERING, group_entries
from dynakv.core.topology.layout import KeyspaceSettings, Member, Mode, NodeId, encode, first_layout
from dynakv.errors import PeerError
from dynakv.node.messages.peer import FailureReason
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.network import Envelope, Network
from dynakv.sim.env.params import SimParams, random_stream
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import SECOND, EventQueue, MachineClock
from dynakv.sim.env.trace import Trace
from dynakv.sim.faults.injector import FaultInjector

RECOVERED_S_MAX = 30  # time limit for the nodes to recover lost data after the faults have ended
OK_SHARE_MIN = 0.15  # if a smaller share of the operations succeeds, the simulation proves nothing


@dataclass
class SimResult:
    """The result of a simulation.

    `violation` is empty if all invariants held under enough load. Otherwise it is the message of
    the first violation, and `rule` is the name of the invariant.
    """

    params: SimParams
    trace_hash: str
    violation: str
    rule: str
    last_lines: list[str]
    counts: dict[str, int]
    faults: dict[str, int]
    network: dict[str, int]
    virtual_s: float
    log_events: dict[str, int] = field(default_factory=dict)


class Simulation:
    """A simulated cluster with the keyspace `default`. Subclasses add workload and checkers."""

    def __init__(self, params: SimParams, mode: Mode) -> None:
        """Build the machines, the network and the fault injector. No node is started yet."""
        self.params = params
        self.events = EventQueue()
        self.trace = Trace(self.events)
        names = [f"n{i + 1}" for i in range(params.nodes + params.spares)]
        members = [Member(NodeId(name), f"{name}:1") for name in names[: params.nodes]]
        settings = KeyspaceSettings(
            "default", mode=mode, replicas=params.replicas, groups=params.groups
        )
        layout = first_layout(members, [settings])
        self.keyspace = layout.keyspaces[0]
        raw = encode(layout)
        self.machines = [self._process(name, raw) for name in names]
        # The machines that are switched on, sorted by name. The ring operator changes this list.
        self.processes = self.machines[: params.nodes]
        # The members of the layout. A removed machine may stay in `processes` for a while.
        self.members = list(self.processes)
        for spare in self.machines[params.nodes :]:
            spare.off = True
        self._by_name = {process.name: process for process in self.machines}
        self.placement = PlacementView(self.machines, self.keyspace)
        random = random_stream(params.seed, "network")
        self.network = Network(
            self.events, random, params, names, self._deliver, self._report_failed
        )
        for process in self.machines:
            process.network = self.network
        self.faults = FaultInjector(
            self.events, self.trace, params, self.processes, self.network, self.placement
        )

    def run(self) -> None:
        """Run the simulation to its end, or raise `Violation`."""
        raise NotImplementedError

    def result(self, violation: Violation | None) -> SimResult:
        """Return the result of the simulation up to now."""
        raise NotImplementedError

    def _watch(self, disk: Disk) -> Callable[[str, list[Record]], None]:
        """Return the callback for the records that the node on this disk sends to replicas."""
        del disk
        return _ignore_records

    def _process(self, name: str, layout: bytes) -> Process:
        params = self.params
        random = random_stream(params.seed, f"machine/{name}")
        offset_ms = random.randint(-params.offset_ms, params.offset_ms)
        drift_ppm = random.randint(-params.drift_ppm, params.drift_ppm)
        clock = MachineClock(self.events, offset_ms, drift_ppm)
        incarnation = random.getrandbits(64) | 1 << 63  # above the writer IDs of all clients
        disk = Disk(name, incarnation, layout)
        watch = self._watch(disk)
        return Process(name, self.events, random, self.trace, params, disk, clock, watch)

    def _deliver(self, envelope: Envelope) -> bool:
        return self._by_name[envelope.target].receive(envelope)

    def _report_failed(self, sender: str, calls: list[int], reason: FailureReason) -> None:
        self._by_name[sender].fail(calls, reason)

    def _run_for(self, span_us: int) -> None:
        self.events.run_until(self.events.now_us + span_us)

    def _begin(self) -> int:
        """Start all nodes and run for a second. Return the time at which the faults will end."""
        for process in self.processes:
            process.start()
        self._run_for(SECOND)
        return self.events.now_us + self.params.seconds * SECOND

    def _wait_until_recovered(self) -> None:
        """Check that no node stays in recovery, in any leaderless or Raft group."""
        end_us = self.events.now_us + RECOVERED_S_MAX * SECOND
        while recovering := {p.name: groups for p in self.processes if (groups := _recovering(p))}:
            if self.events.now_us >= end_us:
                raise Violation(
                    "recovery",
                    f"after {RECOVERED_S_MAX} s without faults, these nodes are still recovering"
                    f" shard groups, given as (keyspace ID, group): {recovering}",
                )
            self._run_for(SECOND // 2)

    def _restart_all(self) -> None:
        """Restart all nodes, so that the next reads come from their disks."""
        for process in self.processes:
            process.crash("restart")
            process.start()

    def _require_load(self, counts: dict[str, int], ok_per_s_min: int) -> None:
        """Raise `Violation` if too few operations succeeded for the simulation to prove much."""
        ok = counts.get("ok", 0)
        failed = sum(count for name, count in counts.items() if name.startswith("failed"))
        if ok < ok_per_s_min * self.params.seconds or ok < OK_SHARE_MIN * (ok + failed):
            raise Violation(
                "load",
                f"too little load to prove anything: {ok} key operations succeeded, {failed} "
                "failed",
            )

    def _result(
        self, violation: Violation | None, counts: dict[str, int], faults: dict[str, int]
    ) -> SimResult:
        log_events: dict[str, int] = {}
        for process in self.machines:
            for name, count in process.log_events.items():
                log_events[name] = log_events.get(name, 0) + count
        return SimResult(
            params=self.params,
            trace_hash=self.trace.hexdigest(),
            violation=str(violation or ""),
            rule=violation.rule if violation else "",
            last_lines=list(self.trace.last),
            counts=dict(counts),
            faults=faults | {"salvages": self.faults.corruptions.salvages},
            network=dict(self.network.counts),
            virtual_s=self.events.now_us / SECOND,
            log_events=log_events,
        )


def run_simulation(simulation: Simulation) -> SimResult:
    """Run a simulation and return its result. A violation is returned, not raised."""
    try:
        simulation.run()
    except Violation as violation:
        return simulation.result(violation)
    except PeerError as error:
        # The codec rejected a frame. All nodes run the same code, so the sender has a bug.
        return simulation.result(Violation("valid frames", str(error)))
    return simulation.result(None)


def _recovering(process: Process) -> list[tuple[int, int]]:
    groups = [entry[:2] for entry in group_entries(process.disk.metadata, RECOVERING)]
    if process.node is not None:
        groups += [*process.node.context.store.recovering, *process.node.raft.host.recovering()]
    return sorted(set(groups))


def _ignore_records(_: str, records: list[Record]) -> None:
    del records
