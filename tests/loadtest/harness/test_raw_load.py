"""Both protocols, byte by byte, against servers that answer what the test says.

Loads: what is asked for, counted and timed, against links without a network.
"""

import asyncio
import struct
from array import array
from collections.abc import Awaitable, Callable
from typing import Any

import hiredis
import pytest

from loadtest.harness import raw_load
from loadtest.harness.raw_load import (
    GET,
    PUT,
    EtcdLink,
    Link,
    Requests,
    RespLink,
    Shape,
    Source,
    Tally,
    answered,
    clock,
    percentile_ms,
)
from loadtest.harness.workload import Distribution
from loadtest.report import results

BOUND_S = 20


class FakeRedis(asyncio.Protocol):
    """SET and GET in a dict; a key `bad` is refused, `cut` ends the connection."""

    def __init__(self, data: dict[bytes, bytes]) -> None:
        self.data = data
        self._reader = hiredis.Reader()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        out = []
        while (command := self._reader.gets()) is not False:
            name, key = command[0], command[1]
            if key == b"cut":
                self.transport.abort()  # type: ignore[attr-defined]
                return
            if key == b"bad":
                out.append(b"-OVERLOADED the queue is full\r\n")
            elif name == b"SET":
                self.data[key] = command[2]
                out.append(b"+OK\r\n")
            else:
                value = self.data.get(key)
                out.append(b"$-1\r\n" if value is None else b"$%d\r\n%b\r\n" % (len(value), value))
        self.transport.write(b"".join(out))  # type: ignore[attr-defined]


def served(
    make: Callable[[], asyncio.Protocol], kind: str, use: Callable[[Link], Awaitable[None]]
) -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(make, "127.0.0.1", 0)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            async with raw_load.connected(kind, [address], 1) as (link,), asyncio.timeout(BOUND_S):
                await use(link)
        finally:
            server.close()
            await server.wait_closed()

    asyncio.run(run())


def test_the_redis_protocol_is_spoken_and_every_reply_is_told_apart() -> None:
    data: dict[bytes, bytes] = {}

    async def use(link: Link) -> None:
        assert await answered(
            link, [(PUT, b"a", b"1\r\n"), (GET, b"a", b""), (GET, b"b", b"")]
        ) == [
            "",
            "",
            "missing",
        ]
        assert await answered(link, [(PUT, b"bad", b"1"), (GET, b"a", b"")]) == ["OVERLOADED", ""]

    served(lambda: FakeRedis(data), "resp", use)
    assert data == {b"a": b"1\r\n"}


def test_what_is_unanswered_when_a_connection_ends_has_failed() -> None:
    async def use(link: Link) -> None:
        outcomes = await answered(link, [(PUT, b"a", b"1"), (GET, b"cut", b""), (GET, b"a", b"")])
        assert outcomes[-2:] == ["CLOSED", "CLOSED"]
        assert not link.open

    served(lambda: FakeRedis({}), "resp", use)


def test_a_batch_is_one_write() -> None:
    class Wire:
        def __init__(self) -> None:
            self.writes: list[bytes] = []

        def write(self, data: bytes) -> None:
            self.writes.append(data)

    link, wire = RespLink(), Wire()
    link.connection_made(wire)  # type: ignore[arg-type]
    link.send([(PUT, b"k", b"v"), (GET, b"k", b"")], clock())
    assert wire.writes == [
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"
    ]


# --- HTTP/2 ----------------------------------------------------------------------------------


class FakeEtcd(asyncio.Protocol):
    """Reads frames, holds the client to its windows, and answers calls that are complete.

    The windows are tiny; each is opened again only when it is used up.
    """

    WINDOW = 65_535

    def __init__(self, data: dict[bytes, bytes]) -> None:
        self.data = data
        self._in = b""
        self._greeted = False
        self._calls: dict[int, bytes] = {}
        self._paths: dict[int, bytes] = {}
        self._used = 0
        self._stream_used: dict[int, int] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self._send(4, 0, 0, b"")
        self._send(6, 0, 0, b"12345678")

    def _send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.transport.write(raw_load.frame(kind, flags, stream, payload))  # type: ignore[attr-defined]

    def data_received(self, data: bytes) -> None:
        self._in += data
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        if not self._greeted and len(self._in) >= len(preface):
            assert self._in.startswith(preface)
            self._in, self._greeted = self._in[len(preface) :], True
        while len(self._in) >= 9 and len(self._in) >= 9 + int.from_bytes(self._in[:3]):
            size = int.from_bytes(self._in[:3])
            kind, flags, stream = struct.unpack_from(">BBI", self._in, 3)
            payload, self._in = self._in[9 : 9 + size], self._in[9 + size :]
            self._take(kind, flags, stream, payload)

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == 6:
            assert (flags, payload) == (1, b"12345678")
        elif kind == 1:
            self._paths[stream] = payload
            self._calls[stream] = b""
        elif kind == 0:
            self._calls[stream] += payload
            self._used += len(payload)
            self._stream_used[stream] = self._stream_used.get(stream, 0) + len(payload)
            assert self._used <= self.WINDOW
            assert self._stream_used[stream] <= self.WINDOW
            if self._used == self.WINDOW or self._stream_used[stream] == self.WINDOW:
                more = struct.pack(">I", self._used)
                self._send(8, 0, 0, more)
                self._send(8, 0, stream, struct.pack(">I", self._stream_used[stream]))
                self._used, self._stream_used[stream] = 0, 0
            if flags & 1:
                self._call(stream, self._calls.pop(stream))

    def _call(self, stream: int, raw: bytes) -> None:
        assert int.from_bytes(raw[1:5]) == len(raw) - 5
        key, value = fields(raw[5:])
        if key == b"bad":
            self._send(1, 5, stream, b"\x88")  # trailers only: an error
            return
        header = b"\x0a\x03\x08\x01\x10"
        if b"/Put" in self._paths[stream]:
            self.data[key] = value
            reply = header
        else:
            found = self.data.get(key)
            reply = header if found is None else header + b"\x12\x01\x00"
        self._send(1, 4, stream, b"\x88")
        whole = b"\x00" + struct.pack(">I", len(reply)) + reply
        self._send(0, 0, stream, whole[:6])  # a reply may come in pieces
        self._send(0, 0, stream, whole[6:])
        self._send(1, 5, stream, b"\x88")


