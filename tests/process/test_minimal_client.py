"""A client that is generated from `minimal_api.proto` alone works against real nodes."""

from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_tools import protoc

from tests.support.processes import CALL_TIMEOUT_S, async_test, running_cluster

pytestmark = pytest.mark.slow

PROTO = Path(__file__).with_name("minimal_api.proto")


class MinimalClient:
    """Calls the methods of `minimal_api.proto`, whose types have a descriptor pool of their own."""

    def __init__(self, directory: Path) -> None:
        compiled = directory / "minimal_api.pb"
        arguments = [f"-I{PROTO.parent}", f"--descriptor_set_out={compiled}", PROTO.name]
        assert protoc.main(["protoc", *arguments]) == 0
        self._pool = DescriptorPool()
        self._pool.Add(FileDescriptorSet.FromString(compiled.read_bytes()).file[0])

    async def call(self, address: str, name: str, /, **fields: object) -> Any:
        """Call a method such as "KVStore.Get" with a request that has the given fields."""
        method = self._pool.FindMethodByName(f"dynakv.v1.{name}")
        request = GetMessageClass(method.input_type)(**fields)
        async with grpc.aio.insecure_channel(address) as channel:
            call: Any = channel.unary_unary(f"/dynakv.v1.{name.replace('.', '/')}")
            raw = await call(request.SerializeToString(), timeout=CALL_TIMEOUT_S)
        return GetMessageClass(method.output_type).FromString(raw)


@async_test
async def test_every_method_works_without_the_further_fields(tmp_path: Path) -> None:
    call = MinimalClient(tmp_path).call
    async with running_cluster(tmp_path) as (cluster, _):
        client, peer = cluster[0].client, cluster[0].peer

        missing = await call(client, "KVStore.Get", key="clé")
        assert (missing.value, missing.timestamp, missing.exists) == ("", 0, False)
        for value, old in [("", ("", False)), ("un", ("", True)), ("deux", ("un", True))]:
            put = await call(client, "KVStore.Put", key="clé", value=value)
            assert (put.old_value, put.had_old_value) == old
        found = await call(cluster[1].client, "KVStore.Get", key="clé")
        assert (found.value, found.exists) == ("deux", True)

        # Two replicas are a write quorum, so every quorum read finds the record.
        timestamp = found.timestamp + 1
        for node in cluster.nodes[:2]:
            merged = await call(
                node.peer, "NodeInternal.Replicate", key="clé", value="trois", timestamp=timestamp
            )
            assert (merged.success, merged.error) == (True, "")
        rejected = await call(peer, "NodeInternal.Replicate", key="clé", value="quatre")
        assert not rejected.success
        assert "timestamp is 0" in rejected.error
        found = await call(cluster[2].client, "KVStore.Get", key="clé")
        assert (found.value, found.timestamp) == ("trois", timestamp)

        await call(peer, "NodeInternal.Heartbeat")
        added = await call(peer, "NodeInternal.AddNode", node_id="n4", address="127.0.0.1:1")
        assert added.waits_for == "an operator"
        ring = await call(peer, "NodeInternal.GetRingState")
        assert [member.node_id for member in ring.members] == ["n1", "n2", "n3"]
        assert [member.node_id for member in ring.join_requests] == ["n4"]
