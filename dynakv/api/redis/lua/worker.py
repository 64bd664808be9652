"""The program of a script worker, which runs one Lua script at a time.

Standard input is a socket that is connected to the node, and the worker exits when it closes. Each
script gets a new Lua interpreter, so no script can leave anything behind for another one.

The kernel ends the worker with SIGPROF if a script exceeds its CPU time. A Lua instruction hook
could not do that, because Lua does not call hooks while it matches a pattern. The signal also ends
a busy worker whose node has died.
"""

import os
import resource
import secrets
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from lupa.lua51 import LuaMemoryError, LuaRuntime
from msgspec import msgpack

from dynakv import limits
from dynakv.api.redis.lua import libraries, messages
from dynakv.api.redis.lua.messages import CallRequest, CallResponse, RunRequest, RunResponse

T = TypeVar("T")


class _NodeConnection:
    """The blocking connection to the node."""

    def __init__(self) -> None:
        self._socket = socket.socket(fileno=0)
        self._reader = self._socket.makefile("rb")

    def send(self, message: CallRequest | RunResponse) -> None:
        try:
            self._socket.sendall(messages.encode(message))
        except OSError:
            os._exit(0)

    def receive(self, message_type: type[T]) -> T:
        return msgpack.decode(self._read(int.from_bytes(self._read())), type=message_type)

    def _read(self, size: int = messages.HEADER_BYTES) -> bytes:
        with suppress(OSError):
            if len(data := self._reader.read(size)) == size:
                return data
        os._exit(0)

    def call(self, *request: bytes) -> bytes:
        """Let the node run a Redis command, and return its encoded reply."""
        if sum(map(len, request)) > limits.redis.REQUEST_BYTES_MAX:
            return b"-ERR the command has more than %d bytes\r\n" % limits.redis.REQUEST_BYTES_MAX
        self.send(CallRequest(list(request)))
        return self.receive(CallResponse).reply


def _deny_attribute(_object: object, _name: object, _is_setting: bool) -> str:
    raise AttributeError


def _create_runtime(memory_bytes_max: int | None = None) -> Any:
    return LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        attribute_filter=_deny_attribute,
        unpack_returned_tuples=True,
        max_memory=memory_bytes_max,
    )


def _run(sandbox: bytes, request: RunRequest, call: Callable[..., bytes]) -> bytes | None:
    """Run a script in a new interpreter. Return its reply, or None if it ran out of memory."""
    functions = {b"call": call, **libraries.FUNCTIONS}

    def call_host(name: bytes, *arguments: object) -> tuple[bool, object]:
        # An exception would reach Lua as a Python object, so only its text is returned.
        try:
            return True, functions[name](*arguments)
        except Exception as error:  # noqa: BLE001
            return False, (str(error) or "not enough memory").encode(errors="replace")

    try:
        runtime = _create_runtime(request.memory_bytes_max)
        seed = secrets.randbits(31)
        run = runtime.execute(sandbox, call_host, limits.redis.SCRIPT_NESTING_MAX, seed)
        keys, arguments = runtime.table_from(request.keys), runtime.table_from(request.arguments)
        reply: bytes | None = run(
            request.source, request.sha, keys, arguments, request.null, request.compile_only
        )
    except (LuaMemoryError, MemoryError):
        return None
    if reply is not None and len(reply) > limits.redis.REPLY_BYTES_MAX:
        return b"-ERR the reply has more than %d bytes\r\n" % limits.redis.REPLY_BYTES_MAX
    return reply


def _restrict_process() -> None:
    """Forbid new files, sockets and processes, in case a script exploits a bug in Lua."""
    for kind in (resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC, resource.RLIMIT_CORE):
        resource.setrlimit(kind, (0, 0))
    with suppress(ValueError):  # The limit is already lower, or the system does not support it.
        resource.setrlimit(resource.RLIMIT_AS, (limits.redis.SCRIPT_WORKER_BYTES_MAX,) * 2)
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def main() -> None:
    """Run the node's scripts until the node closes the connection."""
    node = _NodeConnection()
    compile_chunk = _create_runtime().eval(
        b"function(source) return string.dump(assert(loadstring(source, '=sandbox'))) end"
    )
    sandbox = compile_chunk(Path(__file__).with_name("sandbox.lua").read_bytes())
    sys.setrecursionlimit(4 * limits.redis.SCRIPT_NESTING_MAX + 100)
    _restrict_process()
    while True:
        request = node.receive(RunRequest)
        signal.setitimer(signal.ITIMER_PROF, request.cpu_ms_max / 1000)
        reply = _run(sandbox, request, node.call)
        signal.setitimer(signal.ITIMER_PROF, 0)
        node.send(RunResponse(reply))


if __name__ == "__main__":
    main()