def fields(raw: bytes) -> tuple[bytes, bytes]:
    found = {1: b"", 2: b""}
    while raw:
        number, at, size, shift = raw[0] >> 3, 1, 0, 0
        while True:
            size |= (raw[at] & 0x7F) << shift
            shift, at = shift + 7, at + 1
            if raw[at - 1] < 0x80:
                break
        found[number], raw = raw[at : at + size], raw[at + size :]
    return found[1], found[2]


def test_etcds_protocol_is_spoken_within_its_windows() -> None:
    data: dict[bytes, bytes] = {}
    large = bytes(range(256)) * 2_000

    async def use(link: Link) -> None:
        puts = [(PUT, b"a", b"1"), (PUT, b"large", large), (PUT, b"c", b"3")]
        assert await answered(link, puts) == ["", "", ""]
        gets = [(GET, b"a", b""), (GET, b"nothing", b""), (PUT, b"bad", b"x")]
        assert await answered(link, gets) == ["", "missing", "FAILED"]

    served(lambda: FakeEtcd(data), "etcd", use)
    assert data == {b"a": b"1", b"large": large, b"c": b"3"}


def test_calls_of_a_lost_connection_have_failed() -> None:
    link = EtcdLink()
    seen: list[tuple[object, str]] = []
    link.on_reply = lambda tag, outcome, now: seen.append((tag, outcome))

    class Wire:
        def write(self, data: bytes) -> None:
            pass

    link.connection_made(Wire())  # type: ignore[arg-type]
    link.send([(PUT, b"k", b"v"), (GET, b"k", b"")], 7)
    link.connection_lost(None)
    assert seen == [(7, "CLOSED"), (7, "CLOSED")]


@pytest.mark.parametrize(
    ("number", "raw"),
    [(0, b"\x00"), (127, b"\x7f"), (300, b"\xac\x02"), (1 << 20, b"\x80\x80\x40")],
)
def test_numbers_are_written_as_protobuf_writes_them(number: int, raw: bytes) -> None:
    assert raw_load.varint(number) == raw


def test_etcds_messages_are_those_of_protobuf() -> None:
    assert raw_load.message(b"k", b"v") == b"\x00\x00\x00\x00\x06\x0a\x01k\x12\x01v"
    assert raw_load.message(b"k", b"") == b"\x00\x00\x00\x00\x03\x0a\x01k"


class Echo(Link):
    """Answers everything in the next turn, with what `outcome` says of a key."""

    def __init__(self, outcome: Callable[[str, bytes], str] = lambda kind, key: "") -> None:
        super().__init__()
        self.open = True
        self.sent: list[tuple[str, bytes, bytes]] = []
        self.batches: list[int] = []
        self._outcome = outcome

    def send(self, requests: Requests, tag: Any) -> None:
        self.sent += requests
        self.batches.append(len(requests))
        asyncio.get_running_loop().call_soon(self._answer, list(requests), tag)

    def _answer(self, requests: Requests, tag: Any) -> None:
        for kind, key, _ in requests:
            self.on_reply(tag, self._outcome(kind, key), raw_load.clock())

    def _forgotten(self) -> list[Any]:
        return []


@pytest.mark.parametrize(("share", "gets"), [(0.0, 0), (1.0, 1_000), (0.8, 800), (0.5, 500)])
def test_puts_and_gets_come_in_the_share_asked_for(share: float, gets: int) -> None:
    made = Source(Shape(share, value_bytes=10, keys=100)).take(1_000)
    assert abs(sum(kind == GET for kind, _, _ in made) - gets) <= 1
    assert all(len(value) == (0 if kind == GET else 10) for kind, _, value in made)


