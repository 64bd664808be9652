"""The limits, timeouts and origin checks of HTTP connections, with raw bytes on real sockets."""

import asyncio
import functools
import json
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, ParamSpec

import pytest
import uvloop
from starlette.responses import Response
from starlette.types import Receive, Scope, Send
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.api.http.listener.origins import OriginPolicy
from dynakv.api.http.server import HttpListener, serve_app
from dynakv.errors import ErrorKind
from dynakv.transport.listener import ListenerResources

LARGE_BYTES = 12 << 20  # More than the kernel's socket buffers take.
TOOLS = "https://tools.example"

P = ParamSpec("P")


def uvloop_test(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run an async test in uvloop as nodes do, because its transports differ from asyncio's."""

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        uvloop.run(asyncio.wait_for(test(*args, **kwargs), 40))

    return run


def request(target: str = "GET /", *headers: str, host: str = "localhost") -> bytes:
    return "\r\n".join([f"{target} HTTP/1.1", f"Host: {host}", *headers, "", ""]).encode()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - the server has no event to wait for
            await asyncio.sleep(0.002)


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes

    def problem(self) -> Any:
        assert self.headers["content-type"] == "application/problem+json"
        return json.loads(self.body)


@dataclass
class Client:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def ask(self, data: bytes = b"", *, has_body: bool = True) -> Reply:
        if data:
            self.writer.write(data)
        first, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        size = int(headers.get("content-length", 0)) if has_body else 0
        return Reply(int(first.split()[1]), headers, await self.reader.readexactly(size))


class Harness:
    """A listener whose application echoes the path and the body, except for a few paths."""

    listener: HttpListener

    def __init__(self, resources: ListenerResources) -> None:
        self.pool = resources.clients
        self.paths: list[str] = []
        self.rejections: list[ErrorKind] = []
        self.proceed = asyncio.Event()
        self.clients: list[Client] = []

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"]
        self.paths.append(path)
        body = path.encode() + (await receive())["body"]
        if path == "/wait":
            await self.proceed.wait()
        if path == "/reserve":
            body = b"%r" % [await scope["state"]["reserve"](6 << 20) for _ in range(2)]
        if path == "/bug":
            raise KeyError(path)
        media_type = "text/html" if path == "/page" else "application/octet-stream"
        headers = {"etag": "a\r\nb: c"} if path == "/split" else None
        response = Response(
            bytes(LARGE_BYTES) if path == "/large" else body, 200, headers, media_type
        )
        await response(scope, receive, send)

    async def connect(self, data: bytes = b"") -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.listener.port))
        client.writer.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17
        )
        client.writer.write(data)
        self.clients.append(client)
        return client

    async def ask(self, data: bytes) -> Reply:
        return await (await self.connect()).ask(data)


@asynccontextmanager
async def serving(**settings: int) -> AsyncIterator[Harness]:
    """Yield a harness. Afterwards, check that closed connections have released everything."""
    resources = ListenerResources(tls=None, **settings)
    harness = Harness(resources)
    policy = OriginPolicy(["kv.example"], [TOOLS])
    harness.listener = await serve_app(
        harness, "127.0.0.1:0", resources, policy, lambda _, kind: harness.rejections.append(kind)
    )
    try:
        yield harness
        for client in harness.clients:
            client.writer.transport.abort()
        await until(lambda: not harness.listener.server.connections)
        assert (harness.pool.connections, harness.pool.memory.used_bytes) == (0, 0)
    finally:
        await harness.listener.stop()


@uvloop_test
async def test_pipelined_requests_are_answered_in_order_also_after_a_half_close() -> None:
    async with serving() as harness:
        paths = ["/wait", *(f"/{i}" for i in range(200))]
        client = await harness.connect(b"".join(request(f"GET {path}") for path in paths))
        client.writer.write_eof()
        await until(lambda: harness.paths)
        assert harness.paths == ["/wait"]
        harness.proceed.set()
        assert [(await client.ask()).body.decode() for _ in paths] == paths
        assert await client.reader.read() == b""


@uvloop_test
async def test_connections_that_are_ready_together_share_the_event_loop_with_other_work(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.http, "TIME_SLICE_MS", 0)  # One step fills a slice.
    monkeypatch.setattr(limits.http, "RESUMED_CONNECTIONS_MAX", 3)
    async with serving() as harness:
        clients = [await harness.connect() for _ in range(20)]
        await until(lambda: len(harness.listener.server.connections) == len(clients))
        for i, client in enumerate(clients):
            client.writer.write((request(f"PUT /{i}", "Content-Length: 1") + b"x") * 2)
        while (started := len(harness.paths)) < 2 * len(clients):
            await asyncio.sleep(0)
            assert len(harness.paths) - started <= 2
        for i, client in enumerate(clients):
            assert [(await client.ask()).body for _ in range(2)] == [b"/%dx" % i] * 2


