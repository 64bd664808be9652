"""Well-formed frames from a sender that is not a member of the cluster do not stop a node.

The peer port does not authenticate senders. A sender that uses a member's ID, or that pushes a
consistent newer layout, is trusted like a member, and these tests do neither.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import grpc
import msgspec
import pytest
from hypothesis import strategies as st

from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.layout import compute_digest
from dynakv.core.topology.validation import find_layout_defect
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.v1 import node_internal_pb2 as pb
from tests.fuzz.harness import EFFORTS, Effort, chance, draw_random, fuzz, mutate, running_target
from tests.fuzz.protobuf import MessageBuilder
from tests.support.processes import WAIT_TIMEOUT_S

STRANGER = "n9"
DEEPLY_NESTED = b"\x81\xa1x" + b"\x91" * 100_000  # A map with arrays inside arrays.


def exchange(channel: grpc.Channel, frame: pb.Frame) -> list[pb.PeerResponse]:
    """Send one frame on a new stream. Return its responses, or none if the node ends the stream."""
    finished = Event()

    def frames() -> Iterator[bytes]:
        yield frame.SerializeToString()
        finished.wait()

    method: Any = channel.stream_stream("/dynakv.v1.NodeInternal/Exchange")
    stream = method(frames(), timeout=WAIT_TIMEOUT_S)
    responses: list[pb.PeerResponse] = []
    try:
        for raw in stream:
            responses += pb.Frame.FromString(raw).responses
            if len(responses) == len(frame.requests):
                break
    except grpc.RpcError:
        assert stream.code() is grpc.StatusCode.INVALID_ARGUMENT, stream.details()
    finally:
        stream.cancel()
        finished.set()
    return responses


def damage(random: Random, value: Any) -> Any:
    """Change one part of a decoded MessagePack value, and keep its type."""
    if isinstance(value, dict):
        key = random.choice(list(value))
        return {**value, key: damage(random, value[key])}
    if isinstance(value, list) and value:
        i = random.randrange(len(value))
        part = (
            [damage(random, value[i])] if chance(random, 80) else [value[i]] * random.choice([0, 2])
        )
        return value[:i] + part + value[i + 1 :]
    if type(value) is int:
        return random.choice([0, -1, 3, 5_000, (1 << 63), (1 << 64) - 1])
    return random.choice(["", "n7", "raft", "ordered"]) if isinstance(value, str) else value


@st.composite
def sequences(draw: st.DrawFn, layout: bytes) -> list[pb.Frame]:
    random, builder = draw_random(draw), MessageBuilder()
    fields = msgspec.msgpack.decode(layout[8:])  # The digest comes first.
    header = pb.Header(version=PROTOCOL_VERSION, node_id=STRANGER, cluster_id=fields["cluster_id"])
    frames: list[pb.Frame] = []
    for _ in range(20):
        frames.append(frame := pb.Frame())
        builder.fill(random, frame)
        frame.header.node_id = random.choice([STRANGER] * 8 + ["", "\0" * 5_000])
        if chance(random, 90):
            frame.header.MergeFrom(header)
            frame.ClearField("responses")
        for request in frame.requests:
            request.timeout_ms = 0  # A node may drop the response to a request that has timed out.
        frame.requests.add().fetch_layout.SetInParent()
        pushed = msgspec.msgpack.encode({**damage(random, fields), "epoch": fields["epoch"] + 1})
        if chance(random, 20):
            pushed = DEEPLY_NESTED if chance(random, 20) else mutate(random, pushed)
        # Most layouts get a valid digest, so that they reach the structural checks.
        pushed = (compute_digest(pushed) if chance(random, 95) else bytes(8)) + pushed
        if not is_acceptable(pushed, layout):
            push = pb.PeerRequest(push_layout=pb.PushLayoutRequest(layout=pushed))
            frames.append(pb.Frame(header=header, requests=[push]))
    return frames


def is_acceptable(pushed: bytes, current: bytes) -> bool:
    with suppress(msgspec.DecodeError):
        return find_layout_defect(*map(topology_layout.decode, (pushed, current))) is None
    return False


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_frame_from_a_stranger_stops_a_node(effort: Effort, tmp_path: Path) -> None:
    with running_target(tmp_path, effort) as target:
        fetch = pb.Frame(header=pb.Header(version=PROTOCOL_VERSION, node_id=STRANGER))
        fetch.requests.add().fetch_layout.SetInParent()
        (response,) = exchange(target.peers[0], fetch)

        def run(frames: list[pb.Frame]) -> None:
            for index, frame in enumerate(frames):
                exchange(target.peers[index % effort.nodes], frame)
            target.assert_serving()

        fuzz(sequences(response.fetch_layout.layout), run, effort, examples=15)
