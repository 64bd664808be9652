"""The KVStore service, tested over real gRPC with a fake node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from dynakv import limits
from dynakv.api.grpc import cluster, kv, maintenance
from dynakv.api.grpc.server import serve_clients
from dynakv.core.record import Record, make_record, make_value_record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    CountRequest,
    CountResponse,
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.api.grpc.test_maintenance_snapshots import FakeSnapshots
from tests.support.stubs import client_port_stub

Run = Callable[[Coroutine[Any, Any, None]], None]
HLC = 1_000 << 16


@contextlib.asynccontextmanager
async def serving(node: Any) -> AsyncIterator[tuple[Any, grpc.aio.Channel]]:
    server = await serve_clients(node, node, "127.0.0.1:0", wall_ms=lambda: 123)
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            yield client_port_stub(channel), channel
    finally:
        await server.stop()


def put_response(message: ClientRequest, old: Record | None = None) -> list[ClientResponse]:
    assert isinstance(message, PutRequest)
    return [PutResponse([0], [5], [6], [old] if message.previous else None)]


def error_info(error: grpc.aio.AioRpcError) -> ErrorInfo:
    trailing = error.trailing_metadata()
    assert trailing is not None
    status = Status.FromString(trailing["grpc-status-details-bin"])
    assert status.code == error.code().value[0]
    assert status.message == error.details()
    info = ErrorInfo()
    status.details[0].Unpack(info)
    return info


def test_every_method_of_each_client_service_is_served(node: Any) -> None:
    for service, handlers in (
        (kv.SERVICE, kv.KVStore(node).handlers()),
        (cluster.SERVICE, cluster.Cluster(node, node).handlers()),
        (maintenance.SERVICE, maintenance.handlers(node, node, lambda: 0, FakeSnapshots())),
    ):
        assert set(handlers) == {m.name for m in service.methods}


def test_put_passes_all_its_options_to_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            stamp = pb.Stamp(time=1, writer=2)
            request = pb.PutRequest(
                keyspace="ks",
                key=b"\x00k",
                value=b"",
                ttl_ms=7,
                level=ring_pb2.LEVEL_ALL,
                w=3,
                stamp=stamp,
            )
            reply = await stub.Put(request)
        assert reply == pb.PutResponse(hlc=HLC, stamp=pb.Stamp(time=5, writer=6))

    run(scenario())
    assert node.requests == [
        PutRequest(
            "ks", [b"\x00k"], [b""], [7], None, [1], [2], ConsistencyLevel.ALL, 3, previous=True
        )
    ]


def test_a_plain_put_uses_the_defaults_of_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            reply = await stub.Put(pb.PutRequest(key=b"k", value=b"v"))
        assert not reply.had_old_value

    run(scenario())
    assert node.requests == [PutRequest("default", [b"k"], [b"v"], previous=True)]


@pytest.mark.parametrize("method", ["Put", "Delete"])
def test_a_write_returns_the_old_value_unless_the_request_skips_it(
    node: Any, run: Run, method: str
) -> None:
    request_type, response_type = (getattr(pb, method + kind) for kind in ("Request", "Response"))
    stamp = pb.Stamp(time=5, writer=6)

    async def scenario() -> None:
        old = make_record(b"k", b"old", 50, 9 << 16, 2)
        node.client_reply = lambda message: put_response(message, old)
        async with serving(node) as (stub, _):
            assert await getattr(stub, method)(request_type(key=b"k")) == response_type(
                old_value=b"old",
                had_old_value=True,
                old_stamp=pb.Stamp(time=9 << 16, writer=2),
                old_expires_at_ms=50,
                stamp=stamp,
                hlc=HLC,
            )
            skipped = await getattr(stub, method)(request_type(key=b"k", skip_old_value=True))
            assert skipped == response_type(stamp=stamp, hlc=HLC)

    run(scenario())
    assert [request.previous for request in node.requests] == [True, False]


def test_the_largest_numbers_reach_the_node_unchanged(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            await stub.Put(pb.PutRequest(key=b"k", ttl_ms=(1 << 63) - 1, w=(1 << 32) - 1))

    run(scenario())
    assert node.requests == [
        PutRequest("default", [b"k"], [b""], [(1 << 63) - 1], w=(1 << 32) - 1, previous=True)
    ]


def test_keep_ttl_becomes_keep_expiry(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            await stub.Put(pb.PutRequest(key=b"k", value=b"v", keep_ttl=True))

    run(scenario())
    assert node.requests[0].expiries_ms == [KEEP_EXPIRY]


def test_delete_is_a_put_of_no_value(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            reply = await stub.Delete(pb.DeleteRequest(key=b"k", w=2))
        assert reply == pb.DeleteResponse(hlc=HLC, stamp=pb.Stamp(time=5, writer=6))

    run(scenario())
    assert node.requests == [PutRequest("default", [b"k"], [None], w=2, previous=True)]


STAMP: dict[str, Any] = {"timestamp": 9 << 16, "writer": 2}


@pytest.mark.parametrize(
    ("record", "response"),
    [
        (None, pb.GetResponse(hlc=HLC)),
        (make_record(b"k", None, 0, 9 << 16, 2), pb.GetResponse(hlc=HLC, **STAMP)),
        (
            make_record(b"k", b"v", 50, 9 << 16, 2),
            pb.GetResponse(hlc=HLC, exists=True, value=b"v", expires_at_ms=50, **STAMP),
        ),
        (
            make_value_record(b"k", b"", 9 << 16, 2),
            pb.GetResponse(hlc=HLC, exists=True, **STAMP),
        ),
        # The value was written after the stored expiry, so that expiry does not apply.
        (
            make_record(b"k", b"v", 8, 9 << 16, 2),
            pb.GetResponse(hlc=HLC, exists=True, value=b"v", **STAMP),
        ),
    ],
)
def test_get_returns_the_value_stamp_and_expiry(
    node: Any, run: Run, record: Record | None, response: pb.GetResponse
) -> None:
    async def scenario() -> None:
        node.client_reply = lambda message: [GetResponse([0], [record])]
        async with serving(node) as (stub, _):
            assert await stub.Get(pb.GetRequest(key=b"k", r=1)) == response

    run(scenario())
    assert node.requests == [GetRequest("default", [b"k"], None, 1)]


def test_expire_and_persist_report_if_they_applied(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = lambda message: [ExpireResponse([0], [message.ttls_ms is not None])]
        async with serving(node) as (stub, _):
            assert (await stub.Expire(pb.ExpireRequest(key=b"k", ttl_ms=5))).applied
            assert not (await stub.Persist(pb.PersistRequest(key=b"k"))).applied

    run(scenario())
    assert node.requests == [
        ExpireRequest("default", [b"k"], [5]),
        ExpireRequest("default", [b"k"]),
    ]


@pytest.mark.parametrize(("call_ms", "counts"), [(0, [5, 0, 0, 1]), (60_000, [6])])
def test_count_continues_at_its_cursor_and_lists_the_unresolved_groups(
    node: Any, run: Run, monkeypatch: pytest.MonkeyPatch, call_ms: int, counts: list[int]
) -> None:
    monkeypatch.setattr(limits.api, "COUNT_CALL_MS", call_ms)
    responses = [
        CountResponse([0], 5, [3], 32),
        CountResponse([0], 0, [40], None),
        ListResponse([0], [], b"ab"),
        ListResponse([0], [make_record(b"ac", b"", 0, 9, 2)], None),
    ]

    async def scenario() -> None:
        node.client_reply = lambda _: [responses.pop(0)]
        async with serving(node) as (stub, _):
            parts = [await stub.Count(pb.CountRequest(prefix=b"a"))]
            while cursor := parts[-1].next_cursor:
                parts.append(await stub.Count(pb.CountRequest(prefix=b"a", cursor=cursor)))
        assert [part.count for part in parts] == counts

    run(scenario())
    assert node.requests == [
        CountRequest("default", 0, 0, b"a", b"b"),
        CountRequest("default", 32, 0, b"a", b"b"),
        ListRequest("default", b"a", b"b", None, keys_only=True, groups=[3, 40]),
        ListRequest("default", b"a", b"b", b"ab", keys_only=True, groups=[3, 40]),
    ]


def test_a_count_that_fails_midway_is_an_error(node: Any, run: Run) -> None:
    timeout = ErrorResponse([0], Failure(ErrorKind.TIMEOUT, "too slow"))

    async def scenario() -> None:
        node.client_reply = lambda message: [
            CountResponse([0], 0, [3], None) if isinstance(message, CountRequest) else timeout
        ]
        async with serving(node) as (stub, _):
            request = pb.CountRequest()
            with pytest.raises(grpc.aio.AioRpcError, match="too slow"):  # noqa: PT012
                request.cursor = (await stub.Count(request)).next_cursor
                assert request.cursor
                await stub.Count(request)

    run(scenario())


def test_list_continues_at_its_cursor(node: Any, run: Run) -> None:
    pages = {None: b"b\xff", b"b\xff": None}

    async def scenario() -> None:
        node.client_reply = lambda message: [
            ListResponse([0], [make_record(b"b", b"v", 50, 9 << 16, 2)], pages[message.after])
        ]
        async with serving(node) as (stub, _):
            request = pb.ListRequest(start=b"a", end=b"c", limit=1)
            first = await stub.List(request)
            request.cursor = first.next_cursor
            last = await stub.List(request)
        stamp = pb.Stamp(time=9 << 16, writer=2)
        entry = pb.ListedEntry(key=b"b", value=b"v", stamp=stamp, expires_at_ms=50)
        assert list(first.entries) == [entry]
        assert first.next_cursor
        assert last == pb.ListResponse(hlc=HLC, entries=[entry])

    run(scenario())
    assert node.requests == [
        ListRequest("default", b"a", b"c", None, 1),
        ListRequest("default", b"a", b"c", b"b\xff", 1),
    ]


@pytest.mark.parametrize(
    ("kind", "code", "retry"),
    [
        (ErrorKind.INVALID, grpc.StatusCode.INVALID_ARGUMENT, "never"),
        (ErrorKind.PRECONDITION, grpc.StatusCode.FAILED_PRECONDITION, "never"),
        (ErrorKind.UNAVAILABLE, grpc.StatusCode.UNAVAILABLE, "safe"),
        (ErrorKind.EXHAUSTED, grpc.StatusCode.RESOURCE_EXHAUSTED, "safe"),
        (ErrorKind.TIMEOUT, grpc.StatusCode.DEADLINE_EXCEEDED, "safe"),
        (ErrorKind.UNKNOWN, grpc.StatusCode.UNKNOWN, "same-stamp"),
    ],
)
def test_a_failure_has_a_status_code_and_a_retry_hint(
    node: Any, run: Run, kind: ErrorKind, code: grpc.StatusCode, retry: str
) -> None:
    async def scenario() -> None:
        node.client_reply = lambda message: [ErrorResponse([0], Failure(kind, "because ünd so"))]
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Get(pb.GetRequest(key=b"k"))
        assert caught.value.code() == code
        assert caught.value.details() == "because ünd so"
        assert error_info(caught.value) == ErrorInfo(
            reason=kind.name, domain="dynakv", metadata={"retry": retry}
        )

    run(scenario())


@pytest.mark.parametrize(
    ("method", "request_", "names"),
    [
        ("Put", pb.PutRequest(key=b"k", level=99), "level is 99"),  # type: ignore[arg-type]
        ("Get", pb.GetRequest(key=b"k", level=-1), "level is -1"),  # type: ignore[arg-type]
        ("Put", pb.PutRequest(key=b"k", ttl_ms=-1), "ttl_ms is -1"),
        ("Put", pb.PutRequest(key=b"k", expires_at_ms=KEEP_EXPIRY), "expires_at_ms is -1"),
        ("Put", pb.PutRequest(key=b"k", ttl_ms=1, expires_at_ms=1), "at most one"),
        ("Put", pb.PutRequest(key=b"k", ttl_ms=1, keep_ttl=True), "at most one"),
        ("List", pb.ListRequest(prefix=b"a", start=b"b"), "prefix cannot be combined"),
        ("List", pb.ListRequest(cursor=b"forged"), "cursor"),
        ("Count", pb.CountRequest(cursor=b"forged"), "cursor"),
        ("Count", pb.CountRequest(cursor=b"\x91\xff"), "cursor"),  # a negative group
        ("List", pb.ListRequest(cursor=b"\x01" + bytes(4097)), "4098 bytes"),
        ("Expire", pb.ExpireRequest(key=b"k"), "ttl_ms or expires_at_ms"),
        ("Expire", pb.ExpireRequest(key=b"k", ttl_ms=-5), "ttl_ms is -5"),
    ],
)
def test_invalid_fields_are_rejected_before_they_reach_the_node(
    node: Any, run: Run, method: str, request_: Any, names: str
) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await getattr(stub, method)(request_)
        assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert names in (caught.value.details() or "")
        assert error_info(caught.value).metadata["retry"] == "never"

    run(scenario())
    assert node.requests == []


def test_an_unparsable_request_is_an_invalid_argument(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, channel):
            put: Any = channel.unary_unary("/dynakv.v1.KVStore/Put")
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await put(b"\xff\xff")
        assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert "dynakv.v1.PutRequest" in (caught.value.details() or "")

    run(scenario())


def test_an_oversize_message_is_refused_and_the_next_one_served(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Put(
                    pb.PutRequest(key=b"k", value=bytes(limits.transport.MESSAGE_BYTES_MAX))
                )
            assert caught.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
            await stub.Put(pb.PutRequest(key=b"k", value=bytes(limits.api.VALUE_BYTES_HARD_MAX)))

    run(scenario())
    assert len(node.requests) == 1


def test_a_full_queue_is_resource_exhausted(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.full = True
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Get(pb.GetRequest(key=b"k"))
        assert caught.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert error_info(caught.value).metadata["retry"] == "safe"

    run(scenario())


def test_the_grpc_deadline_becomes_the_request_timeout(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = put_response
        async with serving(node) as (stub, _):
            await stub.Put(pb.PutRequest(key=b"k"), timeout=5)
            await stub.Put(pb.PutRequest(key=b"k"), timeout=3600)

    run(scenario())
    assert 4_000 < node.requests[0].timeout_ms < 5_100  # gRPC rounds deadlines up.
    assert node.requests[1].timeout_ms == limits.api.DEADLINE_MS_MAX


def test_the_response_to_a_cancelled_call_is_dropped(node: Any, run: Run) -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        failures: list[dict[str, Any]] = []

        def failed(_: object, context: dict[str, Any]) -> None:
            # gRPC has one poller for all event loops of a process. It may report an event for the
            # closed loop of an earlier test here, which is not a failure of this test.
            if "PollerCompletionQueue" not in context["message"]:
                failures.append(context)

        loop.set_exception_handler(failed)
        async with serving(node) as (stub, _):
            call = stub.Get(pb.GetRequest(key=b"gone"))
            await node.until(lambda: node.requests)
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
            node.client_reply = lambda message: [GetResponse([0], [None])]
            # After this, the server has seen the cancellation.
            await stub.Get(pb.GetRequest(key=b"k"))
            node.callbacks[0](GetResponse([0], [None]))
        assert failures == []

    run(scenario())


@pytest.mark.parametrize(
    ("method", "request_type"),
    [
        ("Pipeline", pb.PipelineRequest),
        ("List", pb.ListRequest),
        ("Count", pb.CountRequest),
        ("GetRingState", ring_pb2.GetRingStateRequest),
        ("CreateKeyspace", keyspaces_pb2.CreateKeyspaceRequest),
        ("AlterKeyspace", keyspaces_pb2.AlterKeyspaceRequest),
        ("DropKeyspace", keyspaces_pb2.DropKeyspaceRequest),
        ("ListKeyspaces", keyspaces_pb2.ListKeyspacesRequest),
    ],
)
def test_a_request_for_another_cluster_is_refused_with_nothing_done(
    node: Any, run: Run, method: str, request_type: Any
) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await getattr(stub, method)(request_type(cluster_id=0xAB))
            own = f"{node.the_layout.cluster_id:016x}"
            assert str(caught.value.details()) == (
                "nothing was done: the request is for cluster 00000000000000ab, and node n1 belongs"
                f" to cluster {own}"
            )
            assert error_info(caught.value).metadata["retry"] == "safe"
            assert not node.requests

    run(scenario())


def test_a_request_for_this_cluster_is_served(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):
            node.former = [8, 9]
            for cluster_id in (0, node.the_layout.cluster_id, 9):
                await stub.Pipeline(pb.PipelineRequest(cluster_id=cluster_id))

    run(scenario())


def test_handshake_returns_the_identity_and_the_clocks(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.former = [8, 9]
        async with serving(node) as (stub, _):
            assert await stub.Handshake(pb.HandshakeRequest()) == pb.HandshakeResponse(
                cluster_id=node.the_layout.cluster_id,
                node_id="n1",
                epoch=1,
                hlc=HLC,
                wall_ms=123,
                former_cluster_ids=[8, 9],
            )

    run(scenario())
