"""The messages of `node/messages/raft.py` as parts of a frame; a part of `rpc/codec.py`."""

from collections.abc import Callable
from typing import Final, TypeVar, assert_never

import msgspec

from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import Command, Result
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    FetchSnapshot,
    Forward,
    Forwarded,
    ForwardRead,
    ForwardScan,
    RaftJoin,
    RaftJoined,
    RaftMessage,
    RaftReply,
    RaftStep,
    RaftStepped,
    ReadForwarded,
    ScanForwarded,
    SnapshotPage,
    Verdict,
)
from dynakv.rpc.raft_join_codec import (
    fill_join,
    fill_joined,
    fill_page,
    fill_read,
    fill_stepped,
    join_of,
    joined_of,
    page_of,
    read_of,
    stepped_of,
)
from dynakv.rpc.raft_step_codec import fill_step, same_length, step_of
from dynakv.rpc.record_columns import fill_records, present_of, records_of
from dynakv.v1 import node_internal_pb2 as pb

T = TypeVar("T")

_VERDICTS_OUT: Final[dict[Verdict, pb.RaftVerdict]] = {
    verdict: getattr(pb, f"RAFT_VERDICT_{verdict.name}") for verdict in Verdict
}
_VERDICTS_IN: Final = {int(wire): verdict for verdict, wire in _VERDICTS_OUT.items()}


# --- out -------------------------------------------------------------------------------------


def fill_raft_ask(ask: pb.Ask, message: RaftMessage) -> None:
    """Write a message into an ask."""
    match message:
        case RaftStep():
            ask.raft_step.SetInParent()
            fill_step(ask.raft_step, message)
        case Forward():
            forward = ask.raft_forward
            forward.keyspace, forward.epoch = message.keyspace, message.epoch
            forward.group = message.group
            forward.commands.extend([commands.encode(command) for command in message.commands])
            forward.SetInParent()
        case ForwardRead():
            fill_read(ask.raft_read, message)
        case ForwardScan():
            _fill_scan(ask.raft_scan, message)
        case RaftJoin():
            fill_join(ask.raft_join, message)
        case FetchSnapshot():
            fetch = ask.raft_fetch
            fetch.keyspace, fetch.group = message.keyspace, message.group
            fetch.index, fetch.page = message.index, message.page
            fetch.SetInParent()
        case _:
            assert_never(message)


def fill_raft_reply(out: pb.Reply, reply: RaftReply) -> None:
    """Write a reply."""
    match reply:
        case RaftStepped():
            fill_stepped(out.raft_stepped, reply)
        case RaftJoined():
            fill_joined(out.raft_joined, reply)
        case Forwarded():
            out.raft_forwarded.SetInParent()
            out.raft_forwarded.verdicts.extend([_VERDICTS_OUT[v] for v in reply.verdicts])
            out.raft_forwarded.results.extend(
                [commands.encode_results(results) for results in reply.results]
            )
            out.raft_forwarded.leader = reply.leader
            out.raft_forwarded.time = reply.time
        case ReadForwarded():
            out.raft_found.verdict = _VERDICTS_OUT[reply.verdict]
            fill_records(out.raft_found.records, reply.records)
            out.raft_found.leader = reply.leader
        case ScanForwarded():
            out.raft_listed.verdict = _VERDICTS_OUT[reply.verdict]
            fill_records(out.raft_listed.records, reply.records)
            if reply.next is not None:
                out.raft_listed.next = reply.next
            out.raft_listed.leader = reply.leader
        case SnapshotPage():
            fill_page(out.raft_page, reply)
        case _:
            assert_never(reply)


def _fill_scan(out: pb.RaftScan, scan: ForwardScan) -> None:
    out.keyspace, out.epoch, out.group = scan.keyspace, scan.epoch, scan.group
    out.start = scan.start
    if scan.after is not None:
        out.after = scan.after
    if scan.end is not None:
        out.end = scan.end
    out.rows_max, out.keys_only = scan.rows_max, scan.keys_only
    out.SetInParent()


