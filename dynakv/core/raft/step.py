"""What no member ever says: messages that the machines of this package were not made for.

Whoever reads the messages of peers asks `flaw` before anything else sees them, so that nobody's
mistake becomes this member's. Only the message itself is looked at. What is impossible in view of
the state of whoever gets it is found there and refused as IMPOSSIBLE.

The index of all behaviour: which machine a message goes to, by its kind and the member's role.

`step` first settles the term (dissertation, section 3.3): whoever hears of a higher one follows
it, messages of a lower one are answered only where silence would leave somebody stuck. `tick` lets
one tick pass. Neither raises for anything that a peer can send; what is not taken is a `Refusal`.
"""

from typing import Final

from msgspec import structs

from dynakv.core.raft import election, follower, leader, reconfigure
from dynakv.core.raft.confchange import is_sound
from dynakv.core.raft.election import Campaign
from dynakv.core.raft.member import Member, Role
from dynakv.core.raft.messages import (
    APPLY_THREAD,
    NOBODY,
    Kind,
    Message,
    ReadState,
    Refusal,
    Snapshot,
)
from dynakv.core.raft.tracker import Progress

# What members say to each other. Nodes pass proposals and reads on to a leader by messages of their
# own, and so does the core only where it is configured to.
SPOKEN_KINDS: Final = frozenset(
    {
        Kind.APPEND,
        Kind.APPEND_REPLY,
        Kind.VOTE,
        Kind.VOTE_REPLY,
        Kind.SNAPSHOT,
        Kind.HEARTBEAT,
        Kind.HEARTBEAT_REPLY,
        Kind.TRANSFER_LEADER,
        Kind.TIMEOUT_NOW,
        Kind.PRE_VOTE,
        Kind.PRE_VOTE_REPLY,
    }
)
# Terms and indexes count single events. Far below 64 bits, so that all that is counted on from them
# still fits a disk and a frame.
NUMBER_MAX: Final = 1 << 62


def flaw(message: Message) -> str | None:
    """Return what is wrong with a message of another member, None if nothing is."""
    m = message
    if not (NOBODY < m.sender < APPLY_THREAD and NOBODY < m.to < APPLY_THREAD):
        return f"from member {m.sender} to {m.to}: ids are 1 to {APPLY_THREAD - 1}"
    highest = max(m.term, m.log_term, m.index, m.commit, m.hint, m.read_round)
    if highest > NUMBER_MAX:
        return f"with the number {highest}: at most {NUMBER_MAX} is possible"
    if not m.term and m.kind is not Kind.TRANSFER_LEADER:
        return "without a term"
    if (m.snapshot is not None) != (m.kind is Kind.SNAPSHOT):
        return f"of kind {m.kind.name} {'without' if m.snapshot is None else 'with'} a snapshot"
    if m.entries:
        return _flaw_of_entries(m)
    return None if m.snapshot is None else _flaw_of_snapshot(m.snapshot, m.term)


def _flaw_of_entries(message: Message) -> str | None:
    """Say where entries are no piece of a log that a leader of that term can have."""
    if message.kind is not Kind.APPEND:
        return f"of kind {message.kind.name} with {len(message.entries)} entries"
    index, term = message.index, max(message.log_term, 1)
    for entry in message.entries:
        index += 1
        if entry.index != index:
            return f"with entry {entry.index} where {index} belongs"
        if not term <= entry.term <= message.term:
            return f"with an entry of term {entry.term}: {term} to {message.term} is possible"
        term = entry.term
    return None


def _flaw_of_snapshot(snapshot: Snapshot, term: int) -> str | None:
    if not (0 < snapshot.index <= NUMBER_MAX and 0 < snapshot.term <= term):
        return f"with a snapshot at index {snapshot.index} of term {snapshot.term} in term {term}"
    if not is_sound(snapshot.membership):
        return f"with a snapshot of an impossible membership: {snapshot.membership}"
    return None


