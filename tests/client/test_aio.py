"""`AsyncClient` against fake nodes: the requests that it sends and the errors that it raises."""

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from dynakv import AsyncClient, UnreachableError
from dynakv.client import settings
from dynakv.client.pipeline import AsyncPipeline
from dynakv.client.results import BatchError, Entry, Stamp
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support import fake_servers
from tests.support.fake_servers import (
    CODES,
    STALE,
    World,
    aborts,
    answers,
    fails_entries,
    fails_if_large,
    is_silent,
    keys_of,
    preferred_node,
    run,
)


def stamps_of(world: World) -> list[tuple[int, int]]:
    """Return the stamps of all puts that any node received."""
    return [
        (when, step.put.writers[0])
        for request in world.requests
        for step in request.steps
        for when in step.put.times
    ]


# --- results ---------------------------------------------------------------------------------


def test_a_value_is_written_read_and_deleted() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            written = await client.put("k", "v")
            assert await client.get(b"k") == b"v"
            entry = await client.get_entry("k")
            assert entry == Entry(b"k", b"v", written.stamp)
            assert await client.expire("k", timedelta(seconds=1))
            assert await client.persist("k")
            deleted = await client.delete("k")
            assert deleted.stamp > written.stamp
            assert await client.get("k") is None
            assert await client.get_entry("k") is None
            assert await client.get_entry("k", tombstone=True) == Entry(b"k", None, deleted.stamp)
            assert (await client.exists("k"), await client.ttl("k")) == (False, None)
            assert await client.get_entry("other", tombstone=True) is None
            assert not await client.persist("other")

    run(scenario)


def test_previous_returns_the_entry_before_the_write() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            first = await client.put("k", "1", previous=True)
            assert first.previous is None
            second = await client.delete("k", previous=True)
            assert second.previous is not None
            assert second.previous.value == b"1"

    run(scenario)


def test_an_entry_shows_its_expiry_in_utc() -> None:
    entry = Entry(b"k", b"v", Stamp(1, 2), 1_700_000_000_123)
    assert entry.expires_at == datetime(2023, 11, 14, 22, 13, 20, 123000, tzinfo=UTC)
    assert Entry(b"k", b"v", Stamp(1, 2)).expires_at is None


def test_level_replicas_keyspace_and_expiry_reach_the_node() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, keyspace="ks", level="all") as client:
            await client.put("k", "v", ttl=timedelta(milliseconds=7))
            moment = datetime(2100, 1, 1, tzinfo=UTC)
            await client.put(
                "k", "v", expires_at=moment, level=ConsistencyLevel.ONE, keyspace="other"
            )
            await client.put("k", "v", keep_ttl=True, w=2, previous=True)
            await client.get("k", r=3)
            await client.expire("k", expires_at=moment)
        one, two, three, four, five = world.requests
        assert (one.keyspace, one.level, list(one.steps[0].put.ttls_ms)) == (
            *("ks", ring_pb2.LEVEL_ALL),
            [7],
        )
        assert (two.keyspace, two.level) == ("other", ring_pb2.LEVEL_ONE)
        moment_ms = int(moment.timestamp() * 1000)
        assert list(two.steps[0].put.expires_at_ms) == [moment_ms]
        put = three.steps[0].put
        assert (three.w, put.keep_ttl, put.previous) == (2, True, True)
        assert four.r == 3
        assert list(five.steps[0].expire.expires_at_ms) == [moment_ms]

    run(scenario, nodes=1)


# --- coalescing ------------------------------------------------------------------------------


async def get_all(client: AsyncClient, count: int) -> list[bytes | None]:
    return await asyncio.gather(*(client.get(f"k{i}") for i in range(count)))


def test_concurrent_calls_share_one_message() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            assert await get_all(client, 64) == [None] * 64
        assert [len(keys_of(request)) for request in world.requests] == [1, 64]

    run(scenario, nodes=1)


def test_without_coalescing_every_call_is_a_message() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, coalesce=False) as client:
            await get_all(client, 9)
        assert [len(keys_of(request)) for request in world.requests] == [1] * 9

    run(scenario)


def test_reads_do_not_wait_for_writes() -> None:
    async def scenario(world: World) -> None:
        done = asyncio.Event()
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(fake_servers.waits_for(done))
            put = asyncio.create_task(client.put("a", "1"))
            await world.until(lambda: len(world.requests) == 2)
            assert await client.get("b") is None
            assert not put.done()
            done.set()
            await put

    run(scenario, nodes=1)


