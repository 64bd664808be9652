"""Tests of replication progress, flow control and the tracker of the current configuration."""

import pytest

from dynakv.core.raft.confchange import ConfChangeResult
from dynakv.core.raft.messages import ConfState
from dynakv.core.raft.quorum import VoteResult
from dynakv.core.raft.tracker import Inflights, Progress, ProgressState, ProgressTracker
from tests.core.raft.group import ids


def progress(
    match: int = 0, next_index: int = 1, sent_max: int = 2, bytes_max: int = 0
) -> Progress:
    created = Progress(next_index, Inflights(sent_max, bytes_max), learner=False)
    created.match = match
    return created


def test_a_probe_sends_one_append_and_waits() -> None:
    p = progress()
    p.sent_entries(3, 30)
    assert (p.next, p.paused) == (1, True)


def test_appends_are_pipelined_until_the_inflight_window_is_full() -> None:
    p = progress()
    p.become_replicate()
    p.sent_entries(3, 30)
    assert (p.next, p.paused) == (4, False)
    p.sent_entries(1, 10)
    assert (p.next, p.paused, len(p.inflights)) == (5, True, 2)
    with pytest.raises(AssertionError):
        p.inflights.add(9, 1)
    assert p.maybe_update(3)
    p.inflights.free_up_to(3)
    assert (p.match, p.next, p.paused, len(p.inflights)) == (3, 5, False, 1)


def test_assumed_match_excludes_entries_in_flight() -> None:
    p = progress()
    p.next = 8
    assert p.assumed_match == 7  # the next probe checks index 7
    p.maybe_update(3)
    p.become_replicate()
    p.sent_entries(2, 20)
    assert (p.next, p.assumed_match) == (6, 3)


def test_the_inflight_window_is_also_limited_in_bytes() -> None:
    inflights = Inflights(10, 100)
    inflights.add(1, 99)
    assert not inflights.full
    inflights.add(2, 1)
    assert inflights.full
    inflights.free_up_to(1)
    assert not inflights.full
    assert len(inflights) == 1


def test_stale_responses_are_ignored() -> None:
    p = progress(match=5, next_index=9)
    assert not p.maybe_update(4)
    assert not p.maybe_decrease_to(7, 3)  # stale: the outstanding probe follows next - 1
    p.become_replicate()
    assert not p.maybe_decrease_to(5, 3)
    assert (p.match, p.next) == (5, 6)


def test_rejecting_an_acknowledged_index_causes_no_immediate_retry() -> None:
    p = progress(match=5, next_index=6)
    p.sent_entries(1, 10)
    assert not p.maybe_decrease_to(5, 3)
    assert (p.next, p.paused) == (6, True)


def test_a_rejection_never_moves_next_to_or_below_match() -> None:
    p = progress(match=5, next_index=9)
    assert p.maybe_decrease_to(8, 2)
    assert p.next == 6


def test_probing_resumes_after_the_snapshot_index() -> None:
    p = progress(match=2, next_index=9)
    p.become_snapshot(20)
    assert p.paused
    p.become_probe()
    assert (p.state, p.next, p.pending_snapshot) == (ProgressState.PROBE, 21, 0)


def test_can_bump_commit_only_if_the_follower_could_advance() -> None:
    p = progress(match=5, next_index=9)
    assert p.can_bump_commit(6)
    p.sent_commit = 8
    assert not p.can_bump_commit(9)


ONE, TWO, THREE, FOUR = ids(1, 2, 3, 4)


def tracker(membership: ConfState) -> ProgressTracker:
    created = ProgressTracker(4, 0)
    created.restore(membership, 10)
    return created


def test_existing_members_keep_their_progress_and_new_members_start_from_zero() -> None:
    t = tracker(ConfState(ids(1, 2)))
    t.progress[ONE].match = t.progress[TWO].match = 7
    t.switch_config(ConfChangeResult(ConfState(ids(1, 2, 3)), ids(2, 3)), 12)
    assert [(m, p.match, p.recently_active) for m, p in t.progress.items()] == [
        (1, 7, True),
        (2, 0, True),
        (3, 0, True),
    ]
    assert t.progress[THREE].next == 12


def test_learners_count_towards_neither_commits_nor_the_active_quorum() -> None:
    t = tracker(ConfState(ids(1, 2, 3), (), ids(4)))
    for member in (ONE, FOUR):
        t.progress[member].match = 9
    assert t.committed() == 0
    for member, progress in t.progress.items():
        progress.recently_active = member in (ONE, FOUR)
    assert not t.quorum_active()


def test_only_the_first_vote_of_a_member_counts() -> None:
    t = tracker(ConfState(ids(1, 2, 3)))
    t.record_vote(ONE, granted=True)
    t.record_vote(TWO, granted=False)
    t.record_vote(TWO, granted=True)
    assert t.vote_result() is VoteResult.PENDING


def test_a_joint_configuration_includes_outgoing_voters_and_is_no_singleton() -> None:
    t = tracker(ConfState(ids(1), ids(1, 2)))
    assert t.voters() == [1, 2]
    assert not t.is_singleton()
    assert tracker(ConfState(ids(3))).is_singleton()
