"""The messages between a node and a script worker, which are MessagePack after a length header.

The node sends a `RunRequest`. The worker then sends any number of `CallRequest`s, and receives a
`CallResponse` for each. The worker ends the exchange with a `RunResponse`.
"""

from typing import Final

from msgspec import Struct, msgpack

HEADER_BYTES: Final = 4


class RunRequest(Struct, tag=0, array_like=True):
    """A script to run, with its KEYS and ARGV and its limits."""

    source: bytes
    sha: bytes
    keys: list[bytes]
    arguments: list[bytes]
    null: bytes  # the null reply in the client's RESP version
    cpu_ms_max: int
    memory_bytes_max: int
    compile_only: bool = False  # The reply is then empty unless the script has a syntax error.


class CallRequest(Struct, tag=1, array_like=True):
    """A command that the script has passed to `redis.call` or `redis.pcall`."""

    request: list[bytes]


class CallResponse(Struct, tag=2, array_like=True):
    """The encoded reply to a `CallRequest`."""

    reply: bytes


class RunResponse(Struct, tag=3, array_like=True):
    """The encoded reply for the client, or None if the script ran out of memory."""

    reply: bytes | None


def encode(message: RunRequest | CallRequest | CallResponse | RunResponse) -> bytes:
    """Encode a message together with its header."""
    body = msgpack.encode(message)
    return len(body).to_bytes(HEADER_BYTES) + body
