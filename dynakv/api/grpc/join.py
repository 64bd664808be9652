"""Nodes that want to join the cluster: heard of here, shown to operators, admitted by a layout.

A node that joins announces itself to every member, again and again until the layout has it
(`transport/join_client.py`). Who falls silent is forgotten: nothing of this is durable, or decides
anything.
"""

import time
from collections.abc import Callable

from dynakv import limits
from dynakv.api.grpc.cluster import change_layout
from dynakv.api.grpc.handler import Context
from dynakv.core.address import parse_address
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Layout, Member, NodeId, encode
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.v1 import node_internal_pb2 as pb


class JoinRequests:
    """Those of which one node has heard of late; serves NodeInternal's AddNode."""

    def __init__(self, inbox: ClientHandler, mono_s: Callable[[], float] = time.monotonic) -> None:
        """Begin with nobody; `inbox` is the node that admits."""
        self._inbox = inbox
        self._mono_s = mono_s
        self._requests: dict[NodeId, tuple[Member, float]] = {}

    def pending(self) -> list[Member]:
        """Return who announced itself of late and is no member, sorted by id."""
        since_s = self._mono_s() - limits.topology.JOIN_REQUEST_TTL_MS / 1000
        members = {member.node_id for member in self._inbox.layout().members}
        self._requests = {
            node_id: (member, heard_s)
            for node_id, (member, heard_s) in sorted(self._requests.items())
            if heard_s >= since_s and node_id not in members
        }
        return [member for member, _ in self._requests.values()]

    async def add_node(
        self, request: pb.AddNodeRequest, context: Context
    ) -> pb.AddNodeResponse | Failure:
        """Take note of a node that wants to join, and tell it the layout; admit it if it asks."""
        del context
        ours = self._inbox.header().version
        if request.version != ours:
            return _precondition(
                f"{request.node_id!r} speaks version {request.version} of the nodes' protocol and"
                f" this cluster version {ours}: run the same DynaKV on all nodes"
            )
        member = _decode_member(request)
        taken = _find_conflict(self._inbox.layout(), member, self._is_up)
        if taken is not None:
            return taken
        waits_for = ""
        if not _is_member(self._inbox.layout(), member):
            self._record(member)
            waits_for = "an operator"
            former = _member_at(self._inbox.layout(), member.address)
            if former is not None:
                waits_for = f"an operator: {former} had its address; replace {former}, or remove it"
            elif request.admit:
                change = ChangeRing(
                    (Join(member),), apply=True, alone=True, timeout_ms=_ADMIT_TIMEOUT_MS
                )
                done = await change_layout(self._inbox, change)
                if not isinstance(done, Failure):
                    waits_for = ""
                elif not _is_member(self._inbox.layout(), member):
                    if done.kind is ErrorKind.INVALID:
                        return done
                    waits_for = done.reason
        layout = self._inbox.layout()
        return pb.AddNodeResponse(epoch=layout.epoch, layout=encode(layout), waits_for=waits_for)

    def _is_up(self, node_id: NodeId) -> bool:
        view = self._inbox.member_views().get(node_id)
        return view is not None and view.up

    def _record(self, member: Member) -> None:
        if member.node_id in self._requests or len(self._requests) < limits.topology.MEMBERS_MAX:
            self._requests[member.node_id] = (member, self._mono_s())


_ADMIT_TIMEOUT_MS = 5_000  # of one attempt; who joins asks again


def _decode_member(request: pb.AddNodeRequest) -> Member:
    try:
        host, port = parse_address(request.address)
    except ValueError as error:
        raise UsageError(f"address = {request.address!r:.80}: {error}") from None
    if not request.node_id or not host or not port:
        raise UsageError("node_id and address must say who joins, and where peers reach it")
    node_id = NodeId(request.node_id)
    return Member(node_id, request.address, request.zone, request.region, request.weight)


def _is_member(layout: Layout, member: Member) -> bool:
    return any(known.node_id == member.node_id for known in layout.members)


def _member_at(layout: Layout, address: str) -> NodeId | None:
    """Return the member that has an address."""
    return next((known.node_id for known in layout.members if known.address == address), None)


def _find_conflict(layout: Layout, member: Member, up: Callable[[NodeId], bool]) -> Failure | None:
    """Return why the cluster cannot have this node, if another one has its name or its place.

    At the address of a member that is down a node may wait: its machine may have got a new one.
    """
    for known in layout.members:
        same_id, same_address = known.node_id == member.node_id, known.address == member.address
        if same_id and not same_address:
            return _precondition(
                f"{known.node_id!r} is a member at {known.address}, not at {member.address}: choose"
                " another id (to put a new node in the place of a lost one: dynakv-admin replace)"
            )
        if same_address and not same_id and up(known.node_id):
            return _precondition(
                f"{known.address} is where member {known.node_id!r} is reached: say with"
                f" --advertise where peers reach {member.node_id!r}"
            )
    return None


def _precondition(why: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, why)
