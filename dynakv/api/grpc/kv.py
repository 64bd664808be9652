"""The KVStore service, through which clients read and write data.

The node validates requests, so that the same rules apply to every API. This layer rejects only
input that protobuf can express and the node's messages cannot: unknown enum values, negative times,
conflicting expiry options and parallel lists of unequal length.
"""

import time
from collections.abc import Callable
from typing import Final

from dynakv import clock, limits
from dynakv.api.common.ranges import decode_cursor
from dynakv.api.common.submit import QUEUE_FULL, submit
from dynakv.api.grpc import pipeline
from dynakv.api.grpc.atomic import AtomicMethods
from dynakv.api.grpc.batching import batch_timeout_ms, create_batcher
from dynakv.api.grpc.convert import (
    check_times,
    decode_count_cursor,
    decode_range,
    encode_count_cursor,
    encode_page,
)
from dynakv.api.grpc.handler import (
    Context,
    ErrorResult,
    Method,
    UnaryCall,
    answer_later,
    callback_unary,
    caller_of,
    require_cluster,
    require_room,
    rights_of,
    timeout_ms,
    unary,
)
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.grpc.overflow import OverflowCache
from dynakv.api.grpc.ring_state import RingState, routing_state
from dynakv.codec.layout import decode_level
from dynakv.core.auth.model import Permission
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    CountResponse,
    ExpireRequest,
    ExpireResponse,
    ListRequest,
    ListResponse,
)
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2

SERVICE: Final = pb.DESCRIPTOR.services_by_name["KVStore"]


