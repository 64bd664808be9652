"""The leader's side of replication: appends, snapshots, heartbeats, and what their answers mean.

Entries into a leader's log: proposals, their quota, and the check of membership changes.

At most one change is pending, in the log and not yet applied (dissertation, section 4.1), and none
is begun before the leader has committed an entry of its own term: without that, changes of two
leaders could each find a majority (Ongaro's note of 2015 on single-server changes).
"""

from collections.abc import Sequence

from dynakv.core.raft.confchange import Change, decode_change
from dynakv.core.raft.log import payload_bytes
from dynakv.core.raft.member import Member, Role
from dynakv.core.raft.messages import (
    NOBODY,
    Entry,
    EntryKind,
    Kind,
    MemberId,
    Message,
    ReadState,
    Refusal,
)
from dynakv.core.raft.tracker import Flow, Progress


def broadcast_append(member: Member) -> None:
    """Send everybody what they lack, or at least the commit index."""
    for peer in member.tracker.others(member.id):
        send_append(member, peer)


def send_append(member: Member, to: MemberId, *, even_empty: bool = True) -> bool:
    """Send a follower what follows what it has; False: nothing to send, or not now.

    A follower with a full flight gets empty appends after a heartbeat: if all in flight was lost,
    their rejection restarts the flow.
    """
    progress = member.tracker.progress[to]
    if progress.paused:
        return False
    log = member.log
    previous_term = log.term(progress.next - 1)
    if previous_term is None:
        return _send_snapshot(member, to, progress)
    entries: tuple[Entry, ...] = ()
    if progress.flow is not Flow.REPLICATE or not progress.inflights.full:
        entries = log.entries_from(progress.next, member.config.message_bytes_max)
    if not entries and not even_empty:
        return False
    member.send(
        Kind.APPEND,
        to,
        index=progress.next - 1,
        log_term=previous_term,
        entries=entries,
        commit=log.committed,
    )
    progress.sent_entries(len(entries), payload_bytes(entries))
    progress.sent_commit = log.committed
    progress.told = True
    return True


def _send_snapshot(member: Member, to: MemberId, progress: Progress) -> bool:
    if not progress.recently_active:
        return False  # it would only fill the link to a node that is away
    snapshot = member.snapshot_source()
    if snapshot is None:
        return False
    assert snapshot.index >= member.log.offset, "a snapshot must reach the kept log"
    progress.become_snapshot(snapshot.index)
    member.send(Kind.SNAPSHOT, to, snapshot=snapshot)
    return True


def beat(member: Member) -> None:
    """Assure those that the leader lives who had nothing from it since the last beat.

    An append says the same. While reads wait everybody is asked again: a heartbeat may be lost.
    """
    assert member.reads is not None
    eager = member.config.eager_heartbeats or member.reads.newest_waiting()
    told = [peer for peer, progress in member.tracker.progress.items() if progress.told]
    broadcast_heartbeat(member, spared=() if eager else told)
    for progress in member.tracker.progress.values():
        progress.told = False


def broadcast_heartbeat(member: Member, spared: Sequence[MemberId] = ()) -> None:
    """Assure everybody that the leader lives, and ask for the newest round of reads."""
    assert member.reads is not None
    read_round = member.reads.newest_waiting()
    for peer in member.tracker.others(member.id):
        if peer in spared:
            continue
        progress = member.tracker.progress[peer]
        progress.told = True
        # Never beyond what is known to match: a follower could not tell whose entry that is.
        commit = min(progress.match, member.log.committed)
        member.send(Kind.HEARTBEAT, peer, commit=commit, read_round=read_round)
        progress.sent_commit = commit


def maybe_commit(member: Member) -> bool:
    """Commit what a quorum holds durably; True: the commit index rose."""
    if not member.log.maybe_commit(member.tracker.committed(), member.term):
        return False
    _release_early_reads(member)
    return True


def check_quorum(member: Member) -> bool:
    """Say whether a quorum was heard from since the last check, and begin the next one."""
    active = member.tracker.quorum_active()
    for peer in member.tracker.others(member.id):
        member.tracker.progress[peer].recently_active = False
    return active


# --- answers -------------------------------------------------------------------------------------


def impossible(member: Member, message: Message) -> bool:
    """Say whether an answer is about entries, or a round of reads, that the leader never sent."""
    if message.kind is Kind.APPEND_REPLY:
        return not message.reject and message.index > member.log.last
    reads = member.reads
    return (
        message.kind is Kind.HEARTBEAT_REPLY
        and reads is not None
        and (message.read_round > reads.round)
    )


