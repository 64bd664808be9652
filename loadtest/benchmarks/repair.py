"""Measure the cost of an anti-entropy repair when a few of many keys differ.

    python -m loadtest.benchmarks.repair --keys 1000000 --value-bytes 100 --differing 1

Two nodes run in this process, with real data directories (SQLite, fsync) but without a network.
Their messages pass through the codec, so that the bytes can be counted. The benchmark prints the
time to rebuild the Merkle trees, and the time, CPU, bytes and keys that the repair needed.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Any

from dynakv.codec import frame as codec_frame
from dynakv.core.record import make_record
from dynakv.core.store.operations import MergeRecords
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, first_layout
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.node import Node, NodeConfig
from dynakv.server.admin import AdminService
from dynakv.server.driver import Driver, read_clocks
from dynakv.storage.store import Store

KEYS_PER_COMMIT = 1_000


class InProcessNetwork:
    """An in-process network between drivers, which counts the encoded bytes."""

    def __init__(self) -> None:
        self.drivers: dict[str, Driver] = {}
        self.bytes = 0

    def transport_for(self, sender: str) -> "InProcessTransport":
        return InProcessTransport(self, sender)


class InProcessTransport:
    """The transport through which one driver sends requests to its peer."""

    def __init__(self, network: InProcessNetwork, sender: str) -> None:
        self._network = network
        self._sender = sender

    def flush(self) -> None:
        """Do nothing, because `send` delivers immediately."""

    def send(self, request: SendRequest) -> None:
        network, source = self._network, self._network.drivers[self._sender]
        outgoing: Any = request.message
        raw = codec_frame.encode_frame(
            source.header(),
            [codec_frame.encode_request(request.call_id, 10_000, outgoing)],
        )
        network.bytes += len(raw)
        frame = codec_frame.decode_frame(raw)
        target = network.drivers[request.to]

        def on_response(reply: Any) -> None:
            part = codec_frame.encode_response(request.call_id, reply)
            raw_response = codec_frame.encode_frame(target.header(), [part])
            network.bytes += len(raw_response)
            decoded = codec_frame.decode_frame(raw_response)
            source.handle_header(decoded.header)
            for call, response in decoded.responses:
                source.handle_response(call, response)

        message = frame.requests[0][1]
        if message is None or not target.handle_header(frame.header):
            source.handle_response(request.call_id, PeerFailure(FailureReason.CLUSTER_MISMATCH))
        elif not target.submit_peer_request(self._sender, message, on_response):
            source.handle_response(request.call_id, PeerFailure(FailureReason.OVERLOADED))


async def run(keys: int, value_bytes: int, differing: int, pause_ms: int, directory: Path) -> None:
    members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2)]
    layout = first_layout(members, [KeyspaceSettings("default", replicas=2)])
    raw = topology_layout.encode(layout)
    stores = {m.node_id: await Store.open(directory / m.node_id, m.node_id, raw) for m in members}
    keyspace_id = int(layout.keyspaces[0].keyspace_id)
    shift = topology_layout.group_shift(256)
    random = Random(1)
    missing = set(random.sample(range(keys), differing))
    timestamp = (read_clocks().wall_ms - 60_000) << 16
    value = os.urandom(value_bytes)
    for start in range(0, keys, KEYS_PER_COMMIT):
        numbers = range(start, min(start + KEYS_PER_COMMIT, keys))
        records = {i: make_record(b"key%012d" % i, value, 0, timestamp + i, 7) for i in numbers}
        for name, store in stores.items():
            node_records = [r for i, r in records.items() if name == "n1" or i not in missing]
            groups = [
                topology_layout.token_of(r.key, hash_tags=False) >> shift for r in node_records
            ]
            await store.commit([MergeRecords(keyspace_id, groups, node_records)])
    for store in stores.values():
        await store.close()
    stores = {m.node_id: await Store.open(directory / m.node_id, m.node_id, raw) for m in members}
    network = InProcessNetwork()
    nodes: dict[NodeId, Node] = {}
    for name, store in stores.items():
        config = NodeConfig(name, repair=False, gc_interval_ms=0, repair_pause_ms=pause_ms)
        nodes[name] = Node(store.persisted, config, Random(2), read_clocks())
        network.drivers[name] = Driver(nodes[name], store)
    started = time.perf_counter()
    for node_id, driver in network.drivers.items():
        driver.start(network.transport_for(node_id))
    trees = [node.context.store.trees for node in nodes.values()]  # an empty node needs no rebuild
    while not all(t.is_known(keyspace_id, g) for t in trees for g in range(256)):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    rebuilt_s = time.perf_counter() - started
    first = NodeId("n1")
    admin = AdminService(nodes[first], stores[first], network.drivers[first])
    network.bytes = 0
    started, cpu = time.perf_counter(), time.process_time()
    admin.start_repair(None, None)
    while any(t.state == "running" for t in admin.tasks()[0]):  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    duration_s, cpu_s = time.perf_counter() - started, time.process_time() - cpu
    (task,) = [t for t in admin.tasks()[0] if t.kind == "repair"]
    counters = nodes[NodeId("n1")].context.metrics
    print(
        f"{keys} keys of {value_bytes} bytes, {differing} missing, pause {pause_ms} ms:"
        f" Merkle rebuild {rebuilt_s:.1f} s; repair {task.state} {duration_s:.2f} s, {cpu_s:.2f} "
        f"s CPU, {network.bytes} bytes transferred, of which {task.bytes} were keys and values; "
        f"{counters.groups_differing} groups differed, {counters.repair_keys_listed} keys listed, "
        f"{counters.repair_records_out} records sent"
    )
    for store in stores.values():
        await store.close()


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.repair",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--differing", type=int, default=1, help="keys missing on one node")
    parser.add_argument(
        "--pause-ms",
        type=int,
        default=10,
        help="milliseconds that a repair pauses after each batch of keys",
    )
    options = parser.parse_args()
    sys.setswitchinterval(0.0001)
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(
            run(
                options.keys,
                options.value_bytes,
                options.differing,
                options.pause_ms,
                Path(directory),
            )
        )


if __name__ == "__main__":
    main()
