"""The methods with which a node joins or changes its address, and the nodes that wait to join.

A joining node repeats its request to every member until it appears in the layout, which is the
cluster's agreed metadata (`transport/join_client.py`). The list is kept only in memory and only
informs operators. A node is dropped from the list if it stops repeating its request.
"""

import time
from collections.abc import Callable, Sequence

from dynakv import limits
from dynakv.api.common.submit import change_layout
from dynakv.api.grpc.handler import Context
from dynakv.codec.layout import decode_member_changes
from dynakv.core.address import parse_address
from dynakv.core.caller import INTERNAL_CALLER
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import (
    Join,
    Layout,
    Member,
    NodeId,
    SetAddress,
    describe_engine_mismatch,
    encode,
)
from dynakv.core.topology.planner import check_member
from dynakv.core.versions import VersionRange
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_changes_pb2

_ADMIT_TIMEOUT_MS = 5_000  # For one attempt. The joining node repeats its request if it fails.


class JoinRequests:
    """The join requests that this node has received recently. It also serves AddNode."""

    def __init__(self, node: ClientHandler, mono_s: Callable[[], float] = time.monotonic) -> None:
        """Create an empty list. `mono_s` returns a monotonic time in seconds."""
        self._node = node
        self._mono_s = mono_s
        self._requests: dict[NodeId, tuple[Member, float]] = {}

    def pending(self) -> list[Member]:
        """Return the nodes that recently requested to join and are not members, sorted by ID."""
        since_s = self._mono_s() - limits.topology.JOIN_REQUEST_TTL_MS / 1000
        members = {member.node_id for member in self._node.layout().members}
        self._requests = {
            node_id: (member, received_s)
            for node_id, (member, received_s) in sorted(self._requests.items())
            if received_s >= since_s and node_id not in members
        }
        return [member for member, _ in self._requests.values()]

    async def add_node(
        self, request: pb.AddNodeRequest, context: Context
    ) -> pb.AddNodeResponse | Failure:
        """Record a node's request to join, and return the cluster's current layout (metadata).

        If the request sets `admit`, also try to add the node now, without an operator's approval.
        """
        return _check_certificate(context, request.node_id) or await self._add_node(request)

    async def _add_node(self, request: pb.AddNodeRequest) -> pb.AddNodeResponse | Failure:
        versions = VersionRange(request.oldest_version or request.version, request.version)
        cluster_version = self._node.layout().cluster_version
        reason = versions.find_mismatch(cluster_version, f"node {request.node_id!r}")
        if request.version and reason is not None:
            return _precondition(reason)
        member = _decode_member(request)
        if request.in_memory != self._node.layout().in_memory:
            return _precondition(
                describe_engine_mismatch(member.node_id, node_in_memory=request.in_memory)
            )
        conflict = _find_conflict(self._node.layout(), member, self._is_up)
        if conflict is not None:
            return conflict
        waits_for = ""
        if not _is_member(self._node.layout(), member):
            self._record(member)
            waits_for = "an operator"
            former = _member_at(self._node.layout(), member.address)
            if former is not None:
                waits_for = (
                    f"an operator: the member {former} has the same address. Replace or remove "
                    f"{former}."
                )
            elif request.admit:
                change = ChangeRing(
                    (Join(member),), apply=True, skip_staged=True, timeout_ms=_ADMIT_TIMEOUT_MS
                )
                result = await change_layout(self._node, change, INTERNAL_CALLER)
                if not isinstance(result, Failure):
                    waits_for = ""
                elif not _is_member(self._node.layout(), member):
                    if result.kind is ErrorKind.INVALID:
                        return result
                    waits_for = result.reason
        return self._build_response(member.node_id, waits_for)

    def _build_response(self, joining: NodeId, waits_for: str) -> pb.AddNodeResponse:
        layout = self._node.layout()
        response = pb.AddNodeResponse(
            epoch=layout.epoch,
            layout=encode(layout),
            waits_for=waits_for,
            node_id=self._node.header().node_id,
        )
        if (view := self._node.member_views().get(joining)) is not None:
            response.known_run_id, response.known_sequence = view.last_seen
        return response

    async def change_address(
        self, request: ring_changes_pb2.ChangeRingRequest, context: Context
    ) -> ring_changes_pb2.ChangeRingResponse | Failure:
        """Serve ChangeRing on the peer port, where a member may change only its own address."""
        match decode_member_changes(request.changes):
            case [SetAddress() as move]:
                if (failure := _check_certificate(context, move.node_id)) is not None:
                    return failure
            case _:
                return _precondition("the peer port accepts only the change of one node's address")
        change = ChangeRing((move,), apply=True, skip_staged=True, timeout_ms=_ADMIT_TIMEOUT_MS)
        result = await change_layout(self._node, change, INTERNAL_CALLER)
        if isinstance(result, Failure):
            return result
        return ring_changes_pb2.ChangeRingResponse(epoch=result.epoch)

    def _is_up(self, node_id: NodeId) -> bool:
        view = self._node.member_views().get(node_id)
        return view is not None and view.up

    def _record(self, member: Member) -> None:
        if member.node_id in self._requests or len(self._requests) < limits.topology.MEMBERS_MAX:
            self._requests[member.node_id] = (member, self._mono_s())


