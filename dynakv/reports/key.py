"""The replicas of a key, the record on each, and any differences between them.

Each replica reports its local record, without a quorum or read repair, so the report shows
differences that a normal read would repair. The replicas respond at slightly different times, so a
write that is in progress can look like a difference.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from dynakv.core.topology.layout import group_shift, token_of
from dynakv.errors import UsageError
from dynakv.reports.text import escape_bytes, format_stamp
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import ring_pb2

EXIT_AGREE: Final = 0
EXIT_DIFFER: Final = 2  # The replicas differ, or one of them did not respond.
EXIT_UNKNOWN: Final = 4  # No replica responded.
Stamp = tuple[int, int]
_RECORD_STATES: Final = {
    pb.RECORD_STATE_ABSENT: "absent",
    pb.RECORD_STATE_VALUE: "value",
    pb.RECORD_STATE_TOMBSTONE: "tombstone",
    pb.RECORD_STATE_EXPIRED: "expired",
}


class KeyLocation(Struct, frozen=True):
    """The position of a key on the ring, its replicas, and the quorums of its keyspace."""

    keyspace: str
    token: int
    group: int
    replicas: dict[str, str]  # Client address by node ID. An unknown address is empty.
    n: int
    read_quorum: int
    write_quorum: int


class ReplicaRecord(Struct, frozen=True):
    """The record of a key on one replica, and how it compares with the other replicas.

    `stamp` and `expiry_stamp` are the versions (time and writer ID) of the value and of the expiry.
    Each is empty if that part of the record was never written.
    """

    node: str
    address: str
    state: str  # newest, behind, conflict, unreachable, or empty (no replica has the key)
    record: str  # value, tombstone, expired or absent; "" if the replica is unreachable
    stamp: str = ""
    expires_at_ms: int = 0
    expiry_stamp: str = ""
    value_bytes: int = 0
    checksum: str = ""
    error: str = ""


class KeyReport(Struct, frozen=True):
    """The result of `dynakv-admin key`. `--output json` prints these fields."""

    summary: str
    key: str
    keyspace: str
    token: str  # 16 hex digits
    group: int
    n: int
    read_quorum: int
    write_quorum: int
    replicas: list[ReplicaRecord]
    exit_code: int


def locate_key(state: ring_pb2.GetRingStateResponse, keyspace: str, key: bytes) -> KeyLocation:
    """Find the shard group and replicas of a key. Raise UsageError for an unknown keyspace."""
    keyspace_state = next((k for k in state.keyspaces if k.name == keyspace), None)
    if keyspace_state is None:
        names = ", ".join(k.name for k in state.keyspaces)
        raise UsageError(f"keyspace {keyspace!r} does not exist; there are: {names}")
    token = token_of(key, hash_tags=keyspace_state.hash_tags)
    group = token >> group_shift(len(keyspace_state.groups))
    members = [state.members[i] for i in sorted(keyspace_state.groups[group].replicas)]
    replicas = {member.node_id: member.client_address for member in members}
    return KeyLocation(
        keyspace,
        token,
        group,
        replicas,
        keyspace_state.n,
        keyspace_state.read_quorum,
        keyspace_state.write_quorum,
    )


def build_report(
    key: bytes, location: KeyLocation, responses: Mapping[str, pb.InspectKeyResponse | str]
) -> KeyReport:
    """Compare the replicas' records of a key, to find the replicas that lack the newest one.

    `responses` maps each node ID to its response, or to an error message if it did not respond.
    """
    readable = [response for response in responses.values() if not isinstance(response, str)]
    value_stamp = max(map(_value_stamp, readable), default=(0, 0))
    expiry_stamp = max(map(_expiry_stamp, readable), default=(0, 0))
    newest = [
        response
        for response in readable
        if (_value_stamp(response), _expiry_stamp(response)) == (value_stamp, expiry_stamp)
    ]
    checksums = {response.checksum for response in newest}
    replicas = [
        _classify_replica(node, address, responses[node], newest, checksums)
        for node, address in location.replicas.items()
    ]
    agree = len(newest) == len(replicas) and len(checksums) == 1
    all_unreachable = all(replica.state == "unreachable" for replica in replicas)
    return KeyReport(
        summary=_summarize(location, replicas, newest),
        key=escape_bytes(key),
        keyspace=location.keyspace,
        token=f"{location.token:016x}",
        group=location.group,
        n=location.n,
        read_quorum=location.read_quorum,
        write_quorum=location.write_quorum,
        replicas=replicas,
        exit_code=EXIT_AGREE if agree else EXIT_UNKNOWN if all_unreachable else EXIT_DIFFER,
    )


def _classify_replica(
    node: str,
    address: str,
    response: pb.InspectKeyResponse | str,
    newest: list[pb.InspectKeyResponse],
    checksums: set[int],
) -> ReplicaRecord:
    if isinstance(response, str):
        return ReplicaRecord(node, address, "unreachable", "", error=response)
    if response not in newest:
        state = "behind"
    elif response.state == pb.RECORD_STATE_ABSENT:
        state = "empty"
    else:
        state = "newest" if len(checksums) == 1 else "conflict"
    return ReplicaRecord(
        node,
        address,
        state,
        _RECORD_STATES.get(response.state, "?"),
        _format_stamp(_value_stamp(response)),
        response.expires_at_ms,
        _format_stamp(_expiry_stamp(response)),
        response.value_bytes,
        f"{response.checksum:016x}" if response.checksum else "",
    )


def _summarize(
    location: KeyLocation, replicas: list[ReplicaRecord], newest: list[pb.InspectKeyResponse]
) -> str:
    count = len(replicas)
    if not newest:
        return f"none of the {count} replicas returned a readable record"
    record = _RECORD_STATES.get(newest[0].state, "?")
    parts = [f"{len(newest)} of {count} replicas have the newest known version ({record})"]
    if record == "absent":
        parts = [f"{len(newest)} of {count} replicas do not have the key"]
    if len(newest) == count:
        parts = [f"all {count} replicas agree ({record})"]
    for state, label in (
        ("behind", "behind"),
        ("conflict", "same stamp but different content"),
        ("unreachable", "unreachable"),
    ):
        names = [replica.node for replica in replicas if replica.state == state]
        if names:
            parts.append(f"{label}: {', '.join(names)}")
    if record != "absent" and len(newest) < location.write_quorum:
        parts.append(f"fewer replicas have it than the write quorum of {location.write_quorum}")
    return "; ".join(parts)


def _value_stamp(response: pb.InspectKeyResponse) -> Stamp:
    return response.value_time, response.value_writer


def _expiry_stamp(response: pb.InspectKeyResponse) -> Stamp:
    return response.expiry_time, response.expiry_writer


def _format_stamp(stamp: Stamp) -> str:
    return format_stamp(*stamp) if stamp != (0, 0) else ""
