"""Calls to several members of the cluster at once, on behalf of one HTTP request."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from msgspec import Struct

from dynakv import limits
from dynakv.api.http.cluster.routing import invalid, require
from dynakv.api.http.problems import ProblemError
from dynakv.core.caller import Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler
from dynakv.reports.replies import ClusterReplies, NodeReply, has_raft
from dynakv.transport.admin_client import AdminClient
from dynakv.v1.node_status_pb2 import GetNodeStatusRequest
from dynakv.v1.raft_pb2 import ListRaftGroupsRequest
from dynakv.v1.ring_pb2 import GetRingStateRequest, GetRingStateResponse


class MemberResults(Struct, frozen=True):
    """The outcome of one call to several members. Each is in one of the maps, by its node ID."""

    responses: dict[str, Any]
    errors: dict[str, str]

    def merged(self) -> dict[str, Any]:
        """Return the response or the error message of each member."""
        return self.responses | self.errors


class Members:
    """The members of this node's cluster, including the node itself."""

    def __init__(self, node: ClientHandler, client: AdminClient) -> None:
        """Call the members that are in the layout of `node` through `client`."""
        self._node = node
        self._client = client

    async def ring_state(self) -> GetRingStateResponse:
        """Return this node's view of the ring, or raise `ProblemError`."""
        node_id = self._node.header().node_id
        state: GetRingStateResponse = require(
            await self._call(node_id, "GetRingState", GetRingStateRequest())
        )
        return state

    async def query(
        self, method: str, request: Message, nodes: Sequence[str] = ()
    ) -> MemberResults:
        """Call a read-only Maintenance method on `nodes`, or on all members if that is empty.

        Raises:
            ProblemError: A node is not a member, or every node rejected the request as invalid.
        """
        results = await self._call_each(method, request, nodes, writes=False)
        if all(isinstance(r, Failure) and r.kind is ErrorKind.INVALID for r in results.values()):
            raise _common_error(results)
        return _split(results)

    async def command(
        self, caller: Caller, method: str, request: Message, nodes: Sequence[str] = ()
    ) -> MemberResults:
        """Call a Maintenance method that changes something, on `nodes` or on all members.

        The members see only this node's certificate, so this node audits the change for `caller`.

        Raises:
            ProblemError: A node is not a member, or the call succeeded on no node.
        """
        results = await self._call_each(method, request, nodes, writes=True)
        split = _split(results)
        error = None if split.responses else _common_error(results)
        if self._node.access is not None:
            details = MessageToDict(request, preserving_proto_field_name=True)
            details |= {"nodes": list(results), "failed_nodes": list(split.errors)}
            failure = None if error is None else error.failure
            self._node.access.audit_change(caller, f"Maintenance/{method}", details, failure)
        if error is not None:
            raise error
        return split

    async def fetch_replies(self) -> ClusterReplies | Failure:
        """Fetch everything from which the cluster's status is derived."""
        nodes, views = self._select(()), self._node.member_views()
        results = await asyncio.gather(*map(self._fetch_reply, nodes))
        replies: dict[str, NodeReply] = {}
        for node, result in zip(nodes, results, strict=True):
            if isinstance(result, Failure):
                return result
            # The status finds the reply of a member that is down by its client address. That
            # address can be unknown, and several members can have the same loopback address.
            address = views[node].client_address
            replies[address if address and address not in replies else node] = result
        return ClusterReplies(list(replies), replies, limits.transport.ADMIN_TIMEOUT_MS)

    async def _fetch_reply(self, node_id: str) -> NodeReply | Failure:
        """Query one member. Return a failure only if this node had no capacity to ask it."""
        state = status = probe_ms = None
        result = await self._call(node_id, "GetRingState", GetRingStateRequest())
        if not isinstance(result, Failure):
            state, started_s = result, time.perf_counter()
            result = await self._call(node_id, "GetNodeStatus", GetNodeStatusRequest())
        if not isinstance(result, Failure):
            status, probe_ms = result, (time.perf_counter() - started_s) * 1000
            if not has_raft(state):
                return NodeReply(state, status, probe_ms)
            result = await self._call(node_id, "ListRaftGroups", ListRaftGroupsRequest())
        if not isinstance(result, Failure):
            return NodeReply(state, status, probe_ms, result)
        if result.kind is ErrorKind.EXHAUSTED and self._is_up(node_id):
            return Failure(result.kind, f"{node_id}: {result.reason}")
        return NodeReply(state, status, probe_ms, error=result.reason)

    def _select(self, nodes: Sequence[str]) -> list[str]:
        members = [str(member.node_id) for member in self._node.layout().members]
        for node in nodes:
            if node not in members:
                reason = f"node {node!r:.80} is not a member; the members are {', '.join(members)}"
                raise invalid(reason, HTTPStatus.NOT_FOUND)
        return list(dict.fromkeys(nodes)) or members

    async def _call_each(
        self, method: str, request: Message, nodes: Sequence[str], *, writes: bool
    ) -> dict[str, Any]:
        selected = self._select(nodes)
        results = await asyncio.gather(
            *(self._call(node, method, request, writes=writes) for node in selected)
        )
        return dict(zip(selected, results, strict=True))

    async def _call(
        self, node_id: str, method: str, request: Message, *, writes: bool = False
    ) -> Any:
        """Call one member. A read stops waiting once the member counts as down."""
        call = asyncio.create_task(
            self._client.call(
                node_id, method, request, limits.transport.ADMIN_TIMEOUT_MS, writes=writes
            )
        )
        try:
            while not call.done():
                await asyncio.wait([call], timeout=limits.transport.ADMIN_DOWN_TIMEOUT_MS / 1000)
                if not (call.done() or writes or self._is_up(node_id)):
                    return Failure(ErrorKind.UNAVAILABLE, "no answer")
            return call.result()
        finally:
            call.cancel()

    def _is_up(self, node_id: str) -> bool:
        view = self._node.member_views().get(node_id)
        return view is not None and view.up


def _split(results: Mapping[str, Any]) -> MemberResults:
    return MemberResults(
        {node: result for node, result in results.items() if not isinstance(result, Failure)},
        {node: result.reason for node, result in results.items() if isinstance(result, Failure)},
    )


def _common_error(failures: Mapping[str, Failure]) -> ProblemError:
    """Return one error for a call that failed everywhere. An unknown outcome takes precedence."""
    node, failure = max(failures.items(), key=lambda item: item[1].kind is ErrorKind.UNKNOWN)
    return ProblemError(Failure(failure.kind, f"{node}: {failure.reason}"))
