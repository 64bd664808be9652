"""The NodeInternal service, which receives the requests of other nodes.

Most requests arrive on Exchange, a long-lived bidirectional gRPC stream. Each message of that
stream is a frame that holds many requests, and the node responds to them in any order. The
responses of one event loop iteration are sent in one frame, because a gRPC write costs as much as
processing a hundred keys. If a peer does not read its responses, the service stops reading its
requests.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterable, Callable
from functools import partial
from math import inf
from typing import Final

from grpc import stream_stream_rpc_method_handler
from grpc.aio import InternalError

from dynakv import limits
from dynakv.api.grpc.handler import Context, Method, unary
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.grpc.ring_state import RingState
from dynakv.api.grpc.status import abort
from dynakv.codec import frame as codec_frame
from dynakv.codec import membership, replica
from dynakv.errors import ErrorKind, Failure, PeerError
from dynakv.interfaces import NodeHandle
from dynakv.node.messages.membership import PeerHeartbeatResponse
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.raft import RaftBatchResponse
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.transport.connection import PeerConnection, start_task
from dynakv.transport.http2 import SERVER_OPENING
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2

SERVICE: Final = pb.DESCRIPTOR.services_by_name["NodeInternal"]


class NodeInternal:
    """The implementation of the NodeInternal gRPC service for one node."""

    def __init__(self, node: NodeHandle, join_requests: JoinRequests | None = None) -> None:
        """Create the service.

        `join_requests` is the list of nodes that wait to join. Pass the KVStore service's list, so
        that both services report the same nodes.
        """
        self._node = node
        self._join_requests = join_requests or JoinRequests(node)
        self._ring_state = RingState(node, self._join_requests)
        self.malformed_frames = 0  # Streams that were closed because of a protocol violation.
        self.oversize_responses = 0  # Responses that were too large for a gRPC message.

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        return {
            "Replicate": unary(self.replicate, pb.ReplicateRequest),
            "AddNode": unary(self._join_requests.add_node, pb.AddNodeRequest),
            "Heartbeat": unary(self.heartbeat, pb.HeartbeatRequest),
            "GetRingState": unary(self._ring_state.get, ring_pb2.GetRingStateRequest),
            "Exchange": stream_stream_rpc_method_handler(self.exchange),
        }

    async def replicate(
        self, request: pb.ReplicateRequest, context: Context
    ) -> pb.ReplicateResponse:
        """Merge the request's records into this replica, and respond once they are durable."""
        del context
        result = await self._submit(
            codec_frame.decode_header(request.header), replica.decode_write_request(request.write)
        )
        response = pb.ReplicateResponse(header=codec_frame.encode_header(self._node.header()))
        if isinstance(result, PeerFailure):
            codec_frame.fill_failure(response.failure, result)
        else:
            assert isinstance(result, ReplicaWriteResponse)
            response.write.SetInParent()
            replica.fill_write_response(response.write, result)
        return response

    async def heartbeat(
        self, request: pb.HeartbeatRequest, context: Context
    ) -> pb.HeartbeatResponse:
        """Pass one heartbeat to the node and return the node's response."""
        del context
        result = await self._submit(
            codec_frame.decode_header(request.header),
            membership.decode_heartbeat_request(request.heartbeat),
        )
        response = pb.HeartbeatResponse(header=codec_frame.encode_header(self._node.header()))
        if isinstance(result, PeerFailure):
            codec_frame.fill_failure(response.failure, result)
        else:
            assert isinstance(result, PeerHeartbeatResponse)
            response.heartbeat.SetInParent()
            membership.fill_heartbeat_response(response.heartbeat, result)
        return response

    async def exchange(self, frames: AsyncIterable[bytes], context: Context) -> None:
        """Serve a peer's stream of requests through the gRPC library until the peer closes it.

        Only other gRPC clients reach this method. DynaKV nodes bypass the library (see `accept`),
        which is faster.
        """
        filled, emptied = asyncio.Event(), asyncio.Event()
        responses = ResponseQueue(self, self._node, filled.set)

        async def write() -> None:
            """Tell the peer that this node is serving, then send responses as they arrive."""
            # A write fails once the stream has ended. gRPC then cancels the reader too.
            with contextlib.suppress(InternalError):
                await context.write(codec_frame.encode_frame(self._node.header()))
                while True:
                    # This task resumes in the event loop iteration after the event was set, so it
                    # finds all responses of that iteration.
                    await filled.wait()
                    filled.clear()
                    while frame := responses.next_frame():
                        await context.write(frame)
                        emptied.set()

        writer = start_task(write())
        try:
            async for raw in frames:
                responses.handle_frame(raw)
                while responses.size > limits.transport.OUTSTANDING_BYTES_MAX:
                    emptied.clear()
                    await emptied.wait()
        except PeerError as error:
            self.malformed_frames += 1
            await abort(context, Failure(ErrorKind.INVALID, str(error)))
        finally:
            responses.close()
            writer.cancel()

    def accept(self) -> PeerConnection:
        """Return the asyncio protocol that serves a peer's requests without the gRPC library."""
        return _DirectStream(self, self._node).connection

    async def _submit(self, header: Header, request: PeerRequest) -> PeerResponse:
        if not self._node.handle_header(header):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        future: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def respond(response: PeerResponse) -> None:
            if not future.done():  # It is done already if the call was cancelled.
                future.set_result(response)

        if not self._node.submit_peer_request(header.node_id, request, respond):
            return PeerFailure(FailureReason.OVERLOADED)
        return await future


