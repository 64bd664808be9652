"""The wire format of Raft message batches, group joins, snapshot chunks and the repair of groups.

The messages are defined in `node/messages/raft.py`. A batch travels as parallel lists ("columns"),
one per field. Decoding rejects columns of unequal length. It also rejects content that the receiver
would store and then fail to process, such as an undecodable log entry, because that would stop the
group permanently.
"""

from collections.abc import Sequence
from typing import Final, TypeVar

from msgspec import DecodeError

from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.codec.records import decode_present_records, fill_records
from dynakv.core.raft.messages import (
    APPLY_THREAD,
    NO_MEMBER,
    ConfState,
    Entry,
    EntryType,
    MemberId,
    Message,
    MessageType,
    Snapshot,
)
from dynakv.core.raft.validation import PEER_MESSAGE_TYPES, validate_message
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.core.statemachine.sessions import decode_session
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    RaftBatchRequest,
    RaftBatchResponse,
    RaftCopyRequest,
    RaftCopyResponse,
    RaftHashRequest,
    RaftHashResponse,
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
    RaftRestartRequest,
    RaftRestartResponse,
    SnapshotChunkRequest,
    SnapshotChunkResponse,
)
from dynakv.node.multiraft.group import is_decodable
from dynakv.node.multiraft.snapshot import snapshot_group_time
from dynakv.v1 import node_internal_pb2 as pb

T = TypeVar("T")

_MESSAGE_TYPES: Final = {int(kind): kind for kind in MessageType if kind in PEER_MESSAGE_TYPES}
_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}


def _check_length(name: str, length: int, expected: int) -> None:
    if length != expected:
        raise PeerError(f"a peer sent {length} {name}, but {expected} were expected")


def _optional_column(name: str, column: Sequence[T], count: int, default: T) -> Sequence[T]:
    """Return the `count` values of a repeated field that is omitted if all are `default`."""
    if not column:
        return [default] * count
    _check_length(name, len(column), count)
    return column


def _decode_type(types: dict[int, T], wire: int, name: str) -> T:
    value = types.get(wire)
    if value is None:
        raise PeerError(f"a peer sent a {name} of the unsupported type {wire}")
    return value


# --- Message batches -------------------------------------------------------------------------


def _fill_batch_request(out: pb.RaftBatchRequest, request: RaftBatchRequest) -> None:
    messages = request.messages
    out.incarnation = request.incarnation
    out.keyspaces.extend(request.keyspaces)
    out.groups.extend(request.groups)
    out.kinds.extend([int(m.kind) for m in messages])
    out.receivers.extend([m.to for m in messages])
    out.senders.extend([m.sender for m in messages])
    out.terms.extend([m.term for m in messages])
    out.log_terms.extend([m.log_term for m in messages])
    out.indexes.extend([m.index for m in messages])
    out.commits.extend([m.commit for m in messages])
    if any(m.reject for m in messages):
        out.rejects.extend([m.reject for m in messages])
    if any(m.reject_hint for m in messages):
        out.reject_hints.extend([m.reject_hint for m in messages])
    if any(m.read_round for m in messages):
        out.read_rounds.extend([m.read_round for m in messages])
    if any(m.context for m in messages):
        out.contexts.extend([m.context for m in messages])
    entries = [entry for m in messages for entry in m.entries]
    if entries:
        out.entry_counts.extend([len(m.entries) for m in messages])
        out.entry_terms.extend([entry.term for entry in entries])
        out.entry_indexes.extend([entry.index for entry in entries])
        out.entry_kinds.extend([int(entry.kind) for entry in entries])
        out.entry_contents.extend([entry.data for entry in entries])
    for position, message in enumerate(messages):
        if message.snapshot is not None:
            out.snapshot_positions.append(position)
            _fill_snapshot(out.snapshots.add(), message.snapshot)
    for keyspace, group, term in request.quiesced:
        out.quiesced_keyspaces.append(keyspace)
        out.quiesced_groups.append(group)
        out.quiesced_terms.append(term)


def _fill_snapshot(out: pb.RaftSnapshot, snapshot: Snapshot) -> None:
    membership = snapshot.membership
    out.index, out.term, out.content = snapshot.index, snapshot.term, snapshot.data
    out.voters.extend(membership.voters)
    out.voters_outgoing.extend(membership.voters_outgoing)
    out.learners.extend(membership.learners)
    out.learners_next.extend(membership.learners_next)
    out.auto_leave = membership.auto_leave