def handle_append_reply(member: Member, message: Message, progress: Progress) -> None:
    """Take a follower's answer to an append, or the news that the own entries are durable."""
    progress.recently_active = True
    if message.reject:
        hint = message.hint
        if message.log_term:
            # What the follower's hint says of its terms rules out more of our indexes.
            hint, _ = member.log.find_conflict_by_term(hint, message.log_term)
        if progress.step_back(message.index, hint):
            if progress.flow is Flow.REPLICATE:
                progress.become_probe()
            send_append(member, message.sender)
        return
    assert message.index <= member.log.last, "a member of our term holds more than its leader"
    news = progress.acknowledge(message.index)
    if not news and not (progress.match == message.index and progress.flow is Flow.PROBE):
        return
    if progress.flow is Flow.PROBE:
        progress.become_replicate()
    elif progress.flow is Flow.SNAPSHOT:
        if progress.match >= member.log.offset:  # whichever snapshot it was, the log goes on there
            progress.become_probe()
            progress.become_replicate()
    else:
        progress.inflights.free_up_to(message.index)
    _go_on(member, message.sender, progress)


def _go_on(member: Member, sender: MemberId, progress: Progress) -> None:
    """Commit and send what the progress of one member allows.

    That something was committed need not be told by a message of its own: only the leader answers
    for it. A change of members is, so that those learn of it who are about to leave.
    """
    before = member.log.committed
    if maybe_commit(member):
        if member.config.eager_commits or _changes_members(member, before):
            broadcast_append(member)
    elif (
        member.config.eager_commits
        and sender != member.id
        and progress.can_bump_commit(member.log.committed)
    ):
        send_append(member, sender)
    if sender != member.id:
        while send_append(member, sender, even_empty=False):  # bounded by what may be in flight
            pass
    if sender == member.transferee and progress.match == member.log.last:
        member.send(Kind.TIMEOUT_NOW, sender)


def _changes_members(member: Member, before: int) -> bool:
    """Say whether what was committed behind an index changes who the members are."""
    log = member.log
    return any(e.kind is not EntryKind.NORMAL for e in log.between(before + 1, log.committed + 1))


def handle_heartbeat_reply(member: Member, message: Message, progress: Progress) -> None:
    """Take a sign of life: send what was held back, and count it for the reads."""
    progress.recently_active = True
    progress.paused_flow = False
    if progress.match < member.log.last or progress.flow is Flow.PROBE:
        send_append(member, message.sender)
    if message.read_round:
        confirm_reads(member, message.sender, message.read_round)


def handle_snapshot_status(progress: Progress, *, failed: bool) -> None:
    """Take the node's word on how the sending of a snapshot ended; then wait for the follower."""
    if progress.flow is not Flow.SNAPSHOT:
        return
    if failed:
        progress.pending_snapshot = 0  # probe from the last match instead
    progress.become_probe()
    progress.paused_flow = True


def handle_unreachable(progress: Progress) -> None:
    """Take the node's word that messages get lost: stop sending ahead."""
    if progress.flow is Flow.REPLICATE:
        progress.become_probe()


def handle_transfer(member: Member, to: MemberId, progress: Progress) -> None:
    """Hand leadership to a voter as soon as its log is complete (dissertation, section 3.10).

    A transfer to the leader itself gives up one that is under way.
    """
    if progress.learner or to == member.transferee:
        return
    if to == member.id:
        member.transferee = NOBODY
        return
    member.election_elapsed = 0  # it has one election timeout
    member.transferee = to
    if progress.match == member.log.last:
        member.send(Kind.TIMEOUT_NOW, to)
    else:
        progress.paused_flow = False
        send_append(member, to)


# --- reads ---------------------------------------------------------------------------------------


def read_index(member: Member, message: Message) -> Refusal | None:
    """Serve a read, now or when a quorum has confirmed that this is still the leader."""
    reads = member.reads
    assert reads is not None
    if len(reads) >= member.config.reads_max:
        return Refusal.TOO_MANY_READS
    if not member.committed_in_term:
        reads.early.append(message)
    elif member.config.read_leases or _decides_alone(member):
        answer_read(member, message, member.log.committed)
    elif reads.add(message, member.log.committed, member.id):
        broadcast_heartbeat(member)
    return None


