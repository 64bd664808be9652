"""NodeInternal: the gRPC door for peers.

One Exchange stream carries many asks in one frame. Their replies come whenever the node has them;
those of one turn of the event loop leave as one frame, because a write of gRPC costs as much as the
work on a hundred keys. While a peer does not read its replies, no more of its asks are taken.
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
from dynakv.api.grpc import handler
from dynakv.api.grpc.handler import Context, Method, unary
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.grpc.ring_state import RingState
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
    """Serves peers out of one node's inbox."""

    def __init__(self, inbox: NodeHandle, join_requests: JoinRequests | None = None) -> None:
        """Serve `inbox`; `join_requests` are shown by the other service, too."""
        self._inbox = inbox
        self._join_requests = join_requests or JoinRequests(inbox)
        self._ring_state = RingState(inbox, self._join_requests)
        self.malformed_frames = 0  # streams ended because a peer broke the protocol
        self.oversize_responses = 0  # replies that fit no message

    def handlers(self) -> dict[str, Method]:
        """Return the handler of each method of the service."""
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
        """Merge records into this node's."""
        del context
        reply = await self._submit(
            codec_frame.decode_header(request.header), replica.decode_write_request(request.write)
        )
        response = pb.ReplicateResponse(header=codec_frame.encode_header(self._inbox.header()))
        if isinstance(reply, PeerFailure):
            codec_frame.fill_failure(response.failure, reply)
        else:
            assert isinstance(reply, ReplicaWriteResponse)
            response.write.SetInParent()
            replica.fill_write_response(response.write, reply)
        return response

    async def heartbeat(
        self, request: pb.HeartbeatRequest, context: Context
    ) -> pb.HeartbeatResponse:
        """Answer that this node lives."""
        del context
        reply = await self._submit(
            codec_frame.decode_header(request.header),
            membership.decode_heartbeat_request(request.heartbeat),
        )
        response = pb.HeartbeatResponse(header=codec_frame.encode_header(self._inbox.header()))
        if isinstance(reply, PeerFailure):
            codec_frame.fill_failure(response.failure, reply)
        else:
            assert isinstance(reply, PeerHeartbeatResponse)
            response.heartbeat.SetInParent()
            membership.fill_heartbeat_response(response.heartbeat, reply)
        return response

    async def exchange(self, frames: AsyncIterable[bytes], context: Context) -> None:
        """Answer the asks of one peer that speaks gRPC by a library, until it closes the stream."""
        filled, emptied = asyncio.Event(), asyncio.Event()
        replies = ResponseQueue(self, self._inbox, filled.set)

        async def write() -> None:
            """Send a frame without messages, which opens the stream, and then all replies."""
            # A write fails when the stream has ended: gRPC then cancels its reader as well.
            with contextlib.suppress(InternalError):
                await context.write(codec_frame.encode_frame(self._inbox.header()))
                while True:
                    # Setting the event resumes this in the loop's next turn: by then the replies
                    # of the current one are all there.
                    await filled.wait()
                    filled.clear()
                    while frame := replies.next_frame():
                        await context.write(frame)
                        emptied.set()

        writer = start_task(write())
        try:
            async for raw in frames:
                replies.handle_frame(raw)
                while replies.size > limits.transport.OUTSTANDING_BYTES_MAX:
                    emptied.clear()
                    await emptied.wait()
        except PeerError as error:
            self.malformed_frames += 1
            await handler.abort(context, Failure(ErrorKind.INVALID, str(error)))
        finally:
            replies.close()
            writer.cancel()

    def accept(self) -> PeerConnection:
        """Return the wire for a peer that speaks gRPC as this node does."""
        return _DirectStream(self, self._inbox).connection

    async def _submit(self, header: Header, message: PeerRequest) -> PeerResponse:
        if not self._inbox.handle_header(header):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        whole: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def answer(reply: PeerResponse) -> None:
            if not whole.done():  # the caller has gone away
                whole.set_result(reply)

        if not self._inbox.submit_peer_request(header.node_id, message, answer):
            return PeerFailure(FailureReason.OVERLOADED)
        return await whole


