"""The faults of one run: drawn, applied, ended, counted, and kept within the fault budget.

The budget says what the product must survive without breaking a promise, and is enforced here,
never by weakening a checker: rows of one key are damaged on fewer than Wq replicas at a time, and
on so few that enough others remain to heal them; leaping clocks are a minority. What the budget
held back is counted.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.record import RowKey
from dynakv.core.store.disk_space import DiskUsage
from dynakv.sim.env import network
from dynakv.sim.env.disk import Store
from dynakv.sim.env.meta_group import deciders_are_whole
from dynakv.sim.env.network import Network, between
from dynakv.sim.env.params import SLOWNESSES, Knobs, random_stream
from dynakv.sim.env.placement import Placing, ids_with_hints
from dynakv.sim.env.process import Hold, Process
from dynakv.sim.env.time import MS, SECOND, Timeline
from dynakv.sim.env.trace import Trace
from dynakv.sim.faults.data_loss import OlderImages, alone_has_its_layout, forgetful, wipe
from dynakv.sim.faults.stall import stall

_RESTART_US_MAX = 60 * SECOND
_PAUSE_US_MAX = 30 * SECOND
_CUT_US_MAX = 15 * SECOND
_IMAGE_US_MAX = 20 * SECOND
_DROP_WRITES_US = 8 * SECOND
_LEADER_CUT_US = 2 * SECOND  # long enough for the other nodes to elect a leader and commit writes


class Faults:
    """Injects what the knobs allow until `heal` ends all of it."""

    def __init__(
        self,
        timeline: Timeline,
        trace: Trace,
        knobs: Knobs,
        processes: Sequence[Process],
        network: Network,
        placing: Placing,
    ) -> None:
        """Prepare; nothing happens before `run`."""
        self._timeline = timeline
        self._trace = trace
        self._knobs = knobs
        self._processes = processes
        self._network = network
        self._placing = placing
        self._flippable = ids_with_hints(placing.keyspace_id, placing.machines)
        self._healed = False
        self._leaping: dict[str, None] = {}
        self.counts: dict[str, int] = {}
        self.held_back = 0  # faults that the budget did not allow
        self._restart_random = random_stream(knobs.seed, "restart_delay")
        self._older = OlderImages(
            timeline,
            random_stream(knobs.seed, "disk_rollback"),
            trace,
            placing,
            self.may_forget,
            self._restart,
        )
        for process in placing.machines:
            process.on_death = self._died
        self._kinds: dict[str, Callable[[Random], bool]] = {
            "halves": self._halves,
            "isolate": self._isolate,
            "majorities_ring": self._majorities_ring,
            "bridge": self._bridge,
            "one_way": self._one_way,
            "flapping": self._flapping,
            "clog": self._clog,
            "crash": self._crash,
            "crash_in_turn": self._crash_in_turn,
            "crash_all": self._crash_all,
            "restart_all": self._restart_all,
            "restart_behind": self._restart_behind,
            "pause": self._pause,
            "pause_in_turn": self._pause_in_turn,
            "away": self._away,
            "clock_leap": self._clock_leap,
            "clock_offset": self._clock_offset,
            "write_error": self._write_error,
            "sync_error": self._sync_error,
            "slow_disk": self._slow_disk,
            "full_disk": self._full_disk,
            "bit_flip": self._bit_flip,
            "fresh_flip": self._fresh_flip,
            "older_image": self._older_image,
            "wipe": self._wipe,
            # No seed draws the following faults. Directed scenarios in the tests name them.
            "drop_writes": self._drop_writes,
            "drop_writes_to_new_replica": self._drop_writes_to_new_replica,
            "isolate_leader": self._isolate_leader,
            "cut_leader_inbound": self._cut_leader_inbound,
            "wipe_and_fail_over": self._wipe_and_fail_over,
            "stall": lambda random: stall(processes, network, placing, timeline, random),
        }

    def run(self) -> None:
        """Start injecting faults, and continue until `heal` is called.

        Each kind of fault arrives as a Poisson process with its own random number generator, so its
        times and targets do not depend on what the nodes or the other faults do. The rates add up
        to `faults_per_s`. A kind that is listed twice occurs twice as often.
        """
        knobs = self._knobs
        for kind, weight in Counter(knobs.faults).items():
            per_s = knobs.faults_per_s * weight / len(knobs.faults)
            self._schedule(kind, per_s, random_stream(knobs.seed, f"inject/{kind}"))

    def heal(self) -> None:
        """End every fault: mend links, set clocks right, start and wake every process."""
        self._healed = True
        self._trace.add("heal")
        self._network.heal()
        for process in self._placing.machines:
            self._fast_disk(process.store)
            process.store.make_room()
            process.store.writes_to_fail = process.store.syncs_to_fail = 0
            process.store.on_commit = None
            process.crash_after = process.hold = None
            process.clock.set_right()
            process.resume()
            self._restart(process)

    def _schedule(self, kind: str, per_s: float, random: Random) -> None:
        delay_us = int(random.expovariate(per_s / SECOND))
        self._timeline.after(delay_us, self._strike, kind, per_s, random)

    def _strike(self, kind: str, per_s: float, random: Random) -> None:
        if self._healed:
            return
        # How many numbers a fault draws depends on the state of the cluster. A separate generator
        # for each occurrence keeps that from moving the later occurrences.
        if self._kinds[kind](random_stream(random.getrandbits(64), kind)):
            self._count(kind)
            self._trace.add(f"fault {kind}")
        self._schedule(kind, per_s, random)

    def _count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def _some(self, random: Random) -> Process:
        return random.choice(self._processes)

    # --- network -----------------------------------------------------------------------------

    def _cut(self, pairs: Sequence[tuple[str, str]], span_us: int) -> bool:
        """Cut directed pairs for a while."""
        for sender, target in pairs:
            self._network.cut(sender, target)
        self._timeline.after(span_us, self._mend, pairs)
        return bool(pairs)

    def _mend(self, pairs: Sequence[tuple[str, str]]) -> None:
        if not self._healed:
            for sender, target in pairs:
                self._network.mend(sender, target)

    def _shuffled(self, random: Random) -> list[str]:
        names = [process.name for process in self._processes]
        random.shuffle(names)
        return names

    def _halves(self, random: Random) -> bool:
        return self._cut(
            network.halves(self._shuffled(random)), _span_us(random, 3_000, _CUT_US_MAX)
        )

    def _isolate(self, random: Random) -> bool:
        return self._cut(
            network.isolate(self._shuffled(random)), _span_us(random, 3_000, _CUT_US_MAX)
        )

    def _majorities_ring(self, random: Random) -> bool:
        pairs = network.majorities_ring(self._shuffled(random))
        return self._cut(pairs, _span_us(random, 3_000, _CUT_US_MAX))

    def _bridge(self, random: Random) -> bool:
        return self._cut(
            network.bridge(self._shuffled(random)), _span_us(random, 3_000, _CUT_US_MAX)
        )

    def _one_way(self, random: Random) -> bool:
        names = self._shuffled(random)
        if len(names) < 2:
            return False
        targets = names[1 : 2 + random.randrange(len(names) - 1)]
        pairs = [(names[0], target) for target in targets]
        if random.random() < 0.5:
            pairs = [(target, sender) for sender, target in pairs]
        return self._cut(pairs, _span_us(random, 3_000, _CUT_US_MAX))

    def _flapping(self, random: Random) -> bool:
        names = self._shuffled(random)
        if len(names) < 2:
            return False
        pairs = between(names[:1], names[1:2])
        for i in range(10):
            self._timeline.after(i * 400 * MS, self._flap, random, pairs)
        return True

    def _flap(self, random: Random, pairs: Sequence[tuple[str, str]]) -> None:
        if not self._healed:
            self._cut(pairs, 50 * MS + random.randrange(250 * MS))

    def _clog(self, random: Random) -> bool:
        if len(self._processes) < 2:
            return False
        link = random.choice(list(self._network.links.values()))
        link.clogged_until_us = self._timeline.now_us + _span_us(random, 1_000, 5 * SECOND)
        return True

    def _drop_writes(self, random: Random) -> bool:
        """Lose all client writes and hints that are sent to one node, so that it falls behind."""
        return self._begin_drop_writes(self._some(random).name, _DROP_WRITES_US)

    def _drop_writes_to_new_replica(self, random: Random) -> bool:
        """Briefly lose all client writes and hints to a node that is joining a shard group."""
        keyspace = self._placing.keyspace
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
        self._timeline.after(span_us, self._end_drop_writes)
        return True

    def _end_drop_writes(self) -> None:
        self._network.drops_writes_to = None

    # --- Raft leaders ------------------------------------------------------------------------

    def _isolate_leader(self, _random: Random) -> bool:
        """Cut a Raft leader off from all other nodes."""
        names = self._leader_and_others()
        return self._cut(network.isolate(names), _LEADER_CUT_US)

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
                self._cut(between([leader], names[1:]), _LEADER_CUT_US)
                self._restart(process)

        self._timeline.after(SECOND, fail_over)
        return self._cut(between([lagging], [leader, wiped]), SECOND)

    def _leader_and_others(self) -> list[str]:
        """Return the names of all nodes, with the leader of the first shard group in front.

        The list is empty if that group has no leader, or if a link is already cut.
        """
        if any(link.cuts for link in self._network.links.values()):
            return []
        for process in self._processes:
            if process.node is None:
                continue
            group = process.node.raft.host.groups.get((self._placing.keyspace_id, 0))
            if group is not None and group.is_leader:
                return [process.name, *(p.name for p in self._processes if p is not process)]
        return []

    # --- processes ---------------------------------------------------------------------------

    def _died(self, process: Process) -> None:
        """Whatever killed a process: it comes back."""
        delay_us = _span_us(self._restart_random, 2_000, _RESTART_US_MAX)
        self._timeline.after(delay_us, self._restart, process)

    def _restart(self, process: Process) -> None:
        if process.node is None and not process.off:
            process.start()

    def _crash(self, random: Random) -> bool:
        process = self._some(random)
        alive = process.node is not None
        process.crash("fault")
        return alive

    def _crash_in_turn(self, random: Random) -> bool:
        process = self._some(random)
        process.crash_after = random.randrange(4)
        return process.node is not None

    def _crash_all(self, _random: Random) -> bool:
        for process in self._processes:
            process.crash("fault")
        return True

    def _restart_all(self, random: Random) -> bool:
        """Every process is killed at one moment and back within 50 ms, as after a power cut."""
        for process in self._processes:
            process.crash("fault")
            self._timeline.after(random.randrange(50 * MS), self._restart, process)
        return True

    def _restart_behind(self, random: Random) -> bool:
        """A process is back at once, and its wall clock stands behind where it stood."""
        process = self._some(random)
        if process.node is None:
            return False
        process.crash("fault")
        process.clock.offset_ms = -self._knobs.offset_ms
        self._timeline.after(random.randrange(20 * MS), self._restart, process)
        return True

    def _pause(self, random: Random) -> bool:
        process = self._some(random)
        if process.node is None or process.paused:
            return False
        process.pause()
        self._timeline.after(_span_us(random, 1_500, _PAUSE_US_MAX), process.resume)
        return True

    def _pause_in_turn(self, random: Random) -> bool:
        """A coordinator stands still before all that it stamped has left: for longer than a cut."""
        process = self._some(random)
        cut_ms = self._knobs.gc_grace_ms
        span_us = cut_ms * MS + _span_us(random, cut_ms, _PAUSE_US_MAX)
        stranger = len(self._processes) > self._placing.keyspace.n and random.random() < 0.7
        process.hold = Hold(random.randrange(4), span_us, stranger)
        return process.node is not None and not process.paused

    def _away(self, random: Random) -> bool:
        """A process is off for half the horizon, all of it, or three times as long."""
        process = self._some(random)
        if process.node is None:
            return False
        other_forgets = self._other_forgets(process)
        process.on_death = lambda _: None
        process.crash("fault")
        process.on_death = self._died
        halves = random.choice((1, 2, 6))
        if halves > 2 and other_forgets:
            self.held_back += 1  # its groups will count as forgotten, and those would be two
            halves = 1
        away_us = halves * self._knobs.away_ms // 2 * MS
        self._timeline.after(away_us, self._restart, process)
        if self._knobs.downtime_ms_max == self._knobs.away_ms:
            self._count(f"away for {halves / 2:g} horizons")
        return True

    # --- clocks ------------------------------------------------------------------------------

    def _clock_leap(self, random: Random) -> bool:
        """A wall clock leaps far, and back after a while; only ever a minority of members does."""
        process, members = (
            self._some(random),
            self._placing.layout.members,
        )  # who is alone trusts itself
        if len(self._leaping) >= (len(members) - 1) // 2 or process.name in self._leaping:
            self.held_back += 1
            return False
        self._leaping[process.name] = None
        leap_ms = random.choice((2_000, 10_000, 3_600_000)) + random.randrange(1_000)
        process.clock.leap_ms = leap_ms if random.random() < 0.5 else -leap_ms
        self._timeline.after(_span_us(random, 3_000, _CUT_US_MAX), self._leap_back, process)
        return True

    def _leap_back(self, process: Process) -> None:
        process.clock.leap_ms = 0
        del self._leaping[process.name]

    def _clock_offset(self, random: Random) -> bool:
        offset_ms = self._knobs.offset_ms
        if offset_ms:
            self._some(random).clock.offset_ms = random.randint(-offset_ms, offset_ms)
        return offset_ms > 0

    # --- disks -------------------------------------------------------------------------------

    def _write_error(self, random: Random) -> bool:
        self._some(random).store.writes_to_fail = 1
        return True

    def _sync_error(self, random: Random) -> bool:
        self._some(random).store.syncs_to_fail = 1
        return True

    def _slow_disk(self, random: Random) -> bool:
        store = self._some(random).store
        store.slowness = random.choice(SLOWNESSES)
        if random.random() < 0.5:  # else reads come from memory, as fast as ever
            store.read_slowness = store.slowness
        self._timeline.after(_span_us(random, 2_000, 5 * SECOND), self._fast_disk, store)
        return True

    def _fast_disk(self, store: Store) -> None:
        store.slowness = store.read_slowness = 1

    def _full_disk(self, random: Random) -> bool:
        """A disk takes only deletions for a while, and at last nothing."""
        store = self._some(random).store
        store.fullness = DiskUsage.ALMOST_FULL
        span_us = _span_us(random, 2_000, _CUT_US_MAX)
        self._timeline.after(span_us // 2, store.fill_up)
        self._timeline.after(span_us, store.make_room)
        return True

    def _bit_flip(self, random: Random) -> bool:
        """Flip bits in up to three rows of a disk, as far as the budget allows."""
        process = self._some(random)
        rows = [where for where in process.disk.rows if where[0] in self._flippable]
        return self._flip(random, process, random.sample(rows, min(3, len(rows))))

    def _fresh_flip(self, random: Random) -> bool:
        """For a while a disk damages some of what it has just written.

        Mostly the other disks are slow to write meanwhile, so that the damage falls into the flight
        of writes that it acknowledged.
        """
        process = self._some(random)

        def flip(wheres: list[RowKey]) -> None:
            self._flip(random, process, [where for where in wheres if random.random() < 0.3])

        process.store.on_commit = flip
        slow = [p.store for p in self._processes if p is not process]
        if random.random() < 0.3:
            slow = []
        for store in slow:
            store.slowness = random.choice(SLOWNESSES)
        span_us = _span_us(random, 1_500, 5 * SECOND)
        self._timeline.after(span_us, self._end_fresh_flip, process.store, slow)
        return True

    def _end_fresh_flip(self, store: Store, slow: Sequence[Store]) -> None:
        store.on_commit = None
        for other in slow:
            self._fast_disk(other)

    def _older_image(self, random: Random) -> bool:
        """A process comes back on a snapshot that was made up to 20 s ago."""
        return self._older.strike(self._some(random), _span_us(random, 4_000, _IMAGE_US_MAX))

    def _wipe(self, random: Random) -> bool:
        return self._wipe_process(self._some(random), random)

    def _wipe_process(self, process: Process, random: Random) -> bool:
        """Empty the data directory of a node, if all of its Raft groups can recover."""
        if not deciders_are_whole(self._processes):
            return False
        return wipe(process, self._processes, self._placing.keyspace, random, self._trace)

    def may_forget(self, process: Process) -> bool:
        """Say whether a process may lose what it knows: as long as no other one has."""
        lost = alone_has_its_layout(process, self._processes)
        may = not (lost or self._other_forgets(process))
        self.held_back += not (may or self._healed)
        return may and not self._healed

    def _other_forgets(self, process: Process) -> bool:
        """Say whether another process may have forgotten something, or too few others know it."""
        others = [p for p in self._processes if p is not process]
        if any(p.disk.any_damaged() or forgetful(p) for p in others):
            return True
        enough = self._placing.recoverable(process.name)
        return not (enough and deciders_are_whole(self._processes))

    def _flip(self, random: Random, process: Process, wheres: Sequence[RowKey]) -> bool:
        flipped = 0
        for where in wheres:
            if where[0] not in self._flippable:
                continue  # of other keyspaces, whose replicas the budget does not count
            hint = where[0] != self._placing.keyspace_id  # which promises nothing of its own
            if process.disk.damaged(where) or not (hint or self._spares(process, where[1], where)):
                self.held_back += 1
                continue
            process.disk.damage(where, random.getrandbits(16))
            self._trace.add(f"{process.name} damaged {where[2]!r}")
            flipped += 1
        return flipped > 0

    def _spares(self, process: Process, group: int, where: RowKey) -> bool:
        """Say whether the budget allows to damage this row of the process.

        Whether another replica holds the row does not matter: what was acknowledged lies on Wq.
        """
        replicas, most = self._placing.replicas(group), self._placing.damages_max(group)
        others = [p for p in self._processes if p is not process and p.name in replicas]
        return sum(p.disk.damaged(where) or forgetful(p) for p in others) < most


def _span_us(random: Random, mean_ms: int, most_us: int) -> int:
    """Draw the duration of a fault from an exponential distribution, capped at `most_us`."""
    return min(int(random.expovariate(1 / (mean_ms * MS))), most_us)
