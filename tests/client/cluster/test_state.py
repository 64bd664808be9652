"""The client's reaction to layout changes, clock jumps and nodes that fail or restart."""

import asyncio
import socket
from random import Random

import pytest

from dynakv.client.cluster.channels import Channels
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.retry import AttemptFailure, FailureCause
from dynakv.client.settings import ClientSettings
from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.fake_servers import (
    CODES,
    World,
    aborts,
    is_silent,
    preferred_node,
    run,
    waits_for,
)

TERMS = RequestOptions("default", 0)


async def open_dispatcher(
    world: World, *, refresh_ms: int = 10_000, probe_ms: int = 10_000
) -> Dispatcher:
    chosen = ClientSettings(
        tuple(world.endpoints), "default", 0, refresh_ms=refresh_ms, probe_ms=probe_ms
    )
    dispatcher = Dispatcher(chosen, Random(1))
    dispatcher.attach()
    await dispatcher.cluster.wait_open(mono_ms() + 5_000)
    return dispatcher


def submit(
    dispatcher: Dispatcher, kind: OperationKind = OperationKind.GET, key: bytes = b"k"
) -> "asyncio.Future[object]":
    done = dispatcher.attach().create_future()
    dispatcher.submit(Operation(kind, key, TERMS, done, mono_ms() + 5_000, 2_000))
    return done


def test_a_node_that_came_back_is_used_again() -> None:
    async def scenario(world: World) -> None:
        dispatcher = await open_dispatcher(world, probe_ms=1)
        node = await preferred_node(dispatcher, world)
        await submit(dispatcher)
        await node.stop()
        while dispatcher.cluster.router.down != (node.endpoint,):
            await submit(dispatcher)
        await node.start()
        asked = len(node.requests)
        while len(node.requests) == asked:
            await submit(dispatcher)
        await dispatcher.close()

    run(scenario)


def test_an_endpoint_taken_over_by_another_cluster_counts_as_down() -> None:
    async def scenario(world: World) -> None:
        stale = world.nodes[0]
        await stale.stop()
        dispatcher = await open_dispatcher(world, probe_ms=1)
        await submit(dispatcher)
        stale.cluster_id = 8
        await stale.start()
        await world.until(lambda: stale.handshakes > 1)
        await dispatcher.cluster.wait_open(mono_ms() + 5_000)
        for i in range(20):
            await submit(dispatcher, OperationKind.PUT, b"%d" % i)
        assert dispatcher.cluster.router.down == (stale.endpoint,)
        assert not stale.requests
        await dispatcher.close()

    run(scenario)


def test_a_newer_epoch_brings_the_new_layout() -> None:
    async def scenario(world: World) -> None:
        world.placement = [[0]]
        dispatcher = await open_dispatcher(world, refresh_ms=1)
        while not world.nodes[0].requests:  # Repeat until the handshakes have finished.
            await submit(dispatcher)
        world.placement, world.epoch = [[2]], 2
        while not world.nodes[2].requests:
            await submit(dispatcher)
        await dispatcher.close()

    run(scenario)


def test_the_client_resynchronizes_after_the_cluster_clock_jumps() -> None:
    async def scenario(world: World) -> None:
        dispatcher = await open_dispatcher(world, probe_ms=1)
        world.ahead_ms = 3_600_000
        while True:
            written = await submit(dispatcher, OperationKind.PUT)
            if abs(written.stamp.wall_ms - world.wall_ms()) < 500:  # type: ignore[attr-defined]
                break
        await dispatcher.close()

    run(scenario)


def test_the_number_of_unfinished_operations_is_limited() -> None:
    async def scenario(world: World) -> None:
        dispatcher = await open_dispatcher(world)
        done = asyncio.Event()
        world.script(waits_for(done))
        first = submit(dispatcher)
        await world.until(lambda: world.requests)
        dispatcher.unfinished_max = 1
        with pytest.raises(RefusedError, match="has 1 unfinished requests, which is its limit"):
            submit(dispatcher)
        done.set()
        await first
        await submit(dispatcher)
        await dispatcher.close()

    run(scenario)


def test_an_operation_past_its_deadline_is_not_sent() -> None:
    async def scenario(world: World) -> None:
        dispatcher = await open_dispatcher(world)
        done = dispatcher.attach().create_future()
        late = Operation(OperationKind.PUT, b"k", TERMS, done, mono_ms(), 2_000)
        with pytest.raises(
            RefusedError,
            match="the timeout expired before another attempt could start; nothing was",
        ):
            dispatcher.submit(late)
        with pytest.raises(RefusedError, match="the timeout expired"):
            dispatcher.admit_all([late])
        assert not dispatcher.unfinished
        assert not world.requests
        await dispatcher.close()

    run(scenario)


def test_failed_successful_and_cancelled_operations_are_all_released() -> None:
    async def scenario(world: World) -> None:
        dispatcher = await open_dispatcher(world)
        world.script(aborts(CODES.UNAVAILABLE, None), aborts(CODES.INVALID_ARGUMENT, "never"))
        failing = submit(dispatcher, OperationKind.PUT)
        await asyncio.wait([failing])
        assert failing.exception() is not None
        gone = submit(dispatcher)
        gone.cancel()
        await submit(dispatcher)
        assert dispatcher.unfinished == 0
        await dispatcher.close()

    run(scenario)


def test_a_call_to_an_unresponsive_node_times_out_after_the_grace_period() -> None:
    async def scenario(world: World) -> None:
        channels = Channels(node_timeout_ms=20, grace_ms=10)
        world.script(is_silent())
        reply = await channels.pipeline(world.endpoints[0], pb.PipelineRequest(), 20)
        assert reply == AttemptFailure(
            FailureCause.LOST, f"{world.endpoints[0]}: no answer within 30 ms"
        )
        await channels.close()

    run(scenario)


def test_a_connection_timeout_is_classified_as_unreachable() -> None:
    async def scenario(endpoint: str) -> None:
        channels = Channels(grace_ms=10)
        reply = await channels.pipeline(endpoint, pb.PipelineRequest(), 20)
        assert reply == AttemptFailure(
            FailureCause.UNREACHABLE, f"{endpoint}: no answer within 30 ms"
        )
        await channels.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(scenario(f"127.0.0.1:{listener.getsockname()[1]}"))


def test_a_refused_connection_is_classified_as_unreachable() -> None:
    async def scenario() -> None:
        channels = Channels()
        reply = await channels.pipeline("127.0.0.1:1", pb.PipelineRequest(), 2_000)
        assert reply == AttemptFailure(FailureCause.UNREACHABLE, "127.0.0.1:1: could not connect")
        await channels.close()

    asyncio.run(scenario())
