"""Leader election: starting a campaign, granting votes and counting them.

Two extensions keep partitioned or removed members from disrupting the group. With pre-vote, a
member checks that it could win an election before it increments its term (dissertation, section
9.6). With check-quorum, a member ignores vote requests while it hears from a leader (sections 4.2.3
and 6.2). An election for a leadership transfer is exempt from both.
"""

from enum import Enum

from dynakv.core.raft import leader
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import CAMPAIGN_TRANSFER, NO_MEMBER, Message, MessageType
from dynakv.core.raft.quorum import VoteResult


class CampaignType(Enum):
    """The type of election that a member starts."""

    PRE_VOTE = "pre-vote"
    VOTE = "vote"
    TRANSFER = "transfer"  # requested by the leader; skips the pre-vote and overrides leases


VOTE_RESPONSE_TYPE = {
    MessageType.VOTE: MessageType.VOTE_RESPONSE,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESPONSE,
}


def maybe_campaign(member: RaftState, campaign_type: CampaignType) -> None:
    """Start an election, unless this member is the leader or is not eligible.

    A member is not eligible if it is not a voter, if it is installing a snapshot, or if it has a
    committed membership change that it has not applied yet, because its configuration is then out
    of date.
    """
    if member.role is Role.LEADER or not member.promotable or member.log.has_unapplied_changes():
        return
    campaign(member, campaign_type)


def campaign(member: RaftState, campaign_type: CampaignType) -> None:
    """Become a candidate or pre-candidate and request a vote from every voter.

    The member's vote for itself is counted only once that vote is durable.
    """
    if campaign_type is CampaignType.PRE_VOTE:
        member.become_pre_candidate()
        kind, term = MessageType.PRE_VOTE, member.term + 1
    else:
        member.become_candidate()
        kind, term = MessageType.VOTE, member.term
    log = member.log
    context = CAMPAIGN_TRANSFER if campaign_type is CampaignType.TRANSFER else b""
    for voter in member.tracker.voters():
        if voter == member.id:
            member.send(VOTE_RESPONSE_TYPE[kind], voter, term=term)
        else:
            member.send(
                kind, voter, term=term, index=log.last, log_term=log.last_term, context=context
            )


def is_disruptive(member: RaftState, message: Message) -> bool:
    """Return True if a higher term's vote request must be ignored because a leader is alive."""
    return message.context != CAMPAIGN_TRANSFER and member.in_lease


def handle_vote(member: RaftState, message: Message) -> None:
    """Respond to a vote or pre-vote request from the current or a higher term.

    Learners also vote. A learner may have been promoted to voter without knowing it yet, and the
    only candidate that knows about the promotion may need its vote.
    """
    pre_vote = message.kind is MessageType.PRE_VOTE
    can_vote = (
        member.vote == message.sender
        or (member.vote == NO_MEMBER and member.lead == NO_MEMBER)
        or (pre_vote and message.term > member.term)
    )
    if can_vote and member.log.is_up_to_date(message.index, message.log_term):
        # Respond with the request's term, because a pre-vote is for a term that has not started
        # yet.
        member.send(VOTE_RESPONSE_TYPE[message.kind], message.sender, term=message.term)
        if not pre_vote:
            member.election_elapsed = 0
            member.vote = message.sender
    else:
        reject_vote(member, message)


def reject_vote(member: RaftState, message: Message) -> None:
    """Reject a vote request, and include this member's term so that the candidate learns it."""
    member.send(VOTE_RESPONSE_TYPE[message.kind], message.sender, term=member.term, reject=True)


def handle_vote_response(member: RaftState, message: Message) -> None:
    """Count a vote or pre-vote, and change role if that decides the election."""
    member.tracker.record_vote(message.sender, granted=not message.reject)
    match member.tracker.vote_result():
        case VoteResult.WON if member.role is Role.PRE_CANDIDATE:
            campaign(member, CampaignType.VOTE)
        case VoteResult.WON:
            member.become_leader()
            leader.begin_term(member)
        case VoteResult.LOST:
            member.become_follower(member.term, NO_MEMBER)
        case VoteResult.PENDING:
            pass