def confirm_reads(member: Member, sender: MemberId, read_round: int) -> None:
    """Answer the reads of which a quorum has confirmed the round, `sender` that of `read_round`."""
    if not member.reads:
        return
    acked = member.reads.acknowledge(sender, read_round)
    for read in member.reads.confirm(member.tracker.agreed(acked)):
        answer_read(member, read.message, read.index)


def index_vouched(member: Member, by: MemberId) -> int | None:
    """Return the index to read at where the word of one other member makes a quorum, else None.

    `by` was in the term of this leader at some moment after the read was asked for. That is all
    that its answer to a heartbeat would say (section 6.4): no later leader can have been elected
    before that moment, if leader and `by` together are a quorum.
    """
    if member.role is not Role.LEADER or not member.committed_in_term:
        return None
    return member.log.committed if member.tracker.agreed({member.id: 1, by: 1}) else None


def _decides_alone(member: Member) -> bool:
    return member.tracker.only_voter() and member.tracker.is_voter(member.id)


def answer_read(member: Member, message: Message, index: int) -> None:
    """Tell whoever asked up to where it must have applied; ours comes with the next Ready."""
    if message.sender in (0, member.id):
        member.read_states.append(ReadState(index, message.context))
    else:
        member.send(Kind.READ_INDEX_REPLY, message.sender, index=index, context=message.context)


def _release_early_reads(member: Member) -> None:
    if member.reads is not None and member.reads.early:
        for message in member.reads.take_early():
            read_index(member, message)


def begin_term(member: Member) -> None:
    """Append the empty entry whose commit tells a new leader what is committed."""
    appended = append_own(member, (Entry(),))
    assert appended, "an empty entry needs no quota"
    broadcast_append(member)


def propose(member: Member, message: Message) -> Refusal | None:
    """Append a proposal to the leader's log and send it out.

    A membership change that does not fit becomes an empty entry, so that the entries of one
    proposal keep their places; CHANGE_REFUSED then says so although the rest was appended.
    """
    assert message.entries, "an empty proposal"
    if member.id not in member.tracker.progress:
        return Refusal.NOT_A_MEMBER
    if member.transferee != NOBODY:
        return Refusal.TRANSFERRING
    entries, pending, refused = _checked(member, message.entries)
    if not append_own(member, entries):
        return Refusal.TOO_MUCH_UNCOMMITTED
    member.pending_change_index = pending
    broadcast_append(member)
    return Refusal.CHANGE_REFUSED if refused else None


def append_own(member: Member, entries: Sequence[Entry]) -> bool:
    """Append entries as leader; False: the quota does not allow it.

    The first proposal of an empty tail always fits, whatever its size, and so do empty entries.
    """
    size_bytes = payload_bytes(entries)
    total_bytes = member.uncommitted_bytes + size_bytes
    fits = total_bytes <= member.config.uncommitted_bytes_max
    if not fits and size_bytes and member.uncommitted_bytes:
        return False
    member.uncommitted_bytes = total_bytes
    start = member.log.last + 1
    last = member.log.append(
        [Entry(member.term, start + i, e.kind, e.data) for i, e in enumerate(entries)]
    )
    # Comes back when the entries are durable here: only then does the leader's own copy count.
    member.send(Kind.APPEND_REPLY, member.id, index=last)
    return True


def entries_committed(member: Member, entries: Sequence[Entry]) -> None:
    """Return the quota of entries that were applied."""
    member.uncommitted_bytes = max(0, member.uncommitted_bytes - payload_bytes(entries))


def _checked(member: Member, entries: Sequence[Entry]) -> tuple[list[Entry], int, bool]:
    """Return the entries with unfit changes emptied, the newest pending change, and if any was."""
    checked = []
    pending = member.pending_change_index
    refused = False
    for i, entry in enumerate(entries):
        if entry.kind is not EntryKind.NORMAL:
            if change_fits(member, decode_change(entry.data), pending):
                pending = member.log.last + i + 1
            else:
                refused = True
                entry = Entry()  # noqa: PLW2901 - the entry that takes its place
        checked.append(entry)
    return checked, pending, refused


def change_fits(member: Member, change: Change, pending: int) -> bool:
    """Say whether a change may enter the log now, `pending` being the index of the last one."""
    if not member.config.validate_changes:
        return True
    if pending > member.log.applied:
        return False
    if member.config.changes_need_own_commit and not member.committed_in_term:
        return False
    return member.tracker.membership.joint == (not change.changes)
