"""Mutants of the Raft library: each one breaks a single rule of the library or of its host.

`MUTANTS[name](monkeypatch)` installs a mutant and returns a function that builds a `Cluster` from a
seed.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest
from msgspec import structs

from dynakv.core.raft import leader, quorum, reconfigure, step
from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.member import RaftState
from dynakv.core.raft.messages import EMPTY_CONF_STATE, NO_MEMBER, Message, MessageType
from dynakv.core.raft.tracker import Progress, ProgressState
from tests.core.raft.cluster import Cluster, Disk

Mutant = Callable[[pytest.MonkeyPatch], Callable[[int], Cluster]]


def vote_not_persisted(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    def persist(disk: Disk) -> Disk:
        return replace(disk, hard_state=structs.replace(disk.hard_state, vote=NO_MEMBER))

    return partial(Cluster, persist=persist)


def term_not_persisted(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    def persist(disk: Disk) -> Disk:
        return replace(disk, hard_state=structs.replace(disk.hard_state, term=1))

    return partial(Cluster, persist=persist)


def old_term_commit(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    def maybe_commit(log: RaftLog, index: int, term: int) -> bool:
        if index <= log.committed or index > log.last:
            return False
        log.commit_to(index)
        return True

    patch.setattr(RaftLog, "maybe_commit", maybe_commit)
    return Cluster


def commit_lowered(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    def commit_to(log: RaftLog, index: int) -> None:
        log.committed = max(log.applying, min(index, log.last))

    patch.setattr(RaftLog, "commit_to", commit_to)
    return Cluster


def match_lowered(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    def maybe_update(progress: Progress, index: int) -> bool:
        changed = index != progress.match
        progress.match = index
        progress.next = max(progress.next, index + 1)
        progress.appends_paused = False
        return changed

    patch.setattr(Progress, "maybe_update", maybe_update)
    return Cluster


def committed_suffix_truncated(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    original = RaftLog.maybe_append

    def maybe_append(
        log: RaftLog, index: int, term: int, entries: object, commit: int
    ) -> int | None:
        last = original(log, index, term, entries, commit)  # type: ignore[arg-type]
        if last is not None and last < log.last:  # truncate after a delayed append
            del log._entries[last - log.offset :]
            log.stable = min(log.stable, last)
            log.in_progress = min(log.in_progress, last)
            log.committed = min(log.committed, last)
            log.applying = min(log.applying, last)
            log.applied = min(log.applied, last)
        return last

    patch.setattr(RaftLog, "maybe_append", maybe_append)
    return Cluster


def read_without_quorum(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    patch.setattr(leader, "_is_only_voter", lambda member: True)
    return Cluster


def change_before_own_commit(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    patch.setattr(RaftState, "committed_in_term", property(lambda member: True))
    original = leader.begin_term

    def begin_term(member: RaftState) -> None:
        member.pending_conf_index = 0
        original(member)

    patch.setattr(leader, "begin_term", begin_term)

    class CheckedCluster(Cluster):
        """Restores the real `committed_in_term` while the invariants are checked."""

        def check(self, process: object) -> None:
            patch.setattr(
                RaftState,
                "committed_in_term",
                property(lambda m: m.log.term(m.log.committed) == m.term),
            )
            super().check(process)  # type: ignore[arg-type]
            patch.setattr(RaftState, "committed_in_term", property(lambda member: True))

    return CheckedCluster


def two_pending_changes(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    original = leader.is_conf_change_allowed
    patch.setattr(
        leader,
        "is_conf_change_allowed",
        lambda member, change, pending: original(member, change, 0),
    )
    return Cluster


def joint_with_the_new_half_only(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    patch.setattr(
        quorum, "joint_committed", lambda new, old, acked: quorum.majority_committed(new, acked)
    )
    patch.setattr(quorum, "joint_vote", lambda new, old, votes: quorum.majority_vote(new, votes))
    return Cluster


def snapshot_without_configuration(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    patch.setattr(reconfigure, "restore", _restore_only_at_startup)
    return Cluster


def _restore_only_at_startup(member: RaftState, membership: object) -> None:
    """Load the configuration only at startup, and ignore the one in a snapshot."""
    if member.tracker.membership == EMPTY_CONF_STATE or member.log.snapshot is None:
        member.tracker.restore(membership, member.log.last)  # type: ignore[arg-type]


def pre_vote_raises_the_term(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    original = step._handle_other_term

    def handle_other_term(member: RaftState, message: Message) -> bool:
        if message.kind is MessageType.PRE_VOTE and message.term > member.term:
            member.become_follower(message.term, NO_MEMBER)
        return original(member, message)

    patch.setattr(step, "_handle_other_term", handle_other_term)
    return Cluster


def wiped_member_votes_again(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    class Wiping(Cluster):
        def __init__(self, seed: int) -> None:
            super().__init__(seed)
            self.wipes = True
            self.crashes = 0.06

    return Wiping


def leader_counts_unsynced_entries(patch: pytest.MonkeyPatch) -> Callable[[int], Cluster]:
    original = leader.append_entries

    def append_entries(member: RaftState, entries: object) -> bool:
        appended = original(member, entries)  # type: ignore[arg-type]
        local_progress = member.tracker.progress[member.id]
        local_progress.maybe_update(member.log.last)
        if local_progress.state is ProgressState.PROBE:
            local_progress.become_replicate()
        return appended

    patch.setattr(leader, "append_entries", append_entries)
    return Cluster


MUTANTS: dict[str, Mutant] = {
    mutant.__name__: mutant
    for mutant in (
        vote_not_persisted,
        term_not_persisted,
        old_term_commit,
        commit_lowered,
        match_lowered,
        committed_suffix_truncated,
        read_without_quorum,
        change_before_own_commit,
        two_pending_changes,
        joint_with_the_new_half_only,
        snapshot_without_configuration,
        pre_vote_raises_the_term,
        wiped_member_votes_again,
        leader_counts_unsynced_entries,
    )
}
