"""Compute the configuration that results from a membership change.

A simple change adds or removes at most one voter, so the old and new majorities overlap
(dissertation, section 4.2). A larger change goes through a joint configuration (section 4.3): the
old voters are copied to the outgoing set, and the changes are made to the incoming set. An outgoing
voter that is being demoted stays in `learners_next` until the group leaves the joint configuration.

The rules and the error texts are those of etcd's `confchange` package. The functions here only
compute values; `reconfigure.py` applies the result to a member.
"""

from collections.abc import Sequence
from enum import IntEnum
from itertools import pairwise
from typing import Final

from msgspec import Struct, msgpack

from dynakv.core.raft.messages import ConfState, MemberId


class ConfChangeType(IntEnum):
    """The type of change to a single member. The numbers are part of the disk format."""

    ADD_VOTER = 0  # also promotes a learner
    REMOVE = 1
    UPDATE = 2  # leaves the configuration unchanged; only carries `context` through the log
    ADD_LEARNER = 3  # also demotes a voter


class ConfChangeTransition(IntEnum):
    """The use of joint consensus for a change. The numbers are part of the disk format."""

    AUTO = 0  # a simple change if possible, otherwise like JOINT_IMPLICIT
    JOINT_IMPLICIT = 1  # use a joint configuration and leave it automatically
    JOINT_EXPLICIT = 2  # stay in the joint configuration until the host proposes LEAVE_JOINT


class ConfChangeSingle(Struct, frozen=True, gc=False):
    """A change to a single member. As in etcd, ID 0 marks a cancelled change and is ignored."""

    kind: ConfChangeType
    member: MemberId


class ConfChange(Struct, frozen=True, gc=False):
    """A list of membership changes that take effect atomically.

    An empty list with the AUTO transition means "leave the joint configuration".
    """

    changes: tuple[ConfChangeSingle, ...] = ()
    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    context: bytes = b""  # opaque data of the proposer

    @property
    def leaves_joint(self) -> bool:
        """True if this change leaves a joint configuration."""
        return not self.changes and self.transition is ConfChangeTransition.AUTO

    @property
    def enters_joint(self) -> bool:
        """True if this change needs joint consensus."""
        return self.transition is not ConfChangeTransition.AUTO or len(self.changes) > 1


LEAVE_JOINT: Final = ConfChange()


class ConfChangeResult(Struct, frozen=True, gc=False):
    """The Raft configuration after a membership change, and the members that it added."""

    membership: ConfState
    # Members that were not in the previous configuration, or that the same change removed and added
    # again.
    new_members: tuple[MemberId, ...]


class InvalidConfChange(Struct, frozen=True, gc=False):
    """The result of a change that cannot be applied to the given configuration."""

    reason: str


def encode_change(change: ConfChange) -> bytes:
    """Encode a membership change as the `data` of a log entry.

    LEAVE_JOINT is encoded as empty bytes, so the limit on uncommitted bytes never rejects it.
    """
    return b"" if change == LEAVE_JOINT else msgpack.encode(change)


def decode_change(data: bytes) -> ConfChange:
    """Decode the output of `encode_change`. Raises msgspec.DecodeError for other input."""
    return msgpack.decode(data, type=ConfChange) if data else LEAVE_JOINT


def apply_change(current: ConfState, change: ConfChange) -> ConfChangeResult | InvalidConfChange:
    """Compute the configuration after `change`, as a simple change or through joint consensus."""
    if change.leaves_joint:
        return leave_joint(current)
    if change.enters_joint:
        auto_leave = change.transition is not ConfChangeTransition.JOINT_EXPLICIT
        return enter_joint(current, change.changes, auto_leave=auto_leave)
    return simple(current, change.changes)


def simple(
    current: ConfState, changes: Sequence[ConfChangeSingle]
) -> ConfChangeResult | InvalidConfChange:
    """Compute a change without joint consensus: at most one voter and any number of learners."""
    if current.joint:
        return InvalidConfChange("can't apply simple config change in joint config")
    draft = _Changer(current)
    draft.apply(changes)
    if not draft.voters:
        return InvalidConfChange("removed all voters")
    if (
        sum(v not in current.voters for v in draft.voters)
        + sum(v not in draft.voters for v in current.voters)
        > 1
    ):
        return InvalidConfChange("more than one voter changed without entering joint config")
    return draft.result()


