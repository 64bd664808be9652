"""Apply committed membership changes to a member, and track which entries have been applied.

As in etcd, and unlike in the dissertation, a change takes effect when its entry is applied, not
when it is appended. The active configuration is therefore always a committed one, and truncating
the log never has to restore an older one.

At most one change in a member's log can be committed without that member knowing it, because the
append that carries a change also carries the commit index of the previous change. A member that
knows of a committed change does not campaign until it has applied it.
"""

from dynakv.core.raft import leader
from dynakv.core.raft.confchange import (
    LEAVE_JOINT,
    ConfChange,
    InvalidConfChange,
    apply_change,
    encode_change,
)
from dynakv.core.raft.log import entry_bytes
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import NO_MEMBER, ConfState, Entry, EntryType, Message, MessageType


def restore(member: RaftState, membership: ConfState) -> None:
    """Set the configuration that was read from disk or received in a snapshot."""
    member.tracker.restore(membership, member.log.last)


def apply(member: RaftState, change: ConfChange) -> ConfState:
    """Apply a committed membership change, and return the resulting configuration.

    An invalid change is ignored. It is already in the log, so every member ignores it in the same
    way.
    """
    result = apply_change(member.tracker.membership, change)
    if isinstance(result, InvalidConfChange):
        return member.tracker.membership
    member.tracker.switch_config(result, member.log.last)
    _on_config_change(member)
    return result.membership


def _on_config_change(member: RaftState) -> None:
    """Adjust the leader's state to a new configuration. Other roles have nothing to do."""
    if member.role is not Role.LEADER:
        return
    local_progress = member.tracker.progress.get(member.id)
    if local_progress is None or local_progress.learner:
        # A removed leader could keep replicating without counting itself (section 4.2.2), but the
        # remaining voters can do that just as well.
        if member.config.step_down_on_removal:
            member.become_follower(member.term, NO_MEMBER)
        return
    if leader.maybe_commit(member):  # the new quorum may need fewer acknowledgements
        leader.broadcast_append(member)
    else:
        # probe new members now, not at the next heartbeat
        for peer in member.tracker.peers(member.id):
            leader.send_append(member, peer, send_if_empty=False)
    # Recheck pending reads now, because no follower may remain to respond to a heartbeat.
    leader.confirm_reads(member, member.id, 0)
    if not member.tracker.is_voter(member.transferee):
        member.transferee = NO_MEMBER


def applied_to(member: RaftState, index: int, size_bytes: int) -> None:
    """Record that the log is applied up to `index`.

    A leader then proposes to leave a joint configuration that is set to end automatically.
    """
    member.log.applied_to(max(index, member.log.applied), size_bytes)
    maybe_auto_leave(member)


def maybe_auto_leave(member: RaftState) -> None:
    """Propose to leave the joint configuration if it has `auto_leave` set and has been applied.

    The proposal is rejected during a leadership transfer, so this is also called when a transfer is
    aborted. Otherwise an idle group, which applies no further entries, would stay joint forever.
    """
    if (
        member.tracker.membership.auto_leave
        and member.log.applied >= member.pending_conf_index
        and member.role is Role.LEADER
    ):
        leader.propose(member, leave_joint_proposal(member))


def leave_joint_proposal(member: RaftState) -> Message:
    """Build the proposal that leaves a joint configuration."""
    entry = Entry(kind=EntryType.CONF_CHANGE, data=encode_change(LEAVE_JOINT))
    return Message(MessageType.PROPOSE, sender=member.id, entries=(entry,))


def entries_applied(member: RaftState, entries: tuple[Entry, ...]) -> None:
    """Record that these committed entries have been applied to the state machine."""
    applied_to(member, entries[-1].index, entry_bytes(entries))
    leader.reduce_uncommitted_bytes(member, entries)


def snapshot_applied(member: RaftState, index: int) -> None:
    """Record that the leader's snapshot at `index` has been installed."""
    member.log.stable_snapshot_to(index)
    applied_to(member, index, 0)
