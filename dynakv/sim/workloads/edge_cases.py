"""Short client scripts that each drive a fresh key into a known edge case.

A script is a generator. It yields either a pause in milliseconds or a function that sends a
request, and it resumes when the pause or the request has ended. Scripts contain no assertions. Few
writes touch a script's key, so the leaderless checker can decide cases that would be ambiguous on a
busy key.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Protocol

from dynakv.core.hlc import make_timestamp
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.sim.checkers.history import Write
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS
from dynakv.sim.workloads.calls import Call, CallOwner

Callback = Callable[[Call], None]
Step = Callable[[Callback], None]
Script = Generator[Step | int, Call | None, None]


class ScriptClient(CallOwner, Protocol):
    """The part of `LeaderlessWorkload` that scripts use. The methods are documented there."""

    processes: Sequence[Process]
    is_below_gc_watermark: Callable[[bytes, int], bool]

    def wall_ms(self) -> int:
        """Return the true wall-clock time."""

    def value(self) -> bytes:
        """Return a value that has never been written."""

    def stamp(self, writes: Sequence[Write], *, in_future: bool = False) -> None:
        """Give each write a version (HLC timestamp and writer ID) chosen by the client."""

    def get(
        self,
        keys: list[bytes],
        level: ConsistencyLevel | None = None,
        r: int = 0,
        node: int | None = None,
        callback: Callback | None = None,
    ) -> None:
        """Send a read of `keys`, and call `callback` when it has ended."""

    def put(
        self,
        writes: list[Write],
        level: ConsistencyLevel | None = None,
        w: int = 0,
        node: int | None = None,
        callback: Callback | None = None,
    ) -> None:
        """Send a request that writes or deletes keys, and call `callback` when it has ended."""

    def expire(
        self,
        writes: list[Write],
        level: ConsistencyLevel | None = None,
        w: int = 0,
        node: int | None = None,
        callback: Callback | None = None,
    ) -> None:
        """Send a request that changes the expiry of keys, and call `callback` when it has ended."""


def run_script(script: Script, workload: ScriptClient) -> None:
    """Start a script now, and run it until it ends or the faults are healed.

    The script stops at healing so that no write is in flight when the replicas are compared.
    """

    def resume(call: Call | None) -> None:
        if workload.healed:
            return
        try:
            step = script.send(call)
        except StopIteration:
            return
        if isinstance(step, int):
            workload.events.after(step * MS, resume, None)
        else:
            step(resume)

    resume(None)


def _put(workload: ScriptClient, *writes: Write, **options: ConsistencyLevel | int) -> Step:
    return lambda callback: workload.put(list(writes), callback=callback, **options)  # type: ignore[arg-type]


def _expire(workload: ScriptClient, write: Write, **options: ConsistencyLevel | int) -> Step:
    return lambda callback: workload.expire([write], callback=callback, **options)  # type: ignore[arg-type]


def _get(workload: ScriptClient, key: bytes, **options: ConsistencyLevel | int) -> Step:
    return lambda callback: workload.get([key], callback=callback, **options)  # type: ignore[arg-type]


def _reads(workload: ScriptClient, key: bytes, count: int) -> Script:
    """Read a key through several nodes, one after the other."""
    first = workload.random.randrange(len(workload.processes))
    for i in range(count):
        yield _get(workload, key, node=first + i)


def _expiry_wait_ms(workload: ScriptClient, ttl_ms: int) -> int:
    """Return a pause after which a TTL has expired according to every node's clock."""
    return ttl_ms + 2 * workload.params.clock_error_ms + 600


def expire_after_expiry(workload: ScriptClient, key: bytes) -> Script:
    """Remove or extend the TTL of a value that has already expired. It must stay expired."""
    ttl_ms = 100 + workload.random.randrange(400)
    yield _put(workload, Write(key, workload.value(), ttl_ms=ttl_ms))
    yield _expiry_wait_ms(workload, ttl_ms)
    later_ms = workload.random.choice((0, 60_000))
    yield _expire(workload, Write(key, changes="expire", ttl_ms=later_ms))
    yield from _reads(workload, key, 2)


def keep_past_expiry(workload: ScriptClient, key: bytes) -> Script:
    """Write with `keep_ttl` after the old expiry has passed. The new value must not expire."""
    ttl_ms = 50 + workload.random.randrange(200)
    yield _put(workload, Write(key, workload.value(), ttl_ms=ttl_ms))
    yield _expiry_wait_ms(workload, ttl_ms)
    yield _put(workload, Write(key, workload.value(), keep_expiry=True))
    yield from _reads(workload, key, 2)


