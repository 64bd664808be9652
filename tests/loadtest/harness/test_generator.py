"""Tests of the load generator and its connections, against grpcio and a small RESP server."""

import itertools
import math
import socketserver
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
import hiredis
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from loadtest.harness import generator
from loadtest.harness.connections import Target
from loadtest.harness.generator import LoadError, Workload, measure, send_requests, write_keys
from loadtest.harness.workload import Distribution, ValueSizes, key_name

Handler = Callable[[bytes, Any], bytes]


@contextmanager
def grpc_server(service: str = "dynakv.v1.KVStore", **methods: Handler) -> Iterator[Target]:
    handlers: dict[str, Any] = {
        name: grpc.unary_unary_rpc_method_handler(f) for name, f in methods.items()
    }
    with ThreadPoolExecutor(8) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler(service, handlers)])
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        try:
            yield Target("grpc" if "dynakv" in service else "etcd", (address,), "photos")
        finally:
            server.stop(None).wait()


@contextmanager
def resp_server(reply: Callable[[list[bytes]], bytes | None]) -> Iterator[Target]:
    """Serve RESP. If `reply` returns None, the server closes the connection."""

    class Session(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            reader = hiredis.Reader()
            while data := self.request.recv(65_536):
                reader.feed(data)
                if command := reader.gets():
                    if (response := reply(command)) is None:
                        return
                    self.request.sendall(response)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Session) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield Target("resp", (f"127.0.0.1:{server.server_address[1]}",))
        finally:
            server.shutdown()


def gets(*keys: bytes) -> Iterator[generator.Request]:
    return ((key, None) for key in keys)


def test_grpc_carries_large_values_the_keyspace_and_skip_old_value() -> None:
    puts: list[pb.PutRequest] = []

    def put(raw: bytes, _: Any) -> bytes:
        puts.append(pb.PutRequest.FromString(raw))
        return b""

    def get(raw: bytes, _: Any) -> bytes:
        assert pb.GetRequest.FromString(raw).keyspace == "photos"
        return pb.GetResponse(value=bytes(1 << 20), exists=True).SerializeToString()

    with grpc_server(Put=put, Get=get) as target:
        write_keys(target, Workload(5, ValueSizes(1 << 20, 1 << 20)), clients=3)
        result = send_requests(target, 2, gets(b"a", b"b", b"c"))
    assert sorted(p.key for p in puts) == [key_name(i) for i in range(5)]
    assert {(len(p.value), p.keyspace, p.skip_old_value) for p in puts} == {
        (1 << 20, "photos", True)
    }
    assert (len(result.latencies_us), result.failures) == (3, {})


def test_grpc_errors_and_missing_values_are_not_counted_as_responses() -> None:
    def get(raw: bytes, context: Any) -> bytes:
        key = pb.GetRequest.FromString(raw).key
        if key == b"refused":
            context.abort(grpc.StatusCode.UNAVAILABLE, "no quorum")
        return pb.GetResponse(exists=key == b"present").SerializeToString()

    with grpc_server(Get=get) as target:
        result = send_requests(target, 1, gets(b"refused", b"absent", b"present"))
    assert result.failures == {"UNAVAILABLE": 1, "MISSING": 1}
    assert result.failed_keys == [b"refused", b"absent"]
    assert result.per_second == 1 / result.seconds


def test_an_etcd_range_without_a_pair_is_a_failure() -> None:
    header, pair = b"\x0a\x02\x18\x12", b"\x12\x03\x0a\x01a"
    responses = {b"\x0a\x01a": header + pair, b"\x0a\x01b": header}
    with grpc_server("etcdserverpb.KV", Range=lambda raw, _: responses[raw]) as target:
        result = send_requests(target, 1, gets(b"a", b"b"))
    assert (result.failures, result.failed_keys) == ({"MISSING": 1}, [b"b"])


def test_resp_errors_and_a_closed_connection_are_not_counted_as_responses() -> None:
    replies = {b"a": b"$0\r\n\r\n", b"b": b"$-1\r\n", b"c": b"-OVERLOADED retry\r\n", b"d": None}
    with resp_server(lambda command: replies[command[1]]) as target:
        result = send_requests(target, 1, gets(*replies, b"never sent"))
    assert len(result.latencies_us) == 1
    assert result.failures == {"MISSING": 1, "OVERLOADED": 1, "CLOSED": 1}


def test_a_server_that_never_responds_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "RESPONSE_TIMEOUT_S", 0.05)
    with resp_server(lambda _: b"") as resp:
        for target in (resp, Target("grpc", resp.addresses)):
            result = send_requests(target, 2, gets(b"a", b"b"))
            assert (result.per_second, result.failures) == (0, {"CLOSED": 2})
            assert math.isnan(generator.percentile_ms(result.latencies_us, 50))


def test_each_client_has_exactly_one_request_in_flight() -> None:
    barrier, lock = threading.Barrier(4, timeout=30), threading.Lock()
    in_flight = [0]

    def put(*_: Any) -> bytes:
        with lock:
            in_flight.append(in_flight[-1] + 1)
        barrier.wait()
        with lock:
            in_flight.append(in_flight[-1] - 1)
        return b""

    with grpc_server(Put=put) as target:
        assert not send_requests(target, 4, itertools.repeat((b"k", b"v"), 20)).failures
    assert max(in_flight) == 4


def test_clients_are_spread_over_all_addresses() -> None:
    with resp_server(lambda _: b"-ONE\r\n") as one, resp_server(lambda _: b"-TWO\r\n") as two:
        target = Target("resp", one.addresses + two.addresses)
        assert send_requests(target, 4, gets(*[b"k"] * 4)).failures == {"ONE": 2, "TWO": 2}


def test_write_keys_retries_failed_and_unsent_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "WRITE_RETRY_PAUSE_S", 0)
    faults, written = [None, b"-TRYAGAIN\r\n"], []

    def reply(command: list[bytes]) -> bytes | None:
        if faults:
            return faults.pop()
        written.append(command[1])
        return b"+OK\r\n"

    with resp_server(reply) as target:
        write_keys(target, Workload(5), clients=1)
    assert sorted(written) == [key_name(i) for i in range(5)]
    with resp_server(lambda _: b"-FULL\r\n") as target, pytest.raises(LoadError, match="FULL"):
        write_keys(target, Workload(1), clients=1)


@pytest.mark.parametrize(("read_share", "name"), [(0, b"SET"), (1, b"GET")])
def test_measure_follows_the_workload_and_reports_its_cpu_time(
    read_share: float, name: bytes
) -> None:
    commands: Counter[tuple[bytes, ...]] = Counter()

    def reply(command: list[bytes]) -> bytes:
        commands[tuple(command[:2])] += 1
        return b"+OK\r\n"

    workload = Workload(1, distribution=Distribution.ZIPFIAN)
    with resp_server(reply) as target:
        result = measure(target, workload, clients=1, seconds=0.1, read_share=read_share)
    assert commands == {(name, key_name(0)): len(result.latencies_us)}
    assert result.seconds >= 0.1
    assert result.cpu_s > 0