class KVStore:
    """The implementation of the KVStore gRPC service for one node."""

    def __init__(
        self,
        node: ClientHandler,
        wall_ms: Callable[[], int] = clock.wall_ms,
        join_requests: JoinRequests | None = None,
    ) -> None:
        """Create the service. `wall_ms` returns the Unix time in ms that Handshake reports."""
        self._node = node
        self._wall_ms = wall_ms
        self._ring_state = RingState(node, join_requests)
        self._batcher = create_batcher(node)
        self._overflow = OverflowCache()
        self._atomic = AtomicMethods(node, self._hlc)

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        ring_state = require_cluster(self._node, self.get_ring_state)
        return {
            "Put": callback_unary(self.put, pb.PutRequest, self._node),
            "Get": callback_unary(self.get, pb.GetRequest, self._node),
            "Delete": callback_unary(self.delete, pb.DeleteRequest, self._node),
            "Expire": unary(self.expire, pb.ExpireRequest, self._node),
            "Persist": unary(self.persist, pb.PersistRequest, self._node),
            "List": unary(require_cluster(self._node, self.list), pb.ListRequest, self._node),
            "Count": unary(require_cluster(self._node, self.count), pb.CountRequest, self._node),
            "Pipeline": unary(
                require_cluster(self._node, self.pipeline), pb.PipelineRequest, self._node
            ),
            "Handshake": unary(self.handshake, pb.HandshakeRequest),
            "GetRingState": unary(ring_state, ring_pb2.GetRingStateRequest),
            **self._atomic.handlers(),
        }

    def put(self, request: pb.PutRequest, call: UnaryCall) -> None:
        """Write one key. A write with a condition or a request ID runs as a Raft command."""
        if request.HasField("condition") or request.HasField("request_id"):
            answer_later(call, self._atomic.put(request, call), self._node)
            return
        ttl_ms, expiry_ms = request.ttl_ms, request.expires_at_ms
        if ttl_ms or expiry_ms or request.keep_ttl:
            _check_expiry(ttl_ms, expiry_ms, keep=request.keep_ttl)
            expiry_ms = KEEP_EXPIRY if request.keep_ttl else expiry_ms
        self._write(request, request.value, ttl_ms, expiry_ms, call)

    def get(self, request: pb.GetRequest, call: UnaryCall) -> None:
        """Read one key, and respond with its value, stamp and expiry."""
        options = (
            request.keyspace or DEFAULT_KEYSPACE,
            decode_level(request.level),
            request.r,
            batch_timeout_ms(call),
            request.max_age_ms if request.HasField("max_age_ms") else None,
        )
        self._batcher.add_read(options, request.key, call)

    def delete(self, request: pb.DeleteRequest, call: UnaryCall) -> None:
        """Delete one key. A delete with a condition or a request ID runs as a Raft command."""
        if request.HasField("condition") or request.HasField("request_id"):
            answer_later(call, self._atomic.delete(request, call), self._node)
        else:
            self._write(request, None, 0, 0, call)

    def _write(
        self,
        request: pb.PutRequest | pb.DeleteRequest,
        value: bytes | None,
        ttl_ms: int,
        expiry_ms: int,
        call: UnaryCall,
    ) -> None:
        has_stamp = request.HasField("stamp")
        options = (
            request.keyspace or DEFAULT_KEYSPACE,
            decode_level(request.level),
            request.w,
            batch_timeout_ms(call),
            not request.skip_old_value,
            has_stamp,
        )
        stamp = (request.stamp.time, request.stamp.writer) if has_stamp else (0, 0)
        self._batcher.add_write(options, (request.key, value, ttl_ms, expiry_ms, *stamp), call)

    async def expire(
        self, request: pb.ExpireRequest, context: Context
    ) -> pb.ExpireResponse | ErrorResult:
        """Set the expiry of one existing key."""
        ttl_ms, expires_at_ms = request.ttl_ms, request.expires_at_ms
        _check_expiry(ttl_ms, expires_at_ms, keep=False)
        if not ttl_ms and not expires_at_ms:
            raise UsageError(
                "Expire needs a positive ttl_ms or expires_at_ms. Use Persist to remove an expiry."
            )
        if request.when or request.HasField("request_id"):
            return await self._atomic.expire(request, context)
        part = await self._submit(
            context,
            ExpireRequest(
                request.keyspace or DEFAULT_KEYSPACE,
                [request.key],
                [ttl_ms] if ttl_ms else None,
                [expires_at_ms] if expires_at_ms else None,
                decode_level(request.level),
                request.w,
                timeout_ms(context),
            ),
        )
        if isinstance(part, ErrorResult):
            return part
        assert isinstance(part, ExpireResponse)
        return pb.ExpireResponse(hlc=self._hlc(), applied=part.applied[0])

    async def persist(
        self, request: pb.PersistRequest, context: Context
    ) -> pb.PersistResponse | ErrorResult:
        """Remove the expiry of one existing key."""
        if request.HasField("request_id"):
            return await self._atomic.persist(request, context)
        part = await self._submit(
            context,
            ExpireRequest(
                request.keyspace or DEFAULT_KEYSPACE,
                [request.key],
                level=decode_level(request.level),
                w=request.w,
                timeout_ms=timeout_ms(context),
            ),
        )
        if isinstance(part, ErrorResult):
            return part
        assert isinstance(part, ExpireResponse)
        return pb.PersistResponse(hlc=self._hlc(), applied=part.applied[0])

    async def list(
        self, request: pb.ListRequest, context: Context
    ) -> pb.ListResponse | ErrorResult:
        """Return one page of the keys in a range, with a cursor for the next page."""
        start, end = decode_range(request)
        part = await self._submit(
            context,
            ListRequest(
                request.keyspace or DEFAULT_KEYSPACE,
                start,
                end,
                decode_cursor(request.cursor),
                request.limit,
                request.keys_only,
                timeout_ms(context),
            ),
        )
        if isinstance(part, ErrorResult):
            return part
        assert isinstance(part, ListResponse)
        size = sum([len(record.key) + len(record.value or b"") for record in part.records])
        require_room(context, size, read_only=True)
        return encode_page(part, self._hlc())

    async def count(
        self, request: pb.CountRequest, context: Context
    ) -> pb.CountResponse | ErrorResult:
        """Count the keys in a range for a limited time, and return a cursor for the rest."""
        keyspace, (start, end) = request.keyspace or DEFAULT_KEYSPACE, decode_range(request)
        progress = decode_count_cursor(request.cursor)
        # Most of the caller's time is left to the last request, which must not miss the deadline.
        call_ms = min(
            limits.api.COUNT_CALL_MS, (timeout_ms(context) or limits.api.DEADLINE_MS_MAX) // 4
        )
        until_s = time.monotonic() + call_ms / 1000
        count = 0
        while True:
            part = await self._submit(
                context, progress.next_request(keyspace, start, end, timeout_ms(context))
            )
            if isinstance(part, ErrorResult):
                return part
            assert isinstance(part, CountResponse | ListResponse)
            count += progress.advance(part)
            if progress.is_complete or time.monotonic() >= until_s:
                cursor = encode_count_cursor(progress)
                return pb.CountResponse(
                    hlc=self._hlc(),
                    count=count,
                    next_cursor=cursor,
                    groups_counted=progress.groups_counted,
                )

    async def pipeline(
        self, request: pb.PipelineRequest, context: Context
    ) -> pb.PipelineResponse | ErrorResult:
        """Run many operations in one call, and return one result per step.

        A step applies one kind of operation, such as put or get, to a list of keys.
        """
        results = await pipeline.run(self._node, request, context, self._overflow)
        if isinstance(results, ErrorResult):
            return results
        return pb.PipelineResponse(hlc=self._hlc(), results=results)

    async def handshake(
        self, request: pb.HandshakeRequest, context: Context
    ) -> pb.HandshakeResponse:
        """Return this node's ID, its cluster's ID and metadata version (epoch), and its clocks."""
        del request, context
        header = self._node.header()
        return pb.HandshakeResponse(
            cluster_id=header.cluster_id,
            node_id=header.node_id,
            epoch=header.epoch,
            hlc=header.hlc,
            wall_ms=self._wall_ms(),
            former_cluster_ids=self._node.former_clusters(),
            clock_out_of_sync=not self._node.is_clock_in_sync(),
        )

    async def get_ring_state(
        self, request: ring_pb2.GetRingStateRequest, context: Context
    ) -> ring_pb2.GetRingStateResponse | Failure:
        """Return the ring. Without `monitor`, a user gets only what is needed to route requests."""
        rights = rights_of(self._node.access, context)
        if isinstance(rights, Failure):
            return rights
        state = await self._ring_state.get(request, context)
        if rights is None or rights.check(Permission.MONITOR) is None:
            return state
        return routing_state(state, rights)

    async def _submit(self, context: Context, message: ClientRequest) -> ClientResponse | Failure:
        collector = submit(self._node, message, caller_of(context))
        if collector is None:
            return QUEUE_FULL
        return (await collector.parts())[0]

    def _hlc(self) -> int:
        return self._node.header().hlc


def _check_expiry(ttl_ms: int, expires_at_ms: int, *, keep: bool) -> None:
    check_times("ttl_ms", (ttl_ms,))
    check_times("expires_at_ms", (expires_at_ms,))
    if bool(ttl_ms) + bool(expires_at_ms) + keep > 1:
        raise UsageError("at most one of ttl_ms, expires_at_ms and keep_ttl may be given")
