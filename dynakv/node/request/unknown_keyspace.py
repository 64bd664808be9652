"""Requests for a keyspace that this node does not know: refused for good only when that is certain.

A keyspace may have been made while this node heard nothing of the others, and whoever made it was
told so when a majority of the members knew it. So a majority is asked, after the request came: if
none of them has a newer layout, there is no such keyspace. Requests that come while others are
being asked about wait for the next question.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import DataRequest
from dynakv.node.messages.topology import RebalanceStatusRequest, RebalanceStatusResponse
from dynakv.node.state.context import Context

_Request = tuple[int, DataRequest, Failure]  # call, message, why it would be refused
_Refuse = Callable[[int, DataRequest, Failure], None]


class UnknownKeyspaceResolver:
    """Asks for many requests at once, one question at a time."""

    def __init__(
        self, ctx: Context, serve: Callable[[int, DataRequest], None], refuse: _Refuse
    ) -> None:
        """`serve` gets what may be served after all, `refuse` the rest."""
        self._ctx = ctx
        self._serve = serve
        self._refuse = refuse
        self._waiting: list[_Request] = []
        self._asking: list[_Request] = []  # about these the others are being asked
        self._question = 0
        self._out = 0  # answers to it that are still to come
        self._unsure: dict[NodeId, None] = {}  # members that may have a newer layout

    def resolve(self, call: int, message: DataRequest, failure: Failure) -> None:
        """Refuse a request with this failure, unless there is a keyspace of that name."""
        if failure.kind is not ErrorKind.INVALID:
            self._refuse(call, message, failure)
        elif len(self._waiting) >= limits.topology.UNKNOWN_KEYSPACE_REQUESTS_MAX:
            why = f"nothing was done: {len(self._waiting)} requests ask for keyspaces that this"
            self._refuse(call, message, Failure(ErrorKind.EXHAUSTED, f"{why} node does not know"))
        else:
            self._waiting.append((call, message, failure))
            if not self._asking:
                self._ask()

    def _ask(self) -> None:
        """Ask about all who wait."""
        ctx = self._ctx
        self._asking, self._waiting = self._waiting, []
        if not self._asking:
            return
        self._question += 1
        self._out, self._unsure = len(ctx.peers.ids), dict.fromkeys(ctx.peers.ids)
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for peer in ctx.peers.ids:
            ctx.runtime.send_request(
                peer,
                RebalanceStatusRequest(),
                deadline_ms,
                partial(self._heard, self._question, peer),
            )
        self._decide()

    def _heard(self, question: int, peer: NodeId, reply: object) -> None:
        if question == self._question and self._asking:
            self._out -= 1
            # Epoch 0 is said by who has perhaps forgotten the newest layout.
            if (
                isinstance(reply, RebalanceStatusResponse)
                and 0 < reply.epoch <= self._ctx.topology.layout.epoch
            ):
                self._unsure.pop(peer, None)
            self._decide()

    def _decide(self) -> None:
        """Answer once enough is known."""
        ctx = self._ctx
        certain = ctx.topology.layout.has_majority_without(self._unsure)
        newer = ctx.topology.newest_epoch > ctx.topology.layout.epoch
        if self._out and not (certain or newer):
            return
        asking, self._asking = self._asking, []
        for call, message, failure in asking:
            if message.keyspace in ctx.topology.by_name:
                self._serve(call, message)
            elif certain and not newer:
                self._refuse(call, message, failure)
            else:
                self._refuse(call, message, Failure(ErrorKind.UNAVAILABLE, self._why(message)))
        self._ask()

    def _why(self, message: DataRequest) -> str:
        return (
            f"nothing was done: keyspace {message.keyspace!r} is not known at node"
            f" {self._ctx.node_id}, and no majority of the members says that there is none;"
            " try again"
        )
