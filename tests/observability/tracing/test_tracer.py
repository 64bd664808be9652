"""Tests of sampling, and of the attribution of the node's effects to traced requests."""

import asyncio

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from dynakv import limits
from dynakv.core.caller import Api, Caller
from dynakv.core.raft.messages import Entry, Message, MessageType
from dynakv.core.record import make_record
from dynakv.core.topology.layout import Member, NodeId, first_layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, GetRequest, GetResponse
from dynakv.node.messages.effects import Effect, SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import RaftBatchRequest, RaftBatchResponse
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
)
from dynakv.observability.tracing.tracer import RequestTracer
from tests.support.processes import async_test

LAYOUT = first_layout([Member(NodeId("n1"), "127.0.0.1:1", "", "", 1)], [], "")
KEYSPACE = LAYOUT.keyspaces[0].keyspace_id
SAMPLED = f"00-{'a' * 32}-{'b' * 16}-01"
FOUND = GetResponse([0], [None])


class Harness:
    def __init__(self, sample_ratio: float = 0.0) -> None:
        self.exporter = InMemorySpanExporter()
        provider = TracerProvider(ALWAYS_ON, shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = RequestTracer(provider.get_tracer("test"), sample_ratio, lambda: LAYOUT)

    def get(self, call_id: int, *keys: bytes, traceparent: str = SAMPLED) -> None:
        caller = Caller(Api.HTTP, "", traceparent)
        self.tracer.start_client_request(call_id, GetRequest("default", [*keys]), caller)
        self.tracer.dispatch(call_id)

    def count_traces(self, call_id: int, message: object, to: str = "n2") -> int:
        """Pass an effect to the tracer, and return the number of trace contexts that it gets."""
        effects: list[Effect] = [SendRequest(call_id, to, message, 0)]
        self.tracer.trace_effects(effects)
        assert isinstance(effects[0], SendRequest)
        return len(effects[0].trace_contexts) // 24

    def errors(self) -> list[object]:
        return [(s.attributes or {}).get("error.type") for s in self.exporter.get_finished_spans()]


def read(*keys: bytes, keyspace: int = KEYSPACE) -> ReplicaReadRequest:
    return ReplicaReadRequest(keyspace, 1, [*keys])


@pytest.mark.parametrize(
    ("traceparent", "ratio", "spans"),
    [
        (SAMPLED, 0.0, 1),
        (SAMPLED[:-1] + "0", 1.0, 0),
        ("", 0.0, 0),
        ("", 1.0, 1),
        (f"00-{'0' * 32}-{'b' * 16}-01", 0.0, 0),
        ("garbage", 1.0, 1),
    ],
)
def test_a_valid_traceparent_overrides_the_ratio(
    traceparent: str, ratio: float, spans: int
) -> None:
    harness = Harness(ratio)
    harness.get(1, b"k", traceparent=traceparent)
    harness.tracer.respond(1, FOUND)
    assert len(harness.errors()) == spans


def test_a_message_belongs_only_to_the_requests_that_it_serves() -> None:
    harness = Harness()
    harness.get(1, b"a")
    harness.get(2, b"b")
    write = ReplicaWriteRequest(KEYSPACE, 1, [make_record(b"a", b"v", 0, 1, 1)])
    assert harness.count_traces(10, read(b"other")) == 0
    assert harness.count_traces(11, read(b"a", keyspace=KEYSPACE + 1)) == 0
    assert harness.count_traces(12, write) == 0
    assert harness.count_traces(13, read(b"a", b"b", b"other")) == 2
    harness.tracer.respond(1, FOUND)
    assert harness.count_traces(14, read(b"a", b"b"), to="n3") == 1


def test_a_key_is_traced_again_only_after_a_failure() -> None:
    harness = Harness()
    harness.get(1, b"hot")
    assert harness.count_traces(10, read(b"hot")) == 1
    harness.tracer.finish_effect(10, PeerFailure(FailureReason.UNREACHABLE))
    assert harness.count_traces(11, read(b"hot")) == 1
    harness.tracer.finish_effect(11, ReplicaReadResponse(None, [None]))
    assert harness.count_traces(12, read(b"hot")) == 0
    assert harness.errors() == ["unreachable", None]


def test_a_request_ends_with_its_last_key_and_reports_the_error_code() -> None:
    harness = Harness()
    harness.get(1, b"a", b"b")
    harness.tracer.respond(1, ErrorResponse([1], Failure(ErrorKind.TIMEOUT, "secret")))
    assert harness.errors() == []
    harness.tracer.respond(1, FOUND)
    assert harness.errors() == ["timeout"]
    assert "secret" not in harness.exporter.get_finished_spans()[0].to_json()


def test_requests_and_their_children_are_limited() -> None:
    harness = Harness()
    requests = range(limits.server.TRACED_REQUESTS_MAX + 5)
    for call_id in requests:
        harness.get(call_id, b"%d" % call_id)
    peers = range(limits.server.TRACE_CHILD_SPANS_MAX + 5)
    children = sum(harness.count_traces(i, read(b"0"), to=f"n{i}") for i in peers)
    assert children == limits.server.TRACE_CHILD_SPANS_MAX
    for call_id in requests:
        harness.tracer.respond(call_id, FOUND)
    assert len(harness.errors()) == limits.server.TRACED_REQUESTS_MAX
    harness.get(1_000, b"k")
    assert harness.count_traces(1_000, read(b"k")) == 1


@async_test
async def test_an_append_that_is_never_committed_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.server, "TRACE_APPEND_WAIT_MS", 1)
    harness = Harness()
    append = Message(MessageType.APPEND, entries=(Entry(1, 1, data=b"\xc1 is not MessagePack"),))
    batch = RaftBatchRequest([KEYSPACE], [0], [append])
    harness.tracer.start_peer_request(1, "n2", batch, b"\1" * 24 + b"truncated")
    harness.tracer.dispatch(1)
    harness.tracer.respond(1, RaftBatchResponse())
    await asyncio.sleep(0.01)
    assert harness.errors() == ["not_appended"]
