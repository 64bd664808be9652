"""The GetRingState method, which reports the members, keyspaces and replica placement.

Both the KVStore and the NodeInternal service offer it.
"""

from collections.abc import Callable

from dynakv import clock
from dynakv.api.grpc.join import JoinRequests
from dynakv.codec.layout import encode_keyspace, encode_member, encode_member_changes
from dynakv.codec.membership import LIVENESS_TO_PROTO, fill_member_stats
from dynakv.core.auth.rights import Rights
from dynakv.core.topology.layout import Keyspace, Layout, NodeId
from dynakv.core.topology.transition import change_progress, final_layout
from dynakv.interfaces import NodeView
from dynakv.v1 import ring_pb2


class RingState:
    """Builds GetRingState responses: the cluster's members, keyspaces and replica placement.

    The encoded cluster metadata (the layout) is cached until it changes.
    """

    def __init__(
        self,
        node: NodeView,
        join_requests: JoinRequests | None = None,
        wall_ms: Callable[[], int] = clock.wall_ms,
    ) -> None:
        self._node = node
        self._wall_ms = wall_ms
        self._join_requests = join_requests
        self._layout: Layout | None = None
        self._encoded_layout = ring_pb2.GetRingStateResponse()

    async def get(
        self, request: ring_pb2.GetRingStateRequest, context: object
    ) -> ring_pb2.GetRingStateResponse:
        """Return the members, keyspaces and replica placement, and the nodes waiting to join.

        Each member's up or down state is this node's own view. Its statistics come from gossip.
        """
        del request, context
        layout = self._node.layout()
        if layout is not self._layout:
            self._encoded_layout = _encode_layout(layout)
            self._layout = layout
        header = self._node.header()
        response = ring_pb2.GetRingStateResponse()
        response.CopyFrom(self._encoded_layout)
        response.answered_by = header.node_id
        response.hlc = header.hlc
        views = self._node.member_views()
        for member in response.members:
            view = views.get(member.node_id)
            if view is not None:
                member.state = ring_pb2.MEMBER_STATE_UP if view.up else ring_pb2.MEMBER_STATE_DOWN
                member.client_address = view.client_address
                member.gossip = LIVENESS_TO_PROTO[view.gossip]
                if view.report is not None:
                    fill_member_stats(member.stats, view.report)
        if layout.change is not None and layout.change.started_ms:
            response.change.elapsed_ms = max(0, self._wall_ms() - layout.change.started_ms)
        if self._join_requests is not None:
            response.join_requests.extend(map(encode_member, self._join_requests.pending()))
        return response


def routing_state(
    state: ring_pb2.GetRingStateResponse, rights: Rights
) -> ring_pb2.GetRingStateResponse:
    """Return the part of a response that a user's client needs to route its requests."""
    return ring_pb2.GetRingStateResponse(
        answered_by=state.answered_by,
        hlc=state.hlc,
        cluster_id=state.cluster_id,
        epoch=state.epoch,
        members=[
            ring_pb2.Member(
                node_id=member.node_id,
                zone=member.zone,
                region=member.region,
                weight=member.weight,
                state=member.state,
                client_address=member.client_address,
                gossip=member.gossip,
            )
            for member in state.members
        ],
        keyspaces=[keyspace for keyspace in state.keyspaces if rights.can_see(keyspace.name)],
        in_memory=state.in_memory,
        routing_only=True,
    )


def _encode_layout(layout: Layout) -> ring_pb2.GetRingStateResponse:
    member_indices = {member.node_id: i for i, member in enumerate(layout.members)}
    targets = {keyspace.keyspace_id: keyspace for keyspace in final_layout(layout).keyspaces}
    response = ring_pb2.GetRingStateResponse(
        cluster_id=layout.cluster_id,
        epoch=layout.epoch,
        digest=layout.digest(),
        members=[encode_member(member) for member in layout.members],
        staged=encode_member_changes(layout.staged),
        in_memory=layout.in_memory,
    )
    for keyspace in layout.keyspaces:
        message = response.keyspaces.add()
        message.CopyFrom(encode_keyspace(keyspace))
        message.groups.extend(_encode_groups(keyspace, member_indices))
        message.groups_in_transition.extend(transition.group for transition in keyspace.transitions)
        if layout.change is not None:
            message.destinations.extend(
                _encode_groups(targets[keyspace.keyspace_id], member_indices)
            )
    if layout.change is not None:
        staying = {member.node_id for member in layout.change.target_members}
        response.change.start_epoch = layout.change.start_epoch
        response.change.reverting = layout.change.reverting
        response.change.forced = layout.change.forced
        for arrived_groups, groups in change_progress(layout).values():
            response.change.groups += groups
            response.change.groups_arrived += arrived_groups
        response.change.leaving.extend(
            member.node_id for member in layout.members if member.node_id not in staying
        )
    return response


def _encode_groups(
    keyspace: Keyspace, member_indices: dict[NodeId, int]
) -> list[ring_pb2.ShardGroup]:
    return [
        ring_pb2.ShardGroup(replicas=[member_indices[node_id] for node_id in replicas])
        for replicas in keyspace.placement
    ]
