"""The calls of a joining node, against a real peer server and against wrong addresses."""

from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from msgspec.structs import replace

from dynakv.api.grpc.server import serve_clients, serve_peers
from dynakv.core.topology.layout import Member, NodeId
from dynakv.errors import RefusedError
from dynakv.transport.join_client import JoinResponse, fetch_identity, fetch_run_id, request_join

Run = Callable[[Coroutine[Any, Any, None]], None]
NEW = Member(NodeId("n9"), "10.0.0.9:1")


def test_a_member_returns_its_layout_identity_and_run_id(node: Any, run: Run) -> None:
    async def scenario() -> None:
        server = await serve_peers(node, "127.0.0.1:0")
        address = f"127.0.0.1:{server.port}"
        response = await request_join(address, NEW, admit=False, timeout_s=5)
        assert response == JoinResponse(node.the_layout, "an operator", "n1", (0, 0))
        cluster_id = node.the_layout.cluster_id
        assert await fetch_identity(address, 5) == ("n1", cluster_id)
        header = replace(node.header(), run_id=99)
        node.known, node.header = False, lambda: header  # The caller is not a member.
        assert await fetch_run_id(address, "n1", cluster_id, 5) == 99
        assert await fetch_run_id(address, "n2", cluster_id, 5) is None
        assert await fetch_run_id(address, "n1", cluster_id + 1, 5) is None
        await server.stop()

    run(scenario())


def test_an_unreachable_address_is_a_temporary_failure(run: Run) -> None:
    async def scenario() -> None:
        answer = await request_join("127.0.0.1:1", NEW, admit=False, timeout_s=5)
        assert isinstance(answer, str)
        assert answer.startswith("127.0.0.1:1: ")
        assert await fetch_identity("127.0.0.1:1", 5) == ("", 0)
        assert await fetch_run_id("127.0.0.1:1", "n1", 1, 5) is None

    run(scenario())


def test_a_taken_id_and_a_client_port_are_permanent_failures(node: Any, run: Run) -> None:
    async def scenario() -> None:
        peers = await serve_peers(node, "127.0.0.1:0")
        taken = Member(NodeId("n2"), "10.0.0.9:1")
        with pytest.raises(RefusedError, match="'n2' is already a member at"):
            await request_join(f"127.0.0.1:{peers.port}", taken, admit=False, timeout_s=5)
        clients = await serve_clients(node, node, "127.0.0.1:0")
        with pytest.raises(RefusedError, match="not its client address"):
            await request_join(f"127.0.0.1:{clients.port}", NEW, admit=False, timeout_s=5)
        await peers.stop()
        await clients.stop()

    run(scenario())