class ResponseQueue:
    """What one peer asked and this node replies. `size`: bytes that have not left yet."""

    def __init__(
        self, service: NodeInternal, inbox: NodeHandle, wake: Callable[[], object]
    ) -> None:
        """Call `wake` when there are frames to send; it may wait until the end of the turn."""
        self._service = service
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._wake = wake
        # With when nobody waits for it any more, in seconds of the event loop.
        self._responses: deque[tuple[bytes, float]] = deque()
        self.size = 0
        self._flush_timer: asyncio.TimerHandle | None = None
        self._closed = False

    def handle_frame(self, raw: bytes) -> None:
        """Hand the asks of a frame to the node. Raises PeerError where it is malformed."""
        frame = codec_frame.decode_frame(raw)
        header = frame.header
        if frame.responses:
            raise PeerError(f"{header.node_id} sent replies on a stream that carries its asks")
        heard = self._inbox.handle_header(header)
        for (call, message), timeout_ms in zip(frame.requests, frame.timeouts_ms, strict=True):
            if message is None:
                self._enqueue(call, PeerFailure(FailureReason.UNSUPPORTED))
            elif not heard and not isinstance(message, FetchLayoutRequest | PushLayoutRequest):
                # But a member that was removed while it was away may learn that, and one that was
                # set back to a time before its peers came may be told of them.
                self._enqueue(call, PeerFailure(FailureReason.CLUSTER_MISMATCH))
            else:
                answer = partial(self._enqueue, call, timeout_s=timeout_ms / 1000)
                if not self._inbox.submit_peer_request(header.node_id, message, answer, timeout_ms):
                    answer(PeerFailure(FailureReason.OVERLOADED))

    def next_frame(self) -> bytes:
        """Return the next frame to send, or nothing."""
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        parts: list[bytes] = []
        size = 0
        now_s = self._loop.time()
        while self._responses:
            part, until_s = self._responses[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._responses.popleft()
            self.size -= len(part)
            if now_s <= until_s:
                parts.append(part)
                size += len(part)
        return codec_frame.encode_frame(self._inbox.header(), parts) if parts else b""

    def close(self) -> None:
        """Let replies that still come go nowhere: the peer has counted them as broken."""
        self._closed = True
        self._responses.clear()

    def _enqueue(self, call: int, reply: PeerResponse, timeout_s: float = 0.0) -> None:
        """Let a reply leave; not after half of its ask's time, which a slow link takes up.

        Else such a link would carry nothing but replies that come too late.
        """
        if self._closed:
            return
        part = codec_frame.encode_response(call, reply)
        if len(part) > limits.transport.PART_BYTES_MAX:
            self._service.oversize_responses += 1
            part = codec_frame.encode_response(call, PeerFailure(FailureReason.CONNECTION_LOST))
        until_s = self._loop.time() + timeout_s / 2 if timeout_s else inf
        self._responses.append((part, until_s))
        self.size += len(part)
        if isinstance(reply, RaftBatchResponse) and not reply.stale_members:
            self._schedule_delayed_flush()
        else:
            self._wake()

    def _schedule_delayed_flush(self) -> None:
        """Let a reply that says nothing but that its ask was taken travel with others."""
        if self._flush_timer is None:
            self._flush_timer = self._loop.call_later(
                limits.transport.ACK_DELAY_MS / 1000, self._wake
            )


class _DirectStream:
    """A peer on a wire: what `NodeInternal.exchange` does, without tasks."""

    def __init__(self, service: NodeInternal, inbox: NodeHandle) -> None:
        self._service = service
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._responses = ResponseQueue(service, inbox, self._wake)
        self._flush_scheduled = False  # `writable` will run
        self._reading = True
        self._opened = False
        self.connection = PeerConnection(self, SERVER_OPENING)
        self.connection.ended.add_done_callback(self._on_closed)

    def take(self, message: bytes) -> None:
        self._responses.handle_frame(message)
        self._apply_backpressure()

    def writable(self) -> None:
        """Send a frame without messages, which opens the stream, then a turn's replies together."""
        self._flush_scheduled = False
        if not self._opened:
            self._opened = True
            self.connection.write(codec_frame.encode_frame(self._inbox.header()))
        while not self.connection.full and (frame := self._responses.next_frame()):
            self.connection.write(frame)
        self._apply_backpressure()

    def _wake(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self.writable)

    def _apply_backpressure(self) -> None:
        """Take no more asks of a peer that does not read its replies."""
        reading = self._responses.size <= limits.transport.OUTSTANDING_BYTES_MAX
        if reading is not self._reading:
            self._reading = reading
            self.connection.set_reading(on=reading)

    def _on_closed(self, ended: "asyncio.Future[PeerError | None]") -> None:
        self._responses.close()
        if not ended.cancelled() and ended.result() is not None:
            self._service.malformed_frames += 1
