"""The pool of worker processes in which a node runs Lua scripts.

Workers start on demand, so a node that receives no scripts has none. A worker that exceeds a limit
is ended, and a later script starts a new one.
"""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import DecodeError, msgpack

from dynakv import limits
from dynakv.api.redis.lua import messages
from dynakv.api.redis.lua.messages import CallRequest, CallResponse, RunRequest, RunResponse

# Runs a command of a script and returns its encoded reply.
CallHandler = Callable[[list[bytes]], Awaitable[bytes]]

_decode: Final = msgpack.Decoder(CallRequest | RunResponse).decode


class ScriptAbortedError(Exception):
    """A script was stopped, and its writes must be discarded. The message is the error reply."""


class _Worker:
    """One worker process and the connection to it."""

    def __init__(self) -> None:
        """Start the process, or raise OSError."""
        self._socket, other_end = socket.socketpair()
        self._socket.setblocking(False)
        self._received = bytearray()
        # The node's other environment variables may hold secrets.
        names = ("LD_LIBRARY_PATH", "PYTHONHOME")
        environment = {name: os.environ[name] for name in names if name in os.environ}
        with other_end:
            try:
                self.process = subprocess.Popen(
                    [sys.executable, "-P", "-m", "dynakv.api.redis.lua.worker"],
                    stdin=other_end.fileno(),
                    stdout=subprocess.DEVNULL,
                    env={**environment, "PYTHONPATH": os.pathsep.join(sys.path)},
                    start_new_session=True,  # Ctrl-C must not end a script that the node finishes.
                )
            except OSError:
                self._socket.close()
                raise

    async def run(self, request: RunRequest, call: CallHandler) -> bytes | None:
        """Run a script. Raise OSError, EOFError or DecodeError if the worker fails."""
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(self._socket, messages.encode(request))
        while True:
            size = int.from_bytes(await self._read(messages.HEADER_BYTES))
            if size > limits.redis.SCRIPT_MESSAGE_BYTES_MAX:
                raise EOFError
            message: CallRequest | RunResponse = _decode(await self._read(size))
            if isinstance(message, RunResponse):
                return message.reply
            response = CallResponse(await call(message.request))
            await loop.sock_sendall(self._socket, messages.encode(response))
            # A socket that is ready does not suspend this task, so other work must get its turn.
            await asyncio.sleep(0)

    async def _read(self, size: int) -> bytearray:
        loop, received = asyncio.get_running_loop(), self._received
        while len(received) < size:
            chunk = await loop.sock_recv(self._socket, limits.redis.READ_AHEAD_BYTES_MAX)
            if not chunk:
                raise EOFError
            received += chunk
        data, self._received = received[:size], received[size:]
        return data

    def stop(self) -> int:
        """End the process if it still runs, and return its exit status."""
        self.process.kill()
        self._socket.close()
        return self.process.wait()


class WorkerPool:
    """Runs scripts in up to `SCRIPT_WORKERS_MAX` processes. Further scripts wait in order."""

    def __init__(self) -> None:
        """Create a pool that has no workers yet."""
        self._idle: list[_Worker] = []
        self._capacity = asyncio.Semaphore(limits.redis.SCRIPT_WORKERS_MAX)

    async def run(self, request: RunRequest, call: CallHandler) -> bytes:
        """Run a script and return its encoded reply, which may be an error.

        An exception from `call` and a cancellation both end the script's worker.

        Raises:
            ScriptAbortedError: The script exceeded a limit, or its worker failed.
        """
        async with self._capacity:
            worker = self._take_worker()
            try:
                reply = await worker.run(request, call)
            except (OSError, EOFError, DecodeError):
                raise _describe_exit(worker.stop(), request) from None
            except BaseException:
                worker.stop()
                raise
            if reply is None:
                worker.stop()  # The process may not return the memory to the system.
                raise ScriptAbortedError(
                    f"ERR the script needed more than {request.memory_bytes_max} bytes of memory;"
                    " nothing was done"
                )
            self._idle.append(worker)
            return reply

    def _take_worker(self) -> _Worker:
        while self._idle:
            worker = self._idle.pop()
            if worker.process.poll() is None:
                return worker
            worker.stop()
        try:
            return _Worker()
        except OSError as error:
            raise ScriptAbortedError(
                f"UNAVAILABLE this node cannot start a process for the script ({error}); nothing"
                " was done"
            ) from None

    def close(self) -> None:
        """End the idle workers. The caller must first cancel the running scripts."""
        while self._idle:
            self._idle.pop().stop()


def _describe_exit(status: int, request: RunRequest) -> ScriptAbortedError:
    if status == -signal.SIGPROF:
        return ScriptAbortedError(
            f"ERR the script used more than {request.cpu_ms_max} ms of CPU time; nothing was done"
        )
    if status in (-signal.SIGSEGV, -signal.SIGBUS, -signal.SIGABRT):
        return ScriptAbortedError(
            "ERR the script crashed the Lua interpreter, for example with a pattern that overflows"
            " the stack; nothing was done"
        )
    return ScriptAbortedError(
        f"UNAVAILABLE the process that ran the script ended with status {status}; nothing was done"
    )
