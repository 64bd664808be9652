"""The leader's side of Raft: proposals, replication, heartbeats, leadership transfer and reads.

Two rules restrict membership changes. At most one change may be pending, that is, in the log but
not yet applied (dissertation, section 4.1). And a leader accepts no change until it has committed
an entry of its own term. Without the second rule, conflicting changes from two leaders could each
reach a majority (Ongaro, "bug in single-server membership changes", raft-dev, 2015).
"""

from collections.abc import Sequence

from dynakv.core.raft.confchange import ConfChange, decode_change
from dynakv.core.raft.log import payload_bytes
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import (
    NO_MEMBER,
    Entry,
    EntryType,
    MemberId,
    Message,
    MessageType,
    ReadState,
    Refusal,
)
from dynakv.core.raft.tracker import Progress, ProgressState

# --- Proposals -----------------------------------------------------------------------------------


def begin_term(member: RaftState) -> None:
    """Append a new leader's no-op entry, whose commit brings the commit index up to date."""
    appended = append_entries(member, (Entry(),))
    assert appended, "an empty entry must never exceed the limit on uncommitted bytes"
    broadcast_append(member)


def propose(member: RaftState, message: Message) -> Refusal | None:
    """Append proposed entries to the leader's log and send them to the followers.

    A membership change that is not allowed now is replaced by a no-op entry, so the other entries
    of the proposal keep their indexes. The result is then CHANGE_REFUSED, although the other
    entries were appended. With any other refusal, nothing was appended.
    """
    assert message.entries, "a proposal must contain at least one entry"
    if member.id not in member.tracker.progress:
        return Refusal.NOT_A_MEMBER
    if member.transferee != NO_MEMBER:
        return Refusal.TRANSFERRING
    entries, pending, refused = _filter_conf_changes(member, message.entries)
    if not append_entries(member, entries):
        return Refusal.TOO_MUCH_UNCOMMITTED
    member.pending_conf_index = pending
    broadcast_append(member)
    return Refusal.CHANGE_REFUSED if refused else None


def append_entries(member: RaftState, entries: Sequence[Entry]) -> bool:
    """Append entries to the leader's log. Return False if they exceed `uncommitted_bytes_max`.

    Empty entries are always accepted, and so is a proposal of any size if no other payload is
    uncommitted.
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
    # This message is delivered back to the leader once the entries are durable. Only then does the
    # leader's own copy count towards the quorum.
    member.send(MessageType.APPEND_RESPONSE, member.id, index=last)
    return True


def reduce_uncommitted_bytes(member: RaftState, entries: Sequence[Entry]) -> None:
    """Subtract applied entries from the leader's count of uncommitted bytes."""
    member.uncommitted_bytes = max(0, member.uncommitted_bytes - payload_bytes(entries))


def _filter_conf_changes(
    member: RaftState, entries: Sequence[Entry]
) -> tuple[list[Entry], int, bool]:
    """Replace each membership change that is not allowed now by a no-op entry.

    Returns:
        The resulting entries, the log index of the newest membership change, and True if any change
        was replaced.
    """
    allowed = []
    pending = member.pending_conf_index
    refused = False
    for i, entry in enumerate(entries):
        if entry.kind is not EntryType.NORMAL:
            if is_conf_change_allowed(member, decode_change(entry.data), pending):
                pending = member.log.last + i + 1
            else:
                refused = True
                entry = Entry()  # noqa: PLW2901  # replaced by a no-op
        allowed.append(entry)
    return allowed, pending, refused


def is_conf_change_allowed(member: RaftState, change: ConfChange, pending: int) -> bool:
    """Return True if the leader may append this membership change now.

    `pending` is the log index of the previous membership change.
    """
    if not member.config.validate_changes:
        return True
    if pending > member.log.applied:
        return False
    if member.config.changes_need_own_commit and not member.committed_in_term:
        return False
    return member.tracker.membership.joint == (not change.changes)


# --- Appends and heartbeats ----------------------------------------------------------------------


def broadcast_append(member: RaftState) -> None:
    """Send each follower its missing entries, or an empty append with the commit index."""
    for peer in member.tracker.peers(member.id):
        send_append(member, peer)


def send_append(member: RaftState, to: MemberId, *, send_if_empty: bool = True) -> bool:
    """Send a follower its next entries, or a snapshot if they were compacted.

    Return False if nothing was sent. A follower whose in-flight window is full gets an empty append
    after each heartbeat response. If all in-flight appends were lost, the follower rejects the
    empty append, and that restarts replication.
    """
    progress = member.tracker.progress[to]
    if progress.paused:
        return False
    log = member.log
    previous_term = log.term(progress.next - 1)
    if previous_term is None:
        return _send_snapshot(member, to, progress)
    entries: tuple[Entry, ...] = ()
    if progress.state is not ProgressState.REPLICATE or not progress.inflights.full:
        entries = log.entries_from(progress.next, member.config.message_bytes_max)
    if not entries and not send_if_empty:
        return False
    member.send(
        MessageType.APPEND,
        to,
        index=progress.next - 1,
        log_term=previous_term,
        entries=entries,
        commit=log.committed,
    )
    progress.sent_entries(len(entries), payload_bytes(entries))
    progress.sent_commit = log.committed
    progress.sent_since_beat = True
    return True


