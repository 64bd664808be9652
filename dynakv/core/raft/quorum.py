"""Quorum arithmetic: the committed index and the result of a vote, for simple and joint quorums.

A joint quorum needs a majority in each of two sets of voters (dissertation, section 4.3). An empty
set agrees to everything, so a simple majority is a joint quorum whose second set is empty. The
functions and their text output follow etcd's `quorum` package.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final

from dynakv.core.raft.messages import MemberId

NO_LIMIT: Final = (1 << 64) - 1  # the committed index of an empty set of voters


class VoteResult(Enum):
    """The result of an election, given the votes received so far."""

    PENDING = "pending"
    LOST = "lost"
    WON = "won"


def majority_committed(voters: Sequence[MemberId], acked: Mapping[MemberId, int]) -> int:
    """Return the largest index that a majority has acknowledged; absent voters count as 0."""
    if not voters:
        return NO_LIMIT
    indexes = sorted(acked.get(voter, 0) for voter in voters)
    return indexes[(len(indexes) - 1) // 2]


def joint_committed(
    incoming: Sequence[MemberId], outgoing: Sequence[MemberId], acked: Mapping[MemberId, int]
) -> int:
    """Return the largest index that both majorities have acknowledged."""
    return min(majority_committed(incoming, acked), majority_committed(outgoing, acked))


def majority_vote(voters: Sequence[MemberId], votes: Mapping[MemberId, bool]) -> VoteResult:
    """Return WON if a majority granted the vote, LOST if that is impossible, else PENDING."""
    if not voters:
        return VoteResult.WON
    yes = sum(votes.get(voter) is True for voter in voters)
    missing = sum(voter not in votes for voter in voters)
    needed = len(voters) // 2 + 1
    if yes >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if yes + missing >= needed else VoteResult.LOST


def joint_vote(
    incoming: Sequence[MemberId], outgoing: Sequence[MemberId], votes: Mapping[MemberId, bool]
) -> VoteResult:
    """Return LOST if either set of voters is lost, WON if both are won, else PENDING."""
    halves = (majority_vote(incoming, votes), majority_vote(outgoing, votes))
    if halves[0] is halves[1]:
        return halves[0]
    return VoteResult.LOST if VoteResult.LOST in halves else VoteResult.PENDING


def describe(voters: Sequence[MemberId], acked: Mapping[MemberId, int]) -> str:
    """Format each voter's acknowledged index, one line per voter, as etcd does.

    The length of a voter's bar is the number of voters that have a lower index.
    """
    if not voters:
        return "<empty majority quorum>"
    width = len(voters)
    indexes = [acked.get(voter, 0) for voter in voters]
    lines = [" " * width + "    idx"]
    for voter in sorted(voters):
        bar = sum(index < acked.get(voter, 0) for index in indexes)
        mark = "x" * bar + ">" + " " * (width - bar) if voter in acked else "?" + " " * width
        lines.append(f"{mark} {acked.get(voter, 0):5d}    (id={voter})")
    return "\n".join(lines) + "\n"
