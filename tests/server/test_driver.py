"""Claims about `dynakv.server.driver`: its turns, its bounds, group commit, and when it halts."""

import asyncio
from random import Random
from typing import Any

import pytest
import structlog
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store import operations
from dynakv.core.store.disk_space import DiskUsage, reserve_bytes
from dynakv.core.store.operations import ReadRecordsResult
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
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
from dynakv.node.messages.peer import PROTOCOL_VERSION, FailureReason, Header, PeerFailure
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
    FastLoop,
    Shell,
    clocks,
    get,
    ignore,
    merge,
    read,
    run,
    turns,
)

BEAT, SAVE, LOAD = (
    PeerHeartbeatRequest(1, 2, 3),
    ReplicaWriteRequest(1, 1, []),
    ReplicaReadRequest(1, 1, [b"k"]),
)
SAVED = ReplicaWriteResponse(None, None)


# --- bounds ----------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def _unlimited_iteration_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the machine's load out of the tests: the driver times an iteration on the real clock."""
    monkeypatch.setattr(limits.server, "ITERATION_MS_MAX", 60_000)


def test_clients_are_refused_while_too_many_of_their_keys_wait() -> None:
    async def test() -> None:
        shell = Shell()
        driver = shell.driver
        for _ in range(limits.server.CLIENT_KEYS_MAX // 1000):
            assert driver.submit(get(1000), ignore)
        assert not driver.submit(get(), ignore)
        assert driver.unanswered() == limits.server.CLIENT_KEYS_MAX
        await turns()  # the node has taken them all, but answered none
        assert not driver.submit(get(), ignore)
        await shell.wants(SendResponse(1, GetResponse(list(range(1000)), [])))
        assert driver.submit(get(1000), ignore)
        assert not driver.submit(get(), ignore)

    run(test)


def test_a_client_is_refused_whose_keys_would_wait_too_long_but_not_reads_for_slow_writes() -> None:
    async def test() -> None:
        shell = Shell()
        driver, loop = shell.driver, asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        put = PutRequest("default", [b"k"] * 1000, [b"v"] * 1000)
        for call in range(1, 51):  # a message is answered every 500 ms, two are asked for
            driver.submit(put, ignore)
            driver.submit(put, ignore)
            loop.seconds += 0.5
            await shell.wants(SendResponse(call, PutResponse(list(range(1000)), [], [], None)))
        driver.submit(put, ignore)
        assert driver.unanswered() == 2_000  # the bound is 1,536: one was below it, two are not
        assert not driver.submit(put, ignore)
        assert driver.submit(get(1000), ignore)

    run(test)


def test_large_values_count_as_more_keys_until_they_are_answered() -> None:
    async def test() -> None:
        shell = Shell()
        shell.driver.submit(PutRequest("default", [b"a", b"b"], [b"", bytes(8192)]), ignore)
        assert shell.driver.unanswered() == 4
        await shell.wants(SendResponse(1, PutResponse([0], [], [], None)))
        assert shell.driver.unanswered() == 3
        await shell.wants(SendResponse(1, PutResponse([1], [], [], None)))
        assert shell.driver.unanswered() == 0

    run(test)


def test_answers_in_parts_release_what_they_answer() -> None:
    async def test() -> None:
        shell = Shell()
        got: list[object] = []
        shell.driver.submit(get(5), got.append)
        first, second = GetResponse([1, 3], []), GetResponse([0, 2, 4], [])
        await shell.wants(SendResponse(1, first))
        assert shell.driver.unanswered() == 3
        await shell.wants(SendResponse(1, second))
        assert shell.driver.unanswered() == 0
        assert got == [first, second]
        assert shell.driver._clients._pending == {}

    run(test)


def test_a_message_without_keys_counts_as_one() -> None:
    async def test() -> None:
        shell = Shell()
        shell.driver.submit(GetRequest("default", []), ignore)
        assert shell.driver.unanswered() == 1
        await shell.wants(SendResponse(1, GetResponse([0], [])))
        assert shell.driver.unanswered() == 0

    run(test)


@pytest.mark.parametrize("time_is_up", [False, True])
def test_an_iteration_takes_a_bounded_number_of_messages_and_leaves_the_rest(
    monkeypatch: pytest.MonkeyPatch, time_is_up: bool
) -> None:
    most, least = limits.server.ITERATION_MESSAGES_MAX, limits.server.ITERATION_MESSAGES_MIN
    if time_is_up:
        monkeypatch.setattr(limits.server, "ITERATION_MS_MAX", -1)

    async def test() -> None:
        shell = Shell()
        await turns(1)
        for _ in range(3 * most):
            shell.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert len(shell.fake.told) == (least if time_is_up else most)
        # The batcher holds a small remainder until a timer fires, so virtual time has to pass.
        await asyncio.sleep(1)
        assert len(shell.fake.told) == 3 * most

    run(test)


# --- the order of a turn ---------------------------------------------------------------------


def test_a_turn_takes_disk_then_peer_replies_then_beats_peers_and_clients() -> None:
    async def test() -> None:
        shell = Shell()
        driver, client = shell.driver, get()
        await shell.wants(merge(41))
        shell.fake.told.clear()
        driver.submit(client, ignore)
        driver.submit_peer_request("n2", SAVE, ignore)
        driver.submit_peer_request("n2", BEAT, ignore)
        driver.submit_peer_request("n3", LOAD, ignore)
        driver.handle_response(42, SAVED)
        shell.disk.commit()
        before = shell.fake.turns
        await turns(1)
        assert shell.fake.turns == before + 1
        told = shell.fake.told
        assert [what for what, _ in told[:3]] == ["committed", "reply to 41", "reply to 42"]
        assert told[3:] == [("n2", BEAT), ("n2", SAVE), ("n3", LOAD), ("client", client)]

    run(test)


def test_beats_are_taken_in_the_next_turn_behind_any_flood_of_work() -> None:
    async def test() -> None:
        shell = Shell()
        await turns(1)
        for _ in range(2_000):
            shell.driver.submit_peer_request("n2", LOAD, ignore)
            shell.driver.submit(get(), ignore)
        shell.driver.submit_peer_request("n3", BEAT, ignore)
        await asyncio.sleep(0)
        assert shell.fake.told[0] == ("n3", BEAT)
        kinds = {what for what, _ in shell.fake.told}
        assert kinds == {"n3", "n2", "client"}  # each has its share

    run(test)


def test_a_frame_is_heard_at_once() -> None:
    async def test() -> None:
        shell = Shell()
        assert shell.driver.handle_header(HEADER)
        assert not shell.driver.handle_header(Header(PROTOCOL_VERSION, "n9", 1, 2, 3, 4, 5))

    run(test)


def test_an_answer_to_a_peer_goes_to_its_callback_once_and_is_forgotten() -> None:
    async def test() -> None:
        shell = Shell()
        got: list[tuple[str, object]] = []
        shell.driver.submit_peer_request("n2", SAVE, lambda reply: got.append(("save", reply)))
        shell.driver.submit_peer_request("n3", LOAD, lambda reply: got.append(("load", reply)))
        loaded = ReplicaReadResponse(None, [None])
        await shell.wants(SendResponse(2, loaded), SendResponse(1, SAVED))
        assert got == [("load", loaded), ("save", SAVED)]
        assert shell.driver._peers._pending == {}

    run(test)


def test_asks_go_to_the_links_and_notes_to_the_log() -> None:
    async def test() -> None:
        shell = Shell()
        ask = SendRequest(7, "n2", LOAD, 1234)
        with capture_logs() as logs:
            await shell.wants(ask, LogEvent("peer_up", {"peer": "n2"}), LogEvent("disk_full", {}))
        assert shell.links.sent == [ask]
        assert logs == [
            {"event": "peer_up", "log_level": "info", "peer": "n2"},
            {"event": "disk_full", "log_level": "warning"},
        ]

    run(test)


# --- STORE -----------------------------------------------------------------------------------


def test_one_transaction_is_in_flight_and_what_comes_meanwhile_is_the_next() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(merge(1))
        for call in (2, 3, 4):
            await shell.wants(merge(call))
        assert len(shell.disk.commits) == 1
        assert len(shell.disk.commit()) == 1
        assert len(shell.disk.commits) == 1  # begun at once, without waiting for a turn
        assert len(shell.disk.commit()) == 3
        await turns(2)
        replies = [what for what, _ in shell.fake.told if what.startswith("reply")]
        assert replies == ["reply to 1", "reply to 2", "reply to 3", "reply to 4"]
        assert not shell.disk.commits

    run(test)


def test_all_writes_of_a_turn_are_one_transaction() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(*(merge(call) for call in range(50)))
        assert [len(operations) for operations, _ in shell.disk.commits] == [50]

    run(test)


def test_a_transaction_is_bounded_in_rows_and_bytes() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(merge(1, 600), merge(2, 400), merge(3, 1))
        assert [len(shell.disk.commit()) for _ in range(2)] == [2, 1]
        mib = b"x" * (1 << 20)
        await shell.wants(merge(4, 3, mib), merge(5, 1, mib[:-99]), merge(6, 1, mib))
        assert [len(shell.disk.commit()) for _ in range(2)] == [2, 1]

    run(test)


def test_the_node_learns_when_too_much_waits_for_the_disk() -> None:
    async def test() -> None:
        shell = Shell()
        value = b"x" * (1 << 20)
        count = limits.server.DISK_WAITING_BYTES_MAX // len(value)
        await shell.wants(*(merge(call, 1, value) for call in range(1, count + 1)))
        await shell.wants()
        assert shell.fake.behind
        while shell.disk.commits:
            shell.disk.commit()
        await shell.wants()
        assert not shell.fake.behind

    run(test)


def test_an_operation_larger_than_a_transaction_goes_alone() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(merge(1, 1001), merge(2))
        assert [len(shell.disk.commit()) for _ in range(2)] == [1, 1]

    run(test)


def test_reads_go_beside_a_write_grouped_and_two_at_a_time() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(merge(1), *(read(call, 100) for call in range(2, 12)))
        assert [len(requests) for requests, _ in shell.disk.reads] == [3, 3]
        shell.disk.read()
        assert [len(requests) for requests, _ in shell.disk.reads] == [3, 3]
        while shell.disk.reads:
            shell.disk.read()
        await turns(2)
        replies = [what for what, _ in shell.fake.told if what.startswith("reply")]
        assert replies == [f"reply to {call}" for call in range(2, 12)]
        assert len(shell.disk.commits) == 1

    run(test)


def test_reads_that_nobody_waits_for_any_more_are_not_done() -> None:
    async def test() -> None:
        shell, loop = Shell(), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        soon_ms = loop.now().mono_ms + 1_000
        held = [read(call, limits.storage.READ_KEYS_MAX) for call in range(limits.storage.READERS)]
        await shell.wants(*held)
        await shell.wants(*(read(call, 1, soon_ms) for call in range(1_000, 2_000)))
        loop.seconds += 1.1
        await shell.wants(read(2_000, 1), read(2_001, 2, soon_ms + 1_000))
        await turns()
        assert [r for r in shell.fake.told if r[1] == ReadRecordsResult([])] == [
            (f"reply to {call}", ReadRecordsResult([])) for call in range(1_000, 2_000)
        ]
        for _ in held:
            shell.disk.read()
        ((requests, _),) = shell.disk.reads
        assert [len(request.keys) for request in requests] == [1, 2]

    run(test)


# --- halting ---------------------------------------------------------------------------------


def test_a_disk_that_fails_a_write_halts_and_nothing_is_answered_any_more() -> None:
    async def test() -> None:
        shell = Shell()
        got: list[object] = []
        shell.driver.submit(get(), got.append)
        await shell.wants(merge(1))
        shell.fake.told.clear()
        _, done = shell.disk.commits.popleft()
        done(StorageError("the disk is gone"))
        assert shell.driver.halted.result() == "the disk is gone"
        shell.driver.handle_response(9, SAVED)
        await shell.wants(SendResponse(1, GetResponse([0], [])))
        assert (shell.fake.told, got) == ([], [])
        assert not shell.driver.submit(get(), ignore)
        assert not shell.driver.submit_peer_request("n2", SAVE, ignore)

    run(test)


def test_a_disk_that_fails_a_read_halts() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(read(1, 1))
        shell.disk.reads.popleft()[1](StorageError("no"))
        assert shell.driver.halted.done()

    run(test)


def test_a_node_that_wants_to_halt_halts_and_the_first_reason_stays() -> None:
    async def test() -> None:
        shell = Shell()
        await shell.wants(Halt("first"), Halt("second"))
        assert shell.driver.halted.result() == "first"

    run(test)


def test_a_node_halts_although_its_log_fails() -> None:
    def fails(*_: object) -> str:
        raise OSError("nobody reads it")

    async def test() -> None:
        shell = Shell()
        asyncio.get_running_loop().set_exception_handler(ignore_error)
        await shell.wants(Halt("the disk is gone"))
        assert shell.driver.halted.result() == "the disk is gone"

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
    remembered = operations.PersistedState("n1", 1000, 1, 0, 0, encode(layout), True)
    return Node(remembered, NodeConfig(NodeId("n1")), Random(1), clocks())


def test_a_put_is_answered_after_its_transaction_and_read_back() -> None:
    async def test() -> None:
        shell = Shell(real_node(1))
        got: list[Any] = []
        shell.driver.submit(PutRequest("default", [b"k"], [b"v"]), got.append)
        await turns(3)
        shell.disk.commit()  # the clock's ceiling
        await turns(3)
        assert got == []
        shell.disk.commit()
        await turns(3)
        assert isinstance(got[0], PutResponse)
        assert shell.driver.header().commit_sequence == 2
        shell.driver.submit(GetRequest("default", [b"k"]), got.append)
        await turns(3)
        assert isinstance(got[1], GetResponse)
        record = got[1].records[0]
        assert isinstance(record, Record)
        assert record.value == b"v"
        assert shell.driver.unanswered() == 0

    run(test)


def test_disk_reads_wait_as_long_as_the_client_or_peer_that_asked() -> None:
    async def test() -> None:
        node = real_node(1)
        shell, loop = Shell(node), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        placement = node.context.topology.by_name["default"]
        got: list[Any] = []

        async def ask(key: bytes, timeout_ms: int) -> None:
            load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, [b"peer " + key])
            assert shell.driver.submit_peer_request("n2", load, got.append, timeout_ms)
            shell.driver.submit(GetRequest("default", [key], timeout_ms=timeout_ms), got.append)
            await asyncio.sleep(0.1)

        for _ in range(limits.storage.READERS):  # and none is free for what follows
            await ask(b"first", 9_000)
        await ask(b"late", 300)
        await asyncio.sleep(0.5)
        refused, later = got
        assert isinstance(refused, ErrorResponse)
        assert refused.failure.kind is ErrorKind.TIMEOUT
        assert later == ReplicaReadResponse([KeyStatus.RETRY], [None])
        await ask(b"last", 9_000)
        read = []
        while shell.disk.reads:
            read += [key for request in shell.disk.read() for key in request.keys]
        assert b"last" in read
        assert b"peer last" in read
        assert not {b"late", b"peer late"} & set(read)

    run(test)