def _send_snapshot(member: RaftState, to: MemberId, progress: Progress) -> bool:
    if not progress.recently_active:
        return False  # a snapshot would only clog the link to an unresponsive node
    snapshot = member.snapshot_source()
    if snapshot is None:
        return False
    assert snapshot.index >= member.log.offset, "the snapshot is older than the start of the log"
    progress.become_snapshot(snapshot.index)
    member.send(MessageType.SNAPSHOT, to, snapshot=snapshot)
    return True


def send_periodic_heartbeats(member: RaftState) -> None:
    """Send a heartbeat to each follower that has been sent nothing since the last interval.

    An append also shows that the leader is alive, so it makes a heartbeat unnecessary. While reads
    are waiting, all followers get a heartbeat, because the earlier ones may have been lost.
    """
    assert member.reads is not None
    eager = member.config.eager_heartbeats or member.reads.newest_waiting_round()
    recently_sent = [
        peer for peer, progress in member.tracker.progress.items() if progress.sent_since_beat
    ]
    broadcast_heartbeat(member, skip=() if eager else recently_sent)
    for progress in member.tracker.progress.values():
        progress.sent_since_beat = False


def broadcast_heartbeat(member: RaftState, skip: Sequence[MemberId] = ()) -> None:
    """Send a heartbeat to all followers except those in `skip`.

    It carries the number of the newest round of waiting ReadIndex requests, which the responses
    confirm.
    """
    assert member.reads is not None
    read_round = member.reads.newest_waiting_round()
    for peer in member.tracker.peers(member.id):
        if peer in skip:
            continue
        progress = member.tracker.progress[peer]
        progress.sent_since_beat = True
        # Never send a commit index above `match`. The follower might have a conflicting entry
        # there, and would commit it.
        commit = min(progress.match, member.log.committed)
        member.send(MessageType.HEARTBEAT, peer, commit=commit, read_round=read_round)
        progress.sent_commit = commit


def maybe_commit(member: RaftState) -> bool:
    """Commit the entries that a quorum has stored durably. Return True if the index advanced."""
    if not member.log.maybe_commit(member.tracker.committed(), member.term):
        return False
    _release_deferred_reads(member)
    return True


def check_quorum(member: RaftState) -> bool:
    """Return True if a quorum has responded since the last check, and reset the activity flags."""
    active = member.tracker.quorum_active()
    for peer in member.tracker.peers(member.id):
        member.tracker.progress[peer].recently_active = False
    return active


# --- Responses from followers --------------------------------------------------------------------


def is_invalid_response(member: RaftState, message: Message) -> bool:
    """Return True if a follower acknowledges log entries or a heartbeat that were never sent."""
    if message.kind is MessageType.APPEND_RESPONSE:
        return not message.reject and message.index > member.log.last
    reads = member.reads
    return (
        message.kind is MessageType.HEARTBEAT_RESPONSE
        and reads is not None
        and (message.read_round > reads.round)
    )


def handle_append_response(member: RaftState, message: Message, progress: Progress) -> None:
    """Handle a follower's append response, or the leader's own once its entries are durable."""
    progress.recently_active = True
    if message.reject:
        match_hint = message.reject_hint
        if message.log_term:
            # The follower's term at the hinted index lets the leader skip more entries that cannot
            # match.
            match_hint, _ = member.log.find_conflict_by_term(match_hint, message.log_term)
        if progress.maybe_decrease_to(message.index, match_hint):
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            send_append(member, message.sender)
        return
    assert message.index <= member.log.last, (
        "a follower acknowledged entries beyond the leader's log"
    )
    advanced = progress.maybe_update(message.index)
    if not advanced and not (
        progress.match == message.index and progress.state is ProgressState.PROBE
    ):
        return
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT:
        if progress.match >= member.log.offset:  # the log can continue from the follower's index
            progress.become_probe()
            progress.become_replicate()
    else:
        progress.inflights.free_up_to(message.index)
    _commit_and_send(member, message.sender, progress)


