"""How members come back, as parts of a frame: who joins, pages of snapshots, who is no more.

And reads that their sender vouches for. A part of `codec/raft.py`.

What Raft members say to each other, in columns: a part of `codec/raft.py`.

The messages of `node/messages/raft.py` as parts of a frame; a part of `codec/frame.py`.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeVar, assert_never

import msgspec
from msgspec import DecodeError

from dynakv.codec.records import decode_present_records, decode_records, fill_records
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
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.core.statemachine.sessions import decode_session
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftBatchRequest,
    RaftBatchResponse,
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
    RaftRequest,
    RaftResponse,
    RaftResult,
    SnapshotChunkRequest,
    SnapshotChunkResponse,
    TermAck,
)
from dynakv.node.multiraft.group import is_decodable
from dynakv.node.multiraft.snapshot import snapshot_group_time
from dynakv.v1 import node_internal_pb2 as pb


def fill_join(out: pb.RaftJoin, join: RaftJoinRequest) -> None:
    """Write who wants to join."""
    out.SetInParent()
    out.keyspaces.extend(join.keyspaces)
    out.groups.extend(join.groups)
    out.members.extend(join.members)
    out.incarnation = join.incarnation
    out.applied.extend(join.applied)


def fill_joined(out: pb.RaftJoined, joined: RaftJoinResponse) -> None:
    """Write what became of it."""
    out.SetInParent()
    for outcome in joined.results:
        known = outcome.replacements
        out.outcomes.add(
            admitted=outcome.admitted,
            members=[one.member for one in known],
            nodes=[one.node for one in known],
            incarnations=[one.incarnation for one in known],
            removed=outcome.removed,
        )


def fill_stepped(out: pb.RaftStepped, stepped: RaftBatchResponse) -> None:
    """Write that messages were taken."""
    out.SetInParent()
    for keyspace, group, member in stepped.stale_members:
        out.keyspaces.append(keyspace)
        out.groups.append(group)
        out.members.append(member)


def stepped_of(wire: pb.RaftStepped) -> RaftBatchResponse:
    """Return what `fill_stepped` wrote. Raises PeerError where its columns do not fit together."""
    if not wire.keyspaces:
        return RaftBatchResponse()
    if not len(wire.keyspaces) == len(wire.groups) == len(wire.members):
        raise PeerError(
            f"a RaftStepped of {len(wire.keyspaces)} keyspaces, {len(wire.groups)} groups and"
            f" {len(wire.members)} members"
        )
    members = map(MemberId, wire.members)
    return RaftBatchResponse(list(zip(wire.keyspaces, wire.groups, members, strict=True)))


def fill_page(out: pb.RaftPage, page: SnapshotChunkResponse) -> None:
    """Write a page of a snapshot."""
    out.SetInParent()
    out.gone, out.last = page.gone, page.last
    fill_records(out.records, page.records)
    out.clients.extend([client for client, _ in page.sessions])
    out.sessions.extend([session for _, session in page.sessions])


def page_of(wire: pb.RaftPage) -> SnapshotChunkResponse:
    """Return what `fill_page` wrote. Raises PeerError where its columns do not fit together."""
    if len(wire.sessions) != len(wire.clients):
        raise PeerError(f"sessions has {len(wire.sessions)} entries for {len(wire.clients)}")
    for session in wire.sessions:
        try:
            decode_session(session)
        except DecodeError as error:  # who kept it would stop for good at the client's next command
            raise PeerError(f"a peer sent {len(session)} bytes that are no session") from error
    sessions = list(zip(wire.clients, wire.sessions, strict=True))
    return SnapshotChunkResponse(
        wire.gone, decode_present_records(wire.records), sessions, wire.last
    )


def join_of(wire: pb.RaftJoin) -> RaftJoinRequest:
    """Return what `fill_join` wrote. Raises PeerError where its columns do not fit together."""
    if not len(wire.keyspaces) == len(wire.groups) == len(wire.members):
        raise PeerError(
            f"a RaftJoin of {len(wire.keyspaces)} keyspaces, {len(wire.groups)} groups and"
            f" {len(wire.members)} members"
        )
    if wire.applied and len(wire.applied) != len(wire.groups):
        raise PeerError(f"a RaftJoin of {len(wire.groups)} groups and {len(wire.applied)} indexes")
    if not all(NO_MEMBER < member < APPLY_THREAD for member in wire.members):
        raise PeerError(f"a RaftJoin of members {wire.members}: ids are 1 to {APPLY_THREAD - 1}")
    members = [MemberId(member) for member in wire.members]
    return RaftJoinRequest(
        wire.keyspaces[:], wire.groups[:], members, wire.incarnation, wire.applied[:]
    )


def joined_of(wire: pb.RaftJoined) -> RaftJoinResponse:
    """Return what `fill_joined` wrote. Raises PeerError where its columns do not fit together."""
    return RaftJoinResponse([_outcome_of(outcome) for outcome in wire.outcomes])


def _outcome_of(wire: pb.RaftJoinOutcome) -> RaftJoinResult:
    if not len(wire.members) == len(wire.nodes) == len(wire.incarnations):
        raise PeerError(
            f"a RaftJoined of {len(wire.members)} members, {len(wire.nodes)} nodes and"
            f" {len(wire.incarnations)} incarnations"
        )
    known = zip(wire.members, wire.nodes, wire.incarnations, strict=True)
    replacements = tuple(ReplacementMember(MemberId(m), node, i) for m, node, i in known)
    return RaftJoinResult(wire.admitted, replacements, wire.removed)


def fill_read(out: pb.RaftRead, read: ForwardReadRequest) -> None:
    """Write which keys are to be read, and what the sender knows of the term."""
    out.SetInParent()
    out.keyspace, out.epoch, out.group = read.keyspace, read.epoch, read.group
    out.keys.extend(read.keys)
    if read.term_ack is not None:
        out.member, out.term = read.term_ack.member, read.term_ack.term
        out.incarnation = read.term_ack.incarnation


def read_of(read: pb.RaftRead) -> ForwardReadRequest:
    """Return the message of `fill_read`."""
    vouch = TermAck(MemberId(read.member), read.term, read.incarnation) if read.member else None
    return ForwardReadRequest(read.keyspace, read.epoch, read.group, read.keys[:], vouch)


T = TypeVar("T")

_KINDS: Final = {int(kind): kind for kind in MessageType if kind in PEER_MESSAGE_TYPES}
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryType}


def fill_step(out: pb.RaftStep, step: RaftBatchRequest) -> None:
    """Write what the groups of a node have to say."""
    messages = step.messages
    out.incarnation = step.incarnation
    out.keyspaces.extend(step.keyspaces)
    out.groups.extend(step.groups)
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
        out.hints.extend([m.reject_hint for m in messages])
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
    for place, message in enumerate(messages):
        if message.snapshot is not None:
            out.snapshot_places.append(place)
            _fill_snapshot(out.snapshots.add(), message.snapshot)
    for keyspace, group, term in step.quiesced:
        out.sleeping_keyspaces.append(keyspace)
        out.sleeping_groups.append(group)
        out.sleeping_terms.append(term)


def _fill_snapshot(out: pb.RaftSnapshot, snapshot: Snapshot) -> None:
    membership = snapshot.membership
    out.index, out.term, out.content = snapshot.index, snapshot.term, snapshot.data
    out.voters.extend(membership.voters)
    out.voters_outgoing.extend(membership.voters_outgoing)
    out.learners.extend(membership.learners)
    out.learners_next.extend(membership.learners_next)
    out.auto_leave = membership.auto_leave


def step_of(step: pb.RaftStep) -> RaftBatchRequest:
    """Return what `fill_step` wrote.

    Raises PeerError where its columns do not fit together, and where no member can have said so.
    """
    count = len(step.keyspaces)
    required = {
        "groups": step.groups,
        "kinds": step.kinds,
        "receivers": step.receivers,
        "senders": step.senders,
        "terms": step.terms,
        "log_terms": step.log_terms,
        "indexes": step.indexes,
        "commits": step.commits,
    }
    for name, column in required.items():
        same_length(name, len(column), count)
    rejects = _column("rejects", step.rejects, count, default=False)
    hints = _column("hints", step.hints, count, default=0)
    rounds = _column("read_rounds", step.read_rounds, count, default=0)
    contexts = _column("contexts", step.contexts, count, default=b"")
    entries = _entries_of(step, count)
    snapshots = _snapshots_of(step, count)
    messages = [
        Message(
            kind=_known(_KINDS, step.kinds[i], "Raft message"),
            to=MemberId(step.receivers[i]),
            sender=MemberId(step.senders[i]),
            term=step.terms[i],
            log_term=step.log_terms[i],
            index=step.indexes[i],
            entries=entries[i],
            commit=step.commits[i],
            reject=rejects[i],
            reject_hint=hints[i],
            read_round=rounds[i],
            context=contexts[i],
            snapshot=snapshots.get(i),
        )
        for i in range(count)
    ]
    for message in messages:
        _refuse_flaw(message)
    sleeping = len(step.sleeping_keyspaces)
    same_length("sleeping_groups", len(step.sleeping_groups), sleeping)
    same_length("sleeping_terms", len(step.sleeping_terms), sleeping)
    asleep = zip(step.sleeping_keyspaces, step.sleeping_groups, step.sleeping_terms, strict=True)
    return RaftBatchRequest(
        step.keyspaces[:], step.groups[:], messages, list(asleep), step.incarnation
    )


def _refuse_flaw(message: Message) -> None:
    """Raise PeerError for what would harm whoever takes it."""
    found = validate_message(message)
    if found is None and not all(map(is_decodable, message.entries)):
        found = "with an entry that holds neither commands nor a change of members"
    if (
        found is None
        and message.snapshot is not None
        and snapshot_group_time(message.snapshot) is None
    ):
        found = "with a snapshot that does not say its time"
    if found is not None:
        raise PeerError(f"a peer sent a Raft message {found}")


def _entries_of(step: pb.RaftStep, count: int) -> list[tuple[Entry, ...]]:
    counts = _column("entry_counts", step.entry_counts, count, default=0)
    total = sum(counts)
    for name, length in (
        ("entry_terms", len(step.entry_terms)),
        ("entry_indexes", len(step.entry_indexes)),
        ("entry_kinds", len(step.entry_kinds)),
        ("entry_contents", len(step.entry_contents)),
    ):
        same_length(name, length, total)
    columns = zip(
        step.entry_terms, step.entry_indexes, step.entry_kinds, step.entry_contents, strict=True
    )
    entries = [
        Entry(term, index, _known(_ENTRY_KINDS, kind, "log entry"), content)
        for term, index, kind, content in columns
    ]
    split: list[tuple[Entry, ...]] = []
    start = 0
    for length in counts:
        split.append(tuple(entries[start : start + length]))
        start += length
    return split


def _snapshots_of(step: pb.RaftStep, count: int) -> dict[int, Snapshot]:
    same_length("snapshots", len(step.snapshots), len(step.snapshot_places))
    if any(place >= count for place in step.snapshot_places):
        raise PeerError("a peer sent a snapshot that belongs to no message")
    return {
        place: Snapshot(
            one.index,
            one.term,
            ConfState(
                tuple(MemberId(m) for m in one.voters),
                tuple(MemberId(m) for m in one.voters_outgoing),
                tuple(MemberId(m) for m in one.learners),
                tuple(MemberId(m) for m in one.learners_next),
                one.auto_leave,
            ),
            one.content,
        )
        for place, one in zip(step.snapshot_places, step.snapshots, strict=True)
    }


def _column(name: str, column: Sequence[T], count: int, default: T) -> Sequence[T]:
    """Return a column that is omitted where all of it is `default`."""
    if not column:
        return [default] * count
    same_length(name, len(column), count)
    return column


def same_length(name: str, length: int, count: int) -> None:
    """Raise PeerError where a column has not as many entries as belong."""
    if length != count:
        raise PeerError(f"a peer sent {length} {name} where {count} belong")


def _known(known: dict[int, T], wire: int, what: str) -> T:
    value = known.get(wire)
    if value is None:
        raise PeerError(f"a peer sent a {what} of kind {wire}, which this node does not know")
    return value


_VERDICTS_OUT: Final[dict[RaftResult, pb.RaftVerdict]] = {
    verdict: getattr(pb, f"RAFT_VERDICT_{verdict.name}") for verdict in RaftResult
}
_VERDICTS_IN: Final = {int(wire): verdict for verdict, wire in _VERDICTS_OUT.items()}


# --- out -------------------------------------------------------------------------------------


def fill_raft_ask(ask: pb.Ask, message: RaftRequest) -> None:
    """Write a message into an ask."""
    match message:
        case RaftBatchRequest():
            ask.raft_step.SetInParent()
            fill_step(ask.raft_step, message)
        case ForwardProposeRequest():
            forward = ask.raft_forward
            forward.keyspace, forward.epoch = message.keyspace, message.epoch
            forward.group = message.group
            forward.commands.extend([commands.encode(command) for command in message.commands])
            forward.SetInParent()
        case ForwardReadRequest():
            fill_read(ask.raft_read, message)
        case ForwardScanRequest():
            _fill_scan(ask.raft_scan, message)
        case RaftJoinRequest():
            fill_join(ask.raft_join, message)
        case SnapshotChunkRequest():
            fetch = ask.raft_fetch
            fetch.keyspace, fetch.group = message.keyspace, message.group
            fetch.index, fetch.page = message.index, message.chunk
            fetch.SetInParent()
        case _:
            assert_never(message)


def fill_raft_reply(out: pb.Reply, reply: RaftResponse) -> None:
    """Write a reply."""
    match reply:
        case RaftBatchResponse():
            fill_stepped(out.raft_stepped, reply)
        case RaftJoinResponse():
            fill_joined(out.raft_joined, reply)
        case ForwardProposeResponse():
            out.raft_forwarded.SetInParent()
            out.raft_forwarded.verdicts.extend([_VERDICTS_OUT[v] for v in reply.statuses])
            out.raft_forwarded.results.extend(
                [commands.encode_results(results) for results in reply.results]
            )
            out.raft_forwarded.leader = reply.leader
            out.raft_forwarded.time = reply.time
        case ForwardReadResponse():
            out.raft_found.verdict = _VERDICTS_OUT[reply.status]
            fill_records(out.raft_found.records, reply.records)
            out.raft_found.leader = reply.leader
        case ForwardScanResponse():
            out.raft_listed.verdict = _VERDICTS_OUT[reply.status]
            fill_records(out.raft_listed.records, reply.records)
            if reply.next is not None:
                out.raft_listed.next = reply.next
            out.raft_listed.leader = reply.leader
        case SnapshotChunkResponse():
            fill_page(out.raft_page, reply)
        case _:
            assert_never(reply)


def _fill_scan(out: pb.RaftScan, scan: ForwardScanRequest) -> None:
    out.keyspace, out.epoch, out.group = scan.keyspace, scan.epoch, scan.group
    out.start = scan.start
    if scan.after is not None:
        out.after = scan.after
    if scan.end is not None:
        out.end = scan.end
    out.rows_max, out.keys_only = scan.rows_max, scan.keys_only
    out.SetInParent()


# --- in --------------------------------------------------------------------------------------


def raft_message_of(kind: str | None, ask: pb.Ask) -> RaftRequest | None:
    """Return the message of an ask of this kind; None: not one of Raft, or newer than this node.

    Raises PeerError where its columns do not fit together.
    """
    match kind:
        case "raft_step":
            return step_of(ask.raft_step)
        case "raft_forward":
            forward = ask.raft_forward
            some = [_forwarded(raw) for raw in forward.commands]
            return ForwardProposeRequest(forward.keyspace, forward.epoch, forward.group, some)
        case "raft_read":
            return read_of(ask.raft_read)
        case "raft_scan":
            scan = ask.raft_scan
            return ForwardScanRequest(
                scan.keyspace,
                scan.epoch,
                scan.group,
                scan.start,
                scan.after if scan.HasField("after") else None,
                scan.end if scan.HasField("end") else None,
                scan.rows_max,
                scan.keys_only,
            )
        case _:
            return _other_message_of(kind, ask)


def _other_message_of(kind: str | None, ask: pb.Ask) -> RaftRequest | None:
    if kind == "raft_join":
        return join_of(ask.raft_join)
    if kind == "raft_fetch":
        fetch = ask.raft_fetch
        return SnapshotChunkRequest(fetch.keyspace, fetch.group, fetch.index, fetch.page)
    return None


def raft_reply_of(kind: str | None, reply: pb.Reply) -> RaftResponse | None:
    """Return the reply of this kind; None: not one of Raft, or newer than this node."""
    match kind:
        case "raft_stepped":
            return stepped_of(reply.raft_stepped)
        case "raft_forwarded":
            forwarded = reply.raft_forwarded
            results = [_results_of(raw) for raw in forwarded.results]
            verdicts = [_verdict_of(verdict) for verdict in forwarded.verdicts]
            same_length("results", len(results), len(verdicts))
            return ForwardProposeResponse(verdicts, results, forwarded.leader, forwarded.time)
        case "raft_found":
            found = reply.raft_found
            return ForwardReadResponse(
                _verdict_of(found.verdict), decode_records(found.records), found.leader
            )
        case "raft_listed":
            listed = reply.raft_listed
            further = listed.next if listed.HasField("next") else None
            records = decode_present_records(listed.records)
            return ForwardScanResponse(_verdict_of(listed.verdict), records, further, listed.leader)
        case _:
            return _other_reply_of(kind, reply)


def _other_reply_of(kind: str | None, reply: pb.Reply) -> RaftResponse | None:
    if kind == "raft_joined":
        return joined_of(reply.raft_joined)
    if kind != "raft_page":
        return None
    return page_of(reply.raft_page)


def fits_raft(message: object, reply: object) -> bool:
    """Say whether the reply is of the ask's kind and has as many entries as it."""
    match message, reply:
        case RaftJoinRequest(), RaftJoinResponse():
            return len(message.groups) == len(reply.results)
        case RaftBatchRequest(), RaftBatchResponse():
            return True
        case ForwardProposeRequest(), ForwardProposeResponse():
            return len(reply.statuses) == len(message.commands) and all(
                verdict is not RaftResult.OK or len(results) == len(command.operations)
                for verdict, results, command in zip(
                    reply.statuses, reply.results, message.commands, strict=True
                )
            )
        case ForwardReadRequest(), ForwardReadResponse():
            done = reply.status is RaftResult.OK
            return min(len(message.keys), 1) <= len(reply.records) <= len(message.keys) or not done
        case (ForwardScanRequest(), ForwardScanResponse()) | (
            SnapshotChunkRequest(),
            SnapshotChunkResponse(),
        ):
            return True
        case _:
            return False


def _verdict_of(verdict: int) -> RaftResult:
    # A verdict newer than this node promises nothing.
    return _VERDICTS_IN.get(verdict, RaftResult.UNKNOWN)


def _forwarded(raw: bytes) -> RaftCommand:
    """Return a command whose outcome can be waited for."""
    command = _decoded(commands.decode, raw)
    if not command.client:
        raise PeerError("a peer passed on a command without a client")
    return command


def _results_of(raw: bytes) -> tuple[OperationResult, ...]:
    return _decoded(commands.decode_results, raw)


def _decoded(decode: Callable[[bytes], T], raw: bytes) -> T:
    try:
        return decode(raw)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent {len(raw)} bytes that are no command: {error}") from error