def test_calls_with_different_options_use_separate_requests() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            await asyncio.gather(
                client.get("a"), client.get("b", r=3), client.get("c", level="all")
            )
        assert sorted(map(keys_of, world.requests[1:])) == [[b"a"], [b"b"], [b"c"]]

    run(scenario, nodes=1)


def test_different_writes_share_a_request_with_one_step_per_kind() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            await asyncio.gather(
                *(client.put(f"a{i}", "1") for i in range(3)),
                client.delete("b"),
                client.put("c", "1", keep_ttl=True),
                client.put("d", "1", ttl=timedelta(1)),
                client.expire("e", timedelta(1)),
                client.persist("f"),
            )
        (request,) = world.requests[1:]
        kinds = [str(step.WhichOneof("kind")) for step in request.steps]
        assert kinds == ["put", "put", "delete", "expire", "persist"]
        assert list(request.steps[0].put.ttls_ms) == [0, 0, 0, 86_400_000]

    run(scenario, nodes=1)


def test_calls_made_during_a_request_are_sent_together_after_its_response() -> None:
    async def scenario(world: World) -> None:
        done = asyncio.Event()
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(fake_servers.waits_for(done))
            first = asyncio.create_task(client.get("first"))
            await world.until(lambda: len(world.requests) == 2)
            rest = []
            for i in range(5):
                rest.append(asyncio.create_task(client.get(f"k{i}")))
                await asyncio.sleep(0)
            done.set()
            await asyncio.gather(first, *rest)
        assert [len(keys_of(request)) for request in world.requests] == [1, 1, 5]

    run(scenario, nodes=1)


def test_a_slow_request_delays_other_calls_only_briefly() -> None:
    async def scenario(world: World) -> None:
        done = asyncio.Event()
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(fake_servers.waits_for(done))
            slow = asyncio.create_task(client.get("slow"))
            await world.until(lambda: len(world.requests) == 2)
            assert await client.get("fast") is None
            assert not slow.done()
            done.set()
            await slow

    run(scenario, nodes=1)


# --- failures --------------------------------------------------------------------------------

LOST = (CODES.UNAVAILABLE, None)
SAFE = (CODES.UNAVAILABLE, "safe")


@pytest.mark.parametrize(
    "failure",
    [
        aborts(*LOST),
        aborts(*LOST, done=True),
        aborts(CODES.UNKNOWN, "same-stamp", done=True),
        aborts(*SAFE),
        aborts(CODES.RESOURCE_EXHAUSTED, "safe"),
        fails_entries(pb.RETRY_SAFE, CODES.UNAVAILABLE),
        fails_entries(pb.RETRY_SAME_STAMP, CODES.UNKNOWN, done=True),
        fails_entries(99, CODES.UNKNOWN),
    ],
)
def test_a_write_is_retried_on_another_node_with_the_same_stamp(
    failure: fake_servers.Script,
) -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(failure)
            written = await client.put("k", "v")
            stamp = (written.stamp.time, written.stamp.writer)
            assert stamps_of(world) == [stamp, stamp]
            assert (
                len([n for n in world.nodes if any(r.steps[0].HasField("put") for r in n.requests)])
                == 2
            )
            assert await client.get("k") == b"v"

    run(scenario)


def test_a_read_is_repeated_until_a_node_answers() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.script(aborts(*LOST), aborts(CODES.UNKNOWN, None), aborts(*SAFE), answers())
            assert await client.get("k") is None
        assert len(world.requests) == 4

    run(scenario)


def test_a_usage_error_is_not_repeated() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.script(fails_entries(pb.RETRY_NEVER, CODES.INVALID_ARGUMENT, "w is 9"))
            with pytest.raises(UsageError, match=r"^127\.0\.0\.1:\d+: w is 9$"):
                await client.put("k", "v", w=9)
        assert len(world.requests) == 1

    run(scenario)


def test_an_expire_that_may_have_happened_is_not_repeated() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(aborts(*LOST))
            with pytest.raises(UnknownOutcomeError, match="the write may have happened"):
                await client.expire("k", timedelta(1))
            assert len(world.requests) == 2
            world.script(aborts(*SAFE))
            assert not await client.persist("k")

    run(scenario)


