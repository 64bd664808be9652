"""Measure gossip failure detection in clusters of up to 200 members, and print a table.

This simulation runs only the SWIM failure detector and no full nodes, which is why it scales to so
many members. Messages are delayed and lost, and members can be killed, paused, restarted and
partitioned. The same seed gives the same run. Byte counts are the MessagePack sizes of requests and
responses, without the framing of a connection.
"""

import argparse
import heapq
import statistics
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.core.gossip.messages import GossipRequest, GossipResponse, PushPull
from dynakv.core.gossip.stats import NodeStats
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.gossip.swim import GossipIntervals, Swim

DELAY_MS_MAX: Final = 50
LOSS_PERCENT: Final = 5
SIZES: Final = (3, 5, 10, 20, 50, 100, 200)
_START_WALL_MS: Final = 1_700_000_000_000
_STATS: Final = NodeStats(10, 5_000, 1 << 34, 1 << 38, 1 << 39)  # values of a realistic size
_ENCODER: Final = msgspec.msgpack.Encoder()

Event = Callable[[], None]


class StateChange(Struct, frozen=True):
    """A change in the gossip state that `observer` has for `subject`.

    `false_positive` is true if the subject was up and reachable at that time.
    """

    at_ms: int
    observer: str
    subject: str
    state: Liveness
    false_positive: bool


class _Process:
    """One simulated member: its failure detector, its faults and its byte counts."""

    def __init__(self, gossip: Swim) -> None:
        self.gossip = gossip
        self.run_id = 0  # incremented at every restart
        self.up = True
        self.paused_until_ms = 0
        self.woken_ms = -1  # time of the next scheduled tick
        self.side = 0  # only members on the same side of a partition reach each other
        self.sent_bytes = 0
        self.sync_bytes = 0


class GossipSimulation:
    """A simulated cluster whose members `m0`, `m1`, ... run only the SWIM failure detector."""

    def __init__(
        self,
        count: int,
        seed: int,
        loss_percent: int = LOSS_PERCENT,
        times: GossipIntervals | None = None,
    ) -> None:
        """Start `count` members at time 0."""
        self.now_ms = 0
        self.state_changes: list[StateChange] = []
        self.random = Random(seed)  # noqa: S311  - must be reproducible
        self.loss_percent = loss_percent
        self.names = [f"m{i}" for i in range(count)]
        self._times = times or GossipIntervals()
        self._events: list[tuple[int, int, Event]] = []
        self._sequence = 0
        self._cluster = dict.fromkeys(self.names, 7)
        self.processes = {name: _Process(self._gossip(name)) for name in self.names}
        for name in self.names:
            self._wake(name)

    def run(self, ms: int) -> None:
        """Run the simulation for `ms` virtual milliseconds."""
        end_ms = self.now_ms + ms
        while self._events and self._events[0][0] <= end_ms:
            self.now_ms, _, event = heapq.heappop(self._events)
            event()
        self.now_ms = end_ms

    def kill(self, name: str) -> None:
        """Stop a member without notifying the others."""
        self.processes[name].up = False

    def start(self, name: str, cluster_id: int = 7) -> None:
        """Restart a member with empty gossip state."""
        process = self.processes[name]
        self._cluster[name] = cluster_id
        process.gossip = self._gossip(name)
        process.run_id += 1
        process.up, process.woken_ms = True, -1
        self._wake(name)

    def pause(self, name: str, ms: int) -> None:
        """Suspend a member for `ms` milliseconds. Incoming messages are queued meanwhile."""
        self.processes[name].paused_until_ms = self.now_ms + ms

    def split(self, names: Iterable[str]) -> None:
        """Partition the given members from all others. An empty list heals the partition."""
        options = frozenset(names)
        for name, process in self.processes.items():
            process.side = int(name in options)

    def states_of(self, name: str) -> list[Liveness]:
        """Return the state that each other running member has for the named member."""
        return [
            process.gossip.states()[name]
            for other, process in self.processes.items()
            if other != name and process.up
        ]

    def _gossip(self, name: str) -> Swim:
        gossip = Swim(
            name,
            self.names,
            self._cluster[name],
            self._times,
            self.random,
            lambda to, request, timeout_ms, callback: self._send_request(
                name, to, request, timeout_ms, callback
            ),
            self.now_ms,
            start_sequence=_START_WALL_MS + self.now_ms,
        )
        gossip.stats.publish(_STATS, self.now_ms)
        return gossip

    def _at(self, at_ms: int, name: str, event: Event) -> None:
        """Schedule an event on a member. A pause delays the event, and a stop cancels it."""
        process = self.processes[name]
        run_id = process.run_id

        def happen() -> None:
            if process.paused_until_ms > self.now_ms:
                self._at(process.paused_until_ms, name, event)
            elif process.up and process.run_id == run_id:
                event()
                self._record_changes(name)
                self._wake(name)

        heapq.heappush(self._events, (at_ms, self._sequence, happen))
        self._sequence += 1

    def _wake(self, name: str) -> None:
        """Schedule the next tick of a member, unless an earlier one is already scheduled."""
        process = self.processes[name]
        due_ms = max(self.now_ms + 1, process.gossip.wake_at())
        if self.now_ms < process.woken_ms <= due_ms:
            return
        process.woken_ms = due_ms

        def tick() -> None:
            if process.gossip.wake_at() <= self.now_ms:
                process.gossip.tick(self.now_ms)

        self._at(due_ms, name, tick)

    def _record_changes(self, name: str) -> None:
        for subject, state in self.processes[name].gossip.take_changes():
            other = self.processes[subject]
            reachable = other.up and other.side == self.processes[name].side
            false_positive = (
                reachable and other.paused_until_ms + self._times.probe_ms < self.now_ms
            )
            self.state_changes.append(
                StateChange(self.now_ms, name, subject, state, false_positive)
            )

    def _send_request(
        self,
        name: str,
        to: str,
        request: GossipRequest,
        timeout_ms: int,
        callback: Callable[[GossipResponse | None, int], None],
    ) -> None:
        ended = False

        def end(response: GossipResponse | None) -> None:
            nonlocal ended
            if not ended:
                ended = True
                callback(response, self.now_ms)

        def respond(response: GossipResponse) -> None:
            self._send(to, name, response, lambda: end(response))

        def arrive() -> None:
            self.processes[to].gossip.handle_request(name, request, self.now_ms, respond)

        self._send(name, to, request, arrive)
        self._at(self.now_ms + timeout_ms, name, lambda: end(None))

    def _send(
        self, name: str, to: str, message: GossipRequest | GossipResponse, arrive: Event
    ) -> None:
        process = self.processes[name]
        size = len(_ENCODER.encode(message))
        if isinstance(message, PushPull):
            process.sync_bytes += size
        else:
            process.sent_bytes += size
        lost = self.random.randrange(100) < self.loss_percent
        if not lost and process.side == self.processes[to].side:
            self._at(self.now_ms + self.random.randint(1, DELAY_MS_MAX), to, arrive)


