"""Administrative calls to members, against a real peer server and one that never responds."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import grpc.aio
import pytest

from dynakv import limits
from dynakv.api.grpc.server import serve_peers
from dynakv.errors import ErrorKind
from dynakv.transport.admin_client import AdminClient
from dynakv.v1.ring_pb2 import GetRingStateRequest
from dynakv.v1.tasks_pb2 import PauseRepairRequest

Run = Callable[[Coroutine[Any, Any, None]], None]
TIMEOUT_MS = 20_000


def test_only_the_intended_member_may_respond(node: Any, run: Run) -> None:
    async def scenario() -> None:
        server = await serve_peers(node, "127.0.0.1:0")
        addresses = dict.fromkeys(("n1", "n2"), f"127.0.0.1:{server.port}")
        client, request = AdminClient(lambda: addresses), GetRingStateRequest()
        assert (await client.call("n1", "GetRingState", request, TIMEOUT_MS)).answered_by == "n1"
        wrong = await client.call("n2", "GetRingState", request, TIMEOUT_MS)
        assert wrong.reason.endswith("but it reached node n1")
        other = AdminClient(lambda: addresses, node.header().cluster_id ^ 1)
        wrong = await other.call("n1", "GetRingState", request, TIMEOUT_MS, writes=True)
        assert (wrong.kind, "another cluster" in wrong.reason) == (ErrorKind.UNAVAILABLE, True)
        await other.close()

        # A write that was never sent is safe to retry.
        addresses = {"n1": "127.0.0.1:1"}
        for member in ("n1", "n2"):
            failure = await client.call(member, "GetRingState", request, TIMEOUT_MS, writes=True)
            assert failure.kind is ErrorKind.UNAVAILABLE
        await client.close()
        await server.stop()

    run(scenario())


def test_unfinished_calls_are_limited_and_a_lost_write_has_an_unknown_outcome(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.transport, "ADMIN_CALLS_MAX", 1)

    async def scenario() -> None:
        received = asyncio.Event()

        async def never_respond(*_: object) -> None:
            received.set()
            await asyncio.Event().wait()

        server = grpc.aio.server()
        methods: Any = {"PauseRepair": grpc.unary_unary_rpc_method_handler(never_respond)}
        handler = grpc.method_handlers_generic_handler("dynakv.v1.Maintenance", methods)
        server.add_generic_rpc_handlers((handler,))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        client = AdminClient(lambda: {"n1": f"127.0.0.1:{port}"})
        arguments = ("n1", "PauseRepair", PauseRepairRequest(), TIMEOUT_MS)
        first = asyncio.create_task(client.call(*arguments, writes=True))
        await received.wait()
        assert (await client.call(*arguments, writes=True)).kind is ErrorKind.EXHAUSTED
        await server.stop(None)
        assert (await first).kind is ErrorKind.UNKNOWN
        await client.close()

    run(scenario())


def test_a_channel_that_could_not_connect_is_replaced(run: Run) -> None:
    """A new channel resolves the host name again, while the old one would keep its IP address."""

    async def main() -> None:
        client = AdminClient(lambda: {"n2": "127.0.0.1:1"})
        channels: list[object] = []
        for _ in range(2):
            await client.call("n2", "GetRingState", GetRingStateRequest(), 1_000)
            channels += client._channels.values()
        await client.close()
        assert channels[0] is not channels[1]

    run(main())