class BootstrapRequests:
    """The join requests that a node collects before it forms a new cluster (`server/join.py`)."""

    def __init__(
        self, own: Member, addresses: Sequence[str], mono_s: Callable[[], float] = time.monotonic
    ) -> None:
        """Wait for the nodes at `addresses`. `own` is this node, and `mono_s` a monotonic clock."""
        self._own = own
        self._addresses = addresses
        self._mono_s = mono_s
        self._requests: dict[str, tuple[Member, float]] = {}  # By address, with the arrival time.

    async def add_node(self, request: pb.AddNodeRequest, context: Context) -> Failure:
        """Record a join request, and return an error that makes the sender repeat it."""
        if (failure := _check_certificate(context, request.node_id)) is not None:
            return failure
        member = _decode_member(request)
        if (reason := check_member(member)) is not None:
            raise UsageError(reason)
        for other in self.members():
            if other.node_id == member.node_id and other.address != member.address:
                raise UsageError(f"the node at {other.address} also has the ID {other.node_id!r}")
        # A node that restarts with its data also sends this request, but without `admit`.
        if not request.admit:
            self._requests.pop(member.address, None)
        elif member.address in self._addresses:
            self._requests[member.address] = (member, self._mono_s())
        return Failure(ErrorKind.UNAVAILABLE, f"{self._own.node_id} has not formed a cluster yet")

    def members(self) -> list[Member]:
        """Return this node, and the listed nodes that have recently reported having no data."""
        since_s = self._mono_s() - limits.topology.JOIN_REQUEST_TTL_MS / 1000
        return [self._own, *(member for member, at_s in self._requests.values() if at_s >= since_s)]


def _check_certificate(context: Context, node_id: str) -> Failure | None:
    """Return a failure if the caller acts for another node than the one in its certificate."""
    certified = getattr(context, "certificate_node", None)
    if certified in (None, node_id):
        return None
    return _precondition(
        f"the request is for node {node_id!r:.80}, but the certificate is for node {certified!r}"
    )


def _decode_member(request: pb.AddNodeRequest) -> Member:
    try:
        host, port = parse_address(request.address)
    except ValueError as error:
        raise UsageError(f"address = {request.address!r:.80}: {error}") from None
    if not request.node_id or not host or not port:
        raise UsageError("a join request needs a node_id, and an address with a host and a port")
    node_id = NodeId(request.node_id)
    return Member(node_id, request.address, request.zone, request.region, request.weight)


def _is_member(layout: Layout, member: Member) -> bool:
    return any(known.node_id == member.node_id for known in layout.members)


def _member_at(layout: Layout, address: str) -> NodeId | None:
    """Return the ID of the member with the given peer address, or None if there is none."""
    return next((known.node_id for known in layout.members if known.address == address), None)


def _find_conflict(layout: Layout, member: Member, up: Callable[[NodeId], bool]) -> Failure | None:
    """Return a failure if another member already has the joining node's ID or address.

    The address of a member that is down is not a conflict, because the joining node may be that
    member's replacement on the same machine.
    """
    for known in layout.members:
        same_id, same_address = known.node_id == member.node_id, known.address == member.address
        if same_id and not same_address:
            return _precondition(
                f"{known.node_id!r} is already a member at {known.address}, not at "
                f"{member.address}. Choose another node ID. To replace a lost node with a new "
                "one, use `dynakv-admin replace`."
            )
        if same_address and not same_id and up(known.node_id):
            return _precondition(
                f"{known.address} is already the address of member {known.node_id!r}. Use "
                f"--advertise to set the address at which peers can reach {member.node_id!r}."
            )
    return None


def _precondition(reason: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, reason)