def test_the_nodes_timers_fire_without_any_message() -> None:
    async def test() -> None:
        shell = Shell(real_node(3))

        def beaten() -> list[str]:
            return [
                ask.to for ask in shell.links.sent if isinstance(ask.message, PeerHeartbeatRequest)
            ]

        await asyncio.sleep(0.05)
        assert beaten() == ["n2", "n3"]
        await asyncio.sleep(2.1)
        assert beaten() == ["n2", "n3"] * 3
        views = shell.driver.member_views()
        assert {n: view.up for n, view in views.items()} == {"n1": True, "n2": False, "n3": False}

    run(test)


def test_an_operation_ends_at_its_deadline_without_any_message() -> None:
    async def test() -> None:
        shell = Shell(real_node(1))
        got: list[object] = []
        shell.driver.submit(GetRequest("default", [b"k"], timeout_ms=300), got.append)
        await asyncio.sleep(0.25)
        assert got == []
        await asyncio.sleep(0.12)
        assert len(got) == 1
        assert shell.driver.unanswered() == 0

    run(test)


def test_both_clocks_are_read_as_one_moment() -> None:
    first, second = read_clocks(), read_clocks()
    assert second.mono_ms >= first.mono_ms
    moved = (second.wall_ms - second.mono_ms) - (first.wall_ms - first.mono_ms)
    assert abs(moved) <= limits.clock.JUMP_MS


