"""One endpoint is given; the layout names the others."""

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
from tests.client.test_aio import STALE
from tests.support.fake_servers import World, run, waits_for

TERMS = RequestOptions("default", 0)
NOBODY = "127.0.0.1:1"
A, B, C = "127.0.0.1:11", "127.0.0.1:12", "127.0.0.1:13"


async def core_of(world: World, *, learns: bool = True, probe_ms: int = 10_000) -> Dispatcher:
    """Return the core of a client that was given the first node alone."""
    chosen = ClientSettings(
        (world.nodes[0].endpoint,), "default", 0, probe_ms=probe_ms, learn_endpoints=learns
    )
    core = Dispatcher(chosen, Random(1))
    core.attach()
    await core.cluster.wait_open(mono_ms() + 5_000)
    return core


def tell(world: World) -> None:
    world.addresses = {node.node_id: node.endpoint for node in world.nodes}


def submit(
    core: Dispatcher, key: bytes = b"k", kind: OperationKind = OperationKind.PUT
) -> "asyncio.Future[object]":
    done = core.attach().create_future()
    core.submit(Operation(kind, key, TERMS, done, mono_ms() + 5_000, 2_000))
    return done


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - no event says so
        await asyncio.sleep(0)


def test_calls_go_on_through_learned_endpoints_when_the_given_node_dies() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        core = await core_of(world)
        await until(lambda: len(core.cluster.router.endpoints) == 3)
        await world.nodes[0].stop()
        for i in range(20):
            await submit(core, b"%d" % i)
        assert world.nodes[1].requests or world.nodes[2].requests
        await core.close()

    run(scenario)


def test_a_node_of_another_cluster_that_took_over_the_only_address_left_does_nothing() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        given, *others = world.nodes
        async with AsyncClient(given.endpoint, timeout=1) as client:
            await client.get("k")
            await until(lambda: len(client._dispatcher.cluster.router.endpoints) == 3)
            for node in world.nodes:
                await node.stop()
            given.cluster_id = 8
            await given.start()
            with pytest.raises(RefusedError, match="meant for others"):
                await client.put("k", "v")
            with pytest.raises(RefusedError, match="meant for others"):
                await client.ring()
            assert not world.values
            for node in others:
                await node.start()

    run(scenario)


def test_a_client_goes_on_with_what_was_recovered_of_its_cluster() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        world.epoch = 5
        core = await core_of(world, probe_ms=1)
        await until(lambda: len(core.cluster.router.endpoints) == 3)
        lost, *survivors = world.nodes
        for node in world.nodes:
            await node.stop()
        await asyncio.wait([submit(core, b"%d" % i) for i in range(20)], timeout=0.1)
        world.epoch, world.members = 3, survivors  # the lost node alone knew of the fifth layout
        world.placement = [[0, 1]]
        for node in survivors:
            node.cluster_id, node.former = 8, [7]
            await node.start()
        await submit(core)
        await until(lambda: core.cluster.router.epoch == 3)
        assert survivors[0].requests or survivors[1].requests
        await core.close()
        await lost.start()

    run(scenario)


def test_calls_go_to_a_replica_at_a_learned_endpoint() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        world.placement = [[2]]
        core = await core_of(world)
        await until(lambda: len(core.cluster.router.endpoints) == 3)
        await submit(core)
        assert [len(node.requests) for node in world.nodes] == [0, 0, 1]
        await core.close()

    run(scenario)


def test_learning_can_be_switched_off() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        world.placement = [[2]]
        core = await core_of(world, learns=False)
        await submit(core)
        assert core.cluster.router.endpoints == (world.nodes[0].endpoint,)
        assert not core.cluster.router.unconfirmed
        assert [node.handshakes for node in world.nodes[1:]] == [0, 0]
        await core.close()

    run(scenario)


def test_learned_addresses_that_refuse_or_are_silent_are_never_chosen() -> None:
    async def scenario(world: World) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            world.addresses = {"n2": NOBODY, "n3": f"127.0.0.1:{silent.getsockname()[1]}"}
            world.placement = [[1, 2]]
            core = await core_of(world)
            given = (world.nodes[0].endpoint,)
            for i in range(50):
                await submit(core, b"%d" % i)
                assert core.cluster.router.endpoints == given
            assert len(world.nodes[0].requests) == 50  # each at its first attempt
            await core.close()

    run(scenario)


