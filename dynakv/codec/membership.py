"""The wire format of heartbeats (`node/messages/membership.py`) and gossip messages.

The gossip messages are defined in `core/gossip/messages.py`. Member states travel as parallel
columns. A liveness value that this node does not know is malformed input, which closes the stream.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynakv import limits
from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.core.gossip.messages import Ack, Ping, PingReq, PingReqAck, PushPull
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.store.disk_space import DiskUsage
from dynakv.errors import PeerError
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2

LIVENESS_TO_PROTO: Final[dict[Liveness, ring_pb2.GossipState]] = {
    liveness: getattr(ring_pb2, f"GOSSIP_STATE_{liveness.name}") for liveness in Liveness
}
_LIVENESS_FROM_PROTO: Final = {int(wire): liveness for liveness, wire in LIVENESS_TO_PROTO.items()}

_WALL_MS_MAX: Final = (1 << 48) - 1  # An HLC timestamp has 48 bits for the wall clock.


# --- Heartbeats ------------------------------------------------------------------------------


def fill_heartbeat_request(out: pb.PeerHeartbeatRequest, request: PeerHeartbeatRequest) -> None:
    """Write a heartbeat into its protobuf form."""
    out.cluster_id = request.cluster_id
    out.layout_digest = request.layout_digest
    out.wall_ms = request.wall_ms
    out.client_address = request.client_address
    out.epoch = request.epoch
    out.known_run_id = request.known_run_id
    out.known_sequence = request.known_sequence
    out.shared_settings.update(request.shared_settings)


def decode_heartbeat_request(wire: pb.PeerHeartbeatRequest) -> PeerHeartbeatRequest:
    """Decode a heartbeat, or raise `PeerError` if its wall clock is out of range."""
    _check_clock(wire.wall_ms)
    return PeerHeartbeatRequest(
        wire.cluster_id,
        wire.layout_digest,
        wire.wall_ms,
        wire.client_address,
        wire.epoch,
        wire.known_run_id,
        wire.known_sequence,
        dict(wire.shared_settings),
    )


def fill_heartbeat_response(out: pb.PeerHeartbeatResponse, response: PeerHeartbeatResponse) -> None:
    """Write the response to a heartbeat into its protobuf form."""
    out.cluster_id = response.cluster_id
    out.layout_digest = response.layout_digest
    out.wall_ms = response.wall_ms
    out.client_address = response.client_address
    out.last_alive_ms = response.last_alive_ms
    out.uptime_ms = response.uptime_ms
    out.epoch = response.epoch
    out.run_id = response.run_id
    out.known_run_id = response.known_run_id
    out.known_sequence = response.known_sequence
    out.disk_usage = response.disk_usage


def decode_heartbeat_response(wire: pb.PeerHeartbeatResponse) -> PeerHeartbeatResponse:
    """Decode a heartbeat response, or raise `PeerError` if its wall clock is out of range."""
    _check_clock(wire.wall_ms)
    return PeerHeartbeatResponse(
        wire.cluster_id,
        wire.layout_digest,
        wire.wall_ms,
        wire.client_address,
        wire.last_alive_ms,
        wire.uptime_ms,
        wire.epoch,
        wire.run_id,
        wire.known_run_id,
        wire.known_sequence,
        DiskUsage(min(wire.disk_usage, DiskUsage.FULL)),
    )


def _check_clock(wall_ms: int) -> None:
    if wall_ms > _WALL_MS_MAX:
        raise PeerError(f"a peer's clock is at {wall_ms} ms, but the maximum is {_WALL_MS_MAX}")


# --- Gossip ----------------------------------------------------------------------------------


def _fill_probe(out: pb.GossipPing | pb.Ack, message: Ping | Ack) -> None:
    out.cluster_id = message.cluster_id
    _fill_reports(out, message.reports)
    _fill_rumors(out.rumors, message.rumors)


def _decode_ping(wire: pb.GossipPing) -> Ping:
    reports = _decode_reports(wire.reports, limits.membership.STATS_REPORTS_MAX)
    return Ping(wire.cluster_id, _decode_rumors(wire.rumors), reports)


def _decode_ack(wire: pb.Ack) -> Ack:
    reports = _decode_reports(wire.reports, limits.membership.STATS_REPORTS_MAX)
    return Ack(wire.cluster_id, _decode_rumors(wire.rumors), reports)


def _fill_ping_req(out: pb.PingReq, request: PingReq) -> None:
    out.cluster_id = request.cluster_id
    out.target = request.target
    _fill_rumors(out.rumors, request.rumors)


def _decode_ping_req(wire: pb.PingReq) -> PingReq:
    return PingReq(wire.cluster_id, wire.target, _decode_rumors(wire.rumors))


def _fill_ping_req_ack(out: pb.PingReqAck, response: PingReqAck) -> None:
    out.cluster_id = response.cluster_id
    out.reached = response.reached
    _fill_rumors(out.rumors, response.rumors)


def _decode_ping_req_ack(wire: pb.PingReqAck) -> PingReqAck:
    return PingReqAck(wire.cluster_id, wire.reached, _decode_rumors(wire.rumors))


def _fill_push_pull(out: pb.PushPull, message: PushPull) -> None:
    out.cluster_id = message.cluster_id
    for node_id, state in message.members:
        _append_state(out.members, node_id, state)
    _fill_reports(out, message.reports)


def _decode_push_pull(wire: pb.PushPull) -> PushPull:
    states = _decode_states(wire.members)
    return PushPull(wire.cluster_id, tuple(states), _decode_reports(wire.reports, len(states)))


def fill_member_stats(out: ring_pb2.MemberStats, report: StatsReport) -> None:
    """Write a member's statistics and their age into their protobuf form."""
    stats = report.stats
    out.age_ms = report.age_ms
    out.epoch = stats.epoch
    out.requests_per_s = stats.requests_per_s
    out.disk_used_bytes = stats.disk_used_bytes
    out.disk_free_bytes = stats.disk_free_bytes
    out.disk_total_bytes = stats.disk_total_bytes