def test_a_zipfian_load_has_popular_keys_and_a_uniform_one_has_not() -> None:
    def most(distribution: Distribution) -> int:
        keys = [key for _, key, _ in Source(Shape(0.0, distribution, keys=1_000)).take(10_000)]
        return max(keys.count(key) for key in set(keys))

    assert most(Distribution.ZIPFIAN) > 5 * most(Distribution.UNIFORM)


def test_percentiles_are_times_that_were_measured() -> None:
    times = array("I", range(1_000, 101_000, 1_000))  # 1 to 100 ms
    assert percentile_ms(times, 50) == 50
    assert percentile_ms(times, 99) == 99
    assert percentile_ms(times, 100) == 100
    assert percentile_ms(array("I"), 50) == 0


def test_replies_are_counted_by_what_they_say() -> None:
    tally = Tally(seconds=1.0)
    for outcome in ("", "missing", "OVERLOADED", "OVERLOADED"):
        tally.note(outcome, 0.002)
    assert (tally.done, tally.missing, tally.errors) == (2, 1, {"OVERLOADED": 2})
    assert list(tally.latencies) == [2_000, 2_000]


def test_a_closed_loop_keeps_as_many_under_way_as_asked_for() -> None:
    some = [Echo(), Echo()]
    edges = iter((1, 2))
    tally, seen = asyncio.run(
        raw_load.closed(some, Shape(0.0, keys=100, pipeline=4), 0.05, 0.01, lambda: next(edges))
    )
    assert all(set(link.batches) == {4} for link in some)
    assert 0 < tally.done < sum(len(link.sent) for link in some)  # the warm-up does not count
    assert (seen, tally.unanswered) == ([1, 2], 0)


def test_a_link_that_never_answers_is_given_up() -> None:
    class Silent(Echo):
        def _answer(self, requests: Requests, tag: Any) -> None:
            pass

    some = [Silent(), Echo()]
    tally, _ = asyncio.run(raw_load.closed(some, Shape(0.0, pipeline=4), 0.05, 0.0, answer_s=0.05))
    assert tally.unanswered == 4
    assert tally.done


def test_an_open_loop_sends_what_is_due_and_counts_from_then() -> None:
    link = Echo(lambda kind, key: "")
    begun: list[int] = []
    seconds, _ = asyncio.run(raw_load.opened([link], Shape(0.0), [100, 50], begun.append))
    assert [second.sent for second in seconds] == [100, 50]
    assert [len(second.latencies) for second in seconds] == [100, 50]
    assert begun == [0, 1]
    assert set(link.batches) == {1}


def test_latency_of_an_open_loop_counts_from_when_a_request_was_due() -> None:
    async def run() -> None:
        running = raw_load._Open([], Source(Shape(0.0)), 2)
        running.began = 100.0
        running._reply(1.5, "", 101.75)
        assert not running.seconds[0].latencies
        assert list(running.seconds[1].latencies) == [250_000]

    asyncio.run(run())


def test_the_rate_done_is_that_of_replies_however_many_were_due() -> None:
    async def run() -> None:
        running = raw_load._Open([], Source(Shape(0.0)), 3)
        running.began = 100.0
        for number in range(6_000):  # 3,000 a second are due for 2 s, 1,000 a second answered
            running._reply(number / 3_000, "", 100.0 + (number + 0.5) / 1_000)
        assert [len(second.latencies) for second in running.seconds] == [3_000, 3_000, 0]
        assert results.done_per_second(running.seconds[:2]) == 1_000
        assert results.done_per_second(running.seconds) == 1_000

    asyncio.run(run())


def test_an_open_loop_counts_failures_and_what_is_never_answered() -> None:
    class Half(Echo):
        def _answer(self, requests: Requests, tag: Any) -> None:
            if len(self.sent) % 2:
                super()._answer(requests, tag)

    closed = Echo()
    closed.open = False
    some = [Half(lambda kind, key: "OVERLOADED"), closed]
    (second,), _ = asyncio.run(raw_load.opened(some, Shape(0.0), [100], answer_s=0.05))
    assert second.errors["CLOSED"] == 50
    assert second.errors["OVERLOADED"] + second.errors["UNANSWERED"] == 50
    assert not second.latencies


def test_every_key_is_written_once_and_again_where_it_was_refused() -> None:
    refused: list[bytes] = []

    def outcome(kind: str, key: bytes) -> str:
        assert kind == PUT
        if key.endswith(b"7") and key not in refused:
            refused.append(key)
            return "UNAVAILABLE"
        return ""

    link = Echo(outcome)
    asyncio.run(raw_load.fill([link], Shape(0.0, keys=100)))
    assert len({key for _, key, _ in link.sent}) == 100
    assert len(refused) == 10
    sent = [key for _, key, _ in link.sent]
    assert all(sent.count(key) > 1 for key in refused)