def test_a_learned_address_of_another_cluster_or_node_is_not_used() -> None:
    async def scenario(world: World) -> None:
        world.nodes[1].cluster_id = 8
        world.addresses = {"n2": world.nodes[1].endpoint, "n9": world.nodes[2].endpoint}
        world.members.append(type(world.nodes[2])(world, "n9"))
        core = await core_of(world)
        await until(lambda: world.nodes[1].handshakes and world.nodes[2].handshakes)
        exploring = core.cluster._probe_task
        assert exploring is not None
        await exploring
        await submit(core)
        assert core.cluster.router.endpoints == (world.nodes[0].endpoint,)
        await core.close()

    run(scenario)


def test_a_learned_node_that_came_back_takes_part_again() -> None:
    async def scenario(world: World) -> None:
        tell(world)
        world.placement = [[2]]
        core = await core_of(world, probe_ms=1)
        router, node = core.cluster.router, world.nodes[2]
        await until(lambda: len(router.endpoints) == 3)
        await node.stop()
        await submit(core)
        await until(lambda: router.lost == (node.endpoint,))
        await submit(core)
        await node.start()
        await until(lambda: len(router.endpoints) == 3)
        await submit(core)
        assert node.requests
        await core.close()

    run(scenario)


def test_calls_under_way_end_well_on_a_channel_that_is_given_up() -> None:
    async def scenario(world: World) -> None:
        channels, node, let = Channels(), world.nodes[0], asyncio.Event()
        world.script(waits_for(let))
        call = asyncio.create_task(channels.pipeline(node.endpoint, pb.PipelineRequest(), 5_000))
        await world.until(lambda: node.requests)
        leaving = asyncio.create_task(channels.close_endpoint(node.endpoint))
        await asyncio.sleep(0)
        let.set()
        assert isinstance(await call, pb.PipelineResponse)
        await leaving
        await channels.close()

    run(scenario)


def ring(epoch: int = 1, **addresses: str) -> ring_pb2.GetRingStateResponse:
    members = [ring_pb2.Member(node_id=n, client_address=a) for n, a in addresses.items()]
    return ring_pb2.GetRingStateResponse(epoch=epoch, members=members)


def router() -> Router:
    made = Router([A], Random(1))
    made.identify(A, "na")
    made.update_layout(ring(na=A, nb=B))
    made.identify(B, "nb")
    return made


def test_an_endpoint_is_dropped_when_the_layout_no_longer_names_it() -> None:
    made = router()
    assert made.endpoints == (A, B)
    made.update_layout(ring(2, na=A, nc=C))
    assert (made.endpoints, made.unconfirmed, made.take_dropped()) == ((A,), (C,), [B])
    assert made.take_dropped() == []
    assert not made.is_expected(B, "nb")


def test_a_node_that_has_not_heard_of_another_does_not_take_its_address_away() -> None:
    made = router()
    made.update_layout(ring(na=A, nb=""))
    assert made.endpoints == (A, B)


def test_a_given_endpoint_is_never_dropped() -> None:
    made = router()
    made.update_layout(ring(2, nb=B))
    assert made.endpoints == (A, B)


def test_a_node_behind_a_given_endpoint_is_not_learned_under_a_second_name() -> None:
    made = router()
    made.update_layout(ring(na=C, nb=B))
    assert made.unconfirmed == ()


def test_a_node_that_moved_away_from_a_given_endpoint_is_found_at_its_new_address() -> None:
    made = Router([A], Random(1))
    made.identify(A, "na")
    made.update_layout(ring(na=A))
    assert not made.lacks_addresses
    made.mark_down(A)
    assert made.lacks_addresses
    made.update_layout(ring(na=B))
    assert made.unconfirmed == (B,)
    made.identify(B, "na")
    assert (made.choose("default", b"k", (), 0), made.lacks_addresses) == (B, False)
    made.mark_up(A)  # it is back where it was
    assert (made.endpoints, made.unconfirmed, made.take_dropped()) == ((A,), (), [B])


def test_a_learned_endpoint_that_failed_leaves_until_it_answers() -> None:
    made = router()
    made.mark_down(B)
    assert (made.endpoints, made.lost, made.down) == ((A,), (B,), ())
    assert made.choose("default", b"k", (A,), 0) == A
    made.identify(B, "nb")
    assert (made.endpoints, made.lost) == ((A, B), ())


def test_what_is_no_address_is_not_learned_and_their_number_is_bounded() -> None:
    made = Router([A], Random(1))
    made.update_layout(ring(n1="unix:/tmp/s", n2="host", n3="host:0", n4="b:1"))
    assert made.unconfirmed == ("b:1",)
    made.update_layout(ring(2, **{f"n{i}": f"h{i}:1" for i in range(1_000)}))
    assert len(made.unconfirmed) == 256


def test_a_lost_node_of_the_former_cluster_that_comes_back_ends_no_client() -> None:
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


def test_a_write_that_was_refused_is_not_sent_again_when_its_time_is_up() -> None:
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