def _fill_reports(
    out: pb.GossipPing | pb.Ack | pb.PushPull, reports: Iterable[StatsReport]
) -> None:
    for report in reports:
        wire = out.reports.add(node_id=report.node_id, sequence=report.sequence)
        fill_member_stats(wire.stats, report)


def _decode_reports(wire: Sequence[pb.StatsReport], count_max: int) -> tuple[StatsReport, ...]:
    if len(wire) > count_max:
        raise PeerError(
            f"a peer sent {len(wire)} statistics reports in a message, but the maximum is "
            f"{count_max}"
        )
    return tuple(map(_decode_report, wire))


def _decode_report(wire: pb.StatsReport) -> StatsReport:
    stats = wire.stats
    for field, value, limit in (
        ("age_ms", stats.age_ms, limits.membership.STATS_AGE_MS_MAX),
        ("disk_free_bytes", stats.disk_free_bytes, stats.disk_total_bytes),
    ):
        if value > limit:
            raise PeerError(
                f"a peer sent statistics whose {field} is {value}, but the maximum is {limit}"
            )
    decoded = NodeStats(
        stats.epoch,
        stats.requests_per_s,
        stats.disk_used_bytes,
        stats.disk_free_bytes,
        stats.disk_total_bytes,
    )
    return StatsReport(wire.node_id, wire.sequence, stats.age_ms, decoded)


def _fill_rumors(out: pb.GossipEntries, rumors: Iterable[Rumor]) -> None:
    for rumor in rumors:
        _append_state(out, rumor.node_id, rumor.state)
        out.reporters.append(rumor.reporter)


def _decode_rumors(wire: pb.GossipEntries) -> tuple[Rumor, ...]:
    states = _decode_states(wire)
    if len(wire.reporters) != len(states):
        raise PeerError(
            f"a peer sent {len(states)} rumors with {len(wire.reporters)} reporters, but each "
            "gossip rumor must name exactly one reporting node"
        )
    pairs = zip(states, wire.reporters, strict=True)
    return tuple(Rumor(node_id, state, reporter) for (node_id, state), reporter in pairs)


def _append_state(out: pb.GossipEntries, node_id: str, state: MemberState) -> None:
    out.node_ids.append(node_id)
    out.states.append(LIVENESS_TO_PROTO[state.liveness])
    out.counters.append(state.counter)


def _decode_states(wire: pb.GossipEntries) -> list[tuple[str, MemberState]]:
    try:
        rows = zip(wire.node_ids, wire.states, wire.counters, strict=True)
        return [
            (node_id, MemberState(_LIVENESS_FROM_PROTO[liveness], counter))
            for node_id, liveness, counter in rows
        ]
    except ValueError as error:
        raise PeerError("a peer sent member states whose columns differ in length") from error
    except KeyError as error:
        raise PeerError(f"a peer sent the unknown gossip state {error}") from error


CODECS: Final = (
    MessageCodec(
        "heartbeat",
        Converter(PeerHeartbeatRequest, fill_heartbeat_request, decode_heartbeat_request),
        Converter(PeerHeartbeatResponse, fill_heartbeat_response, decode_heartbeat_response),
    ),
    MessageCodec(
        "ping",
        Converter(Ping, _fill_probe, _decode_ping),
        Converter(Ack, _fill_probe, _decode_ack),
    ),
    MessageCodec(
        "ping_req",
        Converter(PingReq, _fill_ping_req, _decode_ping_req),
        Converter(PingReqAck, _fill_ping_req_ack, _decode_ping_req_ack),
    ),
    MessageCodec(
        "push_pull",
        Converter(PushPull, _fill_push_pull, _decode_push_pull),
        Converter(PushPull, _fill_push_pull, _decode_push_pull),
    ),
)
