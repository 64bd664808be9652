"""Heartbeats as bytes; the frames they travel in are of `codec/frame.py`.

The messages of `core/gossip/messages.py` as parts of a frame; a part of `codec/frame.py`.

Rumours and claims travel as columns. A state that is newer than this node ends the stream, as every
frame does that is not understood.
"""

from collections.abc import Iterable
from typing import Final, assert_never

from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    NodeMeta,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.store.disk_space import DiskUsage
from dynakv.errors import PeerError
from dynakv.node.messages.membership import (
    GossipResponse,
    PeerHeartbeatRequest,
    PeerHeartbeatResponse,
)
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2


def fill_heartbeat_request(out: pb.Beat, beat: PeerHeartbeatRequest) -> None:
    """Write a Beat into its wire form."""
    out.cluster_id = beat.cluster_id
    out.layout_digest = beat.layout_digest
    out.wall_ms = beat.wall_ms
    out.client_address = beat.client_address
    out.epoch = beat.epoch
    out.known_life = beat.known_run_id
    out.known_sequence = beat.known_sequence
    out.alike.update(beat.shared_settings)
    out.SetInParent()


def decode_heartbeat_request(beat: pb.Beat) -> PeerHeartbeatRequest:
    """Return a Beat. Raises PeerError where its clock is none."""
    _check_clock(beat.wall_ms)
    return PeerHeartbeatRequest(
        beat.cluster_id,
        beat.layout_digest,
        beat.wall_ms,
        beat.client_address,
        beat.epoch,
        beat.known_life,
        beat.known_sequence,
        dict(beat.alike),
    )


def fill_heartbeat_response(out: pb.Beaten, beaten: PeerHeartbeatResponse) -> None:
    """Write a reply to a Beat into its wire form."""
    out.cluster_id = beaten.cluster_id
    out.layout_digest = beaten.layout_digest
    out.wall_ms = beaten.wall_ms
    out.client_address = beaten.client_address
    out.was_alive_ms = beaten.last_alive_ms
    out.up_ms = beaten.uptime_ms
    out.epoch = beaten.epoch
    out.life = beaten.run_id
    out.known_life = beaten.known_run_id
    out.known_sequence = beaten.known_sequence
    out.fullness = beaten.disk_usage
    out.SetInParent()


def decode_heartbeat_response(beaten: pb.Beaten) -> PeerHeartbeatResponse:
    """Return a reply to a Beat. Raises PeerError where its clock is none."""
    _check_clock(beaten.wall_ms)
    return PeerHeartbeatResponse(
        beaten.cluster_id,
        beaten.layout_digest,
        beaten.wall_ms,
        beaten.client_address,
        beaten.was_alive_ms,
        beaten.up_ms,
        beaten.epoch,
        beaten.life,
        beaten.known_life,
        beaten.known_sequence,
        DiskUsage(min(beaten.fullness, DiskUsage.FULL)),
    )


def _check_clock(wall_ms: int) -> None:
    if wall_ms >> 48:  # as many bits as a stamp has for it
        raise PeerError(f"a peer's clock says {wall_ms} ms: at most {(1 << 48) - 1} is possible")


LIVENESS_TO_PROTO: Final[dict[Liveness, ring_pb2.GossipState]] = {
    state: getattr(ring_pb2, f"GOSSIP_STATE_{state.name}") for state in Liveness
}
_STATES_IN: Final = {int(wire): state for state, wire in LIVENESS_TO_PROTO.items()}


def fill_gossip_ask(ask: pb.Ask, question: GossipRequest) -> None:
    """Write a question into an ask."""
    match question:
        case Ping():
            ask.probe.cluster_id = question.cluster_id
            _fill_vitals(ask.probe.vitals, question.meta)
            _fill_rumors(ask.probe.rumors, question.rumors)
        case PingReq():
            ask.probe_for.cluster_id = question.cluster_id
            ask.probe_for.target = question.target
            _fill_rumors(ask.probe_for.rumors, question.rumors)
        case PushPull():
            _fill_sync(ask.sync, question)
        case _:
            assert_never(question)


def fill_gossip_reply(out: pb.Reply, reply: GossipResponse) -> None:
    """Write an answer into a reply."""
    match reply:
        case Ack():
            out.probed.cluster_id = reply.cluster_id
            _fill_vitals(out.probed.vitals, reply.meta)
            _fill_rumors(out.probed.rumors, reply.rumors)
        case PingReqAck():
            out.probed_for.cluster_id = reply.cluster_id
            out.probed_for.reached = reply.reached
            _fill_rumors(out.probed_for.rumors, reply.rumors)
        case PushPull():
            _fill_sync(out.synced, reply)
        case _:
            assert_never(reply)


