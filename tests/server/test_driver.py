"""Tests for the driver's queue limits, iteration order, group commit, batching and halting."""

import asyncio
from random import Random
from typing import Any

import pytest
import structlog
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store import operations
from dynakv.core.store.disk_space import DiskSpace, DiskUsage, reserve_bytes
from dynakv.core.store.operations import ReadRecordsResult
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind, StorageError
from dynakv.node.messages.client import (
    ErrorResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.effects import Halt, LogEvent, SendRequest, SendResponse
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.node import Node, NodeConfig
from dynakv.server.driver import read_clocks
from tests.support.driver import (
    HEADER,
    DriverHarness,
    VirtualTimeLoop,
    clocks,
    get,
    ignore,
    merge,
    read,
    run,
    run_iterations,
)

HEARTBEAT, WRITE, READ = (
    PeerHeartbeatRequest(1, 2, 3),
    ReplicaWriteRequest(1, 1, []),
    ReplicaReadRequest(1, 1, [b"k"]),
)
WRITE_RESPONSE = ReplicaWriteResponse(None, None)


# --- bounds ----------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def _unlimited_iteration_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the machine's load out of the tests: the driver times an iteration on the real clock."""
    monkeypatch.setattr(limits.server, "ITERATION_MS_MAX", 60_000)


def test_clients_are_rejected_while_too_many_keys_are_unanswered() -> None:
    async def test() -> None:
        harness = DriverHarness()
        driver = harness.driver
        for _ in range(limits.server.CLIENT_KEYS_MAX // 1000):
            assert driver.submit(get(1000), ignore)
        assert not driver.submit(get(), ignore)
        assert driver.unanswered() == limits.server.CLIENT_KEYS_MAX
        await run_iterations()  # The node has received all requests but answered none.
        assert not driver.submit(get(), ignore)
        await harness.emit(SendResponse(1, GetResponse(list(range(1000)), [])))
        assert driver.submit(get(1000), ignore)
        assert not driver.submit(get(), ignore)

    run(test)


def test_slow_writes_cause_writes_to_be_rejected_but_not_reads() -> None:
    async def test() -> None:
        harness = DriverHarness()
        driver, loop = harness.driver, asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        put = PutRequest("default", [b"k"] * 1000, [b"v"] * 1000)
        for call in range(1, 51):  # Every 500 ms, two requests arrive and one is answered.
            driver.submit(put, ignore)
            driver.submit(put, ignore)
            loop.seconds += 0.5
            await harness.emit(SendResponse(call, PutResponse(list(range(1000)), [], [], None)))
        driver.submit(put, ignore)
        # The limit is 1,536 keys, so the second request was still admitted but a third is not.
        assert driver.unanswered() == 2_000
        assert not driver.submit(put, ignore)
        assert driver.submit(get(1000), ignore)

    run(test)


def test_large_values_count_as_more_keys_until_they_are_answered() -> None:
    async def test() -> None:
        harness = DriverHarness()
        harness.driver.submit(PutRequest("default", [b"a", b"b"], [b"", bytes(8192)]), ignore)
        assert harness.driver.unanswered() == 4
        await harness.emit(SendResponse(1, PutResponse([0], [], [], None)))
        assert harness.driver.unanswered() == 3
        await harness.emit(SendResponse(1, PutResponse([1], [], [], None)))
        assert harness.driver.unanswered() == 0

    run(test)


def test_a_partial_response_releases_only_its_own_keys() -> None:
    async def test() -> None:
        harness = DriverHarness()
        responses: list[object] = []
        harness.driver.submit(get(5), responses.append)
        first, second = GetResponse([1, 3], []), GetResponse([0, 2, 4], [])
        await harness.emit(SendResponse(1, first))
        assert harness.driver.unanswered() == 3
        await harness.emit(SendResponse(1, second))
        assert harness.driver.unanswered() == 0
        assert responses == [first, second]
        assert harness.driver._clients._pending == {}

    run(test)


def test_a_message_without_keys_counts_as_one() -> None:
    async def test() -> None:
        harness = DriverHarness()
        harness.driver.submit(GetRequest("default", []), ignore)
        assert harness.driver.unanswered() == 1
        await harness.emit(SendResponse(1, GetResponse([0], [])))
        assert harness.driver.unanswered() == 0

    run(test)


@pytest.mark.parametrize("time_is_up", [False, True])
def test_an_iteration_takes_a_bounded_number_of_messages_and_leaves_the_rest(
    monkeypatch: pytest.MonkeyPatch, time_is_up: bool
) -> None:
    most, least = limits.server.ITERATION_MESSAGES_MAX, limits.server.ITERATION_MESSAGES_MIN
    if time_is_up:
        monkeypatch.setattr(limits.server, "ITERATION_MS_MAX", -1)

    async def test() -> None:
        harness = DriverHarness()
        await run_iterations(1)
        for _ in range(3 * most):
            harness.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert len(harness.fake.events) == (least if time_is_up else most)
        # The batcher holds a small remainder until a timer fires, so virtual time has to pass.
        await asyncio.sleep(1)
        assert len(harness.fake.events) == 3 * most

    run(test)


# --- order within iterations -----------------------------------------------------------------


def test_an_iteration_serves_storage_then_peer_responses_heartbeats_peers_and_clients() -> None:
    async def test() -> None:
        harness = DriverHarness()
        driver, client = harness.driver, get()
        await harness.emit(merge(41))
        harness.fake.events.clear()
        driver.submit(client, ignore)
        driver.submit_peer_request("n2", WRITE, ignore)
        driver.submit_peer_request("n2", HEARTBEAT, ignore)
        driver.submit_peer_request("n3", READ, ignore)
        driver.handle_response(42, WRITE_RESPONSE)
        harness.disk.commit()
        before = harness.fake.iterations
        await run_iterations(1)
        assert harness.fake.iterations == before + 1
        events = harness.fake.events
        assert [what for what, _ in events[:3]] == ["committed", "reply to 41", "reply to 42"]
        assert events[3:] == [("n2", HEARTBEAT), ("n2", WRITE), ("n3", READ), ("client", client)]

    run(test)


def test_a_heartbeat_overtakes_queued_work() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await run_iterations(1)
        for _ in range(2_000):
            harness.driver.submit_peer_request("n2", READ, ignore)
            harness.driver.submit(get(), ignore)
        harness.driver.submit_peer_request("n3", HEARTBEAT, ignore)
        await asyncio.sleep(0)
        assert harness.fake.events[0] == ("n3", HEARTBEAT)
        kinds = {what for what, _ in harness.fake.events}
        assert kinds == {"n3", "n2", "client"}  # Every queue was served.

    run(test)


def test_a_frame_header_is_processed_immediately() -> None:
    async def test() -> None:
        harness = DriverHarness()
        assert harness.driver.handle_header(HEADER)
        assert not harness.driver.handle_header(Header(PROTOCOL_VERSION, "n9", 1, 2, 3, 4, 5))

    run(test)


def test_a_response_to_a_peer_is_delivered_once_and_its_callback_is_released() -> None:
    async def test() -> None:
        harness = DriverHarness()
        responses: list[tuple[str, object]] = []
        harness.driver.submit_peer_request(
            "n2", WRITE, lambda reply: responses.append(("save", reply))
        )
        harness.driver.submit_peer_request(
            "n3", READ, lambda reply: responses.append(("load", reply))
        )
        loaded = ReplicaReadResponse(None, [None])
        await harness.emit(SendResponse(2, loaded), SendResponse(1, WRITE_RESPONSE))
        assert responses == [("load", loaded), ("save", WRITE_RESPONSE)]
        assert harness.driver._peers._pending == {}

    run(test)


def test_requests_go_to_the_transport_and_events_to_the_log() -> None:
    async def test() -> None:
        harness = DriverHarness()
        request = SendRequest(7, "n2", READ, 1234)
        with capture_logs() as logs:
            await harness.emit(
                request, LogEvent("peer_up", {"peer": "n2"}), LogEvent("disk_full", {})
            )
        assert harness.transport.sent == [request]
        assert logs == [
            {"event": "peer_up", "log_level": "info", "peer": "n2"},
            {"event": "disk_full", "log_level": "warning"},
        ]

    run(test)


# --- STORE -----------------------------------------------------------------------------------


def test_writes_during_a_transaction_form_the_next_transaction() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(merge(1))
        for call in (2, 3, 4):
            await harness.emit(merge(call))
        assert len(harness.disk.commits) == 1
        assert len(harness.disk.commit()) == 1
        # The next transaction starts without waiting for an iteration.
        assert len(harness.disk.commits) == 1
        assert len(harness.disk.commit()) == 3
        await run_iterations(2)
        replies = [what for what, _ in harness.fake.events if what.startswith("reply")]
        assert replies == ["reply to 1", "reply to 2", "reply to 3", "reply to 4"]
        assert not harness.disk.commits

    run(test)


def test_all_writes_of_an_iteration_share_one_transaction() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(*(merge(call) for call in range(50)))
        assert [len(operations) for operations, _ in harness.disk.commits] == [50]

    run(test)


def test_a_transaction_is_bounded_in_rows_and_bytes() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(merge(1, 600), merge(2, 400), merge(3, 1))
        assert [len(harness.disk.commit()) for _ in range(2)] == [2, 1]
        mib = b"x" * (1 << 20)
        await harness.emit(merge(4, 3, mib), merge(5, 1, mib[:-99]), merge(6, 1, mib))
        assert [len(harness.disk.commit()) for _ in range(2)] == [2, 1]

    run(test)


def test_the_node_is_notified_of_a_disk_backlog() -> None:
    async def test() -> None:
        harness = DriverHarness()
        value = b"x" * (1 << 20)
        count = limits.server.DISK_WAITING_BYTES_MAX // len(value)
        await harness.emit(*(merge(call, 1, value) for call in range(1, count + 1)))
        await harness.emit()
        assert harness.fake.backlogged
        while harness.disk.commits:
            harness.disk.commit()
        await harness.emit()
        assert not harness.fake.backlogged

    run(test)


def test_an_oversized_operation_gets_its_own_transaction() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(merge(1, 1001), merge(2))
        assert [len(harness.disk.commit()) for _ in range(2)] == [1, 1]

    run(test)


def test_reads_run_in_two_groups_concurrently_with_a_write() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(merge(1), *(read(call, 100) for call in range(2, 12)))
        assert [len(requests) for requests, _ in harness.disk.reads] == [3, 3]
        harness.disk.read()
        assert [len(requests) for requests, _ in harness.disk.reads] == [3, 3]
        while harness.disk.reads:
            harness.disk.read()
        await run_iterations(2)
        replies = [what for what, _ in harness.fake.events if what.startswith("reply")]
        assert replies == [f"reply to {call}" for call in range(2, 12)]
        assert len(harness.disk.commits) == 1

    run(test)


def test_expired_reads_are_skipped() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        soon_ms = loop.now().mono_ms + 1_000
        blocking = [
            read(call, limits.storage.READ_KEYS_MAX) for call in range(limits.storage.READERS)
        ]
        await harness.emit(*blocking)
        await harness.emit(*(read(call, 1, soon_ms) for call in range(1_000, 2_000)))
        loop.seconds += 1.1
        await harness.emit(read(2_000, 1), read(2_001, 2, soon_ms + 1_000))
        await run_iterations()
        assert [r for r in harness.fake.events if r[1] == ReadRecordsResult([])] == [
            (f"reply to {call}", ReadRecordsResult([])) for call in range(1_000, 2_000)
        ]
        for _ in blocking:
            harness.disk.read()
        ((requests, _),) = harness.disk.reads
        assert [len(request.keys) for request in requests] == [1, 2]

    run(test)


# --- halting ---------------------------------------------------------------------------------


def test_a_failed_write_halts_the_node_and_stops_all_responses() -> None:
    async def test() -> None:
        harness = DriverHarness()
        responses: list[object] = []
        harness.driver.submit(get(), responses.append)
        await harness.emit(merge(1))
        harness.fake.events.clear()
        _, done = harness.disk.commits.popleft()
        done(StorageError("the disk is gone"))
        assert harness.driver.halted.result() == "the disk is gone"
        harness.driver.handle_response(9, WRITE_RESPONSE)
        await harness.emit(SendResponse(1, GetResponse([0], [])))
        assert (harness.fake.events, responses) == ([], [])
        assert not harness.driver.submit(get(), ignore)
        assert not harness.driver.submit_peer_request("n2", WRITE, ignore)

    run(test)


def test_a_failed_read_halts_the_node() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(read(1, 1))
        harness.disk.reads.popleft()[1](StorageError("no"))
        assert harness.driver.halted.done()

    run(test)


def test_a_halt_effect_halts_the_node_with_the_first_reason() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await harness.emit(Halt("first"), Halt("second"))
        assert harness.driver.halted.result() == "first"

    run(test)


def test_a_node_halts_although_its_log_fails() -> None:
    def fails(*_: object) -> str:
        raise OSError("broken pipe")

    async def test() -> None:
        harness = DriverHarness()
        asyncio.get_running_loop().set_exception_handler(ignore_error)
        await harness.emit(Halt("the disk is gone"))
        assert harness.driver.halted.result() == "the disk is gone"

    structlog.configure(processors=[fails])
    try:
        run(test)
    finally:
        structlog.reset_defaults()


def ignore_error(_: object, __: object) -> None:
    pass


# --- with a real node ------------------------------------------------------------------------


def real_node(members: int) -> Node:
    names = [NodeId(f"n{i + 1}") for i in range(members)]
    keyspace = KeyspaceSettings("default", groups=8)
    layout = first_layout([Member(name, "127.0.0.1:1") for name in names], [keyspace])
    persisted = operations.PersistedState("n1", 1000, 1, 0, 0, encode(layout), True)
    return Node(persisted, NodeConfig(NodeId("n1")), Random(1), clocks())


def test_a_put_is_answered_after_its_transaction_and_read_back() -> None:
    async def test() -> None:
        harness = DriverHarness(real_node(1))
        responses: list[Any] = []
        harness.driver.submit(PutRequest("default", [b"k"], [b"v"]), responses.append)
        await run_iterations(3)
        harness.disk.commit()  # The persisted upper bound of the clock.
        await run_iterations(3)
        assert responses == []
        harness.disk.commit()
        await run_iterations(3)
        assert isinstance(responses[0], PutResponse)
        assert harness.driver.header().commit_sequence == 2
        harness.driver.submit(GetRequest("default", [b"k"]), responses.append)
        await run_iterations(3)
        assert isinstance(responses[1], GetResponse)
        record = responses[1].records[0]
        assert isinstance(record, Record)
        assert record.value == b"v"
        assert harness.driver.unanswered() == 0

    run(test)


def test_disk_reads_inherit_the_deadline_of_their_request() -> None:
    async def test() -> None:
        node = real_node(1)
        harness, loop = DriverHarness(node), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        placement = node.context.topology.by_name["default"]
        responses: list[Any] = []

        async def request(key: bytes, timeout_ms: int) -> None:
            load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, [b"peer " + key])
            assert harness.driver.submit_peer_request("n2", load, responses.append, timeout_ms)
            harness.driver.submit(
                GetRequest("default", [key], timeout_ms=timeout_ms), responses.append
            )
            await asyncio.sleep(0.1)

        for _ in range(limits.storage.READERS):  # Occupy all reader threads.
            await request(b"first", 9_000)
        await request(b"late", 300)
        await asyncio.sleep(0.5)
        refused, later = responses
        assert isinstance(refused, ErrorResponse)
        assert refused.failure.kind is ErrorKind.TIMEOUT
        assert later == ReplicaReadResponse([KeyStatus.RETRY], [None])
        await request(b"last", 9_000)
        read = []
        while harness.disk.reads:
            read += [key for request in harness.disk.read() for key in request.keys]
        assert b"last" in read
        assert b"peer last" in read
        assert not {b"late", b"peer late"} & set(read)

    run(test)


def test_the_nodes_timers_fire_without_any_message() -> None:
    async def test() -> None:
        harness = DriverHarness(real_node(3))

        def heartbeat_targets() -> list[str]:
            return [
                request.to
                for request in harness.transport.sent
                if isinstance(request.message, PeerHeartbeatRequest)
            ]

        await asyncio.sleep(0.05)
        assert heartbeat_targets() == ["n2", "n3"]
        await asyncio.sleep(2.1)
        assert heartbeat_targets() == ["n2", "n3"] * 3
        views = harness.driver.member_views()
        assert {n: view.up for n, view in views.items()} == {"n1": True, "n2": False, "n3": False}

    run(test)


def test_an_operation_ends_at_its_deadline_without_any_message() -> None:
    async def test() -> None:
        harness = DriverHarness(real_node(1))
        responses: list[object] = []
        harness.driver.submit(GetRequest("default", [b"k"], timeout_ms=300), responses.append)
        await asyncio.sleep(0.25)
        assert responses == []
        await asyncio.sleep(0.12)
        assert len(responses) == 1
        assert harness.driver.unanswered() == 0

    run(test)


def test_the_wall_clock_and_the_monotonic_clock_are_read_consistently() -> None:
    first, second = read_clocks(), read_clocks()
    assert second.mono_ms >= first.mono_ms
    moved = (second.wall_ms - second.mono_ms) - (first.wall_ms - first.mono_ms)
    assert abs(moved) <= limits.clock.JUMP_MS


# --- deadlines and the disk's reserve --------------------------------------------------------


def test_a_request_that_expires_in_the_queue_is_rejected_without_being_executed() -> None:
    async def test() -> None:
        harness = DriverHarness()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        responses: list[object] = []
        harness.driver.submit(GetRequest("default", [b"k"], timeout_ms=100), responses.append)
        harness.driver.submit_peer_request("n2", READ, responses.append, timeout_ms=100)
        # This request has no timeout, so it is served.
        harness.driver.submit_peer_request("n2", WRITE, ignore)
        loop.seconds += 1
        await run_iterations()
        refused, failed = responses[::-1]
        assert isinstance(refused, ErrorResponse)
        assert refused.failure.kind is ErrorKind.EXHAUSTED
        assert failed == PeerFailure(FailureReason.OVERLOADED)
        assert [event for event in harness.fake.events if event[0] in {"client", "n2"}] == [
            ("n2", WRITE)
        ]
        assert harness.driver.unanswered() == 0

    run(test)


def test_time_in_the_queue_is_subtracted_from_the_timeout() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        await run_iterations(1)
        for timeout_ms, waited_ms in (
            (0, 300),
            (400, 300),
            (0, limits.server.BATCH_HOLD_MS_MAX // 2),
        ):
            harness.driver.submit(GetRequest("default", [b"k"] * 64, timeout_ms=timeout_ms), ignore)
            loop.seconds += waited_ms / 1000
            await run_iterations(2)
        remaining_ms = [message.timeout_ms for _, message in harness.fake.events]  # type: ignore[attr-defined]
        assert remaining_ms[0] in (
            limits.defaults.REQUEST_TIMEOUT_MS - 301,
            limits.defaults.REQUEST_TIMEOUT_MS - 300,
        )
        assert remaining_ms[1] in (99, 100)
        # After a short wait the timeout is unchanged, so a batch shares one deadline.
        assert remaining_ms[2] == 0

    run(test)


def test_disk_usage_includes_writes_since_the_last_measurement() -> None:
    async def test() -> None:
        def last_usage() -> object:
            return [what for kind, what in harness.fake.events if kind == "disk is"][-1]

        harness = DriverHarness()
        total, reserve = 1 << 40, reserve_bytes(1 << 40)
        harness.disk.space = DiskSpace(0, reserve, total)
        await harness.emit()
        assert not harness.fake.events
        await harness.emit(merge(1))
        await harness.emit()  # Queued writes already count as used space.
        assert last_usage() is DiskUsage.ALMOST_FULL
        harness.disk.space = DiskSpace(0, reserve * 2, total)
        await harness.emit()
        assert last_usage() is DiskUsage.NORMAL
        harness.disk.space = DiskSpace(0, reserve, total)
        harness.disk.commit()
        await run_iterations()
        await harness.emit()
        assert last_usage() is DiskUsage.NORMAL  # The new measurement already includes that commit.
        assert harness.fake.disk_space is harness.disk.space
        await harness.emit(merge(2))
        harness.disk.commit()
        await run_iterations()
        assert last_usage() is DiskUsage.ALMOST_FULL  # This commit came after the measurement.

    run(test)


# --- errors and draining ---------------------------------------------------------------------


def test_an_exception_in_the_node_halts_the_node() -> None:
    async def test() -> None:
        harness = DriverHarness()
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, what: errors.append(what))

        def broken(*_: object) -> None:
            raise KeyError("a broken invariant")

        harness.fake.handle_request = broken  # type: ignore[method-assign, assignment]
        harness.driver.submit(get(), ignore)
        await run_iterations()
        assert harness.driver.halted.done()
        assert errors

    run(test)


def test_large_values_fill_the_queue_like_many_keys() -> None:
    async def test() -> None:
        harness = DriverHarness()
        megabyte = PutRequest("default", [b"k"], [b"v" * (1 << 20)])
        taken = 0
        while harness.driver.submit(megabyte, ignore):
            taken += 1
        assert 50 < taken < 100
        await harness.emit(SendResponse(1, PutResponse([0], [1], [1], None)))
        assert harness.driver.submit(megabyte, ignore)
        assert not harness.driver.submit(megabyte, ignore)

    run(test)


def test_a_driver_that_has_resigned_reports_a_problem_and_still_serves_clients() -> None:
    async def test() -> None:
        harness = DriverHarness()
        responses: list[object] = []
        harness.driver.resign()
        assert [problem.kind for problem in harness.driver.find_problems()] == ["shutting_down"]
        harness.driver.submit(get(), responses.append)
        await run_iterations()
        await harness.emit(SendResponse(1, GetResponse([0], [])))
        assert responses == [GetResponse([0], [])]

    run(test)


def test_a_draining_driver_rejects_new_requests_and_finishes_accepted_ones() -> None:
    async def test() -> None:
        harness = DriverHarness()
        first: list[object] = []
        second: list[object] = []
        harness.driver.submit(get(), first.append)
        await run_iterations()
        harness.driver.drain()
        assert harness.driver.submit(get(2), second.append)
        await harness.emit(SendResponse(1, GetResponse([0], [])))
        assert first == [GetResponse([0], [])]
        (refused,) = second
        assert isinstance(refused, ErrorResponse)
        assert refused.entries == [0, 1]
        assert refused.failure.kind is ErrorKind.UNAVAILABLE

    run(test)


# --- batches ---------------------------------------------------------------------------------


def test_client_requests_are_dispatched_together_when_the_previous_batch_is_answered() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await run_iterations(1)
        harness.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        harness.fake.events.clear()
        harness.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        harness.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert harness.fake.events == []
        await harness.emit(SendResponse(1, GetResponse([0], [])))
        assert [what for what, _ in harness.fake.events] == ["client", "client"]

    run(test)


def test_a_batch_is_dispatched_after_its_wait_and_reads_do_not_wait_for_writes() -> None:
    async def test() -> None:
        harness = DriverHarness()
        await run_iterations(1)
        harness.driver.submit(PutRequest("default", [b"k"], [b"v"]), ignore)
        harness.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert [what for what, _ in harness.fake.events] == ["client", "client"]
        harness.fake.events.clear()
        harness.driver.submit(get(), ignore)
        await asyncio.sleep(limits.server.BATCH_HOLD_MS_MIN / 1000 - 0.0005)
        assert harness.fake.events == []
        await asyncio.sleep(0.001)
        assert [what for what, _ in harness.fake.events] == ["client"]

    run(test)


def test_a_pending_write_timer_does_not_delay_a_read_batch() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        keys = limits.server.BATCH_LATENCY_WINDOW_KEYS
        harness.driver.submit(PutRequest("default", [b"k"] * keys, [b"v"] * keys), ignore)
        await run_iterations(2)
        loop.seconds += 1
        # The write latency is now one second.
        await harness.emit(SendResponse(1, PutResponse(list(range(keys)), [], [], None)))
        for message in (PutRequest("default", [b"k"], [b"v"]), get()):
            harness.driver.submit(message, ignore)
            await run_iterations(2)
            harness.driver.submit(message, ignore)
            await run_iterations(2)
        harness.fake.events.clear()
        await asyncio.sleep((limits.server.BATCH_HOLD_MS_MIN + 1) / 1000)
        assert harness.fake.events == [("client", get())]
        await asyncio.sleep(limits.server.BATCH_HOLD_MS_MAX / 1000)
        assert len(harness.fake.events) == 2

    run(test)
