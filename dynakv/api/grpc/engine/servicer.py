"""Runs handlers that are written against the asyncio interface of grpcio.

DynaKV's less frequent methods and the health and reflection servicers are such handlers. Each of
their calls runs in a task, which is cancelled when the client cancels the call, disconnects or
reaches its deadline.
"""

import asyncio
import base64
import inspect
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final, Never

from google.protobuf.message import DecodeError
from grpc import RpcMethodHandler, StatusCode
from grpc.aio import AbortError

from dynakv import limits
from dynakv.api.common.submit import HANDLER_FAULT
from dynakv.api.grpc.engine.call import (
    Call,
    CallHandler,
    EngineMethod,
    Metadata,
    StreamRequestMethod,
    UnaryRequestMethod,
)
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import log_fault

_PROTOCOL_HEADERS: Final = (b":", b"grpc-", b"content-type")  # These are not metadata.


def adapt(handler: "RpcMethodHandler[Any, Any]") -> EngineMethod:
    """Return the method that serves calls with a grpcio handler, which must be asynchronous."""
    turn = asyncio.Lock()
    if handler.request_streaming:
        return StreamRequestMethod(partial(ServicerContext, handler, turn, None))

    def start(message: bytes, call: Call) -> None:
        call.handler = ServicerContext(handler, turn, message, call)

    return UnaryRequestMethod(start)


class ServicerContext(CallHandler):
    """The task of one call, and the context that its handler receives.

    It offers the methods of `grpc.aio.ServicerContext` that handlers commonly use.
    """

    def __init__(
        self,
        handler: "RpcMethodHandler[Any, Any]",
        turn: asyncio.Lock,
        message: bytes | None,
        call: Call,
    ) -> None:
        """Start the handler. `message` is the request, or None if the request is a stream.

        All calls of a method share `turn`, with which they take turns to read streamed messages.
        """
        self._turn = turn
        self._handler = handler
        self._call = call
        self.certificate_node = call.connection.certificate_node
        self.caller = call.caller
        self._message: bytes | None = None  # The streamed message that the handler reads next.
        self._held_bytes = 0  # The charge for the latest streamed message.
        self._request_ended = False
        self._changed = asyncio.Event()
        self._trailing_metadata: Metadata = ()
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._run(message))
        remaining_s = call.time_remaining()
        self._deadline = None if remaining_s is None else loop.call_later(remaining_s, self._expire)

    # --- grpc.aio.ServicerContext ------------------------------------------------------------

    def time_remaining(self) -> float | None:
        """Return the seconds until the call's deadline, or None if it has no deadline."""
        return self._call.time_remaining()

    def invocation_metadata(self) -> tuple[tuple[str, str | bytes], ...]:
        """Return the request's metadata. Values are bytes if their key ends in "-bin"."""
        return tuple(
            (
                key.decode(),
                base64.b64decode(value + b"==")
                if key.endswith(b"-bin")
                else value.decode("latin-1"),
            )
            for key, value in self._call.headers.items()
            if not key.startswith(_PROTOCOL_HEADERS) and key != b"te"
        )

    async def send_initial_metadata(self, metadata: Metadata) -> None:
        """Send the response headers with this metadata."""
        self._call.send_headers(metadata)

    def set_trailing_metadata(self, metadata: Metadata) -> None:
        """Set the metadata that is sent with the call's status."""
        self._trailing_metadata = metadata

    async def write(self, response: object) -> None:
        """Send one message of a streamed response, and wait while the client is not reading."""
        self._call.try_send(self._serialize(response))
        if self._call.finished:
            raise AbortError
        while self._call.full:
            await self._wait()

    async def abort(
        self, code: StatusCode, details: str = "", trailing_metadata: Metadata = ()
    ) -> Never:
        """Finish the call with an error status, and raise `AbortError` to end the handler."""
        self._call.finish(code, details, trailing_metadata or self._trailing_metadata)
        raise AbortError

    def require_room(self, size: int, *, read_only: bool) -> None:
        """End the handler like `abort` if a response of `size` bytes could not be sent."""
        if not self._call.require_room(size, read_only=read_only):
            raise AbortError

    # --- CallHandler -------------------------------------------------------------------------

    def handle_message(self, message: bytes) -> None:
        """Keep a message for the handler, and accept no other until the handler has read it."""
        # A handler usually refers to its latest message for as long as it waits for the next.
        self._call.release(self._held_bytes)
        is_large = len(message) > limits.api.UNCHARGED_CALL_BYTES_MAX
        self._held_bytes = len(message) if is_large else 0
        if not is_large or self._call.hold(len(message)):
            self._message = message
            self._call.pause()
            self._changed.set()

    def handle_request_end(self) -> None:
        """End the handler's iteration over the request messages."""
        self._request_ended = True
        self._changed.set()

    def handle_writable(self) -> None:
        """Wake a handler that waits in `write`."""
        self._changed.set()

    def handle_close(self) -> None:
        """Cancel the handler, unless the handler itself has finished the call."""
        if self._deadline is not None:
            self._deadline.cancel()
        if asyncio.current_task() is not self._task:
            self._task.cancel()

    # --- The task ----------------------------------------------------------------------------

    async def _run(self, message: bytes | None) -> None:
        try:
            await self._serve(self._requests() if message is None else self._parse(message))
        except AbortError:
            pass
        except DecodeError as error:
            self._call.fail(Failure(ErrorKind.INVALID, f"the request cannot be parsed: {error}"))
        except Exception as error:  # noqa: BLE001
            log_fault("serving a gRPC call", error)
            self._call.fail(HANDLER_FAULT)

    async def _serve(self, request: object) -> None:
        handler = self._handler
        behavior: Any = (
            handler.unary_unary
            or handler.unary_stream
            or handler.stream_unary
            or handler.stream_stream
        )
        result = behavior(request, self)
        if inspect.isasyncgen(result):
            async for response in result:
                await self.write(response)
        elif handler.response_streaming:
            await result
        else:
            message = self._serialize(await result)
            if not self._trailing_metadata:
                self._call.respond(message)
                return
            self._call.try_send(message)
        self._call.finish(StatusCode.OK, metadata=self._trailing_metadata)

    async def _requests(self) -> AsyncIterator[object]:
        while self._message is not None or not self._request_ended:
            if self._message is None:
                await self._wait()
                continue
            # A method reads one message in each iteration of the event loop, so that neither a long
            # backlog nor thousands of streams can delay the other methods.
            async with self._turn:
                await asyncio.sleep(0)
            request, self._message = self._parse(self._message), None
            yield request
            self._call.resume()

    async def _wait(self) -> None:
        if self._call.finished:  # The task's own call of `resume` can finish the call.
            raise AbortError
        self._changed.clear()
        await self._changed.wait()

    def _expire(self) -> None:
        self._call.finish(StatusCode.DEADLINE_EXCEEDED, "the deadline of the call has passed")

    def _parse(self, message: bytes) -> object:
        deserializer = self._handler.request_deserializer
        return message if deserializer is None else deserializer(message)

    def _serialize(self, response: Any) -> bytes:
        serializer = self._handler.response_serializer
        message: bytes = response if serializer is None else serializer(response)
        return message