def sliding_expiry(workload: ScriptClient, key: bytes) -> Script:
    """Alternate between changing the expiry and writing values that keep it."""
    yield _put(workload, Write(key, workload.value(), ttl_ms=60_000))
    for _ in range(2):
        moved = Write(key, changes="expire", ttl_ms=workload.random.choice((0, 30_000, 90_000)))
        yield _expire(workload, moved)
        yield 2 * workload.params.clock_error_ms + 50
        yield _get(workload, key)
        yield _put(workload, Write(key, workload.value(), keep_expiry=True))
    yield from _reads(workload, key, 2)


def reads_around_expiry(workload: ScriptClient, key: bytes) -> Script:
    """Read a value with a short TTL before and after it expires."""
    ttl_ms = 100 + workload.random.randrange(300)
    yield _put(workload, Write(key, workload.value(), ttl_ms=ttl_ms))
    for _ in range(3):
        yield ttl_ms // 2
        yield _get(
            workload,
            key,
            level=workload.random.choice((ConsistencyLevel.ONE, ConsistencyLevel.QUORUM)),
        )
    yield _expiry_wait_ms(workload, 0)
    yield _get(workload, key, level=ConsistencyLevel.ONE)


def timestamp_tie(workload: ScriptClient, key: bytes) -> Script:
    """Write two values with the same timestamp. The writer ID must break the tie everywhere."""
    random = workload.random
    writers = random.sample(range(1 << 20, 1 << 21), 2)
    time = make_timestamp(workload.wall_ms(), random.randrange(4))
    writes = [Write(key, workload.value(), stamp=(time, writer)) for writer in writers]
    for write in writes:
        yield _put(workload, write)
    yield from _reads(workload, key, 2)


def out_of_order_stamps(workload: ScriptClient, key: bytes) -> Script:
    """Send a write after a newer one whose timestamp differs only in the logical counter."""
    random = workload.random
    writer = random.randrange(1 << 20, 1 << 21)
    wall_ms, counter = workload.wall_ms(), random.randrange(100)
    for step in (9, 3):
        stamp = (make_timestamp(wall_ms, counter + step), writer)
        yield _put(workload, Write(key, workload.value(), stamp=stamp))
    yield from _reads(workload, key, 2)


def partial_write(workload: ScriptClient, key: bytes) -> Script:
    """Write a key with W=1 and read it repeatedly through different nodes.

    Once a quorum read has returned the new value, all later quorum reads must return it too.
    """
    random = workload.random
    yield _put(workload, Write(key, workload.value()))
    for _ in range(2):
        weak = Write(key, workload.value())
        first = random.randrange(len(workload.processes))
        workload.put([weak], w=1, node=first)
        yield random.randrange(12)
        for i in range(4):
            yield _get(workload, key, node=first + i)


def concurrent_writes_and_reads(workload: ScriptClient, key: bytes) -> Script:
    """Overlap writes and reads of one key, so that its replicas differ most of the time."""
    random, nodes = workload.random, len(workload.processes)
    yield _put(workload, Write(key, workload.value()))
    for _ in range(4):
        workload.put([Write(key, workload.value())], w=1, node=random.randrange(nodes))
        for _ in range(3):
            yield 1 + random.randrange(2 * workload.params.delay_ms)
            workload.get([key], node=random.randrange(nodes))
    yield from _reads(workload, key, 2)


def repeated_key(workload: ScriptClient, key: bytes) -> Script:
    """Write one key several times in one request. The writes must be applied in order."""
    values = [Write(key, workload.value()) for _ in range(3)]
    if workload.random.random() < 0.5:
        values.append(Write(key))
    yield _put(workload, *values)
    yield from _reads(workload, key, 2)


def reads_during_writes(workload: ScriptClient, key: bytes) -> Script:
    """Read a key through a node while that node is writing it."""
    random = workload.random
    node = random.randrange(len(workload.processes))
    yield _put(workload, Write(key, workload.value()))
    for _ in range(3):
        workload.get([key], ConsistencyLevel.ONE, node=node)
        yield _put(workload, Write(key, workload.value()), node=node)
        yield _get(workload, key, node=node)


def simultaneous_clients(workload: ScriptClient, key: bytes) -> Script:
    """Send several requests for the same few keys to one node at the same time."""
    random = workload.random
    node = random.randrange(len(workload.processes))
    for _ in range(3):
        for i in range(2 + random.randrange(4)):
            if random.random() < 0.5:
                writes = [Write(key, workload.value()), Write(b"%s/%d" % (key, i % 2))]
                workload.put(writes, node=node)
            else:
                workload.get([b"%s/%d" % (key, i % 2), key], node=node)
        yield random.randrange(20)
    yield from _reads(workload, key, 2)


