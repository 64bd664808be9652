"""Tests in which three real nodes export their spans to an OTLP endpoint."""

import asyncio
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

from dynakv import AsyncClient, Client
from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import (
    ALL,
    CALL_TIMEOUT_S,
    Clients,
    Cluster,
    async_test,
    running_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

KEY, VALUE = b"secret-key", b"secret-value"


class Span(NamedTuple):
    trace_id: int
    span_id: bytes
    parent_id: bytes
    name: str
    node: str
    attributes: dict[str, str]


class Collector(ThreadingHTTPServer):
    """An OTLP/HTTP endpoint that keeps the spans that it receives."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), ExportHandler)
        self.url = f"http://{HOST}:{self.server_port}"
        self.bodies: list[bytes] = []
        self.spans: list[Span] = []

    def paths(self, trace_id: int) -> Counter[str]:
        """Count the paths of span names from the root. A path with a gap starts with `?`."""
        spans = {span.span_id: span for span in self.spans[:] if span.trace_id == trace_id}

        def path(span: Span) -> str:
            if not span.parent_id:
                return span.name
            parent = spans.get(span.parent_id)
            return f"{path(parent) if parent else '?'} > {span.name}"

        return Counter(map(path, spans.values()))

    async def expect(self, trace_id: int, paths: dict[str, int], nodes: int = 3) -> None:
        """Wait until a trace has these paths, and spans from this number of nodes."""
        try:
            await wait_until(lambda: self.paths(trace_id) >= Counter(paths), "the spans arrive")
        except AssertionError as error:
            error.add_note(f"expected {paths}, received {self.paths(trace_id)}")
            raise
        found = {span.node for span in self.spans if span.trace_id == trace_id} - {"client"}
        assert len(found) >= nodes


class ExportHandler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        assert self.path == "/v1/traces"
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.bodies.append(body)
        for group in ExportTraceServiceRequest.FromString(body).resource_spans:
            node = strings_of(group.resource)["service.instance.id"]
            for span in (span for scope in group.scope_spans for span in scope.spans):
                ids = (int.from_bytes(span.trace_id), span.span_id, span.parent_span_id)
                self.server.spans.append(Span(*ids, span.name, node, strings_of(span)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def strings_of(message: Any) -> dict[str, str]:
    return {attribute.key: attribute.value.string_value for attribute in message.attributes}


@pytest.fixture
def collector() -> Iterator[Collector]:
    with Collector() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def application(collector: Collector, monkeypatch: pytest.MonkeyPatch) -> Iterator[trace.Tracer]:
    """The tracer of an application that exports its own spans to the collector."""
    resource = Resource({"service.instance.id": "client"})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{collector.url}/v1/traces")))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    yield provider.get_tracer("test")
    provider.shutdown()


RPC = "app > dynakv.v1.KVStore/Pipeline"


def replicated_put(parent: str) -> dict[str, int]:
    put = f"{parent} > put"
    return {f"{put} > commit": 1, f"{put} > replica write > replica write > commit": 2}


@async_test
async def test_one_trace_covers_client_coordinator_replicas_and_commit(
    tmp_path: Path, collector: Collector, application: trace.Tracer
) -> None:
    env = {"DYNAKV__TRACING__ENDPOINT": collector.url, "DYNAKV__TRACING__SAMPLE_RATIO": "0"}
    async with running_cluster(tmp_path, env=env, http=True) as (cluster, clients):
        traced = await make_leaderless_calls(cluster, clients, application)
        traced |= await make_raft_calls(cluster, clients)
        for trace_id, (paths, nodes) in traced.items():
            await collector.expect(trace_id, paths, nodes)
    assert {span.trace_id for span in collector.spans} == set(traced)
    assert not any(b"secret" in body for body in collector.bodies)


# By trace ID: the paths of span names that a trace must have, and the nodes that it must span.
Expected = dict[int, tuple[dict[str, int], int]]


async def make_leaderless_calls(
    cluster: Cluster, clients: Clients, application: trace.Tracer
) -> Expected:
    expected: Expected = {}
    async with AsyncClient(cluster[0].client, level="all") as client:

        async def put(key: bytes) -> None:
            with application.start_as_current_span("app") as span:
                await client.put(key, VALUE)
            expected[span.get_span_context().trace_id] = (replicated_put(RPC), 3)

        await asyncio.gather(put(KEY), put(KEY + b"2"), client.put(b"untraced", VALUE))
        with application.start_as_current_span("app") as span:
            assert [entry.key async for entry in client.list(prefix=KEY)] == [KEY, KEY + b"2"]
        scan = "app > dynakv.v1.KVStore/List > list > replica scan > replica scan > disk scan"
        expected[span.get_span_context().trace_id] = ({scan: 1}, 2)

    def get() -> None:
        with Client(cluster[0].client, level="all") as sync_client:
            with application.start_as_current_span("app") as span:
                assert sync_client.get(KEY) == VALUE
            reads = {f"{RPC} > get > replica read > replica read": 2}
            expected[span.get_span_context().trace_id] = (reads, 3)

    await asyncio.to_thread(get)
    await clients[0].Put(
        pb.PutRequest(key=KEY, value=VALUE, level=ALL, skip_old_value=True), metadata=[header(1)]
    )
    expected[1] = (replicated_put("?"), 3)
    async with httpx.AsyncClient(trust_env=False, timeout=CALL_TIMEOUT_S) as http:
        body = {"key": "secret-over-http", "value": VALUE.decode()}
        url = f"http://{cluster[1].http}/api/set"
        (await http.post(url, json=body, headers=[header(4)])).raise_for_status()
    expected[4] = (replicated_put("?"), 3)
    return expected


async def make_raft_calls(cluster: Cluster, clients: Clients) -> Expected:
    expected: Expected = {}
    async with AsyncClient(cluster[0].client) as client:
        await client.keyspaces.create("raft", mode="raft", groups=1)
        await client.put(KEY, VALUE, keyspace="raft", timeout=30)
        request = pb.GetRequest(key=KEY, keyspace="raft")
        leader = (await clients[0].Get(request)).leader
    follower = next(i for i, node in enumerate(cluster.nodes) if node.node_id != leader)
    put = pb.PutRequest(key=KEY, value=VALUE, keyspace="raft")
    await clients[follower].Put(put, metadata=[header(2)])
    on_leader = "? > put > raft propose > raft propose"
    paths = {
        f"{on_leader} > commit": 1,
        f"{on_leader} > raft append > raft append > commit": 1,
        f"{on_leader} > raft apply": 1,
    }
    expected[2] = (paths, 2)
    await clients[follower].Get(request, metadata=[header(3)])
    expected[3] = ({"? > get > raft read > raft read": 1}, 2)
    return expected


def header(trace_id: int) -> tuple[str, str]:
    return "traceparent", f"00-{trace_id:032x}-{'b' * 16}-01"


@async_test
async def test_a_node_samples_redis_commands_and_exports_them_when_it_stops(
    tmp_path: Path, collector: Collector
) -> None:
    (port,) = free_ports(1)
    env = {
        "DYNAKV__TRACING__ENDPOINT": collector.url,
        "DYNAKV__TRACING__SAMPLE_RATIO": "1",
        "DYNAKV__LISTEN__REDIS": f"{HOST}:{port}",
    }
    async with running_cluster(tmp_path, 1, env) as (cluster, _):
        reader, writer = await asyncio.open_connection(HOST, port)
        writer.write(b"SET k v\r\n")
        assert await reader.readline() == b"+OK\r\n"
        writer.close()
        await writer.wait_closed()
        cluster[0].send(signal.SIGTERM)
        assert await cluster[0].wait_for_exit() == 0
    (span,) = [span for span in collector.spans if span.attributes.get("dynakv.api") == "redis"]
    assert collector.paths(span.trace_id) == {"put": 1, "put > commit": 1}


@async_test
async def test_a_node_serves_and_stops_while_its_collector_is_down(tmp_path: Path) -> None:
    env = {
        "DYNAKV__TRACING__ENDPOINT": f"http://{HOST}:{free_ports(1)[0]}",
        "DYNAKV__TRACING__SAMPLE_RATIO": "1",
    }
    async with running_cluster(tmp_path, 1, env) as (cluster, clients):
        node = cluster[0]
        await wait_until(lambda: "trace_export_failed" in node.events(), "the failure is logged")
        await clients[0].Put(pb.PutRequest(key=KEY, value=VALUE))
        node.send(signal.SIGTERM)
        assert await node.wait_for_exit() == 0
        assert node.events().count("trace_export_failed") == 1
        assert all(line.startswith("{") for line in node.output().splitlines())
