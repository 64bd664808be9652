"""The clients in Raft keyspaces, against the real gRPC API and the real state machine."""

import asyncio
import math
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from dynakv import AsyncClient, Client
from dynakv.api.grpc.overflow import RESULT_TOO_LARGE
from dynakv.client import settings
from dynakv.client.results import BatchError, ConditionError, Entry
from dynakv.errors import ErrorKind, Failure, RefusedError, UnknownOutcomeError, UsageError
from dynakv.limits.api import REQUEST_BYTES_MAX, VALUE_BYTES_HARD_MAX
from dynakv.limits.defaults import VALUE_BYTES_MAX
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from tests.support.fake_raft_servers import (
    RaftWorld,
    Script,
    defers_response,
    is_silent,
    raft_world,
    raft_world_in_thread,
    reads_of,
    refuses,
    refuses_first,
    run_raft,
)
from tests.support.fake_servers import present
from tests.support.raft_groups import WALL_MS, WRITER, entry_count, keys_in_groups, raft_layout

MINUTE = timedelta(minutes=1)
NO_RAFT = "conditions, appends, ... need a keyspace in Raft mode, default is leaderless"


@pytest.fixture
def small_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the request ID window to four requests."""
    monkeypatch.setattr("dynakv.client.request_ids.SEQUENCES_MAX", 4)


# --- operations ------------------------------------------------------------------------------


def test_ttl_takes_seconds_and_is_read_by_the_clock_of_the_cluster() -> None:
    async def scenario(_: RaftWorld, client: AsyncClient) -> None:
        await client.put("short", "", ttl=3600)
        await client.put("long", "v")
        keys = ("short", "long", "absent")
        ttls = [pytest.approx(3540, abs=60), math.inf, None]
        assert [await client.ttl(key) for key in keys] == ttls
        assert [await client.exists(key) for key in keys] == [True, True, False]
        pipe = client.pipeline()
        for read in (pipe.ttl, pipe.exists):
            for key in keys:
                read(key)
        pipe.get_entry("absent")
        assert await pipe.execute() == [*ttls, True, True, False, None]

    run_raft(scenario)


def test_plain_writes_carry_a_request_id_instead_of_a_stamp() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        written = await client.put("k", "v", ttl=MINUTE)
        entry = await client.get_entry("k")
        assert entry == Entry(b"k", b"v", written.stamp, WALL_MS + 60_000)
        assert await client.persist("k")
        assert not await client.persist("k")
        assert await client.expire("k", MINUTE)
        before = (await client.put("k", "w", keep_ttl=True, previous=True)).previous
        assert before is not None
        assert before.value == b"v"
        assert present(await client.get_entry("k")).expires_at_ms == WALL_MS + 60_000
        assert (await client.delete("k")).stamp > written.stamp
        assert await client.get("k") is None
        assert not await client.expire("k", MINUTE)
        messages = [
            message for _, message in world.asked if not isinstance(message, ExecuteRequest)
        ]
        assert not any(isinstance(message, PutRequest) for message in messages)
        clients, sequences = zip(*world.ids, strict=True)
        assert len(set(clients)) == 1
        assert sequences == tuple(range(1, 8))

    run_raft(scenario)


def test_bulk_calls_and_pipelines_work_in_raft_keyspaces() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.put_many([(f"k{i}", str(i)) for i in range(20)])
        assert await client.get_many(["k3", "k19", "none"]) == [b"3", b"19", None]
        async with client.pipeline() as pipe:
            pipe.put("k1", "x")
            seen = pipe.get("k1")
            pipe.delete("k1")
            gone = pipe.get("k1")
            pipe.expire("k2", MINUTE)
        assert (seen.result(), gone.result()) == (b"x", None)
        await client.delete_many(["k3", "k4"])
        assert await client.count() == 17

    run_raft(scenario)


def test_append_and_increment_return_their_results() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        assert await client.append("a", "xy") == 2
        assert await client.append("a", b"z") == 3
        assert await client.increment("n") == 1
        assert await client.increment("n", -5) == -4
        with pytest.raises(UsageError, match="value is not an integer"):
            await client.increment("a")
        with pytest.raises(UsageError, match="amount = 'x'"):
            await client.increment("n", "x")  # type: ignore[arg-type]

    run_raft(scenario)


def test_compare_and_set_writes_only_if_the_key_is_as_expected() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        first = await client.put_if_absent("k", "1", ttl=MINUTE)
        assert first
        assert first.found is None
        again = await client.put_if_absent("k", "2")
        assert not again
        assert (again.stamp, present(again.found).value, present(again.found).stamp) == (
            None,
            b"1",
            first.stamp,
        )
        assert not await client.compare_and_set("k", "0", "3")
        by_value = await client.compare_and_set("k", "1", "3", keep_ttl=True)
        assert by_value.applied
        assert by_value.stamp is not None
        assert present(by_value.found).value == b"1"
        assert not await client.compare_and_set("k", first.stamp, "4")
        assert await client.compare_and_set("k", by_value.stamp, "4")
        assert not await client.compare_and_set("k", "3", None)
        assert await client.compare_and_set("k", "4", None)
        assert await client.get("k") is None
        assert await client.compare_and_set("k", None, "5")
        assert await client.get_and_delete("k") == b"5"
        assert await client.get_and_delete("k") is None

    run_raft(scenario)


def test_a_transaction_is_atomic() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        async with client.transaction() as change:
            change.check("{a}paid", None)
            change.put("{a}paid", "yes", ttl=MINUTE)
            balance = change.increment("{a}balance", 7)
            text = change.append("{a}text", "ab")
            seen = change.get("{a}paid")
            entry = change.get_entry("{a}none")
            ttls = [change.ttl(key) for key in ("{a}paid", "{a}text", "{a}none")]
            exist = [change.exists(key) for key in ("{a}paid", "{a}none")]
            persisted = change.persist("{a}paid")
            expired = change.expire("{a}none", MINUTE)
            deleted = change.delete("{a}text")
        assert [ttl.result() for ttl in ttls] == [pytest.approx(30, abs=30), math.inf, None]
        assert [exists.result() for exists in exist] == [True, False]
        assert (balance.result(), text.result(), seen.result()) == (7, 2, b"yes")
        assert (entry.result(), persisted.result(), expired.result()) == (None, True, False)
        assert deleted.result().previous == Entry(b"{a}text", b"ab", change_stamp(deleted))
        change = client.transaction()
        change.check("{a}paid", None)
        lost = change.increment("{a}balance", 7)
        with pytest.raises(UsageError, match="the transaction of this result has not been run"):
            lost.result()
        with pytest.raises(ConditionError, match="paid' has another value") as error:
            await change.execute()
        assert present(error.value.found[0]).value == b"yes"
        with pytest.raises(ConditionError):
            lost.result()
        assert await client.get("{a}balance") == b"7"
        one, other = keys_in_groups(world.groups, "r", 2)
        change = client.transaction()
        change.increment(one)
        change.increment(other)
        with pytest.raises(UsageError, match="spans shard groups"):
            await change.execute()
        assert await client.transaction().execute() == []
        with pytest.raises(UsageError, match="has been run"):
            change.get("k")

    def change_stamp(deleted: Any) -> Any:
        return deleted.result().previous.stamp

    run_raft(scenario)


def test_a_transaction_has_the_same_limits_as_on_the_node() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        change = client.transaction()
        half = b"x" * (8 << 20)
        change.check("k", half)
        change.append("k", half)
        with pytest.raises(UsageError, match="have 16777217 bytes: must have at most 16777216"):
            change.append("k", "x")
        with pytest.raises(ConditionError):
            await change.execute()
        change = client.transaction()
        for _ in range(1000):
            change.get("k")
        with pytest.raises(UsageError, match="transaction has 1000 requests: must have at most"):
            change.get("k")

    run_raft(scenario)


def test_a_stale_read_sends_its_max_age() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.put("k", "v")
        assert await client.get("k", max_age=1.5) == b"v"
        assert present(await client.get_entry("k", max_age=timedelta(0))).value == b"v"
        assert await client.get_many(["k"]) == [b"v"]
        ages = [message.max_age_ms for _, message in reads_of(world)]
        assert ages == [1_500, 0, None]
        with pytest.raises(UsageError, match="max_age = -1 s"):
            await client.get("k", max_age=-1)

    run_raft(scenario)


def test_leaderless_keyspaces_reject_atomic_operations() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        with pytest.raises(UsageError, match="keyspace default is leaderless"):
            await client.append("k", "v", keyspace="default")

    run_raft(scenario)


# --- exactly once ----------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [ErrorKind.UNKNOWN, ErrorKind.UNAVAILABLE, ErrorKind.EXHAUSTED])
def test_an_increment_is_done_once_however_often_it_is_sent(kind: ErrorKind) -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        done = kind is ErrorKind.UNKNOWN
        world.script.extend([refuses(kind, done=done)] * 3)
        assert await client.increment("n") == 1
        assert len(world.ids) == 4
        assert len(set(world.ids)) == 1
        issued = {
            m.issued_ms[0] for _, m in world.asked if isinstance(m, ExecuteRequest) and m.issued_ms
        }
        assert len(issued) == 1
        assert abs(issued.pop() - WALL_MS) < 60_000
        first = [m.first_attempt == [True] for _, m in world.asked if isinstance(m, ExecuteRequest)]
        assert first == [True, *[not done] * 3]  # A refusal has no effect.
        assert await client.get("n") == b"1"

    run_raft(scenario)


def test_a_lost_result_is_recovered_by_a_retry_on_another_node() -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60), raft_world() as world:
            client = AsyncClient(world.endpoints, keyspace="r", attempt_timeout=0.05)
            async with client:
                await client.get("n")
                world.script.append(is_silent())
                assert await client.append("n", "x") == 1
                assert len(world.ids) == 2
                assert len(set(world.ids)) == 1
                nodes = [node for node, m in world.asked if isinstance(m, ExecuteRequest)]
                assert nodes[0] != nodes[1]

    asyncio.run(bounded())


@pytest.mark.parametrize(("count", "size"), [(40, VALUE_BYTES_MAX), (10, VALUE_BYTES_HARD_MAX)])
@pytest.mark.slow
def test_concurrent_deletes_return_all_of_their_large_values(count: int, size: int) -> None:
    """The values exceed both one response and the results that a group stores for retries."""

    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        value = bytes(size)
        keys = [f"{{t}}{i}" for i in range(count)]
        await client.put_many(dict.fromkeys(keys, value))
        removed = await asyncio.gather(*map(client.get_and_delete, keys))
        assert removed == [value] * count
        await client.put_many(dict.fromkeys(keys, value))
        per_batch = min(5, REQUEST_BYTES_MAX // size)

        async def take(some: list[str]) -> None:
            async with client.transaction() as change:
                gone = [change.delete(key) for key in some]
            for one in gone:
                before = one.result().previous
                assert before is not None
                assert before.value == value

        await asyncio.gather(*(take(keys[i : i + per_batch]) for i in range(0, count, per_batch)))

    run_raft(scenario)


def test_batches_that_return_previous_values_grow_only_after_small_responses() -> None:
    """Deleted values cannot be read again, and the first requests leave before any response."""

    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get_many(["k"] * 100)  # Small reads must not affect the estimate for writes.
        asked = len(world.asked)
        await asyncio.gather(*(client.get_and_delete(f"k{i}") for i in range(2_000)))
        sizes = [entry_count(message) for _, message in world.asked[asked:]]
        most = REQUEST_BYTES_MAX // VALUE_BYTES_MAX
        assert max(sizes[: settings.IN_FLIGHT_MAX]) <= most
        assert max(sizes) > most

    run_raft(scenario)


def test_an_oversized_result_is_fetched_only_from_the_node_that_has_it() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.put("k", "v")
        world.asked.clear()
        world.script.append(lambda world, message: [ErrorResponse([0], RESULT_TOO_LARGE)])
        world.script.append(refuses(ErrorKind.INVALID))
        with pytest.raises(UnknownOutcomeError) as raised:
            await client.get_and_delete("k")
        [asked] = {node for node, _ in world.asked}
        endpoint = world.endpoints[list(world.inboxes).index(asked)]
        assert f"(the last of 2 attempts, at {endpoint})" in str(raised.value)

    run_raft(scenario)


def test_persist_is_retried_after_an_unknown_outcome() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.put("k", "v", ttl=MINUTE)
        world.script.append(refuses(ErrorKind.UNKNOWN, done=True))
        assert await client.persist("k")  # A second execution would return False.

    run_raft(scenario)


def test_the_final_error_distinguishes_unknown_outcomes_from_refusals() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("n")  # Connect first, which can be slow on a busy machine.
        world.script.extend([refuses(ErrorKind.UNKNOWN)] * 100)
        with pytest.raises(UnknownOutcomeError, match="may have happened"):
            await client.increment("n", timeout=0.5)
        world.script.clear()
        world.script.extend([refuses(ErrorKind.UNAVAILABLE)] * 100)
        with pytest.raises(RefusedError, match="nothing was changed"):
            await client.increment("n", timeout=0.5)

    run_raft(scenario)


def test_each_request_reports_the_finished_sequence_numbers() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        for _ in range(3):
            await client.increment("n")
        settled = [m.settled_below for _, m in world.asked if isinstance(m, ExecuteRequest)]
        assert settled == [[1], [2], [3]]

    run_raft(scenario)


@pytest.mark.usefixtures("small_window")
def test_requests_in_flight_to_a_group_are_limited_by_the_window() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("n")
        answers: list[Callable[[], None]] = []
        world.script.append(defers_response(answers))
        calls = [asyncio.ensure_future(client.increment("n")) for _ in range(11)]
        waiting = asyncio.ensure_future(client.increment("n", timeout=0.02))
        with pytest.raises(RefusedError, match="nothing was sent"):
            await waiting
        while not answers:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0)
        assert [sequence for _, sequence in world.ids] == [1, 2, 3, 4]
        answers.pop()()
        assert sorted(await asyncio.gather(*calls)) == list(range(1, 12))
        assert [sequence for _, sequence in world.ids] == list(range(1, 12))
        assert await client.increment("n") == 12

    run_raft(scenario)


@pytest.mark.usefixtures("small_window")
def test_a_long_pipeline_is_split_to_fit_the_window() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        pipe = client.pipeline()
        for i in range(10):
            pipe.put("k", str(i))
        last = pipe.get("k")
        assert len(await pipe.execute()) == 11
        assert last.result() == b"9"
        sizes = [len(m.batches) for _, m in world.asked if isinstance(m, ExecuteRequest)]
        assert sizes == [4, 4, 2]

    run_raft(scenario)


@pytest.mark.usefixtures("small_window")
def test_a_pipeline_is_not_starved_by_writes_that_fill_the_window() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("n")

        async def write_forever() -> None:
            while True:
                await client.increment("n")

        writers = [asyncio.ensure_future(write_forever()) for _ in range(12)]
        pipe = client.pipeline(timeout=3)
        for i in range(10):
            pipe.put("{n}k", str(i))
        last = pipe.get("{n}k")
        await pipe.execute()
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
        assert last.result() == b"9"

    run_raft(scenario)


@pytest.mark.usefixtures("small_window")
def test_a_pipeline_that_timed_out_on_the_window_takes_no_ids_later() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("n")
        answers: list[Callable[[], None]] = []
        world.script.append(defers_response(answers))
        calls = [asyncio.ensure_future(client.increment("n")) for _ in range(4)]
        while not answers:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0)
        pipe = client.pipeline(timeout=0.02)
        pipe.put("{n}k", "1")
        pipe.put("{n}k", "2")
        with pytest.raises(BatchError, match="nothing was sent"):
            await pipe.execute()
        answers.pop()()
        await asyncio.gather(*calls)
        assert [await client.increment("n") for _ in range(8)] == list(range(5, 13))
        assert [sequence for _, sequence in world.ids] == list(range(1, 13))

    run_raft(scenario)


def test_the_last_value_in_put_many_wins_even_if_the_first_is_retried() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        world.script.append(refuses_first(ErrorKind.UNAVAILABLE))
        await client.put_many([("k", "1"), ("k", "2"), ("other", "3")])
        assert await client.get_many(["k", "other"]) == [b"2", b"3"]

    run_raft(scenario)


def test_a_write_of_a_pipeline_does_not_overtake_a_later_one() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        world.script.append(refuses_first(ErrorKind.UNAVAILABLE))
        pipe = client.pipeline()
        pipe.put("k", "1")
        pipe.put("k", "2")
        with pytest.raises(BatchError) as error:
            await pipe.execute()
        assert [*error.value.errors] == [0]
        assert isinstance(error.value.errors[0], RefusedError)
        assert await client.get("k") == b"2"

    run_raft(scenario)


def test_the_last_pipeline_write_wins_even_if_an_earlier_one_is_retried() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        serves: Script = lambda world, message: world.groups.answer(message)  # noqa: E731
        world.script.extend(
            [refuses(ErrorKind.UNAVAILABLE), serves, refuses(ErrorKind.UNKNOWN, done=True)]
        )
        async with client.pipeline() as pipe:
            pipe.put("k", "1")
            pipe.get("other")
            pipe.put("k", "2")
        assert await client.get("k") == b"2"

    run_raft(scenario)


@pytest.mark.usefixtures("small_window")
def test_calls_started_before_the_layout_was_known_move_to_their_groups_window() -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60), raft_world() as world:
            for inbox in world.inboxes.values():
                inbox.the_layout = raft_layout("other")
            async with AsyncClient(world.endpoints, keyspace="r") as client:
                await client.get("n")
                answers: list[Callable[[], None]] = []
                world.script.extend([defers_response(answers)] * 2)
                early = [asyncio.ensure_future(client.increment("n")) for _ in range(11)]
                while len(world.ids) < 4:  # noqa: ASYNC110 - there is no event to wait for
                    await asyncio.sleep(0)
                for inbox in world.inboxes.values():
                    inbox.the_layout = world.layout
                await client.ring()
                late = [asyncio.ensure_future(client.increment("n")) for _ in range(11)]
                while len(world.ids) < 8:  # noqa: ASYNC110 - there is no event to wait for
                    await asyncio.sleep(0)
                answers.pop(0)()  # The next waiters now find the group's own window full.
                await asyncio.gather(*early[:4])
                answers.pop()()
                assert sorted(await asyncio.gather(*early, *late)) == list(range(1, 23))

    asyncio.run(bounded())


def test_closing_fails_calls_that_wait_for_a_request_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynakv.client.request_ids.SEQUENCES_MAX", 1)

    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("n")
        world.script.append(defers_response([]))
        calls = [asyncio.ensure_future(client.increment("n")) for _ in range(3)]
        while not world.ids:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0)
        await client.close()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        kinds = [type(error) for error in errors]
        assert kinds == [UnknownOutcomeError, RefusedError, RefusedError]

    run_raft(scenario)


# --- leaders ---------------------------------------------------------------------------------


def test_requests_go_to_the_leader_of_their_group_once_it_is_known() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        await client.get("k")
        while len(client._dispatcher.cluster.router.endpoints_by_node()) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0)
        for leader in ("n2", "n3", "n1"):
            world.groups.leader = leader
            await client.put("k", "v")  # The old leader forwards it and names the new one.
            world.asked.clear()
            await client.put("k", "v")
            await client.get("k")
            assert {node for node, _ in world.asked} == {leader}

    run_raft(scenario)


def test_the_retry_goes_to_the_leader_named_in_a_refusal() -> None:
    async def scenario(world: RaftWorld, client: AsyncClient) -> None:
        router = client._dispatcher.cluster.router
        await client.get("k")
        while len(router.endpoints_by_node()) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0)
        for leader in ("n1", "n2", "n3"):
            world.asked.clear()
            asked = router.choose("r", b"k", (), 0)
            if router.endpoints_by_node()[leader] == asked:
                continue
            world.script.append(refuses(ErrorKind.UNAVAILABLE, leader))
            world.groups.leader = leader
            await client.increment("k")
            assert [node for node, _ in world.asked][1] == leader

    run_raft(scenario)


def test_an_unknown_keyspace_triggers_a_layout_fetch() -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60), raft_world() as world:
            everything = world.layout
            without = type(everything)(
                everything.epoch,
                everything.cluster_id,
                everything.members,
                tuple(k for k in everything.keyspaces if k.settings.name != "r"),
                everything.meta,
            )
            for inbox in world.inboxes.values():
                inbox.the_layout = without
            async with AsyncClient(world.endpoints) as client:
                with pytest.raises(UsageError):
                    await client.put("k", "v")  # The fake serves no leaderless keyspace.
                for inbox in world.inboxes.values():
                    inbox.the_layout = everything
                assert (await client.put("k", "v", keyspace="r")).stamp.writer == 11

    asyncio.run(bounded())


def test_writes_adapt_to_a_keyspace_recreated_in_raft_mode() -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60), raft_world() as world:
            for inbox in world.inboxes.values():
                inbox.client_reply = lambda message: [PutResponse([0], [5], [6], None)]
            async with AsyncClient(world.endpoints) as client:
                assert (await client.put("k", "v")).stamp.writer == 6
                world.renew(raft_layout("default"))
                assert (await client.put("k", "v")).stamp.writer == WRITER
                assert (await client.delete("k")).stamp.writer == WRITER
            async with AsyncClient(world.endpoints) as client:
                world.renew(world.layout)
                for inbox in world.inboxes.values():
                    inbox.client_reply = lambda message: [GetResponse([0], [None])]
                await client.get("k")
                world.renew(raft_layout("default"))
                async with client.pipeline() as pipe:
                    first = pipe.put("a", "1")
                    seen = pipe.get("a")
                assert (first.result().stamp.writer, seen.result()) == (WRITER, b"1")

    asyncio.run(bounded())


def test_writes_adapt_to_a_keyspace_recreated_in_leaderless_mode() -> None:
    def answer(message: ClientRequest) -> list[ClientResponse]:
        match message:
            case PutRequest():
                entries = list(range(len(message.keys)))
                return [PutResponse(entries, [5] * len(entries), [6] * len(entries), None)]
            case ExpireRequest():
                return [ExpireResponse([0], [True])]
            case GetRequest():
                return [GetResponse([0], [None])]
            case _:
                entries = list(range(entry_count(message)))
                return [ErrorResponse(entries, Failure(ErrorKind.PRECONDITION, NO_RAFT))]

    async def bounded() -> None:
        async with asyncio.timeout(60), raft_world() as world:
            for use in (with_single_calls, in_a_pipeline):
                world.renew(raft_layout("default"))
                async with AsyncClient(world.endpoints) as client:
                    assert (await client.put("k", "v")).stamp.writer == WRITER
                    world.renew(raft_layout())
                    for inbox in world.inboxes.values():
                        inbox.client_reply = answer
                    await use(client)

    async def with_single_calls(client: AsyncClient) -> None:
        with pytest.raises(UsageError, match="need a keyspace in Raft mode"):
            await client.increment("n")
        assert (await client.put("k", "v", keep_ttl=True)).stamp.writer == 6
        assert await client.expire("k", MINUTE)

    async def in_a_pipeline(client: AsyncClient) -> None:
        async with client.pipeline() as pipe:
            there, put = pipe.persist("a"), pipe.put("b", "1")
        assert (there.result(), put.result().stamp.writer) == (True, 6)

    asyncio.run(bounded())


# --- threads ---------------------------------------------------------------------------------


def test_the_synchronous_client_does_the_same() -> None:
    with raft_world_in_thread() as world, Client(world.endpoints, keyspace="r") as client:
        assert client.append("a", "x") == 1
        assert client.increment("n", 4) == 4
        assert client.put_if_absent("k", "1").applied
        assert present(client.compare_and_set("k", "1", "2").found).value == b"1"
        assert client.get("k", max_age=1) == b"2"
        assert client.get_and_delete("k") == b"2"
        with client.transaction() as change:
            number = change.increment("n", 1)
        assert number.result() == 5
        assert client.transaction().execute() == []
