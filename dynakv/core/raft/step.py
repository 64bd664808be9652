"""Dispatch ticks and messages to the Raft protocol logic, by message type and role.

`step` first compares terms (dissertation, section 3.3). A member that sees a higher term becomes a
follower in that term. A message from a lower term is ignored, unless the sender would be stuck
without a response. `tick` advances the election and heartbeat timers.

Neither function raises an exception for a peer message that has passed `validation.py`. A message
that is not accepted results in a `Refusal`.
"""

from msgspec import structs

from dynakv.core.raft import election, follower, leader, reconfigure
from dynakv.core.raft.election import CampaignType
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import (
    NO_MEMBER,
    Message,
    MessageType,
    ReadState,
    Refusal,
)
from dynakv.core.raft.tracker import Progress

_LEADER_TYPES = frozenset({MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT})
_VOTE_REQUEST_TYPES = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})


def tick(member: RaftState) -> None:
    """Advance the member's timers by one tick, and start an election or send heartbeats if due."""
    member.election_elapsed += 1
    if member.role is Role.LEADER:
        _tick_leader(member)
    elif member.promotable and member.election_elapsed >= member.election_timeout:
        member.election_elapsed = 0
        step(member, Message(MessageType.CAMPAIGN, sender=member.id))


def _tick_leader(member: RaftState) -> None:
    member.heartbeat_elapsed += 1
    if member.election_elapsed >= member.config.election_ticks:
        member.election_elapsed = 0
        if member.config.check_quorum:
            step(member, Message(MessageType.CHECK_QUORUM, sender=member.id))
        member.transferee = NO_MEMBER  # abort a transfer that timed out, and accept proposals again
        reconfigure.maybe_auto_leave(member)
    if member.role is Role.LEADER and member.heartbeat_elapsed >= member.config.heartbeat_ticks:
        member.heartbeat_elapsed = 0
        step(member, Message(MessageType.BEAT, sender=member.id))


def step(member: RaftState, message: Message) -> Refusal | None:
    """Process one Raft message.

    Return None if it was handled or correctly ignored, otherwise the reason for rejecting it.
    """
    if message.term != member.term and message.term and not _handle_other_term(member, message):
        return None
    match message.kind:
        case MessageType.CAMPAIGN:
            election.maybe_campaign(
                member, CampaignType.PRE_VOTE if member.config.pre_vote else CampaignType.VOTE
            )
        case MessageType.VOTE | MessageType.PRE_VOTE:
            election.handle_vote(member, message)
        case MessageType.STORAGE_APPEND_RESPONSE:
            if message.index:
                member.log.stable_to(message.index, message.log_term)
            _handle_stored_snapshot(member, message)
        case MessageType.STORAGE_APPLY_RESPONSE:
            reconfigure.entries_applied(member, message.entries)
        case _ if member.role is Role.LEADER:
            return _step_leader(member, message)
        case _ if member.role is Role.FOLLOWER:
            return _step_follower(member, message)
        case _:
            return _step_candidate(member, message)
    return None


def _handle_other_term(member: RaftState, message: Message) -> bool:
    """Handle a message from a different term. Return True if it needs further processing.

    A higher term makes this member a follower in that term, except for pre-votes and for vote
    requests that arrive while a leader is alive.
    """
    if message.term < member.term:
        _handle_lower_term(member, message)
        return False
    if message.kind in _VOTE_REQUEST_TYPES and election.is_disruptive(member, message):
        return False
    # A pre-vote names a term that has not started yet. Only a rejection carries a real term.
    if message.kind is MessageType.PRE_VOTE or (
        message.kind is MessageType.PRE_VOTE_RESPONSE and not message.reject
    ):
        return True
    lead = message.sender if message.kind in _LEADER_TYPES else NO_MEMBER
    member.become_follower(message.term, lead)
    return True


def _handle_lower_term(member: RaftState, message: Message) -> None:
    if message.kind is MessageType.PRE_VOTE:
        # Without this rejection, a pre-candidate with a lower term could wait forever.
        election.reject_vote(member, message)
    elif message.kind is MessageType.STORAGE_APPEND_RESPONSE:
        # The entries may have been replaced since then, but a snapshot is committed state in every
        # term.
        _handle_stored_snapshot(member, message)
    elif (member.config.check_quorum or member.config.pre_vote) and message.kind in (
        MessageType.HEARTBEAT,
        MessageType.APPEND,
    ):
        # This member has a higher term, but it cannot win an election while that leader is alive.
        # The response makes the leader step down. Otherwise this member could never rejoin the
        # group.
        member.send(MessageType.APPEND_RESPONSE, message.sender)