_FROM_LEADERS = frozenset({Kind.APPEND, Kind.HEARTBEAT, Kind.SNAPSHOT})
_REQUESTS_FOR_VOTES = frozenset({Kind.VOTE, Kind.PRE_VOTE})


def tick(member: Member) -> None:
    """Let one tick pass."""
    member.election_elapsed += 1
    if member.role is Role.LEADER:
        _tick_leader(member)
    elif member.promotable and member.election_elapsed >= member.election_timeout:
        member.election_elapsed = 0
        step(member, Message(Kind.CAMPAIGN, sender=member.id))


def _tick_leader(member: Member) -> None:
    member.heartbeat_elapsed += 1
    if member.election_elapsed >= member.config.election_ticks:
        member.election_elapsed = 0
        if member.config.check_quorum:
            step(member, Message(Kind.CHECK_QUORUM, sender=member.id))
        member.transferee = NOBODY  # it had its chance: this member serves again
        reconfigure.leave_if_due(member)
    if member.role is Role.LEADER and member.heartbeat_elapsed >= member.config.heartbeat_ticks:
        member.heartbeat_elapsed = 0
        step(member, Message(Kind.BEAT, sender=member.id))


def step(member: Member, message: Message) -> Refusal | None:
    """Take a message; None: it was dealt with (which may mean that it was rightly ignored)."""
    if message.term != member.term and message.term and not _settle_term(member, message):
        return None
    match message.kind:
        case Kind.CAMPAIGN:
            election.start(member, Campaign.PRE_VOTE if member.config.pre_vote else Campaign.VOTE)
        case Kind.VOTE | Kind.PRE_VOTE:
            election.handle_vote(member, message)
        case Kind.STORAGE_APPEND_REPLY:
            if message.index:
                member.log.stable_to(message.index, message.log_term)
            _snapshot_stored(member, message)
        case Kind.STORAGE_APPLY_REPLY:
            reconfigure.entries_applied(member, message.entries)
        case _ if member.role is Role.LEADER:
            return _step_leader(member, message)
        case _ if member.role is Role.FOLLOWER:
            return _step_follower(member, message)
        case _:
            return _step_candidate(member, message)
    return None


def _settle_term(member: Member, message: Message) -> bool:
    """Take a higher term where it is due; False: the message is dealt with, or to be ignored."""
    if message.term < member.term:
        _answer_old_term(member, message)
        return False
    if message.kind in _REQUESTS_FOR_VOTES and election.disturbs(member, message):
        return False
    # A pre-vote is about a term that does not exist yet; only a refusal tells of one that does.
    if message.kind is Kind.PRE_VOTE or (
        message.kind is Kind.PRE_VOTE_REPLY and not message.reject
    ):
        return True
    lead = message.sender if message.kind in _FROM_LEADERS else NOBODY
    member.become_follower(message.term, lead)
    return True


def _answer_old_term(member: Member, message: Message) -> None:
    if message.kind is Kind.PRE_VOTE:
        election.reject(member, message)  # else a candidate with a lower term could wait for ever
    elif message.kind is Kind.STORAGE_APPEND_REPLY:
        # The entries may have been replaced since, but a snapshot is committed state in any term.
        _snapshot_stored(member, message)
    elif (member.config.check_quorum or member.config.pre_vote) and message.kind in (
        Kind.HEARTBEAT,
        Kind.APPEND,
    ):
        # This member's term is higher, yet nobody will vote for it while that leader lives: the
        # leader must learn of the term and step down, else this member could never follow again.
        member.send(Kind.APPEND_REPLY, message.sender)


def _snapshot_stored(member: Member, message: Message) -> None:
    if message.snapshot is not None:
        reconfigure.snapshot_applied(member, message.snapshot.index)


# --- by role -------------------------------------------------------------------------------------