def _decode_batch_request(wire: pb.RaftBatchRequest) -> RaftBatchRequest:
    count = len(wire.keyspaces)
    required = {
        "groups": wire.groups,
        "kinds": wire.kinds,
        "receivers": wire.receivers,
        "senders": wire.senders,
        "terms": wire.terms,
        "log_terms": wire.log_terms,
        "indexes": wire.indexes,
        "commits": wire.commits,
    }
    for name, column in required.items():
        _check_length(name, len(column), count)
    rejects = _optional_column("rejects", wire.rejects, count, default=False)
    hints = _optional_column("reject_hints", wire.reject_hints, count, default=0)
    read_rounds = _optional_column("read_rounds", wire.read_rounds, count, default=0)
    contexts = _optional_column("contexts", wire.contexts, count, default=b"")
    entries = _decode_entries(wire, count)
    snapshots = _decode_snapshots(wire, count)
    messages = [
        Message(
            kind=_decode_type(_MESSAGE_TYPES, wire.kinds[i], "Raft message"),
            to=MemberId(wire.receivers[i]),
            sender=MemberId(wire.senders[i]),
            term=wire.terms[i],
            log_term=wire.log_terms[i],
            index=wire.indexes[i],
            entries=entries[i],
            commit=wire.commits[i],
            reject=rejects[i],
            reject_hint=hints[i],
            read_round=read_rounds[i],
            context=contexts[i],
            snapshot=snapshots.get(i),
        )
        for i in range(count)
    ]
    for message in messages:
        _check_message(message)
    quiesced_count = len(wire.quiesced_keyspaces)
    _check_length("quiesced_groups", len(wire.quiesced_groups), quiesced_count)
    _check_length("quiesced_terms", len(wire.quiesced_terms), quiesced_count)
    quiesced = zip(wire.quiesced_keyspaces, wire.quiesced_groups, wire.quiesced_terms, strict=True)
    return RaftBatchRequest(
        wire.keyspaces[:], wire.groups[:], messages, list(quiesced), wire.incarnation
    )


def _check_message(message: Message) -> None:
    """Raise `PeerError` for a Raft message that no correct member could have sent."""
    problem = validate_message(message)
    if problem is None and not all(map(is_decodable, message.entries)):
        problem = "with a log entry that is neither valid commands nor a membership change"
    if (
        problem is None
        and message.snapshot is not None
        and snapshot_group_time(message.snapshot) is None
    ):
        problem = "with a snapshot whose metadata cannot be decoded"
    if problem is not None:
        raise PeerError(f"a peer sent a Raft message {problem}")


def _decode_entries(wire: pb.RaftBatchRequest, count: int) -> list[tuple[Entry, ...]]:
    """Return the log entries of each of the batch's `count` messages."""
    counts = _optional_column("entry_counts", wire.entry_counts, count, default=0)
    total = sum(counts)
    for name, length in (
        ("entry_terms", len(wire.entry_terms)),
        ("entry_indexes", len(wire.entry_indexes)),
        ("entry_kinds", len(wire.entry_kinds)),
        ("entry_contents", len(wire.entry_contents)),
    ):
        _check_length(name, length, total)
    rows = zip(
        wire.entry_terms, wire.entry_indexes, wire.entry_kinds, wire.entry_contents, strict=True
    )
    entries = [
        Entry(term, index, _decode_type(_ENTRY_TYPES, kind, "log entry"), content)
        for term, index, kind, content in rows
    ]
    by_message: list[tuple[Entry, ...]] = []
    start = 0
    for length in counts:
        by_message.append(tuple(entries[start : start + length]))
        start += length
    return by_message


def _decode_snapshots(wire: pb.RaftBatchRequest, count: int) -> dict[int, Snapshot]:
    """Return the batch's snapshots, keyed by the position of their message."""
    _check_length("snapshots", len(wire.snapshots), len(wire.snapshot_positions))
    if any(position >= count for position in wire.snapshot_positions):
        raise PeerError("a peer sent a snapshot for a Raft message that is not in the batch")
    return {
        position: Snapshot(
            snapshot.index,
            snapshot.term,
            ConfState(
                tuple(map(MemberId, snapshot.voters)),
                tuple(map(MemberId, snapshot.voters_outgoing)),
                tuple(map(MemberId, snapshot.learners)),
                tuple(map(MemberId, snapshot.learners_next)),
                snapshot.auto_leave,
            ),
            snapshot.content,
        )
        for position, snapshot in zip(wire.snapshot_positions, wire.snapshots, strict=True)
    }


