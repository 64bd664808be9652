"""Measure the CPU time that the node's own code spends per key, without network or disk.

The table gives microseconds per key for puts and gets, split into four parts:

* coordinator: from the client's request to the response, including the local replica.
* replica: one remote replica that serves the write or read.
* codec: encoding and decoding one replica request and its response.
* disk: the in-memory stand-in for storage.

Values have 100 bytes, and N=3, R=W=2. A put therefore costs the cluster one coordinator and two
replicas. A get that hits the cache costs one coordinator and one replica.

`--profile put:64` prints a profile of one row of the table.
"""

import argparse
import cProfile
import pstats
import time
from collections.abc import Callable
from random import Random

from dynakv.codec import frame
from dynakv.core.record import Row, RowKey
from dynakv.core.store import operations
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
from dynakv.node.messages.client import GetRequest, GetResponse, PutRequest, PutResponse
from dynakv.node.messages.effects import STORE, Now, SendRequest, SendResponse
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import PROTOCOL_VERSION, Header
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.node import Node, NodeConfig

SIZES = (1, 16, 64, 256)
CALLERS = 64
VALUE = bytes(100)
KEYS = 4096  # number of distinct keys, which are used cyclically
MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2, 3)]
LAYOUT = first_layout(MEMBERS, [KeyspaceSettings("default")])
PendingResponse = tuple[str, int, object]  # sender, call ID, response
PARTS = ("coordinator", "replica", "codec", "disk")


class CpuMeter:
    """Accumulates CPU seconds separately for the coordinator, replica, codec and disk.

    Measurements must not be nested.
    """

    def __init__(self) -> None:
        self.seconds = dict.fromkeys(PARTS, 0.0)

    def run(self, part: str, work: Callable[[], object]) -> object:
        start = time.process_time_ns()
        result = work()
        self.seconds[part] += (time.process_time_ns() - start) / 1e9
        return result


class InMemoryCluster:
    """A three-node cluster in memory, in which n1 coordinates and only n1 and n2 exist.

    Writes to n3 are acknowledged without doing any work. Reads from n3 are served by n2.
    """

    def __init__(self) -> None:
        self.now = Now(1_700_000_000_000, 5_000)
        self.rows: dict[str, dict[RowKey, Row]] = {"n1": {}, "n2": {}}
        self.nodes = {name: self._create_node(name) for name in self.rows}
        self.meter = CpuMeter()
        self.completed_keys = 0  # number of keys in all responses so far
        self._calls = 0
        for name, node in self.nodes.items():
            node.tick(self.now)
            for effect in node.take_effects():
                if isinstance(effect, SendRequest) and isinstance(
                    effect.message, PeerHeartbeatRequest
                ):
                    heartbeat = effect.message
                    node.handle_header(self._header(effect.to), self.now)
                    response = PeerHeartbeatResponse(
                        heartbeat.cluster_id, heartbeat.layout_digest, self.now.wall_ms
                    )
                    node.handle_response(effect.call_id, response, self.now)
            assert node.context.clock.monitor.in_sync, name

    def _create_node(self, name: str) -> Node:
        persisted = operations.PersistedState(name, 7, 1, 0, 0, encode(LAYOUT), True)
        return Node(persisted, NodeConfig(NodeId(name)), Random(7), self.now)

    def serve(self, messages: list[PutRequest] | list[GetRequest]) -> None:
        """Pass all requests to the coordinator n1 at once, and run until all have been answered."""
        self.now = Now(self.now.wall_ms + 1, self.now.mono_ms + 1)
        node, now = self.nodes["n1"], self.now

        def submit() -> object:
            node.tick(now)
            for message in messages:
                self._calls += 1
                node.handle_request(self._calls, message, now)
            return node.take_effects()

        effects = self.meter.run("coordinator", submit)
        while effects:
            replies = [reply for effect in effects for reply in self._perform(effect)]  # type: ignore[attr-defined]

            def deliver_responses(replies: list[PendingResponse] = replies) -> object:
                for sender, call, reply in replies:
                    if sender != STORE:
                        node.handle_header(self._header(sender), now)
                    node.handle_response(call, reply, now)
                return node.take_effects()

            effects = self.meter.run("coordinator", deliver_responses)

    def _header(self, node_id: str) -> Header:
        hlc = self.nodes["n2"].header().hlc
        return Header(PROTOCOL_VERSION, NodeId(node_id), LAYOUT.cluster_id, 1, 0, LAYOUT.epoch, hlc)

    def _perform(self, effect: object) -> list[PendingResponse]:
        if isinstance(effect, SendResponse):
            assert isinstance(effect.response, PutResponse | GetResponse), effect.response
            self.completed_keys += len(effect.response.entries)
        elif isinstance(effect, SendRequest):
            if effect.to == STORE:
                if not isinstance(
                    effect.message, operations.ReadRecords | operations.WriteOperation
                ):
                    return []  # background work is never answered
                return [(STORE, effect.call_id, self._serve_from_storage("n1", effect.message))]
            if isinstance(effect.message, ReplicaWriteRequest) and effect.to == "n3":
                return [("n3", effect.call_id, ReplicaWriteResponse(None, None))]
            if isinstance(effect.message, ReplicaWriteRequest | ReplicaReadRequest):
                return [(effect.to, effect.call_id, self._serve_on_replica(effect.message))]
        return []

    def _serve_on_replica(self, message: ReplicaWriteRequest | ReplicaReadRequest) -> object:
        """Let n2 serve a replica request, passing request and response through the codec."""
        node, now = self.nodes["n2"], self.now
        header = self.nodes["n1"].header()

        def transfer_request() -> object:
            raw = frame.encode_frame(header, [frame.encode_request(1, 2_000, message)])
            return frame.decode_frame(raw).requests[0][1]

        request = self.meter.run("codec", transfer_request)
        assert isinstance(request, ReplicaWriteRequest | ReplicaReadRequest)

        def serve() -> object:
            node.handle_header(header, now)
            node.handle_request(1, request, now, "n1")
            return node.take_effects()

        effects = self.meter.run("replica", serve)
        while not isinstance(effect := _request_effect(effects), SendResponse):
            reply = self._serve_from_storage("n2", effect.message)

            def deliver_storage_result(call: int = effect.call_id, reply: object = reply) -> object:
                node.handle_response(call, reply, now)
                return node.take_effects()

            effects = self.meter.run("replica", deliver_storage_result)
        response = effect.response
        assert isinstance(response, ReplicaWriteResponse | ReplicaReadResponse)

        def transfer_response() -> object:
            raw = frame.encode_frame(node.header(), [frame.encode_response(1, response)])
            return frame.decode_frame(raw).responses[0][1]

        return self.meter.run("codec", transfer_response)

    def _serve_from_storage(self, name: str, message: object) -> object:
        rows = self.rows[name]

        def serve() -> object:
            if isinstance(message, operations.ReadRecords):
                row_keys = zip(message.groups, message.keys, strict=True)
                return operations.ReadRecordsResult(
                    [rows.get((message.keyspace, g, k)) for g, k in row_keys]
                )
            assert isinstance(message, operations.WriteOperation)
            writes, replies = operations.apply([message], rows)
            rows.update(writes)
            return replies[0]

        return self.meter.run("disk", serve)