def _commit_and_send(member: RaftState, sender: MemberId, progress: Progress) -> None:
    """Advance the commit index and send more entries after a member acknowledged an append.

    A new commit index normally gets no message of its own, because only the leader responds to
    clients. A committed membership change is broadcast immediately, so that members that are being
    removed learn about it.
    """
    previous_commit = member.log.committed
    if maybe_commit(member):
        if member.config.eager_commits or _committed_conf_change(member, previous_commit):
            broadcast_append(member)
    elif (
        member.config.eager_commits
        and sender != member.id
        and progress.can_bump_commit(member.log.committed)
    ):
        send_append(member, sender)
    if sender != member.id:
        # ends when the in-flight window is full
        while send_append(member, sender, send_if_empty=False):
            pass
    if sender == member.transferee and progress.match == member.log.last:
        member.send(MessageType.TIMEOUT_NOW, sender)


def _committed_conf_change(member: RaftState, previous_commit: int) -> bool:
    """Return True if a membership change is among the committed entries after `previous_commit`."""
    log = member.log
    return any(
        e.kind is not EntryType.NORMAL for e in log.between(previous_commit + 1, log.committed + 1)
    )


def handle_heartbeat_response(member: RaftState, message: Message, progress: Progress) -> None:
    """Handle a heartbeat response: resume paused appends and count it towards pending reads."""
    progress.recently_active = True
    progress.appends_paused = False
    if progress.match < member.log.last or progress.state is ProgressState.PROBE:
        send_append(member, message.sender)
    if message.read_round:
        confirm_reads(member, message.sender, message.read_round)


def handle_snapshot_status(progress: Progress, *, failed: bool) -> None:
    """Handle the report that sending a snapshot to a follower has finished or failed.

    Appends stay paused until the follower's next response.
    """
    if progress.state is not ProgressState.SNAPSHOT:
        return
    if failed:
        progress.pending_snapshot = 0  # probe from the last match instead
    progress.become_probe()
    progress.appends_paused = True


def handle_unreachable(progress: Progress) -> None:
    """Stop pipelining appends to a follower that was reported as unreachable."""
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def handle_transfer(member: RaftState, to: MemberId, progress: Progress) -> None:
    """Transfer leadership to a voter as soon as its log is up to date (section 3.10).

    A transfer to the leader itself cancels the transfer that is in progress.
    """
    if progress.learner or to == member.transferee:
        return
    if to == member.id:
        member.transferee = NO_MEMBER
        return
    member.election_elapsed = 0  # the transfer must finish within one election timeout
    member.transferee = to
    if progress.match == member.log.last:
        member.send(MessageType.TIMEOUT_NOW, to)
    else:
        progress.appends_paused = False
        send_append(member, to)


# --- Linearizable reads --------------------------------------------------------------------------


def read_index(member: RaftState, message: Message) -> Refusal | None:
    """Handle a ReadIndex request, either immediately or after a quorum confirms the leadership."""
    reads = member.reads
    assert reads is not None
    if len(reads) >= member.config.reads_max:
        return Refusal.TOO_MANY_READS
    if not member.committed_in_term:
        reads.deferred.append(message)
    elif member.config.read_leases or _is_only_voter(member):
        respond_to_read(member, message, member.log.committed)
    elif reads.add(message, member.log.committed, member.id):
        broadcast_heartbeat(member)
    return None


def confirm_reads(member: RaftState, sender: MemberId, read_round: int) -> None:
    """Count a heartbeat response, and answer the ReadIndex requests that now have a quorum.

    `read_round` is the number that the heartbeat carried. It covers all reads that arrived before
    that heartbeat was sent.
    """
    if not member.reads:
        return
    acked = member.reads.acknowledge(sender, read_round)
    for read in member.reads.confirm(member.tracker.quorum_acked(acked)):
        respond_to_read(member, read.message, read.index)


def read_index_from_term_ack(member: RaftState, peer: MemberId) -> int | None:
    """Return the commit index for a linearizable read, if no heartbeats are needed for it.

    Return None unless this member is the leader, has committed an entry in its term, and forms a
    quorum together with `peer`.

    The caller guarantees that `peer` was in this leader's term at some time after the client issued
    the read. A heartbeat response would prove no more than that (section 6.4). If the leader and
    `peer` form a quorum, no newer leader can have been elected before that time.
    """
    if member.role is not Role.LEADER or not member.committed_in_term:
        return None
    return member.log.committed if member.tracker.quorum_acked({member.id: 1, peer: 1}) else None


def _is_only_voter(member: RaftState) -> bool:
    return member.tracker.is_singleton() and member.tracker.is_voter(member.id)


def respond_to_read(member: RaftState, message: Message, index: int) -> None:
    """Send the read index to the member that requested it, or report it in the next Ready."""
    if message.sender in (0, member.id):
        member.read_states.append(ReadState(index, message.context))
    else:
        member.send(
            MessageType.READ_INDEX_RESPONSE, message.sender, index=index, context=message.context
        )


def _release_deferred_reads(member: RaftState) -> None:
    if member.reads is not None and member.reads.deferred:
        for message in member.reads.take_deferred():
            read_index(member, message)
