"""One HTTP connection, which passes its requests to the application one at a time.

A connection receives a whole request, runs the application, and sends the whole response. It
parses the next request only after the socket has taken that response, so a client that pipelines
requests without reading holds one response at most.

The connection charges the node's memory budget (`transport/memory.py`) for a request from its first
byte until it is answered, for pipelined bytes until they are parsed, and for a response until the
socket has taken it. Every phase in which the connection waits for the client has a timeout.

With authentication, a connection reads a large body only after it has checked the credentials. A
connection on which no login has succeeded must give up its slot if the node is at its limit.
"""

import asyncio
import itertools
import secrets
import time
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from enum import Enum, auto
from http import HTTPStatus
from typing import Final, cast

from msgspec.structs import replace
from starlette.types import ASGIApp, Message, Scope

from dynakv import limits
from dynakv.api.common.submit import HANDLER_FAULT
from dynakv.api.http.listener.login import RequestLogin, challenge_lines, needs_login_for_body
from dynakv.api.http.listener.origins import OriginPolicy, is_preflight
from dynakv.api.http.listener.reader import (
    Headers,
    HttpRequest,
    RejectedRequestError,
    RequestReader,
)
from dynakv.api.http.listener.responses import encode_head, has_body
from dynakv.api.http.listener.time_slices import TimeSlicer
from dynakv.api.http.problems import STATUSES, problem_response
from dynakv.core.address import format_address
from dynakv.core.caller import Api, Caller, caller_from_headers
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import log_fault
from dynakv.interfaces import AccessControl
from dynakv.transport.listener import ConnectionSlot
from dynakv.transport.memory import NO_MEMORY, RESPONSE_DISCARDED

_ASGI: Final = {"version": "3.0", "spec_version": "2.4"}
_UNAUTHORIZED: Final = HTTPStatus.UNAUTHORIZED.value
_SAFE_METHODS: Final = ("GET", "HEAD", "OPTIONS")
# A generated request ID is this prefix and a number, which is cheaper than a random ID.
_REQUEST_ID_PREFIX: Final = secrets.token_hex(6)
_request_numbers: Final = itertools.count(1)

# Counts a request that the listener answers with an error before the application sees it.
RejectionCounter = Callable[[Caller, ErrorKind], None]


class _Phase(Enum):
    """The activity of a connection."""

    IDLE = auto()
    HEAD = auto()  # Receiving the request line and the headers.
    LOGIN = auto()  # Checking the credentials before receiving a large body.
    BODY = auto()
    RUNNING = auto()  # The application has the request, and applies its own timeout.
    SENDING = auto()
    CLOSING = auto()  # Discarding input until the client closes its side.


_IDLE, _HEAD, _LOGIN, _BODY, _RUNNING, _SENDING, _CLOSING = _Phase


class HttpServer:
    """The state that the connections of one listener share."""

    def __init__(
        self,
        app: ASGIApp,
        policy: OriginPolicy,
        count_rejection: RejectionCounter,
        access: AccessControl | None,
    ) -> None:
        """Create a server without connections. Its owner must call `check_timeouts` regularly."""
        self.app = app
        self.policy = policy
        self.access = access
        self.count_rejection = count_rejection
        self.loop = asyncio.get_running_loop()
        self.connections: dict[HttpConnection, None] = {}
        # Each has its own slice, so that parsing cannot keep complete requests from running.
        self.parsing, self.running = TimeSlicer(), TimeSlicer()
        self.is_draining = False
        self.date_line = _format_date_line()
        self._all_closed = asyncio.Event()

    def check_timeouts(self, elapsed_ms: int) -> None:
        """Close the connections that have waited too long for their clients.

        Args:
            elapsed_ms: The interval at which this method is called. Using the nominal interval
                means that a pause of the process does not count against the clients.
        """
        self.date_line = _format_date_line()
        for connection in list(self.connections):
            connection.check_timeout(elapsed_ms)

    def remove(self, connection: "HttpConnection") -> None:
        """Unregister a connection that has closed."""
        self.connections.pop(connection, None)
        if self.is_draining and not self.connections:
            self._all_closed.set()

    async def drain(self, grace_s: float) -> None:
        """Close each connection after its current request, and abort the rest after `grace_s`."""
        self.is_draining = True
        for connection in list(self.connections):
            connection.close_if_idle()
        if self.connections:
            all_closed = self.loop.create_task(self._all_closed.wait())
            await asyncio.wait([all_closed], timeout=grace_s)
            all_closed.cancel()
        tasks = [connection.abort() for connection in list(self.connections)]
        await asyncio.gather(*filter(None, tasks), return_exceptions=True)


def _format_date_line() -> bytes:
    return b"date: %b\r\n" % formatdate(time.time(), usegmt=True).encode()