class ResponseQueue:
    """Submits the requests of one peer's stream to the node, and queues the responses.

    `size` is the number of bytes that are queued and not yet sent.
    """

    def __init__(self, service: NodeInternal, node: NodeHandle, wake: Callable[[], object]) -> None:
        """Create an empty queue. It calls `wake` whenever `next_frame` has something to send."""
        self._service = service
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._wake = wake
        # Each encoded response, with the event loop time after which it is dropped.
        self._responses: deque[tuple[bytes, float]] = deque()
        self.size = 0
        self._flush_timer: asyncio.TimerHandle | None = None
        self._closed = False

    def handle_frame(self, raw: bytes) -> None:
        """Submit all requests in a message from the peer. Raise `PeerError` if it is malformed."""
        frame = codec_frame.decode_frame(raw)
        header = frame.header
        if frame.responses:
            raise PeerError(
                f"{header.node_id} sent responses on a stream on which it may only send requests"
            )
        is_member = self._node.handle_header(header)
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
                if not self._node.submit_peer_request(header.node_id, request, respond, timeout_ms):
                    respond(PeerFailure(FailureReason.OVERLOADED))

    def next_frame(self) -> bytes:
        """Dequeue the responses that fit in one network message (frame), and return it encoded.

        Responses that have waited too long are dropped. Return empty bytes if there is nothing to
        send.
        """
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        parts: list[bytes] = []
        size = 0
        now_s = self._loop.time()
        while self._responses:
            part, deadline_s = self._responses[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._responses.popleft()
            self.size -= len(part)
            if now_s <= deadline_s:
                parts.append(part)
                size += len(part)
        return codec_frame.encode_frame(self._node.header(), parts) if parts else b""

    def close(self) -> None:
        """Discard all queued and future responses, because the stream has ended.

        The peer treats its unanswered requests as failed when it loses the stream.
        """
        self._closed = True
        self._responses.clear()

    def _enqueue(self, call_id: int, response: PeerResponse, timeout_s: float = 0.0) -> None:
        """Queue a response, which is dropped if it is still queued after half of `timeout_s`.

        Without that limit, a slow link would fill up with responses that arrive too late.
        """
        if self._closed:
            return
        part = codec_frame.encode_response(call_id, response)
        if len(part) > limits.transport.PART_BYTES_MAX:
            self._service.oversize_responses += 1
            part = codec_frame.encode_response(call_id, PeerFailure(FailureReason.CONNECTION_LOST))
        deadline_s = self._loop.time() + timeout_s / 2 if timeout_s else inf
        self._responses.append((part, deadline_s))
        self.size += len(part)
        if isinstance(response, RaftBatchResponse) and not response.stale_members:
            self._schedule_delayed_flush()
        else:
            self._wake()

    def _schedule_delayed_flush(self) -> None:
        """Delay the receipt for a batch of Raft messages, to send it with later responses."""
        if self._flush_timer is None:
            self._flush_timer = self._loop.call_later(
                limits.transport.ACK_DELAY_MS / 1000, self._wake
            )


class _DirectStream:
    """Serves one peer's stream of requests directly on its socket, without the gRPC library.

    It does the same work as `NodeInternal.exchange`.
    """

    def __init__(self, service: NodeInternal, node: NodeHandle) -> None:
        self._service = service
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._responses = ResponseQueue(service, node, self._wake)
        self._flush_scheduled = False  # True while a call of `writable` is scheduled.
        self._reading = True
        self._opened = False
        self.connection = PeerConnection(self, SERVER_OPENING)
        self.connection.ended.add_done_callback(self._on_closed)

    def take(self, message: bytes) -> None:
        self._responses.handle_frame(message)
        self._apply_backpressure()

    def writable(self) -> None:
        """Send the queued responses.

        The first call begins with a message that has only a header, which tells the peer that this
        node is serving.
        """
        self._flush_scheduled = False
        if not self._opened:
            self._opened = True
            self.connection.write(codec_frame.encode_frame(self._node.header()))
        while not self.connection.full and (frame := self._responses.next_frame()):
            self.connection.write(frame)
        self._apply_backpressure()

    def _wake(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self.writable)

    def _apply_backpressure(self) -> None:
        """Stop reading requests while too many responses are waiting for the peer to read them."""
        reading = self._responses.size <= limits.transport.OUTSTANDING_BYTES_MAX
        if reading is not self._reading:
            self._reading = reading
            self.connection.set_reading(on=reading)

    def _on_closed(self, ended: "asyncio.Future[PeerError | None]") -> None:
        self._responses.close()
        if not ended.cancelled() and ended.result() is not None:
            self._service.malformed_frames += 1
