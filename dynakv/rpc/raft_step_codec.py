"""What Raft members say to each other, in columns: a part of `rpc/raft_codec.py`."""

from collections.abc import Sequence
from typing import Final, TypeVar

from dynakv.core.raft.messages import (
    Entry,
    EntryKind,
    Kind,
    MemberId,
    Membership,
    Message,
    Snapshot,
)
from dynakv.core.raft.step import SPOKEN_KINDS, flaw
from dynakv.errors import PeerError
from dynakv.node.messages.raft import RaftStep
from dynakv.node.multiraft.group import readable
from dynakv.node.multiraft.snapshot import time_of
from dynakv.v1 import node_internal_pb2 as pb

T = TypeVar("T")

_KINDS: Final = {int(kind): kind for kind in Kind if kind in SPOKEN_KINDS}
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}


def fill_step(out: pb.RaftStep, step: RaftStep) -> None:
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
    if any(m.hint for m in messages):
        out.hints.extend([m.hint for m in messages])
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
    for keyspace, group, term in step.sleeping:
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


def step_of(step: pb.RaftStep) -> RaftStep:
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
            hint=hints[i],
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
    return RaftStep(step.keyspaces[:], step.groups[:], messages, list(asleep), step.incarnation)


def _refuse_flaw(message: Message) -> None:
    """Raise PeerError for what would harm whoever takes it."""
    found = flaw(message)
    if found is None and not all(map(readable, message.entries)):
        found = "with an entry that holds neither commands nor a change of members"
    if found is None and message.snapshot is not None and time_of(message.snapshot) is None:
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
            Membership(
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
