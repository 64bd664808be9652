"""A workload that records a history of client operations, and the checker for that history.

Each worker uses one node at a time, and switches to the next node when a call fails. Some values
have a short TTL, and must not be read after they expire. All values are unique, so every value that
is read identifies the write that produced it.

The guarantees of leaderless keyspaces are stated in terms of stamps (the last writer wins). The
checker therefore only scans the stamps, and does not need to search for a linearization.
"""

import asyncio
import itertools
import shutil
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Final, Self

import grpc.aio

from dynakv.core.topology.layout import decode
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import flush, pages
from dynakv.storage.sqlite.schema import signed
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.processes import (
    CALL_TIMEOUT_S,
    QUORUM,
    Clients,
    Cluster,
    format_error,
    retry_advice,
    wait_until,
)

Stamp = tuple[int, int]  # The HLC timestamp and the writer ID.

WORKERS_PER_NODE: Final = 6
KEYS: Final = 60
OPERATIONS_MAX: Final = 60_000
_NEVER: Final = float("inf")
CLOCK_OFFSET_MS_MAX: Final = 500  # A value may remain visible for this long after it expires.


class Outcome(Enum):
    """The result of an operation, as far as the client can determine it."""

    OK = "ok"
    FAILED = "failed"  # The operation was certainly not applied.
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Operation:
    """One client call. Times are seconds on the monotonic clock of the test process."""

    kind: str  # "put", "delete" or "get"
    key: bytes
    node: int
    invoked: float
    ended: float = _NEVER
    outcome: Outcome = Outcome.UNKNOWN
    value: bytes | None = None  # The value that was written or read.
    # The stamp that was written or read. None if it is unknown or the key was never written.
    stamp: Stamp | None = None
    error: str = ""
    ttl_ms: int = 0  # The TTL of a put, or 0 for no TTL.

    def expires_ms(self) -> int | None:
        """Return the expiry time of a put, or None if it has no TTL or its stamp is unknown."""
        if not self.ttl_ms or self.stamp is None:
            return None
        return (self.stamp[0] >> 16) + self.ttl_ms