def enter_joint(
    current: ConfState, changes: Sequence[ConfChangeSingle], *, auto_leave: bool
) -> ConfChangeResult | InvalidConfChange:
    """Enter a joint configuration.

    The current voters become the outgoing set, and the changes are made to the incoming set.
    """
    if current.joint:
        return InvalidConfChange("config is already joint")
    if not current.voters:
        return InvalidConfChange("can't make a zero-voter config joint")
    draft = _Changer(current)
    draft.outgoing = current.voters
    draft.apply(changes)
    if not draft.voters:
        return InvalidConfChange("removed all voters")
    draft.auto_leave = auto_leave
    return draft.result()


def leave_joint(current: ConfState) -> ConfChangeResult | InvalidConfChange:
    """Leave a joint configuration: drop the old voters, or make them learners if so planned."""
    if not current.joint:
        return InvalidConfChange("can't leave a non-joint config")
    learners = tuple(sorted({*current.learners, *current.learners_next}))
    return ConfChangeResult(ConfState(voters=current.voters, learners=learners), ())


def members_of(membership: ConfState) -> tuple[MemberId, ...]:
    """Return the IDs of all voters and learners, sorted and without duplicates."""
    return tuple(sorted({*membership.voters, *membership.voters_outgoing, *membership.learners}))


def is_valid_conf_state(membership: ConfState) -> bool:
    """Return True if a configuration has voters and satisfies the invariants of `ConfState`.

    Every configuration that a change can produce is valid. The empty configuration is not.
    """
    m = membership
    id_lists = (m.voters, m.voters_outgoing, m.learners, m.learners_next)
    return (
        bool(m.voters)
        and all(member < next_member for ids in id_lists for member, next_member in pairwise(ids))
        and not any(member in m.voters or member in m.voters_outgoing for member in m.learners)
        and all(member in m.voters_outgoing for member in m.learners_next)
        and (m.joint or not m.auto_leave)
    )


def describe(membership: ConfState) -> str:
    """Format a configuration as one line, such as `voters=(1 2)&&(1) learners=(3)`."""
    text = f"voters={_format_ids(membership.voters)}"
    if membership.voters_outgoing:
        text += f"&&{_format_ids(membership.voters_outgoing)}"
    if membership.learners:
        text += f" learners={_format_ids(membership.learners)}"
    if membership.learners_next:
        text += f" learners_next={_format_ids(membership.learners_next)}"
    return text + " autoleave" * membership.auto_leave


def _format_ids(members: Sequence[MemberId]) -> str:
    return "(" + " ".join(map(str, members)) + ")"


class _Changer:
    """A mutable configuration to which changes are applied. Dicts serve as ordered sets."""

    __slots__ = (
        "_added",
        "_previous_members",
        "auto_leave",
        "learners",
        "learners_next",
        "outgoing",
        "voters",
    )

    def __init__(self, current: ConfState) -> None:
        self.voters = dict.fromkeys(current.voters)
        self.outgoing = current.voters_outgoing
        self.learners = dict.fromkeys(current.learners)
        self.learners_next = dict.fromkeys(current.learners_next)
        self.auto_leave = current.auto_leave
        self._previous_members = members_of(current)
        self._added: dict[MemberId, None] = {}

    def apply(self, changes: Sequence[ConfChangeSingle]) -> None:
        for change in changes:
            if change.member == 0:
                continue
            match change.kind:
                case ConfChangeType.ADD_VOTER:
                    self._add_voter(change.member)
                case ConfChangeType.ADD_LEARNER:
                    self._add_learner(change.member)
                case ConfChangeType.REMOVE:
                    self._remove(change.member)
                case ConfChangeType.UPDATE:
                    pass

    def result(self) -> ConfChangeResult:
        membership = ConfState(
            voters=tuple(sorted(self.voters)),
            voters_outgoing=self.outgoing,
            learners=tuple(sorted(self.learners)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )
        new_members = [
            m for m in members_of(membership) if m in self._added or m not in self._previous_members
        ]
        return ConfChangeResult(membership, tuple(new_members))

    def _is_member(self, member: MemberId) -> bool:
        return member in self.voters or member in self.outgoing or member in self.learners

    def _add_voter(self, member: MemberId) -> None:
        if not self._is_member(member):
            self._added[member] = None
        self.voters[member] = None
        self.learners.pop(member, None)
        self.learners_next.pop(member, None)

    def _add_learner(self, member: MemberId) -> None:
        if member in self.learners:
            return
        if not self._is_member(member):
            self._added[member] = None
        self.voters.pop(member, None)
        # A member cannot be both a voter and a learner, so an outgoing voter is demoted later.
        (self.learners_next if member in self.outgoing else self.learners)[member] = None

    def _remove(self, member: MemberId) -> None:
        self.voters.pop(member, None)
        self.learners.pop(member, None)
        self.learners_next.pop(member, None)
