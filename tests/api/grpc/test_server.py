"""The client and peer servers: binding, separation of services, health and reflection."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from dynakv.api.grpc.server import serve_clients, serve_peers
from dynakv.errors import UsageError
from dynakv.v1 import kvstore_pb2_grpc, node_internal_pb2_grpc, ring_pb2

Run = Callable[[Coroutine[Any, Any, None]], None]
CLIENT_SERVICES = tuple(
    f"dynakv.v1.{name}" for name in ("KVStore", "Cluster", "Maintenance", "Auth")
)
RING = ring_pb2.GetRingStateRequest()


def channel_to(port: int) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}")


@pytest.mark.parametrize(
    "serve",
    [lambda node, address: serve_clients(node, node, address), serve_peers],
    ids=["clients", "peers"],
)
def test_a_port_in_use_is_a_usage_error_that_names_the_address(
    node: Any, run: Run, serve: Any
) -> None:
    async def scenario() -> None:
        first = await serve(node, "127.0.0.1:0")
        with pytest.raises(UsageError, match=f"127.0.0.1:{first.port}"):
            await serve(node, f"127.0.0.1:{first.port}")
        await first.stop()

    run(scenario())


def test_each_port_serves_only_its_own_services(node: Any, run: Run) -> None:
    async def scenario() -> None:
        clients = await serve_clients(node, node, "127.0.0.1:0")
        peers = await serve_peers(node, "127.0.0.1:0")
        async with channel_to(clients.port) as client, channel_to(peers.port) as peer:
            for stub in (
                node_internal_pb2_grpc.NodeInternalStub(client),
                kvstore_pb2_grpc.KVStoreStub(peer),
            ):
                with pytest.raises(grpc.aio.AioRpcError) as caught:
                    await stub.GetRingState(RING)
                assert caught.value.code() == grpc.StatusCode.UNIMPLEMENTED
            for stub in (
                kvstore_pb2_grpc.KVStoreStub(client),
                node_internal_pb2_grpc.NodeInternalStub(peer),
            ):
                assert (await stub.GetRingState(RING)).answered_by == "n1"
        await clients.stop()
        await peers.stop()

    run(scenario())


def test_health_checks_report_the_serving_status_of_each_service(node: Any, run: Run) -> None:
    async def scenario() -> None:
        server = await serve_clients(node, node, "127.0.0.1:0")
        async with channel_to(server.port) as channel:
            stub = health_pb2_grpc.HealthStub(channel)
            for name in ("", *CLIENT_SERVICES):
                request = health_pb2.HealthCheckRequest(service=name)
                assert (await stub.Check(request)).status == 1
                await server.set_serving(serving=False)
                assert (await stub.Check(request)).status == 2
                await server.set_serving(serving=True)
        await server.stop()

    run(scenario())


def test_reflection_lists_only_the_client_services(node: Any, run: Run) -> None:
    async def scenario() -> None:
        server = await serve_clients(node, node, "127.0.0.1:0")
        async with channel_to(server.port) as channel:
            stub = reflection_pb2_grpc.ServerReflectionStub(channel)
            request = reflection_pb2.ServerReflectionRequest(list_services="")
            async for reply in stub.ServerReflectionInfo(iter([request])):
                names = [service.name for service in reply.list_services_response.service]
        assert set(CLIENT_SERVICES) <= set(names)
        assert "dynakv.v1.NodeInternal" not in names
        await server.stop()

    run(scenario())


@pytest.mark.parametrize(
    "path",
    [
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ],
)
def test_the_standard_services_reject_unparsable_requests_without_logging(
    node: Any, run: Run, path: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        server = await serve_clients(node, node, "127.0.0.1:0")
        async with channel_to(server.port) as channel:
            method: Any = channel.unary_stream(path)
            call = method(b"\xff")
            code = await call.code()
        await server.stop()
        assert code == grpc.StatusCode.INVALID_ARGUMENT

    run(scenario())
    assert caplog.records == []


def test_grpcio_does_not_log_a_send_on_a_call_that_has_ended(
    node: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        await (await serve_clients(node, node, "127.0.0.1:0", engine="grpcio")).stop()

    asyncio.run(scenario())
    for error in (grpc.aio.InternalError(), ValueError()):
        logging.getLogger("grpc._cython.cygrpc").error(type(error).__name__, exc_info=error)
    assert caplog.messages == ["ValueError"]
