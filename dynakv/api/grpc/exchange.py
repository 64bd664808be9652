"""The Exchange method of NodeInternal, on which a node receives the requests of another node.

Exchange is a long-lived bidirectional gRPC stream. Each of its messages is a frame that holds many
requests, and the node responds to them in any order. The responses of one event loop iteration are
sent in one frame. If a peer does not read its responses, the stream stops reading its requests.
The calling end is in `transport/peers.py`.
"""

import asyncio
from collections import deque
from functools import partial
from math import inf

from grpc import StatusCode

from dynakv import limits
from dynakv.api.grpc.engine.call import Call, CallHandler
from dynakv.codec import frame as codec_frame
from dynakv.errors import ErrorKind, Failure, PeerError
from dynakv.faults import log_fault
from dynakv.interfaces import PeerHandler
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.raft import RaftBatchResponse
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.transport.connection import PEER_KEEPALIVE

# The response for a request that may have been executed, but whose result cannot be sent.
_RESULT_LOST = PeerFailure(FailureReason.CONNECTION_LOST)


class ExchangeStream(CallHandler):
    """Submits the requests of one peer's stream to the node, and sends the responses."""

    def __init__(self, node: PeerHandler, call: Call) -> None:
        """Send a frame that has only a header, which tells the peer that this node is serving."""
        self._node = node
        self._call = call
        self._certificate_node = call.connection.certificate_node
        self._account = call.connection.account
        self._loop = asyncio.get_running_loop()
        # Each encoded response, with the event loop time after which it is dropped.
        self._responses: deque[tuple[bytes, float]] = deque()
        self._queued_bytes = 0  # The size of `_responses`, which is charged to the account.
        self._unanswered = 0  # Requests whose response has not been queued yet.
        self._request_ended = False
        self._send_scheduled = False
        self._delayed_send: asyncio.TimerHandle | None = None
        call.connection.set_keepalive(PEER_KEEPALIVE)
        call.send(codec_frame.encode_frame(node.header()))

    def handle_message(self, message: bytes) -> None:
        """Submit all requests in a frame. A malformed frame ends the stream."""
        try:
            self._submit_frame(codec_frame.decode_frame(message))
        except PeerError as error:
            self._call.fail(Failure(ErrorKind.INVALID, str(error)))

    def _submit_frame(self, frame: codec_frame.Frame) -> None:
        header = frame.header
        if self._certificate_node not in (None, header.node_id):
            raise PeerError(
                f"the frame is from node {header.node_id!r:.80}, but the certificate is for node"
                f" {self._certificate_node!r}"
            )
        if frame.responses:
            raise PeerError(
                f"{header.node_id} sent responses on a stream on which it may only send requests"
            )
        is_member = self._node.handle_header(header)
        self._unanswered += len(frame.requests)
        for (call_id, request), timeout_ms in zip(frame.requests, frame.timeouts_ms, strict=True):
            if request is None:
                self._enqueue(call_id, PeerFailure(FailureReason.UNSUPPORTED))
            elif not is_member and not isinstance(request, FetchLayoutRequest | PushLayoutRequest):
                # Layout requests are accepted even from unknown senders. They let a node learn that
                # it was removed while it was down, and let a node that was restored from an old
                # backup learn of the members that joined since.
                self._enqueue(call_id, PeerFailure(FailureReason.CLUSTER_MISMATCH))
            else:
                respond = partial(self._enqueue, call_id, timeout_s=timeout_ms / 1000)
                traces = frame.trace_contexts.get(call_id, b"")
                if not self._node.submit_peer_request(
                    header.node_id, request, respond, timeout_ms, traces
                ):
                    respond(PeerFailure(FailureReason.OVERLOADED))

    def handle_request_end(self) -> None:
        """Finish the call once all of its requests have been answered."""
        self._request_ended = True
        self._schedule_send()

    def handle_writable(self) -> None:
        """Send the queued responses, and read requests again if few enough remain queued."""
        call = self._call
        if self._delayed_send is not None:
            self._delayed_send.cancel()
            self._delayed_send = None
        while self._responses and not call.full:
            if parts := self._take_frame_parts():
                call.send(codec_frame.encode_frame(self._node.header(), parts))
        if self._request_ended and not self._unanswered and not self._responses:
            call.finish(StatusCode.OK)
        elif self._queued_bytes <= limits.transport.OUTSTANDING_BYTES_MAX:
            call.resume()

    def handle_close(self) -> None:
        """Discard the queued responses. The peer treats its unanswered requests as failed."""
        self._responses.clear()
        self._account.release(self._queued_bytes)
        self._queued_bytes = 0

    def _take_frame_parts(self) -> list[bytes]:
        """Dequeue the responses that fit in one frame, except those that have waited too long."""
        parts: list[bytes] = []
        size = taken_bytes = 0
        now_s = self._loop.time()
        while self._responses:
            part, deadline_s = self._responses[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._responses.popleft()
            taken_bytes += len(part)
            if now_s <= deadline_s:
                parts.append(part)
                size += len(part)
        self._queued_bytes -= taken_bytes
        self._account.release(taken_bytes)
        return parts

    def _enqueue(self, call_id: int, response: PeerResponse, timeout_s: float = 0.0) -> None:
        """Queue a response, which is dropped if it is still queued after half of `timeout_s`.

        Without that limit, a slow link would fill up with responses that arrive too late.
        """
        if self._call.finished:
            return
        self._unanswered -= 1
        part = self._encode(call_id, response)
        deadline_s = self._loop.time() + timeout_s / 2 if timeout_s else inf
        self._responses.append((part, deadline_s))
        self._queued_bytes += len(part)
        if self._queued_bytes > limits.transport.OUTSTANDING_BYTES_MAX:
            self._call.pause()
        if not isinstance(response, RaftBatchResponse) or response.stale_members:
            self._schedule_send()
        elif self._delayed_send is None:
            # The receipt for a batch of Raft messages can wait for later responses.
            delay_s = limits.transport.ACK_DELAY_MS / 1000
            self._delayed_send = self._loop.call_later(delay_s, self._send)

    def _encode(self, call_id: int, response: PeerResponse) -> bytes:
        """Encode a response and charge its size. A failure replaces a response that is too big."""
        try:
            part = codec_frame.encode_response(call_id, response)
        except Exception as error:  # noqa: BLE001
            log_fault("encoding a response to a peer", error)
        else:
            if len(part) <= limits.api.SMALL_RESPONSE_BYTES_MAX:
                self._account.charge(len(part))
                return part
            if len(part) <= limits.transport.PART_BYTES_MAX and self._account.try_charge(len(part)):
                return part
        return self._encode(call_id, _RESULT_LOST)

    def _schedule_send(self) -> None:
        if not self._send_scheduled:
            self._send_scheduled = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        self._send_scheduled = False
        self.handle_writable()
        self._call.connection.flush()
