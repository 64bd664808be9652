"""Pipelines: their order, their limits, and retries that preserve the order per key."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from dynakv import AsyncClient
from dynakv.client.results import BatchError
from dynakv.errors import RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.fake_servers import (
    CODES,
    FakeNode,
    World,
    aborts,
    fails_entries,
    fails_if_large,
    is_silent,
    keys_of,
    present,
    run,
)


def test_a_pipeline_keeps_its_order() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            async with client.pipeline() as pipe:
                first = pipe.put("k", "1")
                one = pipe.get("k")
                pipe.put("k", "2")
                two = pipe.get_entry("k")
                there = pipe.expire("k", timedelta(1))
                pipe.delete("k")
                none = pipe.get("k")
                gone = pipe.persist("k")
                with pytest.raises(UsageError, match="has not been run yet"):
                    one.result()
            assert one.result() == b"1"
            assert present(two.result()).value == b"2"
            assert none.result() is None
            later_stamp = present(two.result()).stamp
            assert first.result().stamp < later_stamp
            assert (there.result(), gone.result()) == (True, False)
            assert len(world.requests) == 1
            assert await client.pipeline().execute() == []

    run(scenario)


def test_a_pipeline_retry_includes_the_later_operations_on_the_same_key() -> None:
    async def put_fails(node: FakeNode, request: pb.PipelineRequest, _: Any) -> Any:
        response = node.apply(request)
        del node.world.values[b"a"]
        response.results[1].get.exists[0] = False
        response.results[1].get.values[0] = b""
        response.results[0].errors.add(entries=[0], code=14, retry=pb.RETRY_SAFE)
        return response

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.script(put_fails)
            async with client.pipeline() as pipe:
                pipe.put("a", "1")
                pipe.put("b", "1")
                a, b = pipe.get("a"), pipe.get("b")
            assert (a.result(), b.result()) == (b"1", b"1")
        first, second = sorted(world.requests, key=lambda r: -len(r.steps[0].put.keys))
        assert keys_of(first) == [b"a", b"b", b"a", b"b"]
        assert keys_of(second) == [b"a", b"a"]
        assert first.steps[0].put.times[0] == second.steps[0].put.times[0]

    run(scenario)


def test_a_pipeline_read_never_sees_a_later_write_of_the_pipeline() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put_many([("k", "old"), ("other", "old")])
            world.script(aborts(CODES.UNAVAILABLE, None, done=True))  # Applied, but no response.
            pipe = client.pipeline()
            early = pipe.get("k")
            pipe.put("k", "new")
            late, other = pipe.get("k"), pipe.get("other")
            with pytest.raises(BatchError, match="1 of 4 entries failed"):
                await pipe.execute()
            with pytest.raises(RefusedError, match="a later write of the key in the pipeline"):
                early.result()
            assert (late.result(), other.result()) == (b"new", b"old")

    run(scenario)


def test_a_pipeline_read_between_a_failed_and_a_successful_write_fails() -> None:
    async def first_fails(node: FakeNode, request: pb.PipelineRequest, _: Any) -> Any:
        response = node.apply(request)
        response.results[0].errors.add(entries=[0], code=14, retry=pb.RETRY_SAFE)
        return response

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.script(first_fails)
            pipe = client.pipeline()
            pipe.put("k", "1")
            between = pipe.get("k")
            pipe.put("k", "2")
            with pytest.raises(BatchError, match="1 of 3 entries failed"):
                await pipe.execute()
            with pytest.raises(RefusedError, match="a later write of the key in the pipeline"):
                between.result()

    run(scenario)


def test_a_refused_pipeline_is_retried_completely() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put("k", "old")
            world.script(aborts(CODES.UNAVAILABLE, "safe"))
            async with client.pipeline() as pipe:
                early = pipe.get("k")
                pipe.put("k", "new")
            assert early.result() == b"old"

    run(scenario)


def test_a_pipeline_splits_its_reads_if_the_response_is_too_large() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.put_many([(f"k{i}", str(i)) for i in range(20)])
            world.script(*[fails_if_large] * 100)
            async with client.pipeline() as pipe:
                pipe.put("k3", "new")
                reads = [pipe.get(f"k{i}") for i in range(20)]
            values = [str(i).encode() for i in range(20)]
            values[3] = b"new"
            assert [read.result() for read in reads] == values
            pipe = client.pipeline()
            early = pipe.get("k5")
            pipe.put("k5", "later")
            late = [pipe.get(f"k{i}") for i in range(5, 9)]
            with pytest.raises(BatchError):
                await pipe.execute()
            assert [read.result() for read in late] == [b"later", b"6", b"7", b"8"]
            with pytest.raises(UsageError, match=r"larger than max .* read fewer large values"):
                early.result()

    run(scenario)


def test_a_pipeline_with_failures_raises_and_keeps_the_other_results() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, timeout=0.2) as client:
            await client.get("warm", timeout=5)
            world.script(*[fails_entries(99, CODES.UNKNOWN, which=lambda key: key == b"b")] * 50)
            pipe = client.pipeline()
            a, b = pipe.put("a", "1"), pipe.put("b", "1")
            expired = pipe.expire("b", timedelta(1))
            with pytest.raises(BatchError, match="2 of 3 entries failed"):
                await pipe.execute()
            assert a.result().stamp.time
            for later in (b, expired):
                with pytest.raises(UnknownOutcomeError):
                    later.result()
            with pytest.raises(UsageError, match="has been run; create a new one"):
                pipe.get("a")

    run(scenario)


def test_a_pipeline_write_that_cannot_be_restamped_fails_alone() -> None:
    ahead = "stamp is 9000 ms ahead"
    refuses_b = fails_entries(
        pb.RETRY_NEVER, CODES.INVALID_ARGUMENT, ahead, which=lambda key: key == b"b"
    )

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            world.ahead_ms = 9_000
            await client.put("a", "1")
            world.ahead_ms = 0
            world.script(refuses_b)
            pipe = client.pipeline()
            there, put = pipe.expire("a", timedelta(1)), pipe.put("b", "1")
            with pytest.raises(BatchError) as caught:
                await pipe.execute()
            assert list(caught.value.errors) == [1]
            assert there.result()
            with pytest.raises(RefusedError, match="nothing was changed, try again later"):
                put.result()
            assert len(world.requests) == 2

    run(scenario, nodes=1)


def test_a_cancelled_pipeline_has_an_unknown_outcome() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            await client.get("warm")
            world.script(is_silent())
            pipe = client.pipeline()
            put = pipe.put("k", "v")
            with pytest.raises(UsageError, match="has not been run yet"):
                put.result()
            running = asyncio.create_task(pipe.execute())
            await world.until(lambda: len(world.requests) == 2)
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running
            with pytest.raises(UnknownOutcomeError, match="the pipeline did not finish"):
                put.result()

    run(scenario)


def test_a_pipeline_whose_block_raised_does_not_run() -> None:
    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints) as client:
            with pytest.raises(ZeroDivisionError):
                async with client.pipeline() as pipe:
                    pipe.put("a", str(1 // 0))
        assert not world.requests

    run(scenario)


def test_a_pipeline_is_bounded() -> None:
    async def scenario() -> None:
        async with AsyncClient("127.0.0.1:1") as client:
            pipe = client.pipeline()
            for i in range(1000):
                pipe.get(f"k{i}")
            with pytest.raises(UsageError, match="has 1000 requests: must have at most 1000"):
                pipe.get("one too many")
            pipe = client.pipeline()
            pipe.put("a", b"x" * (8 << 20))
            pipe.put("b", b"x" * (8 << 20))
            with pytest.raises(UsageError, match="have 16777217 bytes: must have at most 16777216"):
                pipe.put("c", "x")

    asyncio.run(scenario())