class GossipStats(Struct, frozen=True):
    """The failure detection times, false positives and gossip traffic of one cluster size.

    Detection times are measured from the moment at which a member is killed.
    """

    members: int
    first_ms: list[int]  # for each death, the time until the first member declared it
    all_ms: list[int]  # for each death, the time until the last member declared it
    member_s: int  # member-seconds observed without any death
    suspected: int  # times that a member suspected a healthy one
    declared: int  # times that a member declared a healthy one dead
    bytes_s: float  # bytes that a member sends per second, without push-pull syncs
    sync_bytes_s: float


def measure(count: int, seed: int, quiet_s: int, deaths: int) -> GossipStats:
    """Measure gossip in a cluster of `count` members.

    For `quiet_s` seconds, the only fault is message loss, which shows the traffic and the false
    positives. Then `deaths` members are killed and restarted in turn, which shows the detection
    times.
    """
    simulation = GossipSimulation(count, seed)
    simulation.run(10_000)
    for process in simulation.processes.values():
        process.sent_bytes = process.sync_bytes = 0
    simulation.run(quiet_s * 1000)
    sent_bytes = sum(process.sent_bytes for process in simulation.processes.values())
    sync_bytes = sum(process.sync_bytes for process in simulation.processes.values())
    suspected = sum(
        v.false_positive and v.state is Liveness.SUSPECT for v in simulation.state_changes
    )
    declared = sum(v.false_positive and v.state is Liveness.DEAD for v in simulation.state_changes)
    first_ms, all_ms = [], []
    for i in range(deaths):
        name = simulation.names[i % count]
        died_ms = simulation.now_ms
        simulation.kill(name)
        simulation.run(60_000)
        seen = [
            v.at_ms - died_ms
            for v in simulation.state_changes
            if v.at_ms > died_ms and v.subject == name and v.state is Liveness.DEAD
        ]
        if len(seen) >= count - 1:
            first_ms.append(min(seen))
            all_ms.append(max(seen))
        simulation.start(name)
        simulation.run(20_000)
    return GossipStats(
        count,
        first_ms,
        all_ms,
        count * quiet_s,
        suspected,
        declared,
        sent_bytes / count / quiet_s,
        sync_bytes / count / quiet_s,
    )


def format_table(found: Sequence[GossipStats]) -> list[str]:
    """Format the measurements as the lines of a Markdown table."""
    head = (
        "members | deaths seen by all | first detection, median (max) s | all, median (max) s"
        " | suspected while up | declared dead while up | member hours | bytes/s | sync bytes/s"
    )
    cells = [
        f"{f.members} | {len(f.all_ms)} | {_spread(f.first_ms)} | {_spread(f.all_ms)}"
        f" | {f.suspected} | {f.declared} | {f.member_s / 3600:.1f}"
        f" | {f.bytes_s:.0f} | {f.sync_bytes_s:.0f}"
        for f in found
    ]
    return [f"| {line} |" for line in (head, " | ".join(["---"] * 9), *cells)]


def _spread(times_ms: Sequence[int]) -> str:
    if not times_ms:
        return "-"
    return f"{statistics.median(times_ms) / 1000:.1f} ({max(times_ms) / 1000:.1f})"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each requested cluster size and print the table."""
    parser = argparse.ArgumentParser(
        prog="python -m dynakv.sim.scenarios.gossip", description=__doc__
    )
    parser.add_argument("--members", type=int, nargs="+", default=SIZES)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--quiet-s", type=int, default=120, help="virtual seconds before any death")
    parser.add_argument("--deaths", type=int, default=3)
    options = parser.parse_args(arguments)
    found = [measure(n, options.seed, options.quiet_s, options.deaths) for n in options.members]
    print(*format_table(found), sep="\n")


if __name__ == "__main__":
    main()
