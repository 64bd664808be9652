"""Discovery of further endpoints from the layout when only one is configured."""

import asyncio
import socket
from collections.abc import Callable
from random import Random

import pytest

from dynakv import AsyncClient
from dynakv.client.cluster.channels import Channels
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.cluster.routing import Router
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.settings import ClientSettings
from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.fake_servers import STALE, World, run, waits_for

TERMS = RequestOptions("default", 0)
CLOSED_PORT = "127.0.0.1:1"
A, B, C = "127.0.0.1:11", "127.0.0.1:12", "127.0.0.1:13"


async def open_dispatcher(
    world: World, *, learns: bool = True, probe_ms: int = 10_000
) -> Dispatcher:
    """Return the dispatcher of a client that is configured with only the first node."""
    chosen = ClientSettings(
        (world.nodes[0].endpoint,), "default", 0, probe_ms=probe_ms, learn_endpoints=learns
    )
    dispatcher = Dispatcher(chosen, Random(1))
    dispatcher.attach()
    await dispatcher.cluster.wait_open(mono_ms() + 5_000)
    return dispatcher


def advertise_addresses(world: World) -> None:
    world.addresses = {node.node_id: node.endpoint for node in world.nodes}


def submit(
    dispatcher: Dispatcher, key: bytes = b"k", kind: OperationKind = OperationKind.PUT
) -> "asyncio.Future[object]":
    done = dispatcher.attach().create_future()
    dispatcher.submit(Operation(kind, key, TERMS, done, mono_ms() + 5_000, 2_000))
    return done


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - there is no event to wait for
        await asyncio.sleep(0)


def test_calls_use_learned_endpoints_after_the_configured_node_stops() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        dispatcher = await open_dispatcher(world)
        await until(lambda: len(dispatcher.cluster.router.endpoints) == 3)
        await world.nodes[0].stop()
        for i in range(20):
            await submit(dispatcher, b"%d" % i)
        assert world.nodes[1].requests or world.nodes[2].requests
        await dispatcher.close()

    run(scenario)


@pytest.mark.slow
def test_a_node_of_another_cluster_at_a_reused_address_rejects_requests() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        given, *others = world.nodes
        async with AsyncClient(given.endpoint, timeout=1) as client:
            await client.get("k")
            await until(lambda: len(client._dispatcher.cluster.router.endpoints) == 3)
            for node in world.nodes:
                await node.stop()
            given.cluster_id = 8
            await given.start()
            with pytest.raises(RefusedError, match="request is for another cluster"):
                await client.put("k", "v")
            with pytest.raises(RefusedError, match="request is for another cluster"):
                await client.ring()
            assert not world.values
            for node in others:
                await node.start()

    run(scenario)


def test_a_client_follows_its_cluster_through_unsafe_recovery() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        world.epoch = 5
        dispatcher = await open_dispatcher(world, probe_ms=1)
        await until(lambda: len(dispatcher.cluster.router.endpoints) == 3)
        lost, *survivors = world.nodes
        for node in world.nodes:
            await node.stop()
        await asyncio.wait([submit(dispatcher, b"%d" % i) for i in range(20)], timeout=0.1)
        world.epoch, world.members = 3, survivors  # Only the lost node had epoch 5.
        world.placement = [[0, 1]]
        for node in survivors:
            node.cluster_id, node.former = 8, [7]
            await node.start()
        await submit(dispatcher)
        await until(lambda: dispatcher.cluster.router.epoch == 3)
        assert survivors[0].requests or survivors[1].requests
        await dispatcher.close()
        await lost.start()

    run(scenario)


def test_calls_go_to_a_replica_at_a_learned_endpoint() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        world.placement = [[2]]
        dispatcher = await open_dispatcher(world)
        await until(lambda: len(dispatcher.cluster.router.endpoints) == 3)
        await submit(dispatcher)
        assert [len(node.requests) for node in world.nodes] == [0, 0, 1]
        await dispatcher.close()

    run(scenario)


def test_learning_can_be_switched_off() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        world.placement = [[2]]
        dispatcher = await open_dispatcher(world, learns=False)
        await submit(dispatcher)
        assert dispatcher.cluster.router.endpoints == (world.nodes[0].endpoint,)
        assert not dispatcher.cluster.router.unconfirmed
        assert [node.handshakes for node in world.nodes[1:]] == [0, 0]
        await dispatcher.close()

    run(scenario)


def test_learned_addresses_that_refuse_or_are_silent_are_never_chosen() -> None:
    async def scenario(world: World) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            world.addresses = {"n2": CLOSED_PORT, "n3": f"127.0.0.1:{silent.getsockname()[1]}"}
            world.placement = [[1, 2]]
            dispatcher = await open_dispatcher(world)
            given = (world.nodes[0].endpoint,)
            for i in range(50):
                await submit(dispatcher, b"%d" % i)
                assert dispatcher.cluster.router.endpoints == given
            assert len(world.nodes[0].requests) == 50  # There were no retries.
            await dispatcher.close()

    run(scenario)


def test_a_learned_address_of_another_cluster_or_node_is_not_used() -> None:
    async def scenario(world: World) -> None:
        world.nodes[1].cluster_id = 8
        world.addresses = {"n2": world.nodes[1].endpoint, "n9": world.nodes[2].endpoint}
        world.members.append(type(world.nodes[2])(world, "n9"))
        dispatcher = await open_dispatcher(world)
        await until(lambda: world.nodes[1].handshakes and world.nodes[2].handshakes)
        exploring = dispatcher.cluster._probe_task
        assert exploring is not None
        await exploring
        await submit(dispatcher)
        assert dispatcher.cluster.router.endpoints == (world.nodes[0].endpoint,)
        await dispatcher.close()

    run(scenario)