# --- deadlines and the disk's reserve --------------------------------------------------------


def test_what_waited_past_its_deadline_is_refused_unserved() -> None:
    async def test() -> None:
        shell = Shell()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        got: list[object] = []
        shell.driver.submit(GetRequest("default", [b"k"], timeout_ms=100), got.append)
        shell.driver.submit_peer_request("n2", LOAD, got.append, timeout_ms=100)
        shell.driver.submit_peer_request("n2", SAVE, ignore)  # without a bound it is served
        loop.seconds += 1
        await turns()
        refused, failed = got[::-1]
        assert isinstance(refused, ErrorResponse)
        assert refused.failure.kind is ErrorKind.EXHAUSTED
        assert failed == PeerFailure(FailureReason.OVERLOADED)
        assert [told for told in shell.fake.told if told[0] in {"client", "n2"}] == [("n2", SAVE)]
        assert shell.driver.unanswered() == 0

    run(test)


def test_what_a_client_waited_at_the_door_is_taken_off_its_time() -> None:
    async def test() -> None:
        shell, loop = Shell(), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        await turns(1)
        for timeout_ms, waited_ms in (
            (0, 300),
            (400, 300),
            (0, limits.server.BATCH_HOLD_MS_MAX // 2),
        ):
            shell.driver.submit(GetRequest("default", [b"k"] * 64, timeout_ms=timeout_ms), ignore)
            loop.seconds += waited_ms / 1000
            await turns(2)
        left_ms = [message.timeout_ms for _, message in shell.fake.told]  # type: ignore[attr-defined]
        assert left_ms[0] in (
            limits.defaults.REQUEST_TIMEOUT_MS - 301,
            limits.defaults.REQUEST_TIMEOUT_MS - 300,
        )
        assert left_ms[1] in (99, 100)
        assert left_ms[2] == 0  # those of a wave share a deadline

    run(test)


def test_node_hears_at_once_that_writes_take_its_reserve() -> None:
    async def test() -> None:
        def told() -> DiskUsage:
            return [what for kind, what in shell.fake.told if kind == "disk is"][-1]

        shell = Shell()
        whole, reserve = 1 << 40, reserve_bytes(1 << 40)
        shell.disk.room = (reserve, whole)
        await shell.wants()
        assert not shell.fake.told
        await shell.wants(merge(1))
        await shell.wants()  # what waits for the disk will be on it
        assert told() is DiskUsage.ALMOST_FULL
        shell.disk.room = (reserve * 2, whole)
        await shell.wants()
        assert told() is DiskUsage.NORMAL
        shell.disk.room = (reserve, whole)
        shell.disk.commit()
        await turns()
        await shell.wants()
        assert told() is DiskUsage.NORMAL  # a new look has seen it
        await shell.wants(merge(2))
        shell.disk.commit()
        await turns()
        assert told() is DiskUsage.ALMOST_FULL  # this one it has not seen

    run(test)


# --- what nobody foresaw ---------------------------------------------------------------------


def test_turn_that_fails_halts_the_node() -> None:
    async def test() -> None:
        shell = Shell()
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, what: errors.append(what))

        def broken(_: object) -> None:
            raise KeyError("a callback of a door")

        shell.driver.submit(get(), broken)
        await shell.wants(SendResponse(1, GetResponse([0], [])))
        assert shell.driver.halted.done()
        assert errors

    run(test)


