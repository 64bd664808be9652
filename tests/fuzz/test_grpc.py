"""Generated sequences of gRPC calls do not stop a node, and each call gets a proper answer.

The requests are built from the service descriptors, so a new method or field is fuzzed without a
change to this file.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, Final

import grpc
import pytest
from google.protobuf import message_factory, text_format
from google.protobuf.message import DecodeError
from hypothesis import strategies as st

from dynakv.api.grpc.status import DETAILS_KEY
from dynakv.v1 import cluster_pb2, kvstore_pb2, maintenance_pb2, node_internal_pb2
from tests.fuzz.harness import (
    EFFORTS,
    LEADERLESS,
    RAFT,
    Effort,
    Target,
    chance,
    draw_random,
    fuzz,
    mutate,
    running_target,
)
from tests.fuzz.protobuf import LongBytes, MessageBuilder

METHODS: Final[list[Any]] = [
    method
    for module in (kvstore_pb2, cluster_pb2, maintenance_pb2, node_internal_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if not method.client_streaming
]
DATA_METHODS: Final = [m for m in METHODS if m.containing_service.name == "KVStore"]
# These methods have by far the most fields.
LARGE_METHODS: Final = [m for m in METHODS if m.name in ("Pipeline", "Execute")]
RING_METHODS: Final = [m for m in METHODS if m.name in ("ChangeRing", "RevertRing", "AddNode")]

PATIENT_S: Final = 20.0  # The node must answer a call with this deadline itself.
IMPATIENT_S: Final = (0.0005, 0.002, 0.01, 0.05)


@dataclass(frozen=True, repr=False)
class Call:
    """One call. If `concurrent` is set, the next call starts without waiting for this one."""

    method: Any
    request: bytes
    node: int
    timeout_s: float
    concurrent: bool
    gzip: bool

    def _repr_pretty_(self, printer: Any, _: bool) -> None:
        printer.text(repr(self))  # Hypothesis would otherwise print all fields in full.

    def __repr__(self) -> str:
        request = parse(self.method.input_type, self.request)
        text = repr(LongBytes(self.request))
        if request is not None:
            text = text_format.MessageToString(request, as_one_line=True)
        return f"{self.method.name}({text:.600}) at n{self.node + 1} within {self.timeout_s} s"


def parse(descriptor: Any, raw: bytes) -> Any:
    """Return the decoded message, or None if the bytes are invalid."""
    try:
        return message_factory.GetMessageClass(descriptor).FromString(raw)
    except DecodeError:
        return None


def without_outage(method: Any, raw: bytes) -> bytes:
    """Change a request with which an operator would deliberately take data or a node away."""
    request = parse(method.input_type, raw)
    if request is None:
        return raw
    if method.name == "ChangeRing":
        request.apply = False
    elif method.name == "AddNode":
        request.admit = False
    elif method.name == "DropKeyspace" and request.name in ("", LEADERLESS, RAFT):
        request.name = "temporary"
    else:
        return raw
    return bytes(request.SerializeToString())


def random_call(random: Random, builder: MessageBuilder, method: Any, nodes: int) -> Call:
    request = message_factory.GetMessageClass(method.input_type)()
    builder.fill(random, request)
    raw = request.SerializeToString()
    if chance(random, 8):
        raw = random.randbytes(random.randint(0, 30)) if chance(random, 25) else mutate(random, raw)
    timeout_s = random.choice(IMPATIENT_S) if chance(random, 10) else PATIENT_S
    return Call(
        method,
        raw,
        random.randrange(nodes),
        timeout_s,
        concurrent=chance(random, 80),
        gzip=chance(random, 10),
    )


@st.composite
def sequences(draw: st.DrawFn, builder: MessageBuilder, nodes: int) -> list[Call]:
    """Draw calls after which the cluster must still serve all its data."""
    methods = st.sampled_from(LARGE_METHODS * 8 + DATA_METHODS * 2 + METHODS)
    outline = draw(st.lists(methods, min_size=30, max_size=60))
    random = draw_random(draw, [method.name for method in outline])
    sequence: list[Call] = []
    for method in outline:
        call = random_call(random, builder, method, nodes)
        sequence.append(replace(call, request=without_outage(method, call.request)))
        if chance(random, 5):
            sequence.append(random.choice(sequence))  # A retry.
    return sequence


@st.composite
def ring_sequences(draw: st.DrawFn, nodes: int) -> list[Call]:
    """Draw calls that also apply membership changes, with nodes that do not exist."""
    random, builder = draw_random(draw), MessageBuilder()
    methods = [random.choice(RING_METHODS if chance(random, 70) else METHODS) for _ in range(300)]
    calls = [random_call(random, builder, method, nodes) for method in methods]
    # A cluster that has lost its quorum would let every call wait for its deadline.
    return [replace(call, timeout_s=0.1, concurrent=chance(random, 90)) for call in calls]


def start(target: Target, call: Call) -> Any:
    service = call.method.containing_service
    channels = target.peers if service.name == "NodeInternal" else target.clients
    method: Any = channels[call.node].unary_unary(f"/{service.full_name}/{call.method.name}")
    compression = grpc.Compression.Gzip if call.gzip else None
    return method.future(call.request, timeout=call.timeout_s, compression=compression)


def assert_answered(call: Call, future: Any, builder: MessageBuilder) -> None:
    """Assert that a call ends with a response, or with an error that the node meant to send."""
    if future.exception() is None:
        response = parse(call.method.output_type, future.result())
        assert response is not None, call
        builder.learn(response)
    elif call.timeout_s == PATIENT_S or future.code() not in (
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.CANCELLED,
    ):
        # An error that comes from an exception or from the gRPC library has no details.
        problem = f"{call} ended with {future.code().name}: {future.details():.300}"
        assert DETAILS_KEY in dict(future.trailing_metadata() or ()), problem
        assert future.code() is not grpc.StatusCode.INTERNAL, problem


def run_calls(target: Target, sequence: list[Call]) -> Iterator[tuple[Call, Any]]:
    """Make the calls, and yield each with its future when the sequence has to wait for it."""
    running: list[tuple[Call, Any]] = []
    for call in sequence:
        running.append((call, start(target, call)))
        if not call.concurrent:
            yield from running
            running.clear()
    yield from running


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_sequence_of_calls_stops_a_node(effort: Effort, tmp_path: Path) -> None:
    builder = MessageBuilder()
    with running_target(tmp_path, effort) as target:

        def run(sequence: list[Call]) -> None:
            for call, future in run_calls(target, sequence):
                assert_answered(call, future, builder)
            target.assert_serving()

        fuzz(sequences(builder, effort.nodes), run, effort, examples=50)


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_ring_change_makes_a_node_fail(
    effort: Effort, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """These calls may remove nodes or cost the quorum, so each sequence gets a new cluster."""

    def run(sequence: list[Call]) -> None:
        with running_target(tmp_path_factory.mktemp("ring"), effort) as target:
            for call, future in run_calls(target, sequence):
                if future.code() in (grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL):
                    assert DETAILS_KEY in dict(future.trailing_metadata()), (call, future.details())
            target.assert_only_removed_nodes_exited()

    fuzz(ring_sequences(effort.nodes), run, effort, examples=1)
