"""A harness that runs the real driver with a fake node, disk and transport, in virtual time."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from dynakv.core.record import make_record
from dynakv.core.store import operations as store_operations
from dynakv.core.store.disk_space import DiskSpace, DiskUsage
from dynakv.core.store.operations import MergeRecords, ReadRecords
from dynakv.core.store.sorted_rows import SortedRows, apply_changes
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.effects import STORE, Effect, Now, SendRequest
from dynakv.node.messages.peer import Header
from dynakv.node.status import StoreMemory
from dynakv.server.admin import AdminService
from dynakv.server.driver import Driver
from tests.support.cluster import Cluster

WALL_MS = 1_700_000_000_000
HEADER = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop with virtual time, which jumps to the next timer whenever it is idle."""

    seconds = 1_000.0

    def time(self) -> float:
        return self.seconds

    def _run_once(self) -> None:
        if not self._ready and self._scheduled:  # type: ignore[attr-defined]
            self.seconds = max(self.seconds, self._scheduled[0]._when)  # type: ignore[attr-defined]
        super()._run_once()  # type: ignore[misc]

    def now(self) -> Now:
        ms = round(self.seconds * 1000)
        return Now(WALL_MS + ms, ms)


def run(test: Callable[[], Coroutine[Any, Any, None]]) -> None:
    loop = VirtualTimeLoop()
    try:
        loop.run_until_complete(test())
    finally:
        loop.close()


def clocks() -> Now:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualTimeLoop)
    return loop.now()


async def run_iterations(count: int = 20) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


class FakeDisk:
    """An in-memory store whose operations stay pending until the test completes them."""

    def __init__(self) -> None:
        self._store = SortedRows()
        self.rows = self._store.rows
        self.commits: deque[tuple[list[Any], Callable[[Any], None]]] = deque()
        self.reads: deque[tuple[list[Any], Callable[[Any], None]]] = deque()
        self.commit_sequence = 0
        self.space = DiskSpace(0, 1 << 40, 1 << 40)

    def commit_soon(self, operations: list[Any], callback: Callable[[Any], None]) -> None:
        self.commits.append((operations, callback))

    def read_soon(self, requests: list[Any], callback: Callable[[Any], None]) -> None:
        self.reads.append((requests, callback))

    def disk_space(self) -> DiskSpace:
        return self.space

    def memory_usage(self) -> StoreMemory:
        return StoreMemory()

    def commit(self) -> list[Any]:
        """Complete the oldest transaction and return its operations."""
        operations, done = self.commits.popleft()
        writes, replies = store_operations.apply(operations, self.rows)
        apply_changes(self.rows, writes)
        self.commit_sequence += 1
        done(replies)
        return operations

    def read(self) -> list[Any]:
        """Complete the oldest read task and return its requests."""
        requests, done = self.reads.popleft()
        done([self._store.read(request) for request in requests])
        return requests


class FakeTransport:
    def __init__(self) -> None:
        self.sent: list[SendRequest] = []
        self._waiting: list[SendRequest] = []

    def send(self, request: SendRequest) -> None:
        self._waiting.append(request)

    def flush(self) -> None:
        self.sent += self._waiting
        self._waiting.clear()


class FakeNode:
    """A node that records its inputs in `events` and returns the effects that the test supplies."""

    def __init__(self) -> None:
        self.layout = Cluster().layout
        self.events: list[tuple[str, object]] = []
        self.effects: list[Effect] = []
        self.iterations = 0
        self.wake_ms: int | None = None
        self.backlogged = False
        self.usage = DiskUsage.NORMAL

    def resign(self, now: Now) -> None:
        self.events.append(("resign", now))

    def handle_header(self, header: Header, now: Now) -> bool:
        self.events.append(("header", header))
        return header is HEADER

    def handle_request(
        self, call: int, message: object, now: Now, sender: str | None = None, deadline_ms: int = 0
    ) -> None:
        self.events.append((sender or "client", message))

    def handle_response(self, call: int, reply: object, now: Now) -> None:
        self.events.append((f"reply to {call}", reply))

    def set_disk_backlogged(self, *, backlogged: bool) -> None:
        if backlogged != self.backlogged:
            self.backlogged = backlogged
            self.events.append(("disk behind", backlogged))

    def set_disk_space(self, disk_space: DiskSpace) -> None:
        self.disk_space = disk_space

    def set_disk_usage(self, usage: DiskUsage) -> None:
        if usage != self.usage:
            self.usage = usage
            self.events.append(("disk is", usage))

    def set_commit_sequence(self, sequence: int) -> None:
        self.events.append(("committed", sequence))

    def tick(self, now: Now) -> None:
        self.events.append(("tick", now.mono_ms))

    def wake_at(self) -> int | None:
        return self.wake_ms

    def take_effects(self) -> list[Effect]:
        self.iterations += 1
        effects, self.effects = self.effects, []
        return effects


class DriverHarness:
    """A started driver together with its fakes."""

    def __init__(self, node: object | None = None) -> None:
        self.fake = FakeNode()
        self.disk, self.transport = FakeDisk(), FakeTransport()
        self.driver = Driver(node or self.fake, self.disk, clocks)  # type: ignore[arg-type]
        self.admin = AdminService(node or self.fake, self.disk, self.driver)  # type: ignore[arg-type]
        self.driver.start(self.transport)

    async def emit(self, *effects: Effect) -> None:
        """Make the node return these effects, and let the driver execute them."""
        self.fake.effects += effects
        self.driver.schedule()
        await run_iterations(2)


def get(keys: int = 1) -> GetRequest:
    return GetRequest("default", [b"k"] * keys)


def merge(call: int, rows: int = 1, value: bytes = b"v") -> SendRequest:
    records = [make_record(b"%d" % i, value, 0, 1, 1) for i in range(rows)]
    return SendRequest(call, STORE, MergeRecords(1, [0] * rows, records), 0)


def read(call: int, keys: int, deadline_ms: int = 0) -> SendRequest:
    return SendRequest(call, STORE, ReadRecords(1, [0] * keys, [b"k"] * keys), deadline_ms)


def ignore(_: object) -> None:
    pass
