"""The snapshot methods, tested over real gRPC with a fake node and a fake snapshot manager."""

import asyncio
from typing import Any, cast

import grpc
import pytest

from dynakv.api.grpc.server import serve_clients
from dynakv.errors import DynaKVError, RefusedError, StorageError, UsageError
from dynakv.node.status import SnapshotState, SnapshotStatus
from dynakv.v1 import snapshots_pb2 as pb
from tests.support.rpc import FakeNodeHandle
from tests.support.stubs import client_port_stub

SNAPSHOT = SnapshotStatus("a", "/p/a.db", SnapshotState.COMPLETE, 1, 2, 3, 4, 5, "why")


class FakeSnapshots:
    """A snapshot manager that records its calls, and raises `error` if a test sets it."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.error: DynaKVError | None = None

    def begin(self, name: str) -> SnapshotStatus:
        self._record(f"begin {name}")
        return SNAPSHOT

    async def list_snapshots(self) -> list[SnapshotStatus]:
        self._record("list")
        return [SNAPSHOT]

    async def delete(self, name: str) -> None:
        self._record(f"delete {name}")

    def _record(self, call: str) -> None:
        self.calls.append(call)
        if self.error is not None:
            raise self.error


def run_with_server(scenario: Any, snapshots: FakeSnapshots | None) -> None:
    async def run() -> None:
        server = await serve_clients(
            FakeNodeHandle(),
            cast(Any, FakeNodeHandle()),
            "127.0.0.1:0",
            wall_ms=lambda: 7,
            snapshots=snapshots,
        )
        try:
            async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
                await scenario(client_port_stub(channel))
        finally:
            await server.stop()

    asyncio.run(run())


def test_snapshots_are_created_listed_and_deleted_with_all_their_fields() -> None:
    snapshots = FakeSnapshots()

    async def scenario(stub: Any) -> None:
        begun = await stub.CreateSnapshot(pb.CreateSnapshotRequest(name="a"))
        listed = await stub.ListSnapshots(pb.ListSnapshotsRequest())
        await stub.DeleteSnapshot(pb.DeleteSnapshotRequest(name="a"))
        expected = pb.Snapshot(
            name="a",
            path="/p/a.db",
            state=pb.SNAPSHOT_STATE_COMPLETE,
            bytes_done=1,
            bytes_estimated=2,
            started_ms=3,
            duration_ms=4,
            commit_sequence=5,
            error="why",
        )
        assert begun.snapshot == expected
        assert list(listed.snapshots) == [expected]
        assert (listed.node_id, listed.wall_ms) == ("n1", 7)
        assert snapshots.calls == ["begin a", "list", "delete a"]

    run_with_server(scenario, snapshots)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (UsageError("bad name"), grpc.StatusCode.INVALID_ARGUMENT),
        (RefusedError("one at a time"), grpc.StatusCode.RESOURCE_EXHAUSTED),
        (StorageError("read-only"), grpc.StatusCode.UNAVAILABLE),
    ],
)
def test_each_error_maps_to_its_status_code(error: DynaKVError, code: grpc.StatusCode) -> None:
    snapshots = FakeSnapshots()
    snapshots.error = error

    async def scenario(stub: Any) -> None:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await stub.CreateSnapshot(pb.CreateSnapshotRequest(name="a"))
        assert (raised.value.code(), raised.value.details()) == (code, str(error))

    run_with_server(scenario, snapshots)


def test_the_methods_are_unimplemented_without_a_snapshot_manager() -> None:
    async def scenario(stub: Any) -> None:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await stub.ListSnapshots(pb.ListSnapshotsRequest())
        assert raised.value.code() is grpc.StatusCode.UNIMPLEMENTED

    run_with_server(scenario, None)
