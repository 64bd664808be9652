"""The follower's side of replication: handling the leader's appends, heartbeats and snapshots."""

from dynakv.core.raft import reconfigure
from dynakv.core.raft.confchange import members_of
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import MemberId, Message, MessageType, Snapshot


def conflicts_with_committed(member: RaftState, message: Message) -> bool:
    """Return True if an append conflicts with this member's last committed entry.

    Every later leader has that entry, so the append is invalid. The follower must not respond,
    because the leader would immediately resend the same append, in an endless loop.
    """
    log = member.log
    return message.index == log.committed and not log.matches(message.index, message.log_term)


def handle_append(member: RaftState, message: Message) -> None:
    """Append the leader's entries, or reject them with the index at which the logs may match."""
    log = member.log
    if message.index < log.committed:  # a delayed message; committed entries always match
        member.send(MessageType.APPEND_RESPONSE, message.sender, index=log.committed)
        return
    last = log.maybe_append(message.index, message.log_term, message.entries, message.commit)
    if last is not None:
        member.send(MessageType.APPEND_RESPONSE, message.sender, index=last)
        return
    match_hint, term = log.find_conflict_by_term(min(message.index, log.last), message.log_term)
    member.send(
        MessageType.APPEND_RESPONSE,
        message.sender,
        index=message.index,
        log_term=term,
        reject=True,
        reject_hint=match_hint,
    )


def handle_heartbeat(member: RaftState, message: Message) -> None:
    """Advance the commit index and respond to the leader's heartbeat.

    The response echoes `read_round`, with which the leader confirms its pending ReadIndex requests.
    """
    member.log.commit_to(message.commit)
    member.send(MessageType.HEARTBEAT_RESPONSE, message.sender, read_round=message.read_round)


def handle_snapshot(member: RaftState, message: Message) -> None:
    """Restore from the leader's snapshot if it is needed, and respond with the matching index."""
    assert message.snapshot is not None
    restored = restore(member, message.snapshot)
    index = member.log.last if restored else member.log.committed
    member.send(MessageType.APPEND_RESPONSE, message.sender, index=index)


def restore(member: RaftState, snapshot: Snapshot) -> bool:
    """Replace the log and the configuration with a snapshot, and return True.

    Return False instead if the snapshot is not newer than the commit index, if this member is not
    in its configuration, or if the log already contains its last entry.
    """
    log = member.log
    assert member.role is Role.FOLLOWER, member.role
    if snapshot.index <= log.committed or not _is_member_of(member.id, snapshot):
        return False
    if log.matches(snapshot.index, snapshot.term):
        log.commit_to(snapshot.index)  # the log has these entries, so just commit them
        return False
    log.restore(snapshot)
    reconfigure.restore(member, snapshot.membership)
    return True


def _is_member_of(member_id: MemberId, snapshot: Snapshot) -> bool:
    return member_id in members_of(snapshot.membership)
