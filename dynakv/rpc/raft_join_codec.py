"""How members come back, as parts of a frame: who joins, pages of snapshots, who is no more.

And reads that their sender vouches for. A part of `rpc/raft_codec.py`.
"""

from msgspec import DecodeError

from dynakv.core.raft.messages import APPLY_THREAD, NOBODY, MemberId
from dynakv.core.statemachine.schema import Replacement
from dynakv.core.statemachine.sessions import session_of
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    ForwardRead,
    JoinOutcome,
    RaftJoin,
    RaftJoined,
    RaftStepped,
    SnapshotPage,
    Vouch,
)
from dynakv.rpc.record_columns import fill_records, present_of
from dynakv.v1 import node_internal_pb2 as pb


def fill_join(out: pb.RaftJoin, join: RaftJoin) -> None:
    """Write who wants to join."""
    out.SetInParent()
    out.keyspaces.extend(join.keyspaces)
    out.groups.extend(join.groups)
    out.members.extend(join.members)
    out.incarnation = join.incarnation
    out.applied.extend(join.applied)


def fill_joined(out: pb.RaftJoined, joined: RaftJoined) -> None:
    """Write what became of it."""
    out.SetInParent()
    for outcome in joined.outcomes:
        known = outcome.replacements
        out.outcomes.add(
            admitted=outcome.admitted,
            members=[one.member for one in known],
            nodes=[one.node for one in known],
            incarnations=[one.incarnation for one in known],
            removed=outcome.removed,
        )


def fill_stepped(out: pb.RaftStepped, stepped: RaftStepped) -> None:
    """Write that messages were taken."""
    out.SetInParent()
    for keyspace, group, member in stepped.strangers:
        out.keyspaces.append(keyspace)
        out.groups.append(group)
        out.members.append(member)


def stepped_of(wire: pb.RaftStepped) -> RaftStepped:
    """Return what `fill_stepped` wrote. Raises PeerError where its columns do not fit together."""
    if not wire.keyspaces:
        return RaftStepped()
    if not len(wire.keyspaces) == len(wire.groups) == len(wire.members):
        raise PeerError(
            f"a RaftStepped of {len(wire.keyspaces)} keyspaces, {len(wire.groups)} groups and"
            f" {len(wire.members)} members"
        )
    members = map(MemberId, wire.members)
    return RaftStepped(list(zip(wire.keyspaces, wire.groups, members, strict=True)))


def fill_page(out: pb.RaftPage, page: SnapshotPage) -> None:
    """Write a page of a snapshot."""
    out.SetInParent()
    out.gone, out.last = page.gone, page.last
    fill_records(out.records, page.records)
    out.clients.extend([client for client, _ in page.sessions])
    out.sessions.extend([session for _, session in page.sessions])


def page_of(wire: pb.RaftPage) -> SnapshotPage:
    """Return what `fill_page` wrote. Raises PeerError where its columns do not fit together."""
    if len(wire.sessions) != len(wire.clients):
        raise PeerError(f"sessions has {len(wire.sessions)} entries for {len(wire.clients)}")
    for session in wire.sessions:
        try:
            session_of(session)
        except DecodeError as error:  # who kept it would stop for good at the client's next command
            raise PeerError(f"a peer sent {len(session)} bytes that are no session") from error
    sessions = list(zip(wire.clients, wire.sessions, strict=True))
    return SnapshotPage(wire.gone, present_of(wire.records), sessions, wire.last)


def join_of(wire: pb.RaftJoin) -> RaftJoin:
    """Return what `fill_join` wrote. Raises PeerError where its columns do not fit together."""
    if not len(wire.keyspaces) == len(wire.groups) == len(wire.members):
        raise PeerError(
            f"a RaftJoin of {len(wire.keyspaces)} keyspaces, {len(wire.groups)} groups and"
            f" {len(wire.members)} members"
        )
    if wire.applied and len(wire.applied) != len(wire.groups):
        raise PeerError(f"a RaftJoin of {len(wire.groups)} groups and {len(wire.applied)} indexes")
    if not all(NOBODY < member < APPLY_THREAD for member in wire.members):
        raise PeerError(f"a RaftJoin of members {wire.members}: ids are 1 to {APPLY_THREAD - 1}")
    members = [MemberId(member) for member in wire.members]
    return RaftJoin(wire.keyspaces[:], wire.groups[:], members, wire.incarnation, wire.applied[:])


def joined_of(wire: pb.RaftJoined) -> RaftJoined:
    """Return what `fill_joined` wrote. Raises PeerError where its columns do not fit together."""
    return RaftJoined([_outcome_of(outcome) for outcome in wire.outcomes])


def _outcome_of(wire: pb.RaftJoinOutcome) -> JoinOutcome:
    if not len(wire.members) == len(wire.nodes) == len(wire.incarnations):
        raise PeerError(
            f"a RaftJoined of {len(wire.members)} members, {len(wire.nodes)} nodes and"
            f" {len(wire.incarnations)} incarnations"
        )
    known = zip(wire.members, wire.nodes, wire.incarnations, strict=True)
    replacements = tuple(Replacement(MemberId(m), node, i) for m, node, i in known)
    return JoinOutcome(wire.admitted, replacements, wire.removed)


def fill_read(out: pb.RaftRead, read: ForwardRead) -> None:
    """Write which keys are to be read, and what the sender knows of the term."""
    out.SetInParent()
    out.keyspace, out.epoch, out.group = read.keyspace, read.epoch, read.group
    out.keys.extend(read.keys)
    if read.vouch is not None:
        out.member, out.term = read.vouch.member, read.vouch.term
        out.incarnation = read.vouch.incarnation


def read_of(read: pb.RaftRead) -> ForwardRead:
    """Return the message of `fill_read`."""
    vouch = Vouch(MemberId(read.member), read.term, read.incarnation) if read.member else None
    return ForwardRead(read.keyspace, read.epoch, read.group, read.keys[:], vouch)