@uvloop_test
async def test_bodies_arrive_whole_and_head_responses_have_none() -> None:
    async with serving() as harness:
        client = await harness.connect()
        head = request("PUT /", "Expect: 100-continue", "Transfer-Encoding: chunked")
        assert (await client.ask(head)).status == 100
        reply = await client.ask(b"3\r\nabc\r\n" * 50_000 + b"0\r\n\r\n")
        assert reply.body == b"/" + b"abc" * 50_000
        reply = await client.ask(request("HEAD /abc"), has_body=False)
        assert reply.headers["content-length"] == "4"
        reply = await client.ask(b"GET /old HTTP/1.0\r\n\r\n")
        assert (reply.body, reply.headers["connection"]) == (b"/old", "close")
        assert await client.reader.read() == b""


@uvloop_test
async def test_a_rejected_client_can_finish_sending_and_read_the_problem_document() -> None:
    async with serving() as harness:
        with capture_logs() as logs:
            assert (await harness.ask(b"\x16\x03\x01")).problem()["status"] == 400
            client = await harness.connect(request("PUT /", "Content-Length: 99999999"))
            client.writer.write(bytes(LARGE_BYTES))
            await client.writer.drain()
            problem = (await client.ask()).problem()
        assert problem["status"] == 413
        assert "99999999" in problem["detail"]
        assert str(limits.http.BODY_BYTES_MAX) in problem["detail"]
        assert (logs, harness.paths) == ([], [])


@pytest.mark.parametrize("path", ["/bug", "/split"])
@uvloop_test
async def test_a_fault_in_a_route_is_a_500_and_is_logged_at_a_limited_rate(path: str) -> None:
    async with serving() as harness:
        client = await harness.connect()
        with capture_logs() as logs:
            for _ in range(3):
                assert (await client.ask(request(f"GET {path}"))).problem()["status"] == 500
        assert [line["event"] for line in logs] == ["internal_error"]


@uvloop_test
async def test_the_connection_limit_is_a_503_and_a_running_request_keeps_its_slot() -> None:
    async with serving(connections_max=1) as harness:
        client = await harness.connect(request("GET /wait"))
        await until(lambda: harness.paths)
        (connection,) = harness.listener.server.connections
        client.writer.transport.abort()
        connection.connection_lost(ConnectionResetError())
        assert (await harness.ask(b"")).problem()["status"] == 503
        harness.proceed.set()
        await until(lambda: not harness.pool.connections)
        assert (await harness.ask(request())).status == 200


@uvloop_test
async def test_a_connection_without_a_request_gives_way_at_the_limit() -> None:
    async with serving(connections_max=1) as harness:
        await harness.connect(b"GET")
        await until(lambda: harness.pool.memory.used_bytes)
        assert (await harness.ask(request())).status == 200
        assert harness.pool.unfinished_handshakes == 1