class _Exchange:
    """The `receive` and `send` functions of ASGI for one request. The response is collected."""

    __slots__ = ("_body", "headers", "is_complete", "parts", "status")

    def __init__(self, body: bytes) -> None:
        self._body: bytes | None = body
        self.status = 0
        self.headers: Headers = []
        self.parts: list[bytes] = []
        self.is_complete = False

    async def receive(self) -> Message:
        body, self._body = self._body, None
        if body is None:
            # The application waits for a disconnect, which is never reported. It cancels this wait
            # when it has sent its response.
            await asyncio.Event().wait()
        return {"type": "http.request", "body": body}

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self.status, self.headers = message["status"], message.get("headers", [])
        else:
            self.parts.append(message.get("body", b""))
            self.is_complete = not message.get("more_body")


class HttpConnection(asyncio.Protocol):
    """The server's side of one connection."""

    def __init__(self, server: HttpServer, slot: ConnectionSlot) -> None:
        """Create the protocol for an accepted socket."""
        self._server = server
        self._slot = slot
        self._account = slot.memory
        self._reader = RequestReader()
        self._transport: asyncio.Transport
        self._phase = _IDLE
        self._waited_ms = 0  # in this phase
        self._task: asyncio.Task[None] | None = None  # runs the application or an early login
        self._login: RequestLogin | None = None  # of the current request
        self._source = ""  # the client's address
        self._unparsed = b""  # Reading is paused while there are such bytes.
        self._exchange_bytes = 0  # charged for the current request or its response
        self._is_last = False  # The connection closes after the current response.
        self._has_eof = False
        self._is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection."""
        self._transport = cast("asyncio.Transport", transport)
        if peer := transport.get_extra_info("peername"):
            self._source = format_address(*peer[:2])
        # The transport then calls `resume_writing` when the socket has taken all output.
        self._transport.set_write_buffer_limits(0)
        self._scheme = "https" if transport.get_extra_info("ssl_object") else "http"
        self._server.connections[self] = None

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's signature
        """Release the slot, unless a request is running.

        A running request keeps the slot, so that disconnecting does not evade the limits.
        """
        self._is_lost = True
        if self._task is None:
            self._release_slot()

    def _release_slot(self) -> None:
        self._slot.release()
        self._server.remove(self)
        # The reader and its parser refer to each other, so only the collector would free a body.
        self._reader.take()
        self._unparsed = b""

    def eof_received(self) -> bool:
        """Keep the connection open if the client still waits for a response."""
        self._has_eof = True
        return self._phase in (_RUNNING, _SENDING)

    def data_received(self, data: bytes) -> None:
        """Parse the bytes, or keep them until the current request is answered."""
        if self._phase is _CLOSING:
            return
        if self._phase is _RUNNING or self._phase is _SENDING:
            self._keep_unparsed(data)
            return
        try:
            if self._unparsed or self._phase is _LOGIN:
                self._hold(data)
            elif self._server.parsing.has_time():
                self._parse(data)
            else:
                self._parse_later(data)
        except RejectedRequestError as error:
            self._reject(error.failure, error.status)

    def _parse(self, data: bytes) -> None:
        """Parse up to the end of one request, and start the request if it is complete."""
        request = self._reader.request
        while data and not request.has_head:
            data = data[self._parse_head(request, data) :]
        if self._phase is _LOGIN:
            if data:
                self._hold(data)
            return
        if data and not request.is_complete:
            size = self._reader.feed(data)
            data = data[size:]
            self._charge_request(size)
        if request.is_complete:
            self._enter(_RUNNING)
            self._task = self._server.loop.create_task(self._run(self._reader.take()))
            if data:
                self._keep_unparsed(data)
        elif data:
            self._parse_later(data)

    def _parse_later(self, data: bytes) -> None:
        """Keep bytes of the current request until a later iteration of the event loop."""
        self._hold(data)
        self._server.parsing.defer(self._parse_unparsed)

    def _hold(self, data: bytes) -> None:
        """Keep bytes that may belong to the current request, and stop reading."""
        if not self._account.try_charge(len(data)):
            raise _out_of_memory()
        self._unparsed += data
        self._transport.pause_reading()

    def _parse_head(self, request: HttpRequest, data: bytes) -> int:
        known_headers = len(request.headers)
        size = self._reader.feed(data)
        new_headers = len(request.headers) - known_headers
        self._charge_request(size + new_headers * limits.api.HEADER_OVERHEAD_BYTES)
        if request.has_head:
            self._accept_head(request)
        elif self._phase is _IDLE:
            self._enter(_HEAD)
        return size

    def _charge_request(self, size: int) -> None:
        if not self._account.try_charge(size):
            raise _out_of_memory()
        self._exchange_bytes += size

    def _accept_head(self, request: HttpRequest) -> None:
        access = self._server.access
        if access is None:
            self._slot.finish_handshake()
        else:
            self._slot.stop_handshake_timeout()  # Probes keep their connections without a login.
            caller = replace(_identify_caller(request), source=self._source)
            self._login = RequestLogin(access, self._slot, request, caller)
        self._server.policy.check(request)
        if request.is_complete:
            return
        if self._login is not None and needs_login_for_body(request):
            self._enter(_LOGIN)
            self._task = self._server.loop.create_task(self._log_in_early(request, self._login))
        else:
            self._expect_body(request)

    def _expect_body(self, request: HttpRequest) -> None:
        self._enter(_BODY)
        expectation = request.fields.get(b"expect", b"").lower()
        if expectation == b"100-continue" and request.version == "1.1":
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    async def _log_in_early(self, request: HttpRequest, login: RequestLogin) -> None:
        """Check the credentials of a request, and then either read its body or reject it."""
        try:
            failure = await login.authenticate()
        finally:
            self._task = None
            if self._is_lost:
                self._release_slot()
        if self._phase is not _LOGIN or self._transport.is_closing():
            return
        if failure is None:
            self._expect_body(request)
            self._parse_unparsed()
        else:
            self._reject(failure, STATUSES[failure.kind])

    def _keep_unparsed(self, data: bytes) -> None:
        if self._is_last:
            return
        if not self._account.try_charge(len(data)):
            # The client repeats unanswered requests on a new connection (RFC 9112, 9.3.2).
            self._is_last = True
            return
        self._unparsed += data
        self._transport.pause_reading()

    def _take_unparsed(self) -> bytes:
        data, self._unparsed = self._unparsed, b""
        if data:
            self._account.release(len(data))
            self._transport.resume_reading()
        return data

    def _parse_unparsed(self) -> None:
        if not self._transport.is_closing() and (data := self._take_unparsed()):
            self.data_received(data)

    async def _run(self, request: HttpRequest) -> None:
        """Run the application for a complete request, and send its response."""
        login, self._login = self._login, None
        caller = _identify_caller(request) if login is None else login.caller
        try:
            if not self._server.running.has_time():
                await self._server.running.wait_for_time()
            if is_preflight(request):
                self._respond(request, caller, HTTPStatus.NO_CONTENT, [], b"")
                return
            exchange = _Exchange(bytes(request.body))
            request.body.clear()
            scope = _build_scope(request, caller, self._reserve)
            if login is not None:
                scope["state"]["login"] = login
            scope["scheme"] = self._scheme
            await self._server.app(scope, exchange.receive, exchange.send)
            self._send_collected(request, caller, exchange)
        except Exception as error:  # noqa: BLE001
            log_fault("serving an HTTP request", error, caller.request_id)
            self._send_problem(request, caller, HANDLER_FAULT, HTTPStatus.INTERNAL_SERVER_ERROR)
        finally:
            self._task = None
            if self._is_lost:
                self._release_slot()

    async def _reserve(self, size: int) -> bool:
        """Charge `size` bytes of values, and wait until there is time to encode them.

        The application finds this function as `reserve` in the request's state. The result is False
        if the values do not fit into the memory budget.
        """
        if not self._account.try_charge(size):
            return False
        self._exchange_bytes += size
        await self._server.running.wait_for_time()
        return True

    def _send_collected(self, request: HttpRequest, caller: Caller, exchange: _Exchange) -> None:
        if not exchange.is_complete:
            raise RuntimeError("the application returned without a complete response")
        body = b"".join(exchange.parts)
        self._release_exchange()
        if len(body) <= limits.api.SMALL_RESPONSE_BYTES_MAX or self._account.has_room(len(body)):
            self._respond(request, caller, exchange.status, exchange.headers, body)
        elif request.method in _SAFE_METHODS:
            self._send_problem(request, caller, NO_MEMORY, HTTPStatus.SERVICE_UNAVAILABLE)
        else:  # A proxy might repeat the write after a 503.
            self._send_problem(request, caller, RESPONSE_DISCARDED, HTTPStatus.GATEWAY_TIMEOUT)

    def _reject(self, failure: Failure, status: HTTPStatus) -> None:
        """Answer the request that is being received, whose end is unknown, and close."""
        request = self._reader.take()
        self._is_last = True
        caller = _identify_caller(request) if self._login is None else self._login.caller
        self._server.count_rejection(caller, failure.kind)
        self._send_problem(request, caller, failure, status)

    def _send_problem(
        self, request: HttpRequest, caller: Caller, failure: Failure, status: HTTPStatus
    ) -> None:
        response = problem_response(failure, status, request_id=caller.request_id)
        self._respond(request, caller, status, response.raw_headers, bytes(response.body))

    def _respond(
        self, request: HttpRequest, caller: Caller, status: int, headers: Headers, body: bytes
    ) -> None:
        server, transport = self._server, self._transport
        if transport.is_closing():
            return
        lines = b"%bx-request-id: %b\r\n" % (server.date_line, caller.request_id.encode())
        if b"origin" in request.fields:
            lines += server.policy.cors_headers(request)
        if status == _UNAUTHORIZED:
            lines += challenge_lines(request)
        if self._is_last or server.is_draining or not request.keep_alive:
            self._is_last = True
            lines += b"connection: close\r\n"
        elif request.version == "1.0":
            lines += b"connection: keep-alive\r\n"
        output = encode_head(status, headers, len(body), lines)
        if request.method != "HEAD" and has_body(status):
            output += body
        transport.write(output)
        if transport.get_write_buffer_size():
            self._account.charge(len(output))
            self._exchange_bytes += len(output)
            self._enter(_SENDING)
        else:
            self._finish_exchange()

    def resume_writing(self) -> None:
        """Continue with the next request once the socket has taken the response."""
        if self._phase is _SENDING:
            # asyncio's transport must not be closed from within this callback.
            self._server.loop.call_soon(self._finish_exchange)

    def _finish_exchange(self) -> None:
        self._release_exchange()
        transport = self._transport
        if transport.is_closing():
            return
        if self._has_eof or self._server.is_draining:
            transport.close()
        elif self._is_last:
            self._enter(_CLOSING)
            self._take_unparsed()
            try:
                transport.write_eof()
            except OSError:  # The client has reset the connection.
                transport.abort()
        else:
            self._enter(_IDLE)
            if self._unparsed:
                self._server.loop.call_soon(self._parse_unparsed)

    def _release_exchange(self) -> None:
        if self._exchange_bytes:
            self._account.release(self._exchange_bytes)
            self._exchange_bytes = 0

    def _enter(self, phase: _Phase) -> None:
        self._phase, self._waited_ms = phase, 0

    def check_timeout(self, elapsed_ms: int) -> None:
        """Add `elapsed_ms` to the current phase, and end the connection if that is too long."""
        self._waited_ms += elapsed_ms
        phase = self._phase
        if phase is _RUNNING or self._waited_ms <= (timeout_ms := _timeout_ms(phase)):
            return
        if phase is _HEAD or phase is _BODY:
            part = "headers" if phase is _HEAD else "body"
            reason = f"nothing was done: the request's {part} took more than {timeout_ms} ms"
            self._reject(Failure(ErrorKind.TIMEOUT, reason), HTTPStatus.REQUEST_TIMEOUT)
        else:
            self._transport.abort()

    def close_if_idle(self) -> None:
        """Close the connection unless a request has begun and is not answered yet."""
        if self._phase in (_IDLE, _CLOSING):
            self._transport.close()

    def abort(self) -> asyncio.Task[None] | None:
        """Close the connection immediately. Cancel and return the task of a running request."""
        self._slot.release()
        self._transport.abort()
        if self._task is not None:
            self._task.cancel()
        return self._task


def _out_of_memory() -> RejectedRequestError:
    return RejectedRequestError(HTTPStatus.SERVICE_UNAVAILABLE, NO_MEMORY.reason, NO_MEMORY.kind)


def _timeout_ms(phase: _Phase) -> int:
    match phase:
        case _Phase.HEAD:
            return limits.http.HEAD_TIMEOUT_MS
        case _Phase.BODY:
            return limits.http.BODY_TIMEOUT_MS
        case _Phase.SENDING:
            return limits.http.SEND_TIMEOUT_MS
        case _Phase.CLOSING:
            return limits.http.LINGER_MS
        case _:
            return limits.http.IDLE_TIMEOUT_MS


def _identify_caller(request: HttpRequest) -> Caller:
    """Return the caller of a request, with a new request ID if it has no valid one."""
    fields = request.fields
    if b"x-request-id" not in fields and b"traceparent" not in fields:
        return Caller(Api.HTTP, _new_request_id())
    caller = caller_from_headers(Api.HTTP, fields.get(b"x-request-id"), fields.get(b"traceparent"))
    return caller if caller.request_id else Caller(Api.HTTP, _new_request_id(), caller.traceparent)


def _new_request_id() -> str:
    return f"{_REQUEST_ID_PREFIX}-{next(_request_numbers):x}"


def _build_scope(
    request: HttpRequest, caller: Caller, reserve: Callable[[int], Awaitable[bool]]
) -> Scope:
    return {
        "type": "http",
        "asgi": _ASGI,
        "http_version": request.version,
        "method": request.method,
        "path": request.path,
        "raw_path": request.raw_path,
        "query_string": request.query,
        "root_path": "",
        "headers": request.headers,
        "state": {"caller": caller, "request_id": caller.request_id, "reserve": reserve},
    }