def _fill_batch_response(out: pb.RaftBatchResponse, response: RaftBatchResponse) -> None:
    for keyspace, group, member in response.stale_members:
        out.keyspaces.append(keyspace)
        out.groups.append(group)
        out.members.append(member)


def _decode_batch_response(wire: pb.RaftBatchResponse) -> RaftBatchResponse:
    if not wire.keyspaces:
        return RaftBatchResponse()
    _check_length("groups", len(wire.groups), len(wire.keyspaces))
    _check_length("members", len(wire.members), len(wire.keyspaces))
    members = map(MemberId, wire.members)
    return RaftBatchResponse(list(zip(wire.keyspaces, wire.groups, members, strict=True)))


# --- Joining a group -------------------------------------------------------------------------


def _fill_join_request(out: pb.RaftJoinRequest, request: RaftJoinRequest) -> None:
    out.keyspaces.extend(request.keyspaces)
    out.groups.extend(request.groups)
    out.members.extend(request.members)
    out.incarnation = request.incarnation
    out.applied.extend(request.applied)


def _decode_join_request(wire: pb.RaftJoinRequest) -> RaftJoinRequest:
    count = len(wire.keyspaces)
    _check_length("groups", len(wire.groups), count)
    _check_length("members", len(wire.members), count)
    if wire.applied:
        _check_length("applied indexes", len(wire.applied), count)
    _check_member_ids(wire.members)
    members = [MemberId(member) for member in wire.members]
    return RaftJoinRequest(
        wire.keyspaces[:], wire.groups[:], members, wire.incarnation, wire.applied[:]
    )


def _check_member_ids(members: Sequence[int]) -> None:
    if not all(NO_MEMBER < member < APPLY_THREAD for member in members):
        raise PeerError(
            f"a peer sent a request for the members {members}, but member IDs must be"
            f" between 1 and {APPLY_THREAD - 1}"
        )


def _fill_join_response(out: pb.RaftJoinResponse, response: RaftJoinResponse) -> None:
    for result in response.results:
        out.results.add(
            admitted=result.admitted,
            members=[replacement.member for replacement in result.replacements],
            nodes=[replacement.node for replacement in result.replacements],
            incarnations=[replacement.incarnation for replacement in result.replacements],
            removed=result.removed,
        )


def _decode_join_response(wire: pb.RaftJoinResponse) -> RaftJoinResponse:
    return RaftJoinResponse([_decode_join_result(result) for result in wire.results])


def _decode_join_result(wire: pb.RaftJoinResult) -> RaftJoinResult:
    return RaftJoinResult(wire.admitted, _decode_members(wire), wire.removed)


def _decode_members(
    wire: pb.RaftJoinResult | pb.RaftRestartRequest,
) -> tuple[ReplacementMember, ...]:
    _check_length("nodes", len(wire.nodes), len(wire.members))
    _check_length("incarnations", len(wire.incarnations), len(wire.members))
    rows = zip(wire.members, wire.nodes, wire.incarnations, strict=True)
    return tuple(
        ReplacementMember(MemberId(member), node, incarnation) for member, node, incarnation in rows
    )


def _join_shape_matches(request: RaftJoinRequest, response: RaftJoinResponse) -> bool:
    return len(response.results) == len(request.groups)


# --- Snapshot chunks -------------------------------------------------------------------------


def _fill_chunk_request(out: pb.SnapshotChunkRequest, request: SnapshotChunkRequest) -> None:
    out.keyspace, out.group = request.keyspace, request.group
    out.index, out.chunk = request.index, request.chunk


def _decode_chunk_request(wire: pb.SnapshotChunkRequest) -> SnapshotChunkRequest:
    return SnapshotChunkRequest(wire.keyspace, wire.group, wire.index, wire.chunk)


def _fill_chunk_response(out: pb.SnapshotChunkResponse, response: SnapshotChunkResponse) -> None:
    out.gone, out.last = response.gone, response.last
    fill_records(out.records, response.records)
    out.clients.extend([client for client, _ in response.sessions])
    out.sessions.extend([session for _, session in response.sessions])


def _decode_chunk_response(wire: pb.SnapshotChunkResponse) -> SnapshotChunkResponse:
    _check_length("sessions", len(wire.sessions), len(wire.clients))
    # A member that stored an undecodable session would fail on that client's next command.
    for session in wire.sessions:
        try:
            decode_session(session)
        except (DecodeError, RecursionError) as error:
            raise PeerError(
                f"a peer sent {len(session)} bytes that are not a valid client session"
            ) from error
    sessions = list(zip(wire.clients, wire.sessions, strict=True))
    records = decode_present_records(wire.records)
    return SnapshotChunkResponse(wire.gone, records, sessions, wire.last)