def test_a_restarted_learned_node_is_used_again() -> None:
    async def scenario(world: World) -> None:
        advertise_addresses(world)
        world.placement = [[2]]
        dispatcher = await open_dispatcher(world, probe_ms=1)
        router, node = dispatcher.cluster.router, world.nodes[2]
        await until(lambda: len(router.endpoints) == 3)
        await node.stop()
        await submit(dispatcher)
        await until(lambda: router.lost == (node.endpoint,))
        await submit(dispatcher)
        await node.start()
        await until(lambda: len(router.endpoints) == 3)
        await submit(dispatcher)
        assert node.requests
        await dispatcher.close()

    run(scenario)


def test_closing_an_endpoint_lets_its_calls_in_flight_finish() -> None:
    async def scenario(world: World) -> None:
        channels, node, let = Channels(), world.nodes[0], asyncio.Event()
        world.script(waits_for(let))
        call = asyncio.create_task(channels.pipeline(node.endpoint, pb.PipelineRequest(), 5_000))
        await world.until(lambda: node.requests)
        channels.close_endpoint(node.endpoint)
        await asyncio.sleep(0)
        let.set()
        assert isinstance(await call, pb.PipelineResponse)
        await channels.close()

    run(scenario)


def ring(epoch: int = 1, **addresses: str) -> ring_pb2.GetRingStateResponse:
    members = [ring_pb2.Member(node_id=n, client_address=a) for n, a in addresses.items()]
    return ring_pb2.GetRingStateResponse(epoch=epoch, members=members)


def router() -> Router:
    routes = Router([A], Random(1))
    routes.identify(A, "na")
    routes.update_layout(ring(na=A, nb=B))
    routes.identify(B, "nb")
    return routes


def test_an_endpoint_is_dropped_when_the_layout_no_longer_names_it() -> None:
    routes = router()
    before = routes.endpoints
    assert before == (A, B)
    routes.update_layout(ring(2, na=A, nc=C))
    assert (routes.endpoints, routes.unconfirmed, routes.take_dropped()) == ((A,), (C,), [B])
    assert routes.take_dropped() == []
    assert not routes.is_expected(B, "nb")


def test_a_layout_without_an_address_keeps_the_known_one() -> None:
    routes = router()
    routes.update_layout(ring(na=A, nb=""))
    assert routes.endpoints == (A, B)


def test_a_given_endpoint_is_never_dropped() -> None:
    routes = router()
    routes.update_layout(ring(2, nb=B))
    assert routes.endpoints == (A, B)


def test_a_node_behind_a_given_endpoint_is_not_learned_under_a_second_name() -> None:
    routes = router()
    routes.update_layout(ring(na=C, nb=B))
    assert routes.unconfirmed == ()


def test_a_node_that_moved_away_from_a_given_endpoint_is_found_at_its_new_address() -> None:
    routes = Router([A], Random(1))
    routes.identify(A, "na")
    routes.update_layout(ring(na=A))
    assert not routes.lacks_addresses
    routes.mark_down(A)
    assert routes.lacks_addresses
    routes.update_layout(ring(na=B))
    assert routes.unconfirmed == (B,)
    routes.identify(B, "na")
    assert (routes.choose("default", b"k", (), 0), routes.lacks_addresses) == (B, False)
    routes.mark_up(A)  # The node is back at its old address.
    assert (routes.endpoints, routes.unconfirmed, routes.take_dropped()) == ((A,), (), [B])


def test_a_failed_learned_endpoint_is_unused_until_it_responds() -> None:
    routes = router()
    routes.mark_down(B)
    assert (routes.endpoints, routes.lost, routes.down) == ((A,), (B,), ())
    assert routes.choose("default", b"k", (A,), 0) == A
    routes.identify(B, "nb")
    assert (routes.endpoints, routes.lost) == ((A, B), ())


def test_learned_addresses_are_validated_and_limited_in_number() -> None:
    routes = Router([A], Random(1))
    routes.update_layout(ring(n1="unix:/tmp/s", n2="host", n3="host:0", n4="b:1"))
    assert routes.unconfirmed == ("b:1",)
    routes.update_layout(ring(2, **{f"n{i}": f"h{i}:1" for i in range(1_000)}))
    assert len(routes.unconfirmed) == 256


def test_a_node_removed_by_unsafe_recovery_does_not_break_the_client() -> None:
    async def scenario(world: World) -> None:
        recovered, lost = world.nodes[:2]
        recovered.cluster_id, recovered.former = 8, [7]
        lost.handshake_s = 0.05
        async with AsyncClient(f"{recovered.endpoint},{lost.endpoint}") as client:
            await client.put("k", "v")
            await asyncio.sleep(0.2)
            await client.put("k", "v")
        assert not lost.requests

    run(scenario)


def test_a_write_with_a_rejected_stamp_is_not_resent_after_its_deadline() -> None:
    async def scenario(world: World) -> None:
        (node, *_) = world.nodes
        async with AsyncClient(node.endpoint, learn_endpoints=False) as client:
            await client.put("k", "v")
            node.handshake_s = 0.5
            node.script.append(STALE)
            with pytest.raises(RefusedError, match="nothing was changed"):
                await client.put("k", "v", timeout=0.2)
        assert len(node.requests) == 2

    run(scenario)