def gossip_message_of(kind: str | None, ask: pb.Ask) -> GossipRequest | None:
    """Return the question of an ask of this kind; None if it is none of gossip.

    Raises PeerError where its columns do not fit together.
    """
    match kind:
        case "probe":
            probe = ask.probe
            return Ping(probe.cluster_id, _vitals_of(probe.vitals), _rumors_of(probe.rumors))
        case "probe_for":
            wanted = ask.probe_for
            return PingReq(wanted.cluster_id, wanted.target, _rumors_of(wanted.rumors))
        case "sync":
            return _sync_of(ask.sync)
        case _:
            return None


def gossip_reply_of(kind: str | None, reply: pb.Reply) -> GossipResponse | None:
    """Return the answer in a reply of this kind; None if it is none of gossip."""
    match kind:
        case "probed":
            probed = reply.probed
            return Ack(probed.cluster_id, _vitals_of(probed.vitals), _rumors_of(probed.rumors))
        case "probed_for":
            tried = reply.probed_for
            return PingReqAck(tried.cluster_id, tried.reached, _rumors_of(tried.rumors))
        case "synced":
            return _sync_of(reply.synced)
        case _:
            return None


def fits_gossip(question: object, reply: object) -> bool:
    """Say whether a reply is of the question's kind."""
    match question, reply:
        case (Ping(), Ack()) | (PingReq(), PingReqAck()) | (PushPull(), PushPull()):
            return True
        case _:
            return False


def _fill_vitals(out: pb.Vitals, vitals: NodeMeta) -> None:
    out.beat = vitals.sequence
    out.version = vitals.version
    out.load = vitals.load
    out.clock_offset_ms = vitals.clock_offset_ms
    out.disk_used_bytes = vitals.disk_used_bytes
    out.disk_free_bytes = vitals.disk_free_bytes
    out.SetInParent()


def _vitals_of(vitals: pb.Vitals) -> NodeMeta:
    return NodeMeta(
        vitals.beat,
        vitals.version,
        vitals.load,
        vitals.clock_offset_ms,
        vitals.disk_used_bytes,
        vitals.disk_free_bytes,
    )


def _fill_rumors(out: pb.Claims, rumors: Iterable[Rumor]) -> None:
    for rumor in rumors:
        _add_claim(out, rumor.node_id, rumor.state)
        out.accusers.append(rumor.reporter)


def _rumors_of(claims: pb.Claims) -> tuple[Rumor, ...]:
    found = _claims_of(claims)
    if len(claims.accusers) != len(found):
        raise PeerError(f"a peer sent {len(found)} rumours of {len(claims.accusers)} accusers")
    pairs = zip(found, claims.accusers, strict=True)
    return tuple(Rumor(node_id, claim, accuser) for (node_id, claim), accuser in pairs)


def _add_claim(out: pb.Claims, node_id: str, claim: MemberState) -> None:
    out.node_ids.append(node_id)
    out.states.append(LIVENESS_TO_PROTO[claim.liveness])
    out.counters.append(claim.counter)


def _claims_of(claims: pb.Claims) -> list[tuple[str, MemberState]]:
    try:
        columns = zip(claims.node_ids, claims.states, claims.counters, strict=True)
        return [(name, MemberState(_STATES_IN[state], counter)) for name, state, counter in columns]
    except ValueError as error:
        raise PeerError("a peer sent claims whose columns differ in length") from error
    except KeyError as error:
        raise PeerError(f"a peer claims state {error}, which this node does not know") from error


def _fill_sync(out: pb.Sync, sync: PushPull) -> None:
    out.cluster_id = sync.cluster_id
    for node_id, claim, vitals in sync.members:
        _add_claim(out.claims, node_id, claim)
        _fill_vitals(out.vitals.add(), vitals)
    out.SetInParent()


def _sync_of(sync: pb.Sync) -> PushPull:
    found = _claims_of(sync.claims)
    if len(sync.vitals) != len(found):
        raise PeerError(f"a peer sent {len(found)} claims and {len(sync.vitals)} vitals")
    pairs = zip(found, sync.vitals, strict=True)
    return PushPull(
        sync.cluster_id,
        tuple((node_id, claim, _vitals_of(vitals)) for (node_id, claim), vitals in pairs),
    )
