"""Handles requests for a keyspace that is not in this node's copy of the cluster layout.

"The keyspace does not exist" is a permanent error, so the node returns it only when it is certain.
The keyspace may have been created while this node was cut off. Its creation was acknowledged only
after a majority of the cluster's members had the new layout. The node therefore polls the other
members after the request has arrived. If a majority has no newer layout, the keyspace does not
exist.

Requests that arrive during a poll wait for the next poll.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import DataRequest
from dynakv.node.messages.topology import RebalanceStatusRequest, RebalanceStatusResponse
from dynakv.node.state.context import Context

# A call ID, a request, and the failure that validation returned.
_Request = tuple[int, DataRequest, Failure]
_Reject = Callable[[int, DataRequest, Failure], None]


class UnknownKeyspaceResolver:
    """Checks with the peers whether a keyspace that this node does not know really is missing.

    It polls them for the version of their cluster layout. One poll runs at a time, and answers all
    client requests that were waiting when it started.
    """

    def __init__(
        self, ctx: Context, serve: Callable[[int, DataRequest], None], reject: _Reject
    ) -> None:
        """Pass a request to `serve` if its keyspace turns out to exist, else to `reject`."""
        self._ctx = ctx
        self._serve = serve
        self._reject = reject
        self._waiting: list[_Request] = []
        self._polling: list[_Request] = []  # The requests that wait for the current poll.
        self._poll_id = 0
        self._outstanding = 0  # The responses that the current poll still expects.
        self._unconfirmed: dict[NodeId, None] = {}  # The peers that may have a newer layout.

    def resolve(self, call_id: int, request: DataRequest, failure: Failure) -> None:
        """Hold a request for an unknown keyspace until the peers confirm that it does not exist.

        The request is then rejected with `failure`. It is served if the keyspace appears in the
        meantime, and rejected with a retryable error if too few peers confirm. A `failure` that is
        already retryable is returned to the client immediately.
        """
        if failure.kind is not ErrorKind.INVALID:
            self._reject(call_id, request, failure)
        elif len(self._waiting) >= limits.topology.UNKNOWN_KEYSPACE_REQUESTS_MAX:
            reason = (
                f"nothing was done: {len(self._waiting)} requests for keyspaces that this node"
                " does not know are already waiting"
            )
            self._reject(call_id, request, Failure(ErrorKind.EXHAUSTED, reason))
        else:
            self._waiting.append((call_id, request, failure))
            if not self._polling:
                self._start_poll()

    def _start_poll(self) -> None:
        """Start a poll for all waiting requests, if there are any."""
        ctx = self._ctx
        self._polling, self._waiting = self._waiting, []
        if not self._polling:
            return
        self._poll_id += 1
        self._outstanding, self._unconfirmed = len(ctx.peers.ids), dict.fromkeys(ctx.peers.ids)
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for peer in ctx.peers.ids:
            ctx.runtime.send_request(
                peer,
                RebalanceStatusRequest(),
                deadline_ms,
                partial(self._on_response, self._poll_id, peer),
            )
        self._try_finish_poll()

    def _on_response(self, poll_id: int, peer: NodeId, response: object) -> None:
        if poll_id == self._poll_id and self._polling:
            self._outstanding -= 1
            # A peer that may have lost its newest layout reports epoch 0.
            if (
                isinstance(response, RebalanceStatusResponse)
                and 0 < response.epoch <= self._ctx.topology.layout.epoch
            ):
                self._unconfirmed.pop(peer, None)
            self._try_finish_poll()

    def _try_finish_poll(self) -> None:
        """Answer the requests of the current poll, if enough peers have responded."""
        ctx = self._ctx
        certain = ctx.topology.layout.has_majority_without(self._unconfirmed)
        newer = ctx.topology.newest_epoch > ctx.topology.layout.epoch
        if self._outstanding and not (certain or newer):
            return
        requests, self._polling = self._polling, []
        for call_id, request, failure in requests:
            if request.keyspace in ctx.topology.by_name:
                self._serve(call_id, request)
            elif certain and not newer:
                self._reject(call_id, request, failure)
            else:
                self._reject(
                    call_id,
                    request,
                    Failure(ErrorKind.UNAVAILABLE, self._unconfirmed_message(request)),
                )
        self._start_poll()

    def _unconfirmed_message(self, request: DataRequest) -> str:
        return (
            f"nothing was done: keyspace {request.keyspace!r} is not known at node"
            f" {self._ctx.node_id}, and no majority of the members has confirmed that it does not"
            " exist; try again"
        )