class Load:
    """Workers that send random puts, deletes and gets until the `async with` block ends.

    A worker switches to the next node after a failure. It stops when all nodes have failed in a
    row.
    """

    def __init__(
        self,
        clients: Clients,
        seed: int,
        nodes: Iterable[int] | None = None,
        ttls_ms: Sequence[int] = (0,),
    ) -> None:
        """Prepare workers for the node indexes in `nodes` (default: all).

        Each put uses a random TTL from `ttls_ms`, where 0 means no TTL.
        """
        self._ttls_ms = ttls_ms
        self.history: list[Operation] = []
        self._clients = clients
        self._seed = seed
        self._nodes = list(range(len(clients)) if nodes is None else nodes)
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        """Start the workers."""
        for number in range(WORKERS_PER_NODE):
            for node in self._nodes:
                self._tasks.append(asyncio.create_task(self._work(node, number)))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Stop the workers, and wait until their last calls have finished."""
        self._stopping = True
        await asyncio.gather(*self._tasks)

    def acknowledged(self) -> int:
        """Return how many writes were acknowledged so far."""
        return sum(o.outcome is Outcome.OK and o.kind != "get" for o in self.history)

    async def wait_for_writes(self, count: int) -> None:
        """Wait until `count` more writes have been acknowledged."""
        goal = self.acknowledged() + count
        await wait_until(lambda: self.acknowledged() >= goal, f"{count} more acknowledged writes")

    async def wait_for_workers(self) -> None:
        """Wait until every worker has stopped because all nodes failed."""
        await asyncio.gather(*self._tasks)

    async def _work(self, home: int, number: int) -> None:
        random = Random(f"{self._seed}/{home}/{number}")
        node = home
        failures = count = 0
        while not self._stopping and failures < len(self._nodes):
            assert len(self.history) < OPERATIONS_MAX, "the test did not stop its workload"
            key = b"key-%03d" % random.randrange(KEYS)
            value = b"%d/%d/%d/%d" % (self._seed, home, number, count)
            kind = random.choices(("put", "delete", "get"), (6, 1, 3))[0]
            count += 1
            ttl_ms = random.choice(self._ttls_ms) if kind == "put" else 0
            done = await perform(self._clients, self.history, kind, key, node, value, ttl_ms=ttl_ms)
            if done.outcome is Outcome.OK:
                failures = 0
            else:
                failures += 1
                node = self._nodes[(self._nodes.index(node) + 1) % len(self._nodes)]


async def perform(
    clients: Clients,
    history: list[Operation],
    kind: str,
    key: bytes,
    node: int,
    value: bytes = b"",
    level: ring_pb2.ConsistencyLevel = QUORUM,
    *,
    ttl_ms: int = 0,
) -> Operation:
    """Send one request and record it in the history.

    The operation is appended before the call, so that it is recorded even if the call never
    returns.
    """
    operation = Operation(kind, key, node, time.monotonic(), ttl_ms=ttl_ms)
    operation.value = value if kind == "put" else None
    history.append(operation)
    stub = clients[node]
    try:
        if kind == "put":
            request: Any = pb.PutRequest(
                key=key, value=value, level=level, ttl_ms=ttl_ms, skip_old_value=True
            )
            response = await stub.Put(request, timeout=CALL_TIMEOUT_S)
        elif kind == "delete":
            response = await stub.Delete(
                pb.DeleteRequest(key=key, level=level, skip_old_value=True), timeout=CALL_TIMEOUT_S
            )
        else:
            response = await stub.Get(pb.GetRequest(key=key, level=level), timeout=CALL_TIMEOUT_S)
            operation.value = response.value if response.exists else None
    except grpc.aio.AioRpcError as error:
        operation.error = format_error(error)
        certain = kind == "get" or retry_advice(error) in ("safe", "never")
        operation.outcome = Outcome.FAILED if certain else Outcome.UNKNOWN
    else:
        operation.outcome = Outcome.OK
        if kind != "get":
            operation.stamp = (response.stamp.time, response.stamp.writer)
        elif response.timestamp:
            operation.stamp = (response.timestamp, response.writer)
    operation.ended = time.monotonic()
    return operation


async def read_everything(
    clients: Clients,
    history: list[Operation],
    level: ring_pb2.ConsistencyLevel,
    nodes: Sequence[int] = (),
) -> None:
    """Read every key through each of the given nodes (default: all). Every read must succeed.

    The node that reads a key first varies from key to key.
    """
    nodes = nodes or range(len(clients))
    for iteration in range(len(nodes)):
        for number in range(KEYS):
            node = nodes[(number + iteration) % len(nodes)]
            key = b"key-%03d" % number
            done = await perform(clients, history, "get", key, node, level=level)
            assert done.outcome is Outcome.OK, f"{key!r} through node {node}: {done.error}"


# --- checks ----------------------------------------------------------------------------------


def violations(history: Iterable[Operation]) -> list[str]:
    """Return a description of every violation of the quorum guarantees in a history.

    The checks are:

    * A read that starts after a write was acknowledged, or after another read finished, returns the
      stamp of that operation or a newer one.
    * Every value that is read was written, with the same stamp if the write's stamp is known.
    * No read returns the value of a write that was refused.
    * A value is neither missing before its expiry nor visible after it.
    """
    by_key: defaultdict[bytes, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    found: list[str] = []
    for key in sorted(by_key):
        found += _find_stale_reads(by_key[key])
        found += _find_unexplained_reads(by_key[key])
    return found


def assert_no_violations(found: list[str]) -> None:
    """Fail with the first ten descriptions if the list is not empty."""
    assert not found, f"{len(found)} violations, the first:\n" + "\n".join(found[:10])


def _find_stale_reads(operations: list[Operation]) -> Iterable[str]:
    events: list[tuple[float, int, Operation]] = []
    for operation in operations:
        if operation.outcome is Outcome.OK:
            # If an end and a start have the same time, their real order is unknown. Starts sort
            # first, so that the operations count as concurrent.
            events.append((operation.ended, 1, operation))
            if operation.kind == "get":
                events.append((operation.invoked, 0, operation))
    newest: tuple[Stamp, Operation] | None = None
    # Maps the id() of a read to the oldest stamp that it may return, and the operation that had
    # that stamp.
    lower_bounds: dict[int, tuple[Stamp, Operation]] = {}
    for _, is_end, operation in sorted(events, key=lambda moment: moment[:2]):
        if not is_end:
            if newest is not None:
                lower_bounds[id(operation)] = newest
            continue
        stamp = operation.stamp
        if operation.kind == "get" and id(operation) in lower_bounds:
            oldest_allowed, earlier = lower_bounds[id(operation)]
            if stamp is None or stamp < oldest_allowed:
                yield f"{_describe(operation)} is older than the earlier {_describe(earlier)}"
        if stamp is not None and (newest is None or stamp > newest[0]):
            newest = stamp, operation


def _find_unexplained_reads(operations: list[Operation]) -> Iterable[str]:
    puts = {o.value: o for o in operations if o.kind == "put"}
    deletes = {o.stamp for o in operations if o.kind == "delete" and o.outcome is Outcome.OK}
    # A delete or an expiring put with an unknown outcome can leave a tombstone whose stamp no
    # client has seen.
    unknown_tombstone_possible = any(
        o.outcome is Outcome.UNKNOWN and (o.kind == "delete" or o.ttl_ms) for o in operations
    )
    expiries_ms = {o.stamp: o.expires_ms() for o in operations if o.ttl_ms}
    for read in operations:
        if read.kind != "get" or read.outcome is not Outcome.OK:
            continue
        if read.value is None:
            if read.stamp is None or read.stamp in deletes:
                continue
            expires_ms = expiries_ms.get(read.stamp)
            if expires_ms is not None:
                if wall_ms(read.ended) < expires_ms - CLOCK_OFFSET_MS_MAX:
                    yield f"{_describe(read)} misses a value before its expiry"
            elif not unknown_tombstone_possible:
                yield f"{_describe(read)} shows a delete that no client sent"
            continue
        put = puts.get(read.value)
        if put is None:
            yield f"{_describe(read)} shows a value that no client wrote"
        elif put.outcome is Outcome.FAILED:
            yield f"{_describe(read)} shows {_describe(put)}, which was refused"
        elif put.outcome is Outcome.OK and put.stamp != read.stamp:
            yield f"{_describe(read)} shows {_describe(put)} with a different stamp"
        elif put.ttl_ms and read.stamp is not None:
            expires_ms = (read.stamp[0] >> 16) + put.ttl_ms
            if wall_ms(read.invoked) > expires_ms + CLOCK_OFFSET_MS_MAX:
                yield f"{_describe(read)} shows a value after its expiry"


def wall_ms(monotonic: float) -> float:
    """Convert a monotonic time in seconds to wall clock time in milliseconds.

    The offset is computed on every call, because the wall clock may have been set in the meantime.
    """
    return (monotonic + time.time() - time.monotonic()) * 1000


def missing_on_disks(
    history: Iterable[Operation], disks: list[dict[bytes, Stamp]], write_quorum: int
) -> list[str]:
    """Report each key whose newest acknowledged write is on fewer than `write_quorum` disks."""
    newest: dict[bytes, Operation] = {}
    for operation in history:
        if operation.kind != "get" and operation.outcome is Outcome.OK:
            assert operation.stamp is not None
            known = newest.get(operation.key)
            if known is None or known.stamp is None or known.stamp < operation.stamp:
                newest[operation.key] = operation
    found = []
    for key, operation in newest.items():
        assert operation.stamp is not None
        holders = sum(disk.get(key, (0, 0)) >= operation.stamp for disk in disks)
        if holders < write_quorum:
            found.append(
                f"{_describe(operation)} is on {holders} disks, {write_quorum} are required"
            )
    return found


def rows_on_disk(data_dir: Path, scratch: Path) -> dict[bytes, tuple[object, ...]]:
    """Return the rows of the only user keyspace from the directory of a stopped or paused node.

    The function reads a copy in `scratch`. Opening the database runs crash recovery, and the tests
    must leave that to the node.
    """
    shutil.copytree(data_dir, scratch, ignore=shutil.ignore_patterns("*-shm"))
    connection = pages.connect(scratch / "dynakv.db", "create", PUBLIC_KEY)
    try:
        flush.replay(connection, scratch, PUBLIC_KEY)
        layout = connection.execute("SELECT layout FROM identity").get
        (keyspace,) = decode(layout).keyspaces  # This excludes system keyspaces, such as hints.
        rows = list(
            connection.execute(
                "SELECT key, value_time, value_writer, value, expiry_ms, expiry_time,"
                " expiry_writer, checksum FROM records WHERE keyspace = ?",
                (signed(keyspace.keyspace_id),),
            )
        )
    finally:
        connection.close()
    return {key: tuple(rest) for key, *rest in rows}


async def wait_for_equal_rows(cluster: Cluster, scratch: Path, within_s: float) -> None:
    """Wait until all nodes store the same rows. On timeout, fail with the differences.

    The nodes are paused during each comparison, so that their directories show the same instant.
    """
    end = time.monotonic() + within_s
    for attempt in itertools.count():
        for node in cluster.nodes:
            node.send(signal.SIGSTOP)
        tables = [
            rows_on_disk(node.data_dir, scratch / f"look-{attempt}-{node.node_id}")
            for node in cluster.nodes
        ]
        for node in cluster.nodes:
            node.send(signal.SIGCONT)
        if all(table == tables[0] for table in tables):
            return
        if time.monotonic() > end:
            keys = sorted(set().union(*tables))
            differing = [key for key in keys if len({table.get(key) for table in tables}) > 1]
            examples = [[table.get(key) for table in tables] for key in differing[:3]]
            raise AssertionError(
                f"{len(differing)} of {len(keys)} keys differ after {within_s} s: "
                f"{differing[:3]} {examples}"
            )
        await asyncio.sleep(1)


def stamps_on_disk(data_dir: Path, scratch: Path) -> dict[bytes, Stamp]:
    """Return the stamp of every key in the directory of a stopped node."""
    rows = rows_on_disk(data_dir, scratch)
    return {key: (_unsigned(row[0]), _unsigned(row[1])) for key, row in rows.items()}


def failures(history: Iterable[Operation], predicate: Callable[[Operation], bool]) -> list[str]:
    """Describe the operations that did not succeed and that match `predicate`."""
    return [_describe(o) for o in history if o.outcome is not Outcome.OK and predicate(o)]


def _unsigned(number: object) -> int:
    assert isinstance(number, int)
    return number & (1 << 64) - 1


def _describe(operation: Operation) -> str:
    return (
        f"{operation.kind} {operation.key!r} = {operation.value!r} at node {operation.node}"
        f" ({operation.outcome.value}, stamp {operation.stamp},"
        f" {operation.invoked:.4f} to {operation.ended:.4f}) {operation.error}"
    )
