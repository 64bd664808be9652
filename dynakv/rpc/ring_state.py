"""The layout as clients and operators see it; both services answer it alike."""

import time
from collections.abc import Callable
from typing import Final

from dynakv.core.topology.layout import DEFAULT_KEYSPACE, Keyspace, Layout, Level, Mode, NodeId
from dynakv.core.topology.transition import arrived, progress
from dynakv.rpc.candidates import Candidates
from dynakv.rpc.gossip_codec import STATES_OUT
from dynakv.rpc.ports import Inbox
from dynakv.rpc.ring_codec import changes_out, member_message
from dynakv.v1 import ring_pb2 as pb

LEVELS_OUT: Final = {
    Level.ONE: pb.LEVEL_ONE,
    Level.QUORUM: pb.LEVEL_QUORUM,
    Level.ALL: pb.LEVEL_ALL,
}
MODES_OUT: Final = {
    Mode.LEADERLESS: pb.MODE_LEADERLESS,
    Mode.ORDERED: pb.MODE_ORDERED,
    Mode.RAFT: pb.MODE_RAFT,
}


class RingState:
    """Answers GetRingState; what depends only on the layout is translated once per layout."""

    def __init__(
        self,
        inbox: Inbox,
        candidates: Candidates | None = None,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._inbox = inbox
        self._wall_ms = wall_ms
        self._candidates = candidates
        self._layout: Layout | None = None
        self._translated = pb.GetRingStateResponse()

    async def get(
        self, request: pb.GetRingStateRequest, context: object
    ) -> pb.GetRingStateResponse:
        """Return the layout in force and what this node believes of its members."""
        del request, context
        layout = self._inbox.layout()
        if layout is not self._layout:
            self._translated = _translated(layout)
            self._layout = layout
        header = self._inbox.header()
        response = pb.GetRingStateResponse()
        response.CopyFrom(self._translated)
        response.answered_by = header.node_id
        response.hlc = header.hlc
        views = self._inbox.member_views()
        for member in response.members:
            view = views.get(member.node_id)
            if view is not None:
                member.state = pb.MEMBER_STATE_UP if view.up else pb.MEMBER_STATE_DOWN
                member.client_address = view.client_address
                member.gossip = STATES_OUT[view.gossip]
        if layout.change is not None and layout.change.began_ms:
            response.change.since_ms = max(0, self._wall_ms() - layout.change.began_ms)
        if self._candidates is not None:
            response.candidates.extend(map(member_message, self._candidates.waiting()))
        return response


def _translated(layout: Layout) -> pb.GetRingStateResponse:
    places = {member.node_id: i for i, member in enumerate(layout.members)}
    then = {keyspace.keyspace_id: keyspace for keyspace in arrived(layout).keyspaces}
    response = pb.GetRingStateResponse(
        cluster_id=layout.cluster_id,
        epoch=layout.epoch,
        digest=layout.digest(),
        members=[member_message(member) for member in layout.members],
        staged=changes_out(layout.staged),
    )
    for keyspace in layout.keyspaces:
        message = response.keyspaces.add()
        message.CopyFrom(keyspace_message(keyspace))
        message.groups.extend(_groups(keyspace, places))
        message.moving.extend(move.group for move in keyspace.moves)
        if layout.change is not None:
            message.destinations.extend(_groups(then[keyspace.keyspace_id], places))
    if layout.change is not None:
        staying = {member.node_id for member in layout.change.members}
        response.change.began = layout.change.began
        response.change.reverts = layout.change.reverts
        response.change.forced = layout.change.forced
        for arrived_groups, groups in progress(layout).values():
            response.change.groups += groups
            response.change.groups_arrived += arrived_groups
        response.change.leaving.extend(
            member.node_id for member in layout.members if member.node_id not in staying
        )
    return response


def _groups(keyspace: Keyspace, places: dict[NodeId, int]) -> list[pb.ShardGroup]:
    return [
        pb.ShardGroup(replicas=[places[node_id] for node_id in replicas])
        for replicas in keyspace.placement
    ]


def keyspace_message(keyspace: Keyspace) -> pb.Keyspace:
    """Return a keyspace without its groups."""
    settings = keyspace.settings
    number = 0 if settings.name == DEFAULT_KEYSPACE else settings.redis_number
    return pb.Keyspace(
        keyspace_id=keyspace.keyspace_id,
        name=settings.name,
        mode=MODES_OUT[settings.mode],
        replicas_wanted=settings.replicas,
        n=keyspace.n,
        rq=keyspace.rq,
        wq=keyspace.wq,
        hash_tags=settings.hash_tags,
        default_level=LEVELS_OUT[settings.default_level],
        default_ttl_ms=settings.default_ttl_ms,
        group_count=settings.groups,
        epoch=keyspace.epoch,
        redis_number=number,
    )