def _request_effect(effects: object) -> SendRequest | SendResponse:
    """Return the replica's response to a request, or the storage operation that it needs first.

    `effects` are the actions that the node returned. Those of background work are ignored.
    """
    assert isinstance(effects, list)
    (effect,) = [
        effect
        for effect in effects
        if isinstance(effect, SendResponse)
        or (
            isinstance(effect, SendRequest)
            and isinstance(effect.message, operations.ReadRecords | operations.MergeRecords)
        )
    ]
    return effect


def build_requests(
    kind: str, callers: int, keys: int, iteration: int
) -> list[PutRequest] | list[GetRequest]:
    """Return one put or get request per caller, each with `keys` keys.

    `iteration` counts the calls of this function, so that each call continues with the next keys.
    """
    first = iteration * callers * keys
    batches = [
        [b"key:%08d" % ((first + caller * keys + i) % KEYS) for i in range(keys)]
        for caller in range(callers)
    ]
    if kind == "put":
        return [PutRequest("default", batch, [VALUE] * keys) for batch in batches]
    return [GetRequest("default", batch) for batch in batches]


def measure(kind: str, callers: int, keys: int, keys_total: int) -> dict[str, float]:
    """Return the CPU microseconds per key of the coordinator, replica, codec and disk."""
    nodes = InMemoryCluster()
    for iteration in range(KEYS // 256):
        nodes.serve(build_requests("put", 1, 256, iteration))
    rounds = max(keys_total // (callers * keys), 1)
    prepared = [build_requests(kind, callers, keys, iteration) for iteration in range(rounds)]
    nodes.meter, nodes.completed_keys = CpuMeter(), 0
    for messages in prepared:
        nodes.serve(messages)
    assert nodes.completed_keys == rounds * callers * keys, nodes.completed_keys
    return {part: s * 1e6 / nodes.completed_keys for part, s in nodes.meter.seconds.items()}


def profile(kind: str, callers: int, keys: int, keys_total: int) -> None:
    profiler = cProfile.Profile()
    profiler.enable()
    measure(kind, callers, keys, keys_total)
    profiler.disable()
    pstats.Stats(profiler).sort_stats("tottime").print_stats(22)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.node",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--keys", type=int, default=60_000, help="number of keys per measurement")
    parser.add_argument(
        "--profile",
        metavar="KIND:KEYS",
        help="profile one row: put:64 (64 keys per request) or get:1x64 (1 key, 64 callers)",
    )
    arguments = parser.parse_args()
    if arguments.profile:
        kind, _, size = arguments.profile.partition(":")
        keys, _, callers = size.partition("x")
        profile(kind, int(callers or 1), int(keys), arguments.keys)
        return
    print("CPU us/key      " + "".join(f"{part:>12}" for part in PARTS))
    for kind in ("put", "get"):
        for callers, keys in (*((1, keys) for keys in SIZES), (CALLERS, 1)):
            spent = measure(kind, callers, keys, arguments.keys)
            label = f"{kind} {keys} x {callers}" if callers > 1 else f"{kind} {keys}"
            print(f"{label:16}" + "".join(f"{spent[part]:12.2f}" for part in PARTS), flush=True)


if __name__ == "__main__":
    main()