def test_large_values_weigh_as_much_as_many_keys() -> None:
    async def test() -> None:
        shell = Shell()
        megabyte = PutRequest("default", [b"k"], [b"v" * (1 << 20)])
        taken = 0
        while shell.driver.submit(megabyte, ignore):
            taken += 1
        assert 50 < taken < 100
        await shell.wants(SendResponse(1, PutResponse([0], [1], [1], None)))
        assert shell.driver.submit(megabyte, ignore)
        assert not shell.driver.submit(megabyte, ignore)

    run(test)


def test_draining_driver_refuses_new_clients_and_serves_the_others() -> None:
    async def test() -> None:
        shell = Shell()
        first: list[object] = []
        second: list[object] = []
        shell.driver.submit(get(), first.append)
        await turns()
        shell.driver.drain()
        assert shell.driver.submit(get(2), second.append)
        await shell.wants(SendResponse(1, GetResponse([0], [])))
        assert first == [GetResponse([0], [])]
        (refused,) = second
        assert isinstance(refused, ErrorResponse)
        assert refused.entries == [0, 1]
        assert refused.failure.kind is ErrorKind.UNAVAILABLE

    run(test)


# --- waves -----------------------------------------------------------------------------------


def test_clients_leave_together_once_those_before_them_are_answered() -> None:
    async def test() -> None:
        shell = Shell()
        await turns(1)
        shell.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        shell.fake.told.clear()
        shell.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        shell.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert shell.fake.told == []
        await shell.wants(SendResponse(1, GetResponse([0], [])))
        assert [what for what, _ in shell.fake.told] == ["client", "client"]

    run(test)


