"""The guarantees of leaderless replication under random faults, with one run per seed.

Messages are lost, delayed and reordered, disks lag, nodes restart and clocks jump.
Throughout, acknowledged quorum writes must stay visible, quorum reads must never go
backwards, rejected writes must never appear, and every entry must be answered exactly once. At the
end the faults stop, and the replicas must converge.
"""

from collections.abc import Callable
from random import Random

import pytest

from dynakv.core.record import Record, covers
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from tests.support.cluster import warm_cluster

SEEDS = 100
STEPS = 150
KEYS = (b"a", b"b", b"c")
REQUEST_TIMEOUT_MS = 200

Message = PutRequest | GetRequest | ExpireRequest


class PendingRequest:
    """A client request, the versions guaranteed when it was sent, and its answered entries."""

    def __init__(self, message: Message, at: str, guaranteed_before: dict[bytes, Record]) -> None:
        self.message = message
        self.at = at
        self.guaranteed = dict(guaranteed_before)
        self.answered: set[int] = set()


class FuzzRun:
    """One randomized run: a cluster, its faults, and the responses that its clients received."""

    def __init__(self, seed: int, *, crashes: bool) -> None:
        self.random = random = Random(seed)
        self.crashes = crashes
        nodes = random.choice([3, 3, 4, 5])
        self.cluster = cluster = warm_cluster(
            nodes,
            replicas=random.choice([3, nodes]),
            config={
                "cache_bytes_max": random.choice([0, 1 << 20]),
                "digest_threshold_bytes": (0, 1 << 20)[seed % 2],
                "request_timeout_ms": REQUEST_TIMEOUT_MS,
            },
        )
        self.nodes = list(cluster.nodes)
        self.starts = dict.fromkeys(self.nodes, 1)
        self.loss = random.choice([0, 0.05, 0.2])
        self.delay = random.choice([0.3, 0.6, 0.9])
        self.delayed: list[Callable[[], None]] = []
        self.disks: dict[str, list[SendRequest]] = {node: [] for node in self.nodes}
        self.requests: dict[int, PendingRequest] = {}
        # The stamps that every later read must reach or exceed.
        self.guaranteed: dict[bytes, Record] = {}
        self.rejected: set[tuple[bytes, bytes | None]] = set()
        self.step = 0
        self.reliable = (cluster._deliver, cluster._reply, cluster._serve)
        cluster._deliver = self._deliver  # type: ignore[method-assign]
        cluster._reply = self._reply  # type: ignore[method-assign]
        cluster._serve = self._queue  # type: ignore[method-assign]

    def run(self) -> None:
        """Inject faults for a number of steps, then stop them and compare the replicas."""
        for self.step in range(STEPS):
            self._act(self.random.random())
            self.cluster.run()
            self._check()
        self._stop_faults()
        for pending in self.requests.values():
            assert pending.answered == set(range(len(pending.message.keys))), pending.message
        for node in self.nodes:
            assert len(self.cluster.nodes[node].context.runtime._requests) <= len(self.nodes)
        for key in KEYS:
            self._compare(key)

    def _act(self, roll: float) -> None:
        random, cluster = self.random, self.cluster
        node = random.choice(self.nodes)
        if roll < 0.25:
            message = self._message()
            call = cluster.submit(message, node)
            self.requests[call] = PendingRequest(message, node, self.guaranteed)
        elif roll < 0.50:
            if self.delayed:
                self.delayed.pop(random.randrange(len(self.delayed)))()
        elif roll < 0.75:
            for _ in range(random.randint(1, 3)):
                self._serve(node)
        elif roll < 0.83:
            cluster.pass_ms(random.choice([10, 50, 300]))
        elif roll < 0.88 and self.crashes:
            self._restart(node)
        elif roll < 0.91 and self.crashes:
            self._set_clock(node)

    def _message(self) -> Message:
        random = self.random
        keys = [random.choice(KEYS) for _ in range(random.choice([1, 1, 2, 3]))]
        roll = random.random()
        if roll < 0.45:
            values = [random.choice([None, b"%d.%d" % (self.step, i)]) for i in range(len(keys))]
            ttls_ms = [random.choice([0, 100_000]) for _ in keys] if random.random() < 0.2 else None
            keeps = ttls_ms is None and random.random() < 0.2
            expiries_ms = [KEEP_EXPIRY] * len(keys) if keeps else None
            previous = random.random() < 0.3
            return PutRequest("default", keys, values, ttls_ms, expiries_ms, previous=previous)
        if roll < 0.9:
            return GetRequest("default", keys)
        return ExpireRequest("default", keys, [random.choice([0, 100_000]) for _ in keys])

    # --- faults ------------------------------------------------------------------------------

    def _maybe_delay(self, event: Callable[[], None]) -> None:
        if self.random.random() < self.delay:
            self.delayed.append(event)
        else:
            event()

    def _deliver(self, sender: str, request: SendRequest) -> None:
        cluster = self.cluster

        def arrive() -> None:
            if cluster.now.mono_ms <= request.deadline_ms:
                self.reliable[0](sender, request)
            else:
                cluster._fail(sender, request, FailureReason.CONNECTION_LOST)

        if self.random.random() < self.loss:
            reasons = [
                FailureReason.CONNECTION_LOST,
                FailureReason.UNREACHABLE,
                FailureReason.OVERLOADED,
            ]
            cluster._fail(sender, request, self.random.choice(reasons))
        else:
            self._maybe_delay(arrive)

    def _reply(self, node_id: str, peer: tuple[str, int], reply: object) -> None:
        deliver = self.reliable[1]
        lost = self.random.random() < self.loss
        self._maybe_delay(
            lambda: deliver(
                node_id, peer, PeerFailure(FailureReason.CONNECTION_LOST) if lost else reply
            )
        )

    def _queue(self, node_id: str, request: SendRequest) -> None:
        self.disks[node_id].append(request)

    def _serve(self, node: str) -> None:
        if self.disks[node]:
            self.reliable[2](node, self.disks[node].pop(0))

    def _restart(self, node: str) -> None:
        """Restart a node. Its unwritten operations and its pending client requests are lost."""
        self.disks[node].clear()
        self.starts[node] += 1
        self.cluster.restart(node, starts=self.starts[node])
        self.requests = {
            call: pending for call, pending in self.requests.items() if pending.at != node
        }

    def _set_clock(self, node: str) -> None:
        """Skew a wall clock. At most one is far off, because the majority defines the time."""
        skews_ms = self.cluster.skew_ms
        choice = [0, 0, 100, -100]
        if all(abs(ms) <= 100 for other, ms in skews_ms.items() if other != node):
            choice += [900, 3_600_000, -3_600_000]
        skews_ms[node] = self.random.choice(choice)

    # --- checks ------------------------------------------------------------------------------

    def _check(self) -> None:
        answers, self.cluster.responses = self.cluster.responses, []
        promises: list[Record] = []
        for call, reply in answers:
            if call not in self.requests:
                continue
            pending = self.requests[call]
            assert isinstance(reply, PutResponse | GetResponse | ExpireResponse | ErrorResponse), (
                reply
            )
            for position, entry in enumerate(reply.entries):
                assert entry not in pending.answered, ("answered twice", pending.message, reply)
                pending.answered.add(entry)
                promise = self._check_entry(pending, entry, reply, position)
                if promise is not None:
                    promises.append(promise)
        for promise in promises:
            known = self.guaranteed.get(promise.key)
            self.guaranteed[promise.key] = promise if known is None else _newest(known, promise)

    def _check_entry(
        self, pending: PendingRequest, entry: int, reply: object, position: int
    ) -> Record | None:
        """Check one entry of a response, and return the version that later reads must cover."""
        message, key = pending.message, pending.message.keys[entry]
        if isinstance(reply, GetResponse):
            record = reply.records[position]
            guaranteed = pending.guaranteed.get(key)
            if guaranteed is not None:
                assert record is not None
                assert covers(record, guaranteed), ("went backwards", record, guaranteed)
            if record is not None:
                assert (key, record.value) not in self.rejected, (
                    "a rejected write is visible",
                    record,
                )
            return record
        if isinstance(message, PutRequest) and isinstance(reply, PutResponse):
            time, writer = reply.times[position], reply.writers[position]
            keeps = message.expiries_ms is not None and message.values[entry] is not None
            stamp = (0, 0) if keeps else (time, writer)
            return Record(key, b"", time, writer, 0, *stamp, 0)
        if isinstance(message, PutRequest) and isinstance(reply, ErrorResponse):
            value = message.values[entry]
            if value is not None and reply.failure.kind is not ErrorKind.UNKNOWN:
                self.rejected.add((key, value))
        return None

    # --- recovery ----------------------------------------------------------------------------

    def _stop_faults(self) -> None:
        cluster = self.cluster
        cluster._deliver, cluster._reply, cluster._serve = self.reliable  # type: ignore[method-assign]
        cluster.skew_ms.clear()
        for event in self.delayed:
            event()
        for node in self.nodes:
            while self.disks[node]:
                self._serve(node)
        cluster.run()
        cluster.pass_ms(1_500)  # All deadlines pass, and heartbeats bring the clocks back in sync.
        self._check()

    def _compare(self, key: bytes) -> None:
        cluster = self.cluster
        (found,) = cluster.request(GetRequest("default", [key], ConsistencyLevel.ALL))
        assert isinstance(found, GetResponse), found
        (record,) = found.records
        guaranteed_before = self.guaranteed.get(key)
        if guaranteed_before is not None:
            assert record is not None
            assert covers(record, guaranteed_before), ("lost", record, guaranteed_before)
        rows = cluster.rows(key)
        if record is not None:
            assert set(rows) == set(cluster.replicas_of(key))
        assert {row == record for row in rows.values()} <= {True}


def _newest(a: Record, b: Record) -> Record:
    value = max((a.value_time, a.value_writer), (b.value_time, b.value_writer))
    expiry = max((a.expiry_time, a.expiry_writer), (b.expiry_time, b.expiry_writer))
    return Record(a.key, b"", *value, 0, *expiry, 0)


def run_seeds(first: int, count: int, *, crashes: bool) -> None:
    for seed in range(first, first + count):
        try:
            FuzzRun(seed, crashes=crashes).run()
        except AssertionError as error:
            error.add_note(f"seed {seed}, {crashes=}")
            raise


def test_guarantees_hold_when_messages_are_lost_delayed_and_reordered() -> None:
    run_seeds(0, SEEDS, crashes=False)


@pytest.mark.slow
def test_guarantees_hold_when_nodes_restart_and_clocks_jump() -> None:
    run_seeds(2_000, SEEDS, crashes=True)