def test_an_invalid_call_does_not_fail_the_others_in_its_batch() -> None:
    async def refuses_big(
        node: fake_servers.FakeNode, request: pb.PipelineRequest, _: object
    ) -> pb.PipelineResponse | None:
        if b"big" not in keys_of(request):
            return None
        fail = fails_entries(pb.RETRY_NEVER, CODES.INVALID_ARGUMENT, "value has 9 bytes")
        return await fail(node, request, None)

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(*[refuses_big] * 50)
            puts = [client.put(f"k{i}", "v") for i in range(40)]
            results = await asyncio.gather(*puts, client.put("big", "v"), return_exceptions=True)
        assert isinstance(results.pop(), UsageError)
        assert not [result for result in results if isinstance(result, BaseException)]
        assert len(world.values) == 40

    run(scenario, nodes=1)


def test_reads_are_split_if_the_response_is_too_large() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(*[fails_if_large] * 100)
            assert await get_all(client, 64) == [None] * 64

    run(scenario, nodes=1)


def test_a_rejected_stamp_is_renewed_once_after_a_clock_sync() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            asked = world.nodes[0].handshakes
            world.ahead_ms = 70_000
            world.script(STALE)
            written = await client.put("k", "v")
            assert world.nodes[0].handshakes > asked
            assert abs(written.stamp.wall_ms - world.wall_ms()) < 500
            first, second = stamps_of(world)
            assert second == (written.stamp.time, written.stamp.writer)
            assert first != second
            world.script(STALE, STALE)
            await client.put("k", "v")
            rejected, renewed, repeated = stamps_of(world)[2:]
            assert rejected != renewed == repeated

    run(scenario, nodes=1)


def test_a_write_with_unknown_outcome_is_never_restamped() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(aborts(*LOST, done=True), STALE)
            await client.put("k", "v")
            assert len(set(stamps_of(world))) == 1

    run(scenario)


def test_the_error_at_the_deadline_shows_if_a_write_may_have_happened() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, timeout=0.2) as client:
            await client.get("warm", timeout=5)
            world.script(*[aborts(*SAFE)] * 50)
            with pytest.raises(RefusedError, match="injected failure"):
                await client.put("k", "v")
            world.script(aborts(*LOST), *[aborts(*SAFE)] * 50)
            with pytest.raises(UnknownOutcomeError, match="the write may have happened"):
                await client.put("k", "v")
            world.script(*[aborts(*LOST)] * 50)
            with pytest.raises(RefusedError, match="nothing was changed"):
                await client.get("k")

    run(scenario)


def test_an_unresponsive_node_costs_one_attempt() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, attempt_timeout=0.05) as client:
            await client.get("warm")
            world.script(is_silent())
            written = await client.put("k", "v")
            assert world.values[b"k"][:2] == (written.stamp.time, written.stamp.writer)

    run(scenario)


def test_calls_queued_for_a_failed_node_are_rerouted() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            served = await preferred_node(client._dispatcher, world)
            done = asyncio.Event()
            served.script.append(fake_servers.waits_for(done))
            calls = [asyncio.create_task(client.put(f"k{i}", "v")) for i in range(50)]
            await world.until(lambda: served.requests)
            await served.stop()
            await asyncio.gather(*calls)
            assert len(world.values) == 50
            done.set()

    run(scenario)


def test_a_hung_node_receives_no_more_than_the_in_flight_limit() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, attempt_timeout=0.3) as client:
            served = await preferred_node(client._dispatcher, world)
            served.script.extend([is_silent()] * 100)
            full = bytes(settings.BATCH_BYTES_MAX)  # a message of its own
            await client.put_many([(f"k{i}", full) for i in range(settings.IN_FLIGHT_MAX + 3)])
            assert len(served.requests) == settings.IN_FLIGHT_MAX

    run(scenario)


def test_the_error_for_an_unreachable_cluster_lists_the_endpoints() -> None:
    async def scenario() -> None:
        async with AsyncClient("127.0.0.1:1,127.0.0.1:2", timeout=0.1) as client:
            with pytest.raises(RefusedError, match=r"tried 127\.0\.0\.1:1, 127\.0\.0\.1:2; "):
                await client.get("k")

    asyncio.run(scenario())