def reads_during_quorum_writes(workload: ScriptClient, key: bytes) -> Script:
    """Read a key during each quorum write, and through every node once it is acknowledged."""
    random, nodes = workload.random, len(workload.processes)

    def read_everywhere(call: Call) -> None:
        for node in range(nodes if call.ok else 0):
            workload.get([key], node=node)

    yield _put(workload, Write(key, workload.value()))
    for _ in range(3):
        write = Write(key, workload.value())
        workload.put([write], node=random.randrange(nodes), callback=read_everywhere)
        for node in random.sample(range(nodes), min(nodes, 3)):
            yield 1 + random.randrange(4 * workload.params.delay_ms)
            workload.get([key], node=node)
    yield from _reads(workload, key, 2)


def delete_then_expire(workload: ScriptClient, key: bytes) -> Script:
    """Delete a key and then remove its expiry. The key must stay deleted."""
    yield _put(workload, Write(key, workload.value()))
    yield _put(workload, Write(key))
    yield from _reads(workload, key, 2)
    yield _expire(workload, Write(key, changes="expire"))
    yield _get(workload, key)


def _gc_wait_ms(workload: ScriptClient) -> int:
    """Return a pause after which GC has probably purged the tombstones written before it."""
    params = workload.params
    return params.gc_grace_ms + params.clock_error_ms + 3 * params.gc_interval_ms


def retry_after_gc(workload: ScriptClient, key: bytes) -> Script:
    """Retry a write with its old timestamp after the key was deleted and the tombstone purged.

    The retry must not bring the deleted value back.
    """
    random = workload.random
    write = Write(key, workload.value())
    workload.stamp([write])
    yield _put(workload, write)
    if write.refused:  # the write was certainly not applied, so a client would not retry it
        return
    yield _put(workload, Write(key))
    yield _gc_wait_ms(workload)
    yield from _reads(workload, key, 2)
    if write.stamp is not None and workload.is_below_gc_watermark(key, write.stamp[0]):
        workload.count("client retries below the GC watermark")
    yield _put(workload, write, w=random.choice((0, 1)))
    yield from _reads(workload, key, 3)
    yield _put(workload, Write(key, workload.value()))
    yield from _reads(workload, key, 2)


def partial_write_then_delete(workload: ScriptClient, key: bytes) -> Script:
    """Write with W=1, delete through another node, and read only rarely while GC runs."""
    random = workload.random
    nodes = len(workload.processes)
    yield _put(workload, Write(key, workload.value()))
    for node in random.sample(range(nodes), min(nodes, 2)):
        workload.put([Write(key, workload.value())], w=1, node=node)
        yield random.randrange(12)
    yield _put(workload, Write(key), node=random.randrange(nodes))
    for _ in range(3):
        yield _gc_wait_ms(workload) // 2
        yield from _reads(workload, key, 2)
    yield _expire(workload, Write(key, changes="expire", ttl_ms=60_000))
    yield from _reads(workload, key, 2)


def access_during_gc(workload: ScriptClient, key: bytes) -> Script:
    """Read and rewrite a deleted key while its tombstone is being purged."""
    random, nodes = workload.random, len(workload.processes)
    yield _put(workload, Write(key, workload.value()))
    yield _put(workload, Write(key))
    yield workload.params.gc_grace_ms
    for _ in range(12):
        yield random.randrange(300)
        workload.get([key], node=random.randrange(nodes))
    if random.random() < 0.5:
        yield _put(workload, Write(key, workload.value(), keep_expiry=True))
    else:
        yield _put(workload, Write(key, workload.value(), ttl_ms=300))
    yield from _reads(workload, key, 2)
    yield _gc_wait_ms(workload)
    yield from _reads(workload, key, 2)


def future_stamp(workload: ScriptClient, key: bytes) -> Script:
    """Write with a timestamp too far in the future. It must fail and not hide later writes."""
    early = Write(key, workload.value())
    workload.stamp([early], in_future=True)
    yield _put(workload, early)
    yield _get(workload, key)
    yield _put(workload, Write(key, workload.value()))
    yield _get(workload, key)


def idle_key(workload: ScriptClient, key: bytes) -> Script:
    """Write a key and leave it alone for seconds, so that read repair cannot hide a lost write."""
    yield _put(workload, Write(key, workload.value()))
    yield workload.random.randrange(4_000)
    yield from _reads(workload, key, 6)


SCRIPTS: tuple[Callable[[ScriptClient, bytes], Script], ...] = (
    expire_after_expiry,
    keep_past_expiry,
    sliding_expiry,
    reads_around_expiry,
    timestamp_tie,
    out_of_order_stamps,
    partial_write,
    partial_write,
    concurrent_writes_and_reads,
    repeated_key,
    reads_during_writes,
    simultaneous_clients,
    reads_during_quorum_writes,
    delete_then_expire,
    retry_after_gc,
    partial_write_then_delete,
    access_during_gc,
    future_stamp,
)
# These scripts run only if `SimParams.scripts` names them. Adding them to the default list would
# change the run of every seed.
OPTIONAL_SCRIPTS = (idle_key,)