@pytest.mark.parametrize(
    ("start", "timeout_ms"),
    [
        (b"GET / HTTP/1.1\r\nA: ", limits.http.HEAD_TIMEOUT_MS),
        (request("PUT /", "Content-Length: 9"), limits.http.BODY_TIMEOUT_MS),
    ],
)
@uvloop_test
async def test_sending_a_request_slowly_does_not_extend_its_timeout(
    start: bytes, timeout_ms: int
) -> None:
    async with serving() as harness:
        client, memory = await harness.connect(), harness.pool.memory
        await client.ask(request())
        for part in (start, b"a"):
            used = memory.used_bytes
            client.writer.write(part)
            await until(lambda used=used: memory.used_bytes > used)  # type: ignore[misc]
            harness.listener.server.check_timeouts(timeout_ms // 2 + 1)
        assert (await client.ask()).problem()["status"] == 408
        harness.listener.server.check_timeouts(limits.http.LINGER_MS + 1)
        await until(lambda: not harness.pool.connections)


@uvloop_test
async def test_idle_and_unread_connections_time_out_but_running_requests_do_not() -> None:
    async with serving() as harness:
        await harness.ask(request())
        await harness.connect(request("GET /large"))
        running = await harness.connect(request("GET /wait"))
        await until(lambda: len(harness.paths) == 3)
        timeout_ms = max(limits.http.IDLE_TIMEOUT_MS, limits.http.SEND_TIMEOUT_MS)
        harness.listener.server.check_timeouts(timeout_ms + 1)
        await until(lambda: harness.pool.connections == 1)
        harness.proceed.set()
        assert (await running.ask()).status == 200


@uvloop_test
async def test_a_slow_reader_holds_one_response_and_small_requests_still_work() -> None:
    async with serving(memory_bytes_max=LARGE_BYTES * 3 // 2) as harness:
        slow = await harness.connect(request("GET /large") * 2)
        await until(lambda: harness.pool.memory.used_bytes > LARGE_BYTES)
        assert (await harness.ask(request())).status == 200
        assert harness.paths == ["/large", "/"]
        read = (await harness.ask(request("GET /large"))).problem()
        write = (await harness.ask(request("POST /large"))).problem()
        upload = request("PUT /upload", f"Content-Length: {LARGE_BYTES}") + bytes(LARGE_BYTES)
        rejected = (await harness.ask(upload)).problem()
        codes = [problem["code"].lower() for problem in (read, write, rejected)]
        assert codes == ["exhausted", "unknown", "exhausted"]
        assert [problem["status"] for problem in (read, write, rejected)] == [503, 504, 503]
        assert "/upload" not in harness.paths
        assert [len((await slow.ask()).body) for _ in range(2)] == [LARGE_BYTES] * 2


@uvloop_test
async def test_reserved_bytes_count_towards_the_budget_until_the_response_is_sent() -> None:
    async with serving(memory_bytes_max=10 << 20) as harness:
        client = await harness.connect()
        for _ in range(2):
            assert (await client.ask(request("GET /reserve"))).body == b"[True, False]"


@uvloop_test
async def test_pipelined_bytes_that_exceed_the_budget_end_the_connection() -> None:
    async with serving(memory_bytes_max=10_000) as harness:
        client = await harness.connect(request("GET /wait") + request() * 1_000)
        await until(lambda: harness.pool.memory.rejections)
        harness.proceed.set()
        assert (await client.ask()).headers["connection"] == "close"
        assert await client.reader.read() == b""


@uvloop_test
async def test_stopping_closes_idle_connections_and_finishes_running_requests() -> None:
    async with serving() as harness:
        idle = await harness.connect()
        await idle.ask(request())
        running = await harness.connect(request("GET /wait"))
        await until(lambda: "/wait" in harness.paths)
        stopping = asyncio.create_task(harness.listener.stop(60))
        assert await idle.reader.read() == b""
        harness.proceed.set()
        reply = await running.ask()
        assert (reply.status, reply.headers["connection"]) == (200, "close")
        await stopping


@uvloop_test
async def test_stopping_aborts_a_request_that_outlasts_the_grace_period() -> None:
    async with serving() as harness:
        await harness.connect(request("GET /wait"))
        await until(lambda: harness.paths)
        await harness.listener.stop(0.01)


@uvloop_test
async def test_responses_carry_a_request_id_and_security_headers() -> None:
    async with serving() as harness:
        given = await harness.ask(request("GET /", "X-Request-ID: job-7"))
        invalid = await harness.ask(request("GET /page", "X-Request-ID: <a b>"))
        absent = await harness.ask(request())
        rejected = await harness.ask(request("GET /", "X-Request-ID: job-8", host="evil.example"))
    ids = [reply.headers["x-request-id"] for reply in (given, rejected, invalid, absent)]
    assert ids[:2] == ["job-7", "job-8"]
    assert len({*ids, "", "<a b>"}) == 6
    for reply in (given, rejected):
        assert reply.headers["x-content-type-options"] == "nosniff"
        assert reply.headers["cache-control"] == "no-store"
        assert reply.headers["content-security-policy"].startswith("default-src 'none'")
    assert invalid.headers["content-security-policy"].startswith("default-src 'self'")


@uvloop_test
async def test_only_the_nodes_own_pages_and_programs_reach_the_application() -> None:
    link = ("Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document")
    allowed = [
        request(host="10.0.0.1:8081"),
        request(host="[::1]:8081"),
        request(host="[::1]"),
        request(host="KV.example.:8081"),
        request("POST /", "Origin: http://localhost", "Sec-Fetch-Site: same-origin"),
        request("GET /", "Sec-Fetch-Site: none"),
        request("GET /", *link),
    ]
    forbidden = [
        request(host="evil.example:8081"),
        request(host="localhost.evil.example"),
        request(host="127.0.0.1.evil.example"),
        request(host=""),
        request("POST /", "Origin: http://evil.example", host="evil.example"),
        request("POST /", "Origin: http://evil.example"),
        request("POST /", "Origin: http://localhost:3000"),
        request("POST /", "Origin: null"),
        request("OPTIONS /", "Origin: http://evil.example", "Access-Control-Request-Method: PUT"),
        request("GET /", "Sec-Fetch-Site: same-site", "Sec-Fetch-Dest: iframe"),
        request("GET /api/get", *link),
        request("POST /", *link),
    ]
    async with serving() as harness:
        for data in forbidden:
            reply = await harness.ask(data)
            assert reply.problem()["status"] == 403, data
            assert "access-control-allow-origin" not in reply.headers
        assert not harness.paths
        assert harness.rejections == [ErrorKind.INVALID] * len(forbidden)
        for data in allowed:
            assert (await harness.ask(data)).status == 200, data


@uvloop_test
async def test_an_allowed_origin_gets_cors_headers() -> None:
    headers = (f"Origin: {TOOLS}", "Sec-Fetch-Site: cross-site")
    async with serving() as harness:
        client = await harness.connect()
        preflight = request("OPTIONS /a", *headers, "Access-Control-Request-Method: PUT")
        replies = [await client.ask(preflight), await client.ask(request("PUT /a", *headers))]
        assert [reply.status for reply in replies] == [204, 200]
        assert {reply.headers["access-control-allow-origin"] for reply in replies} == {TOOLS}
        assert harness.paths == ["/a"]