def test_fail_fast_tries_each_endpoint_once_and_in_order() -> None:
    async def scenario(world: World) -> None:
        first, second, third = world.endpoints
        async with AsyncClient(world.endpoints, fail_fast=True) as client:
            world.script(aborts(*SAFE))
            await client.put("k", "v")
            assert [len(node.requests) for node in world.nodes] == [1, 1, 0]
            assert client.endpoints == (second, third, first)
            world.script(*[aborts(*SAFE)] * 10)
            with pytest.raises(RefusedError) as raised:
                await client.put("k", "v")
            assert [len(node.requests) for node in world.nodes] == [2, 2, 1]
            assert raised.value.node_message == "injected failure"

    run(scenario)


def test_fail_fast_does_not_wait_for_an_unreachable_cluster() -> None:
    async def scenario() -> None:
        client = AsyncClient("127.0.0.1:1", timeout=60, fail_fast=True)
        async with asyncio.timeout(30), client:
            for _ in range(2):
                with pytest.raises(UnreachableError):
                    await client.get("k")

    asyncio.run(scenario())


def test_endpoints_of_two_clusters_are_refused() -> None:
    async def scenario(world: World) -> None:
        world.nodes[1].cluster_id = 8
        async with AsyncClient(world.endpoints, timeout=1) as client:

            async def until_both_have_answered() -> None:
                while True:
                    await client.get("k")

            with pytest.raises(UsageError, match="belongs to cluster 000000000000000"):
                await until_both_have_answered()
            with pytest.raises(UsageError, match="give the endpoints of one cluster"):
                await client.get_many(["k"])

    run(scenario, nodes=2)


# --- closing ---------------------------------------------------------------------------------


def test_closing_ends_calls_and_refuses_new_ones() -> None:
    async def scenario(world: World) -> None:
        client = AsyncClient(world.endpoints)
        await client.get("warm")
        world.script(is_silent(), is_silent())
        calls = [client.put("k", "v"), client.get("k")]
        tasks = [asyncio.create_task(call) for call in calls]
        await world.until(lambda: len(world.requests) == 3)
        await client.close()
        put, get = await asyncio.gather(*tasks, return_exceptions=True)
        assert isinstance(put, UnknownOutcomeError)
        assert isinstance(get, RefusedError)
        with pytest.raises(UsageError, match="this client is closed"):
            await client.get("k")
        await client.close()

    run(scenario, nodes=1)


def test_closing_fails_calls_that_wait_for_a_retry() -> None:
    async def scenario(world: World) -> None:
        client = AsyncClient(world.endpoints)
        await client.get("warm")
        world.script(*[aborts(*LOST)] * 4, *[aborts(*SAFE)] * 50)
        call = asyncio.create_task(client.put("k", "v"))
        await world.until(lambda: len(world.requests) == 6)
        await client.close()
        await asyncio.sleep(0)
        assert call.done()  # It does not wait for the backoff.
        with pytest.raises(UnknownOutcomeError):
            await call

    run(scenario, nodes=1)


@pytest.mark.parametrize(
    "begin",
    [
        lambda client: client.count(),
        lambda client: with_one_put(client.pipeline()).execute(),
        lambda client: client.get_many(["k"]),
    ],
)
def test_closing_ends_calls_of_every_kind(begin: Callable[[AsyncClient], Any]) -> None:
    async def scenario(world: World) -> None:
        client = AsyncClient(world.endpoints)
        await client.get("warm")
        world.script(*[is_silent()] * 3)
        call = asyncio.create_task(begin(client))
        await world.until(lambda: len(world.nodes[0].script) < 3)
        await client.close()
        with pytest.raises(DynaKVError):
            await call

    run(scenario, nodes=1)


def with_one_put(pipe: AsyncPipeline) -> AsyncPipeline:
    pipe.put("k", "v")
    return pipe


def test_closing_fails_calls_that_wait_for_the_first_handshake() -> None:
    async def scenario() -> None:
        client = AsyncClient("127.0.0.1:1")
        call = asyncio.create_task(client.get("k"))
        for _ in range(3):
            await asyncio.sleep(0)
        await client.close()
        with pytest.raises(RefusedError, match="was closed; nothing was sent"):
            await call

    asyncio.run(scenario())


def test_a_client_cannot_be_used_in_a_second_event_loop() -> None:
    client = AsyncClient("127.0.0.1:1", timeout=0.01)

    async def use() -> None:
        await client.get("k")

    with pytest.raises(RefusedError, match="no endpoint answered"):
        asyncio.run(use())
    with pytest.raises(UsageError, match="another event loop"):
        asyncio.run(use())


