"""Submission of a client request to the node, and collection of its partial responses."""

import asyncio
from typing import Final

from dynakv.core.caller import Caller
from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler, NodeView
from dynakv.node.messages.client import ChangeResponse, ClientRequest, ClientResponse, ErrorResponse

QUEUE_FULL: Final = Failure(
    ErrorKind.EXHAUSTED, "this node has too many unfinished requests. Retry later."
)

HANDLER_FAULT: Final = Failure(
    ErrorKind.UNKNOWN,
    "the outcome is unknown: the node had an unexpected error, which is a bug in DynaKV. The node's"
    " log has the details.",
)


class ResponseCollector:
    """Collects the node's responses to one request, until every key has been answered.

    The node may answer a request in several partial responses ("parts"). Each part covers some of
    the request's entries, which are its keys or its atomic batches.

    It uses one future per request, not one per key. A cancelled call needs no cleanup, because the
    node drops its reference to the collector after the last part.
    """

    __slots__ = ("_complete", "_missing", "_parts")

    def __init__(self, entries: int) -> None:
        """Create a collector that waits for `entries` keys or batches, at least one."""
        assert entries > 0
        self._missing = entries
        self._parts: list[ClientResponse] = []
        self._complete: asyncio.Future[list[ClientResponse]] = (
            asyncio.get_running_loop().create_future()
        )

    def add(self, part: ClientResponse) -> None:
        """Store a response that answers some of the request's keys. The node calls this."""
        self._parts.append(part)
        self._missing -= len(part.entries)
        # The future is done already if the call was cancelled.
        if self._missing <= 0 and not self._complete.done():
            self._complete.set_result(self._parts)

    async def parts(self) -> list[ClientResponse]:
        """Wait until every key of the request is answered, and return the partial responses."""
        return await self._complete


def submit(
    node: ClientHandler, message: ClientRequest, caller: Caller, entries: int = 1
) -> ResponseCollector | None:
    """Submit a request with `entries` keys or batches to the node.

    Return the object that collects the responses, or None if the node's queue is full.
    """
    collector = ResponseCollector(entries)
    return collector if node.submit(message, collector.add, caller) else None


async def change_layout(
    node: ClientHandler, change: LayoutChange, caller: Caller
) -> ChangeResponse | Failure:
    """Submit a change of the cluster's keyspaces or members, and wait for its result."""
    collector = submit(node, change, caller)
    if collector is None:
        return QUEUE_FULL
    (part,) = await collector.parts()
    if isinstance(part, ErrorResponse):
        return part.failure
    assert isinstance(part, ChangeResponse)
    return part


def default_ttl_ms(node: NodeView, keyspace: str) -> int:
    """Return a keyspace's default TTL, or 0 if it has none or does not exist.

    A Raft group does not know the keyspace's settings, so the caller puts this TTL into each
    command.
    """
    entry = node.layout().keyspace(keyspace)
    return 0 if entry is None else entry.settings.default_ttl_ms
