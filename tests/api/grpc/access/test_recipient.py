"""Calls that name a node and a cluster, on both ports and with both engines."""

from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv.api.grpc.server import serve_clients, serve_peers
from dynakv.client.codec import retry_advice
from dynakv.core.recipient import NODE_ID_HEADER, Recipient
from dynakv.v1 import maintenance_pb2, ring_pb2

Run = Callable[[Coroutine[Any, Any, None]], None]
MAINTENANCE = maintenance_pb2.DESCRIPTOR.services_by_name["Maintenance"]


@pytest.mark.parametrize("port", ["clients", "peers"])
def test_only_the_named_node_of_the_named_cluster_serves_a_call(
    node: Any, run: Run, port: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = node.header().cluster_id
    monkeypatch.setattr(node, "former_clusters", lambda: [own ^ 2], raising=False)

    async def scenario() -> None:
        if port == "peers":
            server = await serve_peers(node, "127.0.0.1:0", admin=node)
        else:
            server = await serve_clients(node, node, "127.0.0.1:0")
        ring_path = f"/dynakv.v1.{'NodeInternal' if port == 'peers' else 'KVStore'}/GetRingState"
        paths = [
            f"/{MAINTENANCE.full_name}/{method.name}"
            for method in MAINTENANCE.methods
            if "Snapshot" not in method.name  # This node has no snapshot service.
        ]
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            method_at: Any = channel.unary_unary
            for right in (Recipient(), Recipient("n1", own), Recipient("n1", own ^ 2)):
                raw: bytes = await method_at(ring_path)(b"", metadata=right.metadata())
                assert ring_pb2.GetRingStateResponse.FromString(raw).answered_by == "n1"
            for wrong in (Recipient("n2"), Recipient("n1", own ^ 1), Recipient("", own ^ 1)):
                for path in (ring_path, "/dynakv.v1.Cluster/ChangeRing", *paths):
                    with pytest.raises(grpc.aio.AioRpcError) as caught:
                        await method_at(path)(b"", metadata=wrong.metadata())
                    assert retry_advice(caught.value) == "safe"
                    assert caught.value.trailing_metadata()[NODE_ID_HEADER] == "n1"
        await server.stop()

    run(scenario())