def test_a_call_that_was_cancelled_is_not_repeated() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            done = asyncio.Event()

            async def lost_later(*args: object) -> None:
                await done.wait()
                await aborts(*LOST)(*args)  # type: ignore[arg-type]

            world.script(lost_later)
            task = asyncio.create_task(client.put("k", "v"))
            await world.until(lambda: len(world.requests) == 2)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            done.set()
            await client.get("later")
        assert len(stamps_of(world)) == 1

    run(scenario)


# --- many keys -------------------------------------------------------------------------------


def test_batches_return_results_in_the_order_of_their_keys() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            written = await client.put_many({f"k{i}": str(i) for i in range(1500)})
            assert written == sorted(written, key=lambda w: w.stamp)
            keys = [f"k{i}" for i in (1499, 0, 7, 0)]
            assert await client.get_many(keys) == [b"1499", b"0", b"7", b"0"]
            await client.delete_many(keys)
            assert await client.get_many(["k0", "k1"]) == [None, b"1"]
            assert await client.get_many([]) == []
        assert max(len(keys_of(r)) for r in world.requests) <= settings.BATCH_KEYS_MAX

    run(scenario)


def test_the_later_value_of_a_key_in_a_batch_wins() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put_many([("k", "1"), ("k", "2")])
            assert await client.get("k") == b"2"

    run(scenario)


def test_a_batch_sends_nothing_after_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(settings, "BULK_CHUNK_KEYS", 1)

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(is_silent())
            with pytest.raises(BatchError) as error:
                await client.put_many({"a": "1", "b": "2", "c": "3"}, timeout=0.1)
            first, *others = error.value.results
            assert isinstance(first, UnknownOutcomeError)
            assert all("the timeout expired" in str(other) for other in others)
        assert len(world.requests) == 2

    run(scenario)


def test_a_batch_error_has_a_result_for_each_entry() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put("a", "1")
            bad = fails_entries(
                pb.RETRY_NEVER, CODES.INVALID_ARGUMENT, "no", which=lambda key: key == b"b"
            )
            world.script(*[bad] * 10)
            with pytest.raises(
                BatchError, match=r"1 of 3 entries failed; entry 1: UsageError: "
            ) as e:
                await client.get_many(["a", "b", "c"])
            assert [*e.value.results[::2]] == [b"1", None]
            assert list(e.value.errors) == [1]

    run(scenario, nodes=1)


# --- ranges and the ring ---------------------------------------------------------------------


def test_a_listing_follows_its_cursors_through_failures() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put_many([(f"k{i}", str(i)) for i in range(5)])
            await client.put("other", "v")
            world.script(answers(), aborts(*LOST), aborts(*SAFE))
            entries = [entry async for entry in client.list(prefix="k")]
            assert [entry.value for entry in entries] == [b"0", b"1", b"2", b"3", b"4"]
            assert entries[0].stamp is not None
            keys = [e async for e in client.list(start="k3", end="l", keys_only=True, page_keys=1)]
            assert [(entry.key, entry.value) for entry in keys] == [(b"k3", None), (b"k4", None)]
            assert await client.count() == 6
            assert await client.count(prefix="k") == 5

    run(scenario)


def test_a_listing_can_continue_after_a_page_failed() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, fail_fast=True) as client:
            await client.put_many({"a": "1", "b": "2"})
            world.script(answers(), aborts(*SAFE))
            entries = client.list(page_keys=1)
            assert (await anext(entries)).key == b"a"
            with pytest.raises(RefusedError):
                await anext(entries)
            assert [entry.key async for entry in entries] == [b"b"]

    run(scenario, nodes=1)


def test_an_invalid_listing_is_not_retried() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.script(aborts(CODES.INVALID_ARGUMENT, "never", "keyspace 'x' does not exist"))
            with pytest.raises(UsageError, match="keyspace 'x' does not exist"):
                await client.count(keyspace="x")
        assert sum(len(node.lists) for node in world.nodes) == 1

    run(scenario)


def test_the_ring_includes_the_endpoint_of_each_node() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints[:1]) as client:
            ring = await client.ring()
        assert [(m.node_id, m.endpoint, m.up) for m in ring.members] == [
            ("n1", world.endpoints[0], None),
            ("n2", None, None),
            ("n3", None, None),
        ]
        (keyspace,) = ring.keyspaces
        assert (keyspace.mode, keyspace.default_level) == ("leaderless", "quorum")
        assert keyspace.groups == (("n1", "n2", "n3"),) * 4

    run(scenario)