def _step_leader(member: Member, message: Message) -> Refusal | None:
    match message.kind:
        case Kind.BEAT:
            leader.beat(member)
        case Kind.CHECK_QUORUM:
            if not leader.check_quorum(member):
                member.become_follower(member.term, NOBODY)
        case Kind.PROPOSE:
            return leader.propose(member, message)
        case Kind.READ_INDEX:
            return leader.read_index(member, message)
        case _:
            progress = member.tracker.progress.get(message.sender)
            if progress is not None:
                if leader.impossible(member, message):
                    return Refusal.IMPOSSIBLE
                _step_leader_about(member, message, progress)
    return None


def _step_leader_about(member: Member, message: Message, progress: Progress) -> None:
    """Take what a leader hears of or from a member of its configuration."""
    match message.kind:
        case Kind.APPEND_REPLY:
            leader.handle_append_reply(member, message, progress)
        case Kind.HEARTBEAT_REPLY:
            leader.handle_heartbeat_reply(member, message, progress)
        case Kind.SNAPSHOT_STATUS:
            leader.handle_snapshot_status(progress, failed=message.reject)
        case Kind.UNREACHABLE:
            leader.handle_unreachable(progress)
        case Kind.TRANSFER_LEADER:
            leader.handle_transfer(member, message.sender, progress)
            reconfigure.leave_if_due(member)  # it may have given up another one
        case _:
            pass


def _step_candidate(member: Member, message: Message) -> Refusal | None:
    """Take a message as candidate or pre-candidate; they differ in which votes count."""
    pre = member.role is Role.PRE_CANDIDATE
    match message.kind:
        case Kind.PROPOSE | Kind.READ_INDEX:
            return Refusal.NO_LEADER
        case Kind.APPEND | Kind.HEARTBEAT | Kind.SNAPSHOT:
            member.become_follower(message.term, message.sender)  # somebody else won the term
            return _step_follower(member, message)
        case Kind.PRE_VOTE_REPLY if pre:
            election.handle_vote_reply(member, message)
        case Kind.VOTE_REPLY if not pre:
            election.handle_vote_reply(member, message)
        case _:
            pass
    return None


def _step_follower(member: Member, message: Message) -> Refusal | None:
    match message.kind:
        case Kind.APPEND | Kind.HEARTBEAT | Kind.SNAPSHOT:
            member.election_elapsed = 0
            member.lead = message.sender
            if message.kind is Kind.APPEND and follower.contradicts(member, message):
                return Refusal.IMPOSSIBLE
            _hear_leader(member, message)
        case Kind.PROPOSE | Kind.READ_INDEX | Kind.TRANSFER_LEADER:
            return _pass_on(member, message)
        case Kind.FORGET_LEADER:
            if not member.config.read_leases:  # a lease rests on the promise to hold to the leader
                member.lead = NOBODY
        case Kind.TIMEOUT_NOW:
            election.start(member, Campaign.TRANSFER)
        case Kind.READ_INDEX_REPLY:
            member.read_states.append(ReadState(message.index, message.context))
        case _:
            pass
    return None


def _hear_leader(member: Member, message: Message) -> None:
    match message.kind:
        case Kind.APPEND:
            follower.handle_append(member, message)
        case Kind.HEARTBEAT:
            follower.handle_heartbeat(member, message)
        case _:
            follower.handle_snapshot(member, message)


def _pass_on(member: Member, message: Message) -> Refusal | None:
    """Pass a request on to the leader, in the name of whoever made it."""
    if member.lead == NOBODY:
        return Refusal.NO_LEADER
    if message.kind is Kind.PROPOSE and not member.config.forward_proposals:
        return Refusal.FORWARDING_DISABLED
    sender = message.sender or member.id
    # A transfer names the one who is to lead as its sender, so it may well be this member.
    passed = structs.replace(message, to=member.lead, sender=sender)
    if message.kind is Kind.TRANSFER_LEADER:
        passed = structs.replace(passed, term=member.term)
    member.messages.append(passed)
    return None
