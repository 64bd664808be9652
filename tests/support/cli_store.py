"""A fake node for the tests of the commands. It serves keys from a dict and fails on demand."""

import contextlib
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc import error_details_pb2, status_pb2

from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.stubs import ClientPortServicer, serve_client_port

STAMP = pb.Stamp(time=(1_700_000_000_123 << 16) | 4, writer=0xFF)
PAGE_KEYS = 3
CallFailure = tuple[grpc.StatusCode, str | None]  # A status code and the retry advice, if any.


class FakeStore(ClientPortServicer):
    """A node that reports STAMP for every value and lists PAGE_KEYS keys per page.

    Attributes:
        requests: The requests received, except for handshakes and layout requests.
        failures: The failures of the next requests, one each.
        failure: The failure of all requests once `failures` is empty.
        write_error: Returns a `pb.Retry` and a message for each key and value that should fail.
    """

    def __init__(self) -> None:
        self.endpoint = ""
        self.values: dict[bytes, bytes] = {}
        self.expiries: dict[bytes, int] = {}
        self.requests: list[Any] = []
        self.failures: list[CallFailure] = []
        self.failure: CallFailure | None = None
        self.write_error: Callable[[bytes, bytes], tuple[int, str] | None] = lambda key, value: None

    def Handshake(self, request: pb.HandshakeRequest, context: Any) -> pb.HandshakeResponse:
        wall_ms = time.time_ns() // 1_000_000
        return pb.HandshakeResponse(cluster_id=7, node_id="n1", epoch=1, wall_ms=wall_ms)

    def GetRingState(
        self, request: ring_pb2.GetRingStateRequest, context: Any
    ) -> ring_pb2.GetRingStateResponse:
        return ring_pb2.GetRingStateResponse(
            answered_by="n1",
            epoch=1,
            keyspaces=[ring_pb2.Keyspace(name="default", n=3), ring_pb2.Keyspace(name="ks", n=3)],
        )

    def ListKeyspaces(self, request: Any, context: Any) -> keyspaces_pb2.ListKeyspacesResponse:
        self.record_request(request, context)
        return keyspaces_pb2.ListKeyspacesResponse(answered_by="n1")

    def CreateKeyspace(self, request: Any, context: Any) -> keyspaces_pb2.CreateKeyspaceResponse:
        self.record_request(request, context)
        return keyspaces_pb2.CreateKeyspaceResponse(epoch=2)

    def List(self, request: pb.ListRequest, context: Any) -> pb.ListResponse:
        self.record_request(request, context)
        size = min(request.limit or PAGE_KEYS, PAGE_KEYS)
        return self._page(request, size, keys_only=request.keys_only)

    def _page(
        self, request: pb.ListRequest | pb.CountRequest, size: int, *, keys_only: bool
    ) -> pb.ListResponse:
        keys = [
            key
            for key in sorted(self.values)
            if key.startswith(request.prefix)
            and key >= request.start
            and (not request.end or key < request.end)
            and key > request.cursor
        ]
        entries = [
            pb.ListedEntry(
                key=key,
                value=b"" if keys_only else self.values[key],
                stamp=STAMP,
                expires_at_ms=self.expiries.get(key, 0),
            )
            for key in keys[:size]
        ]
        cursor = keys[size - 1] if len(keys) > size else b""
        return pb.ListResponse(entries=entries, next_cursor=cursor)

    def Count(self, request: pb.CountRequest, context: Any) -> pb.CountResponse:
        self.record_request(request, context)
        page = self._page(request, PAGE_KEYS, keys_only=True)
        return pb.CountResponse(count=len(page.entries), next_cursor=page.next_cursor)

    def Pipeline(self, request: pb.PipelineRequest, context: Any) -> pb.PipelineResponse:
        self.record_request(request, context)
        return pb.PipelineResponse(results=[self.run_step(step) for step in request.steps])

    def pipelines(self) -> list[pb.PipelineRequest]:
        return [r for r in self.requests if isinstance(r, pb.PipelineRequest)]

    def record_request(self, request: Any, context: Any) -> None:
        self.requests.append(request)
        failure = self.failures.pop(0) if self.failures else self.failure
        if failure is None:
            return
        code, retry = failure
        if retry is not None:
            info = error_details_pb2.ErrorInfo(domain="dynakv", metadata={"retry": retry})
            detail = AnyMessage()
            detail.Pack(info)
            status = status_pb2.Status(
                code=code.value[0], message="injected failure", details=[detail]
            )
            context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
        context.abort(code, "injected failure")

    def run_step(self, step: pb.Step) -> pb.StepResult:
        kind = step.WhichOneof("kind")
        result = pb.StepResult()
        for i, key in enumerate(getattr(step, str(kind)).keys):
            if kind == "get":
                self._read(key, result)
                continue
            value = step.put.values[i] if kind == "put" else b""
            error = self.write_error(key, value)
            if error is not None:
                retry, text = error
                result.errors.add(entries=[i], message=text, retry=retry)
            elif kind == "put":
                self.values[key] = value
            elif kind == "delete":
                self.values.pop(key, None)
            if kind in ("expire", "persist"):
                result.expire.applied.append(error is None and key in self.values)
            else:
                result.put.times.append(STAMP.time)
                result.put.writers.append(STAMP.writer)
        return result

    def _read(self, key: bytes, result: pb.StepResult) -> None:
        exists = key in self.values
        result.get.exists.append(exists)
        result.get.values.append(self.values.get(key, b""))
        result.get.times.append(STAMP.time if exists else 0)
        result.get.writers.append(STAMP.writer if exists else 0)
        result.get.expires_at_ms.append(1_700_000_060_000 if exists else 0)


@contextlib.contextmanager
def serving(fake: FakeStore) -> Iterator[str]:
    """Run a gRPC server for the fake and yield its endpoint."""
    server = grpc.server(ThreadPoolExecutor(max_workers=2))
    serve_client_port(fake, server)
    port = server.add_insecure_port("127.0.0.1:0")
    fake.endpoint = f"127.0.0.1:{port}"
    server.start()
    try:
        yield fake.endpoint
    finally:
        server.stop(None).wait()
