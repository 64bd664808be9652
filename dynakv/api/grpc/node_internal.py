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
from dynakv.api.grpc.join import Candidates
from dynakv.api.grpc.ring_state import RingState
from dynakv.codec import frame as codec_frame
from dynakv.codec import membership
from dynakv.errors import ErrorKind, Failure, PeerError
from dynakv.interfaces import Inbox
from dynakv.node.messages.membership import PeerHeartbeatResponse
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.raft import RaftBatchResponse
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.transport.connection import Wire, start
from dynakv.transport.http2 import ACCEPTING
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2

SERVICE: Final = pb.DESCRIPTOR.services_by_name["NodeInternal"]


class NodeInternal:
    """Serves peers out of one node's inbox."""

    def __init__(self, inbox: Inbox, candidates: Candidates | None = None) -> None:
        """Serve `inbox`; `candidates` are shown by the other service, too."""
        self._inbox = inbox
        self._candidates = candidates or Candidates(inbox)
        self._ring_state = RingState(inbox, self._candidates)
        self.malformed_frames = 0  # streams ended because a peer broke the protocol
        self.oversize_replies = 0  # replies that fit no message

    def handlers(self) -> dict[str, Method]:
        """Return the handler of each method of the service."""
        return {
            "Replicate": unary(self.replicate, pb.ReplicateRequest),
            "AddNode": unary(self._candidates.add_node, pb.AddNodeRequest),
            "Heartbeat": unary(self.heartbeat, pb.HeartbeatRequest),
            "GetRingState": unary(self._ring_state.get, ring_pb2.GetRingStateRequest),
            "Exchange": stream_stream_rpc_method_handler(self.exchange),
        }

    async def replicate(
        self, request: pb.ReplicateRequest, context: Context
    ) -> pb.ReplicateResponse:
        """Merge records into this node's."""
        del context
        reply = await self._ask(
            codec_frame.header_of(request.header), codec_frame.save_of(request.save)
        )
        response = pb.ReplicateResponse(header=codec_frame.to_header(self._inbox.header()))
        if isinstance(reply, PeerFailure):
            response.failed.reason = codec_frame.to_reason(reply)
        else:
            assert isinstance(reply, ReplicaWriteResponse)
            response.saved.SetInParent()
            codec_frame.fill_saved(response.saved, reply)
        return response

    async def heartbeat(
        self, request: pb.HeartbeatRequest, context: Context
    ) -> pb.HeartbeatResponse:
        """Answer that this node lives."""
        del context
        reply = await self._ask(
            codec_frame.header_of(request.header), membership.beat_of(request.beat)
        )
        response = pb.HeartbeatResponse(header=codec_frame.to_header(self._inbox.header()))
        if isinstance(reply, PeerFailure):
            response.failed.reason = codec_frame.to_reason(reply)
        else:
            assert isinstance(reply, PeerHeartbeatResponse)
            response.beaten.SetInParent()
            membership.fill_beaten(response.beaten, reply)
        return response

    async def exchange(self, frames: AsyncIterable[bytes], context: Context) -> None:
        """Answer the asks of one peer that speaks gRPC by a library, until it closes the stream."""
        filled, emptied = asyncio.Event(), asyncio.Event()
        replies = Replies(self, self._inbox, filled.set)

        async def write() -> None:
            """Send a frame without messages, which opens the stream, and then all replies."""
            # A write fails when the stream has ended: gRPC then cancels its reader as well.
            with contextlib.suppress(InternalError):
                await context.write(codec_frame.frame(self._inbox.header()))
                while True:
                    # Setting the event resumes this in the loop's next turn: by then the replies
                    # of the current one are all there.
                    await filled.wait()
                    filled.clear()
                    while frame := replies.frame():
                        await context.write(frame)
                        emptied.set()

        writer = start(write())
        try:
            async for raw in frames:
                replies.take(raw)
                while replies.size > limits.transport.OUTSTANDING_BYTES_MAX:
                    emptied.clear()
                    await emptied.wait()
        except PeerError as error:
            self.malformed_frames += 1
            await handler.abort(context, Failure(ErrorKind.INVALID, str(error)))
        finally:
            replies.close()
            writer.cancel()

    def accept(self) -> Wire:
        """Return the wire for a peer that speaks gRPC as this node does."""
        return _Peer(self, self._inbox).wire

    async def _ask(self, header: Header, message: PeerRequest) -> PeerResponse:
        if not self._inbox.heard(header):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        whole: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def answer(reply: PeerResponse) -> None:
            if not whole.done():  # the caller has gone away
                whole.set_result(reply)

        if not self._inbox.peer(header.node_id, message, answer):
            return PeerFailure(FailureReason.OVERLOADED)
        return await whole