# --- in --------------------------------------------------------------------------------------


def raft_message_of(kind: str | None, ask: pb.Ask) -> RaftMessage | None:
    """Return the message of an ask of this kind; None: not one of Raft, or newer than this node.

    Raises PeerError where its columns do not fit together.
    """
    match kind:
        case "raft_step":
            return step_of(ask.raft_step)
        case "raft_forward":
            forward = ask.raft_forward
            some = [_forwarded(raw) for raw in forward.commands]
            return Forward(forward.keyspace, forward.epoch, forward.group, some)
        case "raft_read":
            return read_of(ask.raft_read)
        case "raft_scan":
            scan = ask.raft_scan
            return ForwardScan(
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


def _other_message_of(kind: str | None, ask: pb.Ask) -> RaftMessage | None:
    if kind == "raft_join":
        return join_of(ask.raft_join)
    if kind == "raft_fetch":
        fetch = ask.raft_fetch
        return FetchSnapshot(fetch.keyspace, fetch.group, fetch.index, fetch.page)
    return None


def raft_reply_of(kind: str | None, reply: pb.Reply) -> RaftReply | None:
    """Return the reply of this kind; None: not one of Raft, or newer than this node."""
    match kind:
        case "raft_stepped":
            return stepped_of(reply.raft_stepped)
        case "raft_forwarded":
            forwarded = reply.raft_forwarded
            results = [_results_of(raw) for raw in forwarded.results]
            verdicts = [_verdict_of(verdict) for verdict in forwarded.verdicts]
            same_length("results", len(results), len(verdicts))
            return Forwarded(verdicts, results, forwarded.leader, forwarded.time)
        case "raft_found":
            found = reply.raft_found
            return ReadForwarded(
                _verdict_of(found.verdict), records_of(found.records), found.leader
            )
        case "raft_listed":
            listed = reply.raft_listed
            further = listed.next if listed.HasField("next") else None
            records = present_of(listed.records)
            return ScanForwarded(_verdict_of(listed.verdict), records, further, listed.leader)
        case _:
            return _other_reply_of(kind, reply)


def _other_reply_of(kind: str | None, reply: pb.Reply) -> RaftReply | None:
    if kind == "raft_joined":
        return joined_of(reply.raft_joined)
    if kind != "raft_page":
        return None
    return page_of(reply.raft_page)


def fits_raft(message: object, reply: object) -> bool:
    """Say whether the reply is of the ask's kind and has as many entries as it."""
    match message, reply:
        case RaftJoin(), RaftJoined():
            return len(message.groups) == len(reply.outcomes)
        case RaftStep(), RaftStepped():
            return True
        case Forward(), Forwarded():
            return len(reply.verdicts) == len(message.commands) and all(
                verdict is not Verdict.DONE or len(results) == len(command.operations)
                for verdict, results, command in zip(
                    reply.verdicts, reply.results, message.commands, strict=True
                )
            )
        case ForwardRead(), ReadForwarded():
            done = reply.verdict is Verdict.DONE
            return min(len(message.keys), 1) <= len(reply.records) <= len(message.keys) or not done
        case (ForwardScan(), ScanForwarded()) | (FetchSnapshot(), SnapshotPage()):
            return True
        case _:
            return False


def _verdict_of(verdict: int) -> Verdict:
    # A verdict newer than this node promises nothing.
    return _VERDICTS_IN.get(verdict, Verdict.LOST)


def _forwarded(raw: bytes) -> Command:
    """Return a command whose outcome can be waited for."""
    command = _decoded(commands.decode, raw)
    if not command.client:
        raise PeerError("a peer passed on a command without a client")
    return command


def _results_of(raw: bytes) -> tuple[Result, ...]:
    return _decoded(commands.decode_results, raw)


def _decoded(decode: Callable[[bytes], T], raw: bytes) -> T:
    try:
        return decode(raw)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent {len(raw)} bytes that are no command: {error}") from error