# --- Consistency checks and restarts ---------------------------------------------------------


def _fill_hash_request(out: pb.RaftHashRequest, request: RaftHashRequest) -> None:
    out.keyspace, out.group, out.check_id = request.keyspace, request.group, request.check_id


def _decode_hash_request(wire: pb.RaftHashRequest) -> RaftHashRequest:
    return RaftHashRequest(wire.keyspace, wire.group, wire.check_id)


def _fill_hash_response(out: pb.RaftHashResponse, response: RaftHashResponse) -> None:
    out.is_scanning = response.is_scanning
    if response.hash is not None:
        out.hash = response.hash


def _decode_hash_response(wire: pb.RaftHashResponse) -> RaftHashResponse:
    return RaftHashResponse(wire.hash if wire.HasField("hash") else None, wire.is_scanning)


def _fill_copy_request(out: pb.RaftCopyRequest, request: RaftCopyRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group


def _decode_copy_request(wire: pb.RaftCopyRequest) -> RaftCopyRequest:
    return RaftCopyRequest(wire.keyspace, wire.epoch, wire.group)


def _fill_copy_response(out: pb.RaftCopyResponse, response: RaftCopyResponse) -> None:
    out.member, out.rows = response.member, response.rows
    out.voters.extend(response.voters)
    out.voters_outgoing.extend(response.voters_outgoing)
    out.last_term, out.last_index = response.last_term, response.last_index


def _decode_copy_response(wire: pb.RaftCopyResponse) -> RaftCopyResponse:
    return RaftCopyResponse(
        MemberId(wire.member),
        tuple(map(MemberId, wire.voters)),
        tuple(map(MemberId, wire.voters_outgoing)),
        wire.last_term,
        wire.last_index,
        wire.rows,
    )


def _fill_restart_request(out: pb.RaftRestartRequest, request: RaftRestartRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group
    out.old_member, out.is_source = request.old_member, request.is_source
    out.members.extend([member.member for member in request.members])
    out.nodes.extend([member.node for member in request.members])
    out.incarnations.extend([member.incarnation for member in request.members])


def _decode_restart_request(wire: pb.RaftRestartRequest) -> RaftRestartRequest:
    _check_member_ids(wire.members)
    _check_length("distinct members", len(set(wire.members)), len(wire.members))
    old_member, members = MemberId(wire.old_member), _decode_members(wire)
    return RaftRestartRequest(
        wire.keyspace, wire.epoch, wire.group, old_member, members, wire.is_source
    )


def _fill_restart_response(out: pb.RaftRestartResponse, response: RaftRestartResponse) -> None:
    out.accepted = response.accepted


def _decode_restart_response(wire: pb.RaftRestartResponse) -> RaftRestartResponse:
    return RaftRestartResponse(wire.accepted)


CODECS: Final = (
    MessageCodec(
        "raft_hash",
        Converter(RaftHashRequest, _fill_hash_request, _decode_hash_request),
        Converter(RaftHashResponse, _fill_hash_response, _decode_hash_response),
    ),
    MessageCodec(
        "raft_copy",
        Converter(RaftCopyRequest, _fill_copy_request, _decode_copy_request),
        Converter(RaftCopyResponse, _fill_copy_response, _decode_copy_response),
    ),
    MessageCodec(
        "raft_restart",
        Converter(RaftRestartRequest, _fill_restart_request, _decode_restart_request),
        Converter(RaftRestartResponse, _fill_restart_response, _decode_restart_response),
    ),
    MessageCodec(
        "raft_batch",
        Converter(RaftBatchRequest, _fill_batch_request, _decode_batch_request),
        Converter(RaftBatchResponse, _fill_batch_response, _decode_batch_response),
    ),
    MessageCodec(
        "raft_join",
        Converter(RaftJoinRequest, _fill_join_request, _decode_join_request),
        Converter(RaftJoinResponse, _fill_join_response, _decode_join_response),
        _join_shape_matches,
    ),
    MessageCodec(
        "snapshot_chunk",
        Converter(SnapshotChunkRequest, _fill_chunk_request, _decode_chunk_request),
        Converter(SnapshotChunkResponse, _fill_chunk_response, _decode_chunk_response),
    ),
)