class Replies:
    """What one peer asked and this node replies. `size`: bytes that have not left yet."""

    def __init__(self, door: NodeInternal, inbox: Inbox, wake: Callable[[], object]) -> None:
        """Call `wake` when there are frames to send; it may wait until the end of the turn."""
        self._door = door
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._wake = wake
        # With when nobody waits for it any more, in seconds of the event loop.
        self._replies: deque[tuple[bytes, float]] = deque()
        self.size = 0
        self._later: asyncio.TimerHandle | None = None
        self._closed = False

    def take(self, raw: bytes) -> None:
        """Hand the asks of a frame to the node. Raises PeerError where it is malformed."""
        frame = codec_frame.decode_frame(raw)
        header = frame.header
        if frame.replies:
            raise PeerError(f"{header.node_id} sent replies on a stream that carries its asks")
        heard = self._inbox.heard(header)
        for (call, message), timeout_ms in zip(frame.asks, frame.timeouts_ms, strict=True):
            if message is None:
                self._answer(call, PeerFailure(FailureReason.UNSUPPORTED))
            elif not heard and not isinstance(message, FetchLayoutRequest | PushLayoutRequest):
                # But a member that was removed while it was away may learn that, and one that was
                # set back to a time before its peers came may be told of them.
                self._answer(call, PeerFailure(FailureReason.CLUSTER_MISMATCH))
            else:
                answer = partial(self._answer, call, timeout_s=timeout_ms / 1000)
                if not self._inbox.peer(header.node_id, message, answer, timeout_ms):
                    answer(PeerFailure(FailureReason.OVERLOADED))

    def frame(self) -> bytes:
        """Return the next frame to send, or nothing."""
        if self._later is not None:
            self._later.cancel()
            self._later = None
        parts: list[bytes] = []
        size = 0
        now_s = self._loop.time()
        while self._replies:
            part, until_s = self._replies[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._replies.popleft()
            self.size -= len(part)
            if now_s <= until_s:
                parts.append(part)
                size += len(part)
        return codec_frame.frame(self._inbox.header(), parts) if parts else b""

    def close(self) -> None:
        """Let replies that still come go nowhere: the peer has counted them as broken."""
        self._closed = True
        self._replies.clear()

    def _answer(self, call: int, reply: PeerResponse, timeout_s: float = 0.0) -> None:
        """Let a reply leave; not after half of its ask's time, which a slow link takes up.

        Else such a link would carry nothing but replies that come too late.
        """
        if self._closed:
            return
        part = codec_frame.reply_part(call, reply)
        if len(part) > limits.transport.PART_BYTES_MAX:
            self._door.oversize_replies += 1
            part = codec_frame.reply_part(call, PeerFailure(FailureReason.CONNECTION_LOST))
        until_s = self._loop.time() + timeout_s / 2 if timeout_s else inf
        self._replies.append((part, until_s))
        self.size += len(part)
        if isinstance(reply, RaftBatchResponse) and not reply.stale_members:
            self._answer_later()
        else:
            self._wake()

    def _answer_later(self) -> None:
        """Let a reply that says nothing but that its ask was taken travel with others."""
        if self._later is None:
            self._later = self._loop.call_later(limits.transport.ACK_DELAY_MS / 1000, self._wake)


class _Peer:
    """A peer on a wire: what `NodeInternal.exchange` does, without tasks."""

    def __init__(self, door: NodeInternal, inbox: Inbox) -> None:
        self._door = door
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._replies = Replies(door, inbox, self._wake)
        self._leaving = False  # `writable` will run
        self._reading = True
        self._greeted = False
        self.wire = Wire(self, ACCEPTING)
        self.wire.ended.add_done_callback(self._ended)

    def take(self, message: bytes) -> None:
        self._replies.take(message)
        self._flow()

    def writable(self) -> None:
        """Send a frame without messages, which opens the stream, then a turn's replies together."""
        self._leaving = False
        if not self._greeted:
            self._greeted = True
            self.wire.write(codec_frame.frame(self._inbox.header()))
        while not self.wire.full and (frame := self._replies.frame()):
            self.wire.write(frame)
        self._flow()

    def _wake(self) -> None:
        if not self._leaving:
            self._leaving = True
            self._loop.call_soon(self.writable)

    def _flow(self) -> None:
        """Take no more asks of a peer that does not read its replies."""
        reading = self._replies.size <= limits.transport.OUTSTANDING_BYTES_MAX
        if reading is not self._reading:
            self._reading = reading
            self.wire.read(on=reading)

    def _ended(self, ended: "asyncio.Future[PeerError | None]") -> None:
        self._replies.close()
        if not ended.cancelled() and ended.result() is not None:
            self._door.malformed_frames += 1
