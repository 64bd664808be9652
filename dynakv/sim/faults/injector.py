"""Injects random faults into a simulation, within the fault budget.

The fault budget is the set of failures that DynaKV promises to survive. It is enforced here, and
never by weakening a checker. For example, a shard group is corrupted on fewer replicas than
the write quorum, enough replicas remain to repair it, and only a minority of clocks jump at a
time. Faults that the budget suppresses are counted.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.record import RowKey
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import Mode
from dynakv.sim.env.meta_group import can_lose_member, meta_group_can_lose_member
from dynakv.sim.env.network import Network
from dynakv.sim.env.params import SLOWDOWN_FACTORS, SimParams, random_stream
from dynakv.sim.env.pause import MidIterationPause
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.store import Store
from dynakv.sim.env.time import MS, SECOND, EventQueue
from dynakv.sim.env.trace import Trace
from dynakv.sim.faults import partitions
from dynakv.sim.faults.corruption import Corruptions
from dynakv.sim.faults.data_loss import (
    DiskRollbacks,
    has_only_copy_of_layout,
    may_have_lost_data,
    wipe,
)
from dynakv.sim.faults.stall import stall

_RESTART_US_MAX = 60 * SECOND
_PAUSE_US_MAX = 30 * SECOND
_PARTITION_US_MAX = 15 * SECOND
_IMAGE_US_MAX = 20 * SECOND
_DROP_WRITES_US = 8 * SECOND
_LEADER_CUT_US = 2 * SECOND  # long enough for the other nodes to elect a leader and commit writes


class FaultInjector:
    """Injects random faults of the kinds in `SimParams.faults`, between `run()` and `heal()`."""

    def __init__(
        self,
        events: EventQueue,
        trace: Trace,
        params: SimParams,
        processes: Sequence[Process],
        network: Network,
        placement: PlacementView,
    ) -> None:
        """Create the injector. From now on it restarts every process that crashes."""
        self._events = events
        self._trace = trace
        self._params = params
        self._processes = processes
        self._network = network
        self._placement = placement
        self._healed = False
        self._jumped_clocks: dict[str, None] = {}
        self.counts: dict[str, int] = {}
        self.suppressed = 0  # number of faults that the budget did not allow
        self._restart_random = random_stream(params.seed, "restart_delay")
        self._rollbacks = DiskRollbacks(
            events,
            random_stream(params.seed, "disk_rollback"),
            trace,
            placement,
            self.may_lose_data,
            self._restart,
        )
        random = random_stream(params.seed, "salvage")
        self.corruptions = Corruptions(events, random, trace, placement, processes, self._restart)
        for process in placement.machines:
            process.on_crash = self._on_crash
        self._kinds = self._build_fault_table()

    def _build_fault_table(self) -> dict[str, Callable[[Random], bool]]:
        """Map each fault name to a function that injects it and returns true on success."""
        return {
            "halves": self._halves,
            "isolate": self._isolate,
            "majorities_ring": self._majorities_ring,
            "bridge": self._bridge,
            "one_way": self._one_way,
            "flapping": self._flapping,
            "clog": self._clog,
            "crash": self._crash,
            "crash_mid_iteration": self._crash_mid_iteration,
            "crash_all": self._crash_all,
            "restart_all": self._restart_all,
            "restart_clock_behind": self._restart_clock_behind,
            "pause": self._pause,
            "pause_mid_iteration": self._pause_mid_iteration,
            "long_outage": self._long_outage,
            "clock_jump": self._clock_jump,
            "clock_offset": self._clock_offset,
            "write_error": self._write_error,
            "sync_error": self._sync_error,
            "slow_disk": self._slow_disk,
            "full_disk": self._full_disk,
            "bit_flip": self._bit_flip,
            "corrupt_new_rows": self._corrupt_new_rows,
            "corrupt_raft_groups": self._corrupt_raft_groups,
            "corrupt_everything": self._corrupt_everything,
            "disk_rollback": self._disk_rollback,
            "wipe": self._wipe,
            # No seed draws the following faults. Directed scenarios in the tests name them.
            "drop_writes": self._drop_writes,
            "drop_writes_to_new_replica": self._drop_writes_to_new_replica,
            "isolate_leader": self._isolate_leader,
            "cut_leader_inbound": self._cut_leader_inbound,
            "wipe_and_fail_over": self._wipe_and_fail_over,
            "stall": self._stall,
        }

    def run(self) -> None:
        """Start injecting faults, and continue until `heal` is called.

        Each kind of fault arrives as a Poisson process with its own random number generator, so its
        times and targets do not depend on what the nodes or the other faults do. The rates add up
        to `faults_per_s`. A kind that is listed twice occurs twice as often.
        """
        params = self._params
        for kind, weight in Counter(params.faults).items():
            per_s = params.faults_per_s * weight / len(params.faults)
            self._schedule(kind, per_s, random_stream(params.seed, f"inject/{kind}"))

    def heal(self) -> None:
        """End all faults: repair links and clocks, salvage disks, and get every process running."""
        self._healed = True
        self._trace.add("heal")
        self._network.heal()
        for process in self._placement.machines:
            self._fast_disk(process.store)
            process.store.free_space()
            process.store.writes_to_fail = process.store.syncs_to_fail = 0
            process.store.on_commit = None
            process.crash_after = process.planned_pause = None
            process.clock.correct()
            process.resume()
            self.corruptions.salvage(process)
            self._restart(process)

    def _schedule(self, kind: str, per_s: float, random: Random) -> None:
        delay_us = int(random.expovariate(per_s / SECOND))
        self._events.after(delay_us, self._inject, kind, per_s, random)

    def _inject(self, kind: str, per_s: float, random: Random) -> None:
        if self._healed:
            return
        # How many numbers a fault draws depends on the state of the cluster. A separate generator
        # for each occurrence keeps that from moving the later occurrences.
        if self._kinds[kind](random_stream(random.getrandbits(64), kind)):
            self._count(kind)
            self._trace.add(f"fault {kind}")
        self._schedule(kind, per_s, random)

    def _count(self, name: str) -> None:
        self.counts[name] = self.counts.get(name, 0) + 1

    def _random_process(self, random: Random) -> Process:
        return random.choice(self._processes)

    # --- network -----------------------------------------------------------------------------

    def _cut(self, pairs: Sequence[tuple[str, str]], span_us: int) -> bool:
        """Cut the given directed links for `span_us`. Return false if there are none."""
        for sender, target in pairs:
            self._network.cut(sender, target)
        self._events.after(span_us, self._reconnect, pairs)
        return bool(pairs)

    def _reconnect(self, pairs: Sequence[tuple[str, str]]) -> None:
        if not self._healed:
            for sender, target in pairs:
                self._network.reconnect(sender, target)

    def _shuffled(self, random: Random) -> list[str]:
        names = [process.name for process in self._processes]
        random.shuffle(names)
        return names

    def _halves(self, random: Random) -> bool:
        return self._cut(
            partitions.halves(self._shuffled(random)), _span_us(random, 3_000, _PARTITION_US_MAX)
        )

    def _isolate(self, random: Random) -> bool:
        return self._cut(
            partitions.isolate(self._shuffled(random)), _span_us(random, 3_000, _PARTITION_US_MAX)
        )

    def _majorities_ring(self, random: Random) -> bool:
        pairs = partitions.majorities_ring(self._shuffled(random))
        return self._cut(pairs, _span_us(random, 3_000, _PARTITION_US_MAX))

    def _bridge(self, random: Random) -> bool:
        return self._cut(
            partitions.bridge(self._shuffled(random)), _span_us(random, 3_000, _PARTITION_US_MAX)
        )

    def _one_way(self, random: Random) -> bool:
        names = self._shuffled(random)
        if len(names) < 2:
            return False
        targets = names[1 : 2 + random.randrange(len(names) - 1)]
        pairs = [(names[0], target) for target in targets]
        if random.random() < 0.5:
            pairs = [(target, sender) for sender, target in pairs]
        return self._cut(pairs, _span_us(random, 3_000, _PARTITION_US_MAX))

    def _flapping(self, random: Random) -> bool:
        names = self._shuffled(random)
        if len(names) < 2:
            return False
        pairs = partitions.between(names[:1], names[1:2])
        for i in range(10):
            self._events.after(i * 400 * MS, self._flap, random, pairs)
        return True

    def _flap(self, random: Random, pairs: Sequence[tuple[str, str]]) -> None:
        if not self._healed:
            self._cut(pairs, 50 * MS + random.randrange(250 * MS))

    def _clog(self, random: Random) -> bool:
        if len(self._processes) < 2:
            return False
        link = random.choice(list(self._network.links.values()))
        link.clogged_until_us = self._events.now_us + _span_us(random, 1_000, 5 * SECOND)
        return True

    def _stall(self, random: Random) -> bool:
        return stall(self._processes, self._network, self._placement, self._events, random)

    def _drop_writes(self, random: Random) -> bool:
        """Lose all client writes and hints that are sent to one node, so that it falls behind."""
        return self._begin_drop_writes(self._random_process(random).name, _DROP_WRITES_US)

    def _drop_writes_to_new_replica(self, random: Random) -> bool:
        """Briefly lose all client writes and hints to a node that is joining a shard group."""
        keyspace = self._placement.keyspace
        joining = [
            node
            for transition in keyspace.transitions
            for node in keyspace.placement[transition.group]
            if node not in transition.previous_replicas
        ]
        return bool(joining) and self._begin_drop_writes(random.choice(joining), SECOND)

    def _begin_drop_writes(self, target: str, span_us: int) -> bool:
        if self._network.drops_writes_to is not None:
            return False
        self._network.drops_writes_to = target
        self._events.after(span_us, self._end_drop_writes)
        return True

    def _end_drop_writes(self) -> None:
        self._network.drops_writes_to = None

    # --- Raft leaders ------------------------------------------------------------------------

    def _isolate_leader(self, _random: Random) -> bool:
        """Cut a Raft leader off from all other nodes."""
        names = self._leader_and_others()
        return self._cut(partitions.isolate(names), _LEADER_CUT_US)

    def _cut_leader_inbound(self, _random: Random) -> bool:
        """Drop all messages to a Raft leader. Its followers still receive its log entries."""
        names = self._leader_and_others()
        return self._cut([(sender, names[0]) for sender in names[1:]], _LEADER_CUT_US)

    def _wipe_and_fail_over(self, random: Random) -> bool:
        """Let one follower fall behind, then wipe another one and isolate the leader.

        In a group of three, only the leader then has the latest committed entries. The two
        followers must not elect a leader between them.
        """
        names = self._leader_and_others()
        if len(names) < 3:
            return False
        leader, lagging, wiped = names[:3]
        process = next(process for process in self._processes if process.name == wiped)

        def fail_over() -> None:
            if not self._healed and self._wipe_process(process, random):
                self._cut(partitions.between([leader], names[1:]), _LEADER_CUT_US)
                self._restart(process)

        self._events.after(SECOND, fail_over)
        return self._cut(partitions.between([lagging], [leader, wiped]), SECOND)

    def _leader_and_others(self) -> list[str]:
        """Return the names of all nodes, with the leader of the first shard group in front.

        The list is empty if that group has no leader, or if a link is already cut.
        """
        if any(link.cuts for link in self._network.links.values()):
            return []
        for process in self._processes:
            if process.node is None:
                continue
            group = process.node.raft.host.groups.get((self._placement.keyspace_id, 0))
            if group is not None and group.is_leader:
                return [process.name, *(p.name for p in self._processes if p is not process)]
        return []

    # --- processes ---------------------------------------------------------------------------

    def _on_crash(self, process: Process) -> None:
        """Schedule the restart of a crashed process, regardless of why it crashed."""
        delay_us = _span_us(self._restart_random, 2_000, _RESTART_US_MAX)
        self._events.after(delay_us, self._restart, process)

    def _restart(self, process: Process) -> None:
        if process.node is None and not process.off:
            process.start()

    def _crash(self, random: Random) -> bool:
        process = self._random_process(random)
        alive = process.node is not None
        process.crash("fault")
        return alive

    def _crash_mid_iteration(self, random: Random) -> bool:
        process = self._random_process(random)
        process.crash_after = random.randrange(4)
        return process.node is not None

    def _crash_all(self, _random: Random) -> bool:
        for process in self._processes:
            process.crash("fault")
        return True

    def _restart_all(self, random: Random) -> bool:
        """Crash all processes at once and restart them within 50 ms, as after a power cut."""
        for process in self._processes:
            process.crash("fault")
            self._events.after(random.randrange(50 * MS), self._restart, process)
        return True

    def _restart_clock_behind(self, random: Random) -> bool:
        """Restart a process at once, with its wall clock set back."""
        process = self._random_process(random)
        if process.node is None:
            return False
        process.crash("fault")
        process.clock.offset_ms = -self._params.offset_ms
        self._events.after(random.randrange(20 * MS), self._restart, process)
        return True

    def _pause(self, random: Random) -> bool:
        process = self._random_process(random)
        if process.node is None or process.paused:
            return False
        process.pause()
        self._events.after(_span_us(random, 1_500, _PAUSE_US_MAX), process.resume)
        return True

    def _pause_mid_iteration(self, random: Random) -> bool:
        """Pause a coordinator for longer than the GC grace period while it is sending a write."""
        process = self._random_process(random)
        grace_ms = self._params.gc_grace_ms
        span_us = grace_ms * MS + _span_us(random, grace_ms, _PAUSE_US_MAX)
        only_if_not_replica = (
            len(self._processes) > self._placement.keyspace.n and random.random() < 0.7
        )
        process.planned_pause = MidIterationPause(random.randrange(4), span_us, only_if_not_replica)
        return process.node is not None and not process.paused

    def _long_outage(self, random: Random) -> bool:
        """Stop a process for 0.5, 1 or 3 times `outage_ms`, normally the maximum downtime."""
        process = self._random_process(random)
        if process.node is None:
            return False
        unsafe = self._is_data_loss_unsafe(process)
        process.on_crash = lambda _: None
        process.crash("fault")
        process.on_crash = self._on_crash
        halves = random.choice((1, 2, 6))
        if halves > 2 and unsafe:
            self.suppressed += 1  # the node would have to recover, which is not safe now
            halves = 1
        away_us = halves * self._params.outage_ms // 2 * MS
        self._events.after(away_us, self._restart, process)
        if self._params.downtime_ms_max == self._params.outage_ms:
            self._count(f"outage of {halves / 2:g} x maximum downtime")
        return True

    # --- clocks ------------------------------------------------------------------------------

    def _clock_jump(self, random: Random) -> bool:
        """Make a wall clock jump by seconds or an hour, and later back, on a minority of nodes."""
        process = self._random_process(random)
        # A sole member cannot detect that its clock jumped.
        members = self._placement.layout.members
        if (
            len(self._jumped_clocks) >= (len(members) - 1) // 2
            or process.name in self._jumped_clocks
        ):
            self.suppressed += 1
            return False
        self._jumped_clocks[process.name] = None
        jump_ms = random.choice((2_000, 10_000, 3_600_000)) + random.randrange(1_000)
        process.clock.jump_ms = jump_ms if random.random() < 0.5 else -jump_ms
        self._events.after(
            _span_us(random, 3_000, _PARTITION_US_MAX), self._undo_clock_jump, process
        )
        return True

    def _undo_clock_jump(self, process: Process) -> None:
        process.clock.jump_ms = 0
        del self._jumped_clocks[process.name]

    def _clock_offset(self, random: Random) -> bool:
        offset_ms = self._params.offset_ms
        if offset_ms:
            self._random_process(random).clock.offset_ms = random.randint(-offset_ms, offset_ms)
        return offset_ms > 0

    # --- disks -------------------------------------------------------------------------------

    def _write_error(self, random: Random) -> bool:
        self._random_process(random).store.writes_to_fail = 1
        return True

    def _sync_error(self, random: Random) -> bool:
        self._random_process(random).store.syncs_to_fail = 1
        return True

    def _slow_disk(self, random: Random) -> bool:
        store = self._random_process(random).store
        store.write_slowdown = random.choice(SLOWDOWN_FACTORS)
        if random.random() < 0.5:  # otherwise reads come from the page cache and stay fast
            store.read_slowdown = store.write_slowdown
        self._events.after(_span_us(random, 2_000, 5 * SECOND), self._fast_disk, store)
        return True

    def _fast_disk(self, store: Store) -> None:
        store.write_slowdown = store.read_slowdown = 1

    def _full_disk(self, random: Random) -> bool:
        """Make a disk almost full, so that it accepts only deletes, then full, and then free it."""
        store = self._random_process(random).store
        store.disk_usage = DiskUsage.ALMOST_FULL
        span_us = _span_us(random, 2_000, _PARTITION_US_MAX)
        self._events.after(span_us // 2, store.fill_up)
        self._events.after(span_us, store.free_space)
        return True

    def _bit_flip(self, random: Random) -> bool:
        """Corrupt rows in up to three shard groups, if enough intact replicas of each remain."""
        corrupted = self.corruptions.corrupt_old_rows(self._random_process(random), random)
        self.suppressed += not corrupted
        return corrupted

    def _corrupt_raft_groups(self, random: Random) -> bool:
        corrupted = self.corruptions.corrupt_raft_groups(self._random_process(random), random)
        self.suppressed += not corrupted
        return corrupted

    def _corrupt_everything(self, random: Random) -> bool:
        """Corrupt a disk's rows, commit log and metadata, if the node may lose all its data."""
        process, keyspace = self._random_process(random), self._placement.keyspace
        if keyspace.settings.mode is Mode.RAFT:
            has_replicas = can_lose_member(self._processes, keyspace)
        else:
            has_replicas = keyspace.n > 1
        allowed = has_replicas and self.may_lose_data(process)
        return allowed and self.corruptions.corrupt_everything(process, random)

    def _corrupt_new_rows(self, random: Random) -> bool:
        """For a while, make a disk corrupt some of the rows that it writes.

        Usually the other disks are slowed down as well. A replica then acknowledges a write and
        corrupts it while the other replicas are still storing it.
        """
        process = self._random_process(random)

        def flip(row_keys: list[RowKey]) -> None:
            chosen = [row_key for row_key in row_keys if random.random() < 0.3]
            self.corruptions.corrupt_leaderless(process, chosen)

        process.store.on_commit = flip
        slow = [p.store for p in self._processes if p is not process]
        if random.random() < 0.3:
            slow = []
        for store in slow:
            store.write_slowdown = random.choice(SLOWDOWN_FACTORS)
        span_us = _span_us(random, 1_500, 5 * SECOND)
        self._events.after(span_us, self._end_corrupt_new_rows, process.store, slow)
        return True

    def _end_corrupt_new_rows(self, store: Store, slow: Sequence[Store]) -> None:
        store.on_commit = None
        for other in slow:
            self._fast_disk(other)

    def _disk_rollback(self, random: Random) -> bool:
        """Take an image of a node's disk, and restart the node from it up to 20 s later."""
        return self._rollbacks.schedule(
            self._random_process(random), _span_us(random, 4_000, _IMAGE_US_MAX)
        )

    def _wipe(self, random: Random) -> bool:
        return self._wipe_process(self._random_process(random), random)

    def _wipe_process(self, process: Process, random: Random) -> bool:
        """Empty the data directory of a node, if all of its Raft groups can recover."""
        if not meta_group_can_lose_member(self._processes):
            return False
        return wipe(process, self._processes, self._placement.keyspace, random, self._trace)

    def may_lose_data(self, process: Process) -> bool:
        """Return true if the cluster is required to survive this node losing its data now.

        The result is always false once the faults have been healed.
        """
        has_only_layout = has_only_copy_of_layout(process, self._processes)
        allowed = not (has_only_layout or self._is_data_loss_unsafe(process))
        self.suppressed += not (allowed or self._healed)
        return allowed and not self._healed

    def _is_data_loss_unsafe(self, process: Process) -> bool:
        """Return true if this node could not recover from a loss of its data now.

        That is the case if another node may have lost data too, or too few replicas would remain.
        """
        others = [p for p in self._processes if p is not process]
        if any(may_have_lost_data(p) for p in others):
            return True
        enough = self._placement.is_recoverable(process.name)
        return not (enough and meta_group_can_lose_member(self._processes))


def _span_us(random: Random, mean_ms: int, span_us_max: int) -> int:
    """Draw a fault's duration from an exponential distribution, capped at `span_us_max`."""
    return min(int(random.expovariate(1 / (mean_ms * MS))), span_us_max)
