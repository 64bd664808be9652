"""What a leader knows of a follower, and how freely it sends.

The configuration in force and who is known in it.
"""

import pytest

from dynakv.core.raft.confchange import ConfChangeResult
from dynakv.core.raft.messages import ConfState
from dynakv.core.raft.quorum import VoteResult
from dynakv.core.raft.tracker import Inflights, Progress, ProgressState, ProgressTracker
from tests.core.raft.group import ids


def progress(
    match: int = 0, next_index: int = 1, sent_max: int = 2, bytes_max: int = 0
) -> Progress:
    made = Progress(next_index, Inflights(sent_max, bytes_max), learner=False)
    made.match = match
    return made


def test_a_probe_sends_one_append_and_waits() -> None:
    p = progress()
    p.sent_entries(3, 30)
    assert (p.next, p.paused) == (1, True)


def test_replication_runs_ahead_until_the_flight_is_full() -> None:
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


def test_what_is_in_flight_may_be_lost_so_the_follower_holds_what_it_acknowledged() -> None:
    p = progress()
    p.next = 8
    assert p.assumed_match == 7  # to be probed there
    p.maybe_update(3)
    p.become_replicate()
    p.sent_entries(2, 20)
    assert (p.next, p.assumed_match) == (6, 3)


def test_bytes_bound_the_flight_as_well() -> None:
    flight = Inflights(10, 100)
    flight.add(1, 99)
    assert not flight.full
    flight.add(2, 1)
    assert flight.full
    flight.free_up_to(1)
    assert not flight.full
    assert len(flight) == 1


def test_old_answers_change_nothing() -> None:
    p = progress(match=5, next_index=9)
    assert not p.maybe_update(4)
    assert not p.maybe_decrease_to(7, 3)  # a probe asks about next - 1 only
    p.become_replicate()
    assert not p.maybe_decrease_to(5, 3)
    assert (p.match, p.next) == (5, 6)


def test_who_denies_what_it_acknowledged_is_not_asked_again_at_once() -> None:
    p = progress(match=5, next_index=6)
    p.sent_entries(1, 10)
    assert not p.maybe_decrease_to(5, 3)
    assert (p.next, p.paused) == (6, True)


def test_a_rejection_never_leads_below_the_match() -> None:
    p = progress(match=5, next_index=9)
    assert p.maybe_decrease_to(8, 2)
    assert p.next == 6


def test_after_a_snapshot_the_probe_starts_behind_it() -> None:
    p = progress(match=2, next_index=9)
    p.become_snapshot(20)
    assert p.paused
    p.become_probe()
    assert (p.state, p.next, p.pending_snapshot) == (ProgressState.PROBE, 21, 0)


def test_a_commit_index_is_sent_early_only_where_it_can_help() -> None:
    p = progress(match=5, next_index=9)
    assert p.can_bump_commit(6)
    p.sent_commit = 8
    assert not p.can_bump_commit(9)


ONE, TWO, THREE, FOUR = ids(1, 2, 3, 4)


def tracker(membership: ConfState) -> ProgressTracker:
    made = ProgressTracker(4, 0)
    made.restore(membership, 10)
    return made


def test_who_stays_keeps_its_progress_and_who_is_fresh_begins_anew() -> None:
    t = tracker(ConfState(ids(1, 2)))
    t.progress[ONE].match = t.progress[TWO].match = 7
    t.switch_config(ConfChangeResult(ConfState(ids(1, 2, 3)), ids(2, 3)), 12)
    assert [(m, p.match, p.recently_active) for m, p in t.progress.items()] == [
        (1, 7, True),
        (2, 0, True),
        (3, 0, True),
    ]
    assert t.progress[THREE].next == 12


def test_learners_neither_commit_nor_count_as_active() -> None:
    t = tracker(ConfState(ids(1, 2, 3), (), ids(4)))
    for member in (ONE, FOUR):
        t.progress[member].match = 9
    assert t.committed() == 0
    for member, progress in t.progress.items():
        progress.recently_active = member in (ONE, FOUR)
    assert not t.quorum_active()


def test_the_first_vote_of_a_member_counts() -> None:
    t = tracker(ConfState(ids(1, 2, 3)))
    t.record_vote(ONE, granted=True)
    t.record_vote(TWO, granted=False)
    t.record_vote(TWO, granted=True)
    assert t.vote_result() is VoteResult.PENDING


def test_both_halves_vote_and_only_a_lone_voter_decides_alone() -> None:
    t = tracker(ConfState(ids(1), ids(1, 2)))
    assert t.voters() == [1, 2]
    assert not t.is_singleton()
    assert tracker(ConfState(ids(3))).is_singleton()
