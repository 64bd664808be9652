"""Tests of the minimal RESP and etcd clients against fake servers."""

import asyncio
import struct
from collections.abc import Awaitable, Callable

import hiredis
import pytest

from loadtest.harness import raw_clients
from loadtest.harness.raw_clients import GET, PUT, EtcdClient, RawClient, RespClient, clock
from loadtest.harness.raw_load import send_and_wait

TIMEOUT_S = 20


class FakeRedis(asyncio.Protocol):
    """Serves SET and GET from a dict. The key `bad` is rejected, and `cut` drops the connection."""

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


def run_with_server(
    make: Callable[[], asyncio.Protocol], kind: str, use: Callable[[RawClient], Awaitable[None]]
) -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(make, "127.0.0.1", 0)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            async with (
                raw_clients.open_clients(kind, [address], 1) as (client,),
                asyncio.timeout(TIMEOUT_S),
            ):
                await use(client)
        finally:
            server.close()
            await server.wait_closed()

    asyncio.run(run())


def test_resp_client_reports_the_outcome_of_each_command() -> None:
    data: dict[bytes, bytes] = {}

    async def use(client: RawClient) -> None:
        assert await send_and_wait(
            client, [(PUT, b"a", b"1\r\n"), (GET, b"a", b""), (GET, b"b", b"")]
        ) == [
            "",
            "",
            "missing",
        ]
        assert await send_and_wait(client, [(PUT, b"bad", b"1"), (GET, b"a", b"")]) == [
            "OVERLOADED",
            "",
        ]

    run_with_server(lambda: FakeRedis(data), "resp", use)
    assert data == {b"a": b"1\r\n"}


def test_pending_resp_commands_fail_when_the_connection_is_lost() -> None:
    async def use(client: RawClient) -> None:
        outcomes = await send_and_wait(
            client, [(PUT, b"a", b"1"), (GET, b"cut", b""), (GET, b"a", b"")]
        )
        assert outcomes[-2:] == ["CLOSED", "CLOSED"]
        assert not client.open

    run_with_server(lambda: FakeRedis({}), "resp", use)


def test_batch_is_sent_with_one_write() -> None:
    class FakeTransport:
        def __init__(self) -> None:
            self.writes: list[bytes] = []

        def write(self, data: bytes) -> None:
            self.writes.append(data)

    client, transport = RespClient(), FakeTransport()
    client.connection_made(transport)  # type: ignore[arg-type]
    client.send([(PUT, b"k", b"v"), (GET, b"k", b"")], clock())
    assert transport.writes == [
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"
    ]


# --- HTTP/2 ----------------------------------------------------------------------------------


class FakeEtcd(asyncio.Protocol):
    """Serves Put and Range over HTTP/2, and asserts that the client obeys flow control.

    Its windows are small, and it reopens a window only when it is used up.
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
        self.transport.write(raw_clients.encode_frame(kind, flags, stream, payload))  # type: ignore[attr-defined]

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
        key, value = parse_key_and_value(raw[5:])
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
        prefixed = b"\x00" + struct.pack(">I", len(reply)) + reply
        self._send(0, 0, stream, prefixed[:6])  # split the response over two frames
        self._send(0, 0, stream, prefixed[6:])
        self._send(1, 5, stream, b"\x88")


def parse_key_and_value(raw: bytes) -> tuple[bytes, bytes]:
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


def test_etcd_client_obeys_flow_control_and_reports_outcomes() -> None:
    data: dict[bytes, bytes] = {}
    large = bytes(range(256)) * 2_000

    async def use(client: RawClient) -> None:
        puts = [(PUT, b"a", b"1"), (PUT, b"large", large), (PUT, b"c", b"3")]
        assert await send_and_wait(client, puts) == ["", "", ""]
        gets = [(GET, b"a", b""), (GET, b"nothing", b""), (PUT, b"bad", b"x")]
        assert await send_and_wait(client, gets) == ["", "missing", "FAILED"]

    run_with_server(lambda: FakeEtcd(data), "etcd", use)
    assert data == {b"a": b"1", b"large": large, b"c": b"3"}


def test_pending_etcd_calls_fail_when_the_connection_is_lost() -> None:
    client = EtcdClient()
    seen: list[tuple[object, str]] = []
    client.on_reply = lambda tag, outcome, now: seen.append((tag, outcome))

    class FakeTransport:
        def write(self, data: bytes) -> None:
            pass

    client.connection_made(FakeTransport())  # type: ignore[arg-type]
    client.send([(PUT, b"k", b"v"), (GET, b"k", b"")], 7)
    client.connection_lost(None)
    assert seen == [(7, "CLOSED"), (7, "CLOSED")]


@pytest.mark.parametrize(
    ("number", "raw"),
    [(0, b"\x00"), (127, b"\x7f"), (300, b"\xac\x02"), (1 << 20, b"\x80\x80\x40")],
)
def test_varint_encoding(number: int, raw: bytes) -> None:
    assert raw_clients.encode_varint(number) == raw


def test_etcd_request_encoding() -> None:
    assert raw_clients.encode_etcd_request(b"k", b"v") == b"\x00\x00\x00\x00\x06\x0a\x01k\x12\x01v"
    assert raw_clients.encode_etcd_request(b"k", b"") == b"\x00\x00\x00\x00\x03\x0a\x01k"