def _handle_stored_snapshot(member: RaftState, message: Message) -> None:
    if message.snapshot is not None:
        reconfigure.snapshot_applied(member, message.snapshot.index)


# --- Dispatch by role ----------------------------------------------------------------------------


def _step_leader(member: RaftState, message: Message) -> Refusal | None:
    match message.kind:
        case MessageType.BEAT:
            leader.send_periodic_heartbeats(member)
        case MessageType.CHECK_QUORUM:
            if not leader.check_quorum(member):
                member.become_follower(member.term, NO_MEMBER)
        case MessageType.PROPOSE:
            return leader.propose(member, message)
        case MessageType.READ_INDEX:
            return leader.read_index(member, message)
        case _:
            progress = member.tracker.progress.get(message.sender)
            if progress is not None:
                if leader.is_invalid_response(member, message):
                    return Refusal.INVALID_MESSAGE
                _step_leader_with_progress(member, message, progress)
    return None


def _step_leader_with_progress(member: RaftState, message: Message, progress: Progress) -> None:
    """Handle a message that the leader receives from or about a member of its configuration."""
    match message.kind:
        case MessageType.APPEND_RESPONSE:
            leader.handle_append_response(member, message, progress)
        case MessageType.HEARTBEAT_RESPONSE:
            leader.handle_heartbeat_response(member, message, progress)
        case MessageType.SNAPSHOT_STATUS:
            leader.handle_snapshot_status(progress, failed=message.reject)
        case MessageType.UNREACHABLE:
            leader.handle_unreachable(progress)
        case MessageType.TRANSFER_LEADER:
            leader.handle_transfer(member, message.sender, progress)
            # the request may have cancelled an earlier transfer
            reconfigure.maybe_auto_leave(member)
        case _:
            pass


def _step_candidate(member: RaftState, message: Message) -> Refusal | None:
    """Handle a message as a candidate, which counts votes, or a pre-candidate (pre-votes)."""
    is_pre_candidate = member.role is Role.PRE_CANDIDATE
    match message.kind:
        case MessageType.PROPOSE | MessageType.READ_INDEX:
            return Refusal.NO_LEADER
        case MessageType.APPEND | MessageType.HEARTBEAT | MessageType.SNAPSHOT:
            member.become_follower(message.term, message.sender)  # another member won the election
            return _step_follower(member, message)
        case MessageType.PRE_VOTE_RESPONSE if is_pre_candidate:
            election.handle_vote_response(member, message)
        case MessageType.VOTE_RESPONSE if not is_pre_candidate:
            election.handle_vote_response(member, message)
        case _:
            pass
    return None


def _step_follower(member: RaftState, message: Message) -> Refusal | None:
    match message.kind:
        case MessageType.APPEND | MessageType.HEARTBEAT | MessageType.SNAPSHOT:
            member.election_elapsed = 0
            member.lead = message.sender
            if message.kind is MessageType.APPEND and follower.conflicts_with_committed(
                member, message
            ):
                return Refusal.INVALID_MESSAGE
            _handle_leader_message(member, message)
        case MessageType.PROPOSE | MessageType.READ_INDEX | MessageType.TRANSFER_LEADER:
            return _forward_to_leader(member, message)
        case MessageType.FORGET_LEADER:
            # Read leases rely on followers not voting while the lease lasts, so keep the leader
            # then.
            if not member.config.read_leases:
                member.lead = NO_MEMBER
        case MessageType.TIMEOUT_NOW:
            election.maybe_campaign(member, CampaignType.TRANSFER)
        case MessageType.READ_INDEX_RESPONSE:
            member.read_states.append(ReadState(message.index, message.context))
        case _:
            pass
    return None


def _handle_leader_message(member: RaftState, message: Message) -> None:
    match message.kind:
        case MessageType.APPEND:
            follower.handle_append(member, message)
        case MessageType.HEARTBEAT:
            follower.handle_heartbeat(member, message)
        case _:
            follower.handle_snapshot(member, message)


def _forward_to_leader(member: RaftState, message: Message) -> Refusal | None:
    """Forward a request to the leader, keeping its original sender."""
    if member.lead == NO_MEMBER:
        return Refusal.NO_LEADER
    if message.kind is MessageType.PROPOSE and not member.config.forward_proposals:
        return Refusal.FORWARDING_DISABLED
    sender = message.sender or member.id
    # In a leadership transfer, `sender` is the intended new leader, which may be this member.
    forwarded = structs.replace(message, to=member.lead, sender=sender)
    if message.kind is MessageType.TRANSFER_LEADER:
        forwarded = structs.replace(forwarded, term=member.term)
    member.messages.append(forwarded)
    return None