def test_clients_leave_when_nothing_is_answered_and_reads_not_behind_writes() -> None:
    async def test() -> None:
        shell = Shell()
        await turns(1)
        shell.driver.submit(PutRequest("default", [b"k"], [b"v"]), ignore)
        shell.driver.submit(get(), ignore)
        await asyncio.sleep(0)
        assert [what for what, _ in shell.fake.told] == ["client", "client"]
        shell.fake.told.clear()
        shell.driver.submit(get(), ignore)
        await asyncio.sleep(limits.server.BATCH_HOLD_MS_MIN / 1000 - 0.0005)
        assert shell.fake.told == []
        await asyncio.sleep(0.001)
        assert [what for what, _ in shell.fake.told] == ["client"]

    run(test)


def test_reads_do_not_wait_as_long_as_writes_that_wait_already() -> None:
    async def test() -> None:
        shell, loop = Shell(), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        keys = limits.server.BATCH_LATENCY_WINDOW_KEYS
        shell.driver.submit(PutRequest("default", [b"k"] * keys, [b"v"] * keys), ignore)
        await turns(2)
        loop.seconds += 1
        # So long do writes take.
        await shell.wants(SendResponse(1, PutResponse(list(range(keys)), [], [], None)))
        for message in (PutRequest("default", [b"k"], [b"v"]), get()):
            shell.driver.submit(message, ignore)
            await turns(2)
            shell.driver.submit(message, ignore)
            await turns(2)
        shell.fake.told.clear()
        await asyncio.sleep((limits.server.BATCH_HOLD_MS_MIN + 1) / 1000)
        assert shell.fake.told == [("client", get())]
        await asyncio.sleep(limits.server.BATCH_HOLD_MS_MAX / 1000)
        assert len(shell.fake.told) == 2

    run(test)
