"""Claims about `dynakv.node.replica_replies`."""

from dynakv import limits
from dynakv.core.record import digest_of, written
from dynakv.core.store.operations import DAMAGED, Merged, MergeRecords
from dynakv.node.messages import Listed, Loaded, Outcome, Saved
from dynakv.node.replica_replies import bounded, cut, joined, page_of, scattered, whole

RECORD = written(b"k", b"value", 0, 1, 1)
LARGE = written(b"l", bytes(limits.LOAD_BYTES_MAX // 2 + 1), 0, 1, 1)


def test_an_answer_is_whole_only_where_every_row_is_there_and_was_never_damaged() -> None:
    assert whole(Merged([None, RECORD], [RECORD, RECORD]))
    assert not whole(Merged([DAMAGED, None], [RECORD, RECORD]))
    assert not whole(Merged([DAMAGED], [DAMAGED]))
    assert not whole(Merged([None, None], [RECORD, None]))


def test_a_reply_is_cut_at_its_bytes_and_says_what_comes_later() -> None:
    small = Loaded(None, [RECORD, None])
    assert bounded(small) is small
    cut = bounded(Loaded(None, [LARGE, None, LARGE, RECORD]))
    assert cut.outcomes == [Outcome.OK, Outcome.OK, Outcome.LATER, Outcome.LATER]
    assert cut.records == [LARGE, None, None, None]


def test_large_values_are_answered_by_their_digests_where_that_will_do() -> None:
    small = Loaded(None, [RECORD, None])
    assert bounded(small, 5) is small
    many = Loaded(None, [RECORD, RECORD])
    assert bounded(many, 5) is many
    mixed = bounded(Loaded(None, [LARGE, None, LARGE, RECORD], [1, 2, 3, 4]), 5)
    assert mixed.outcomes == [Outcome.DIGEST, Outcome.OK, Outcome.DIGEST, Outcome.OK]
    assert mixed.records == [digest_of(LARGE), None, digest_of(LARGE), RECORD]
    assert mixed.floors == [1, 2, 3, 4]


def test_a_page_ends_at_its_last_key_where_more_than_that_was_found() -> None:
    assert page_of([RECORD, LARGE], 2, b"z") == Listed([0], [RECORD, LARGE], b"z")
    assert page_of([RECORD, LARGE], 1, b"z") == Listed([0], [RECORD], b"k")
    assert page_of([RECORD, LARGE, LARGE], 9, None) == Listed([0], [RECORD, LARGE], b"l")
    assert page_of([], 9, None) == Listed([0], [], None)


def test_a_merge_is_cut_and_the_replies_to_its_parts_are_joined() -> None:
    message = MergeRecords(7, [1, 2, 3], [RECORD, LARGE, RECORD], fences=[4, 5, 6])
    assert cut(message, 3) == (message, None)
    first, rest = cut(message, 1)
    assert first == MergeRecords(7, [1], [RECORD], fences=[4])
    assert rest == MergeRecords(7, [2, 3], [LARGE, RECORD], fences=[5, 6])
    fenced = Saved([Outcome.FENCED], [RECORD])
    assert joined([(1, fenced)]) is fenced
    assert joined([(2, Saved(None, None)), (1, Saved(None, None))]) == Saved(None, None)
    both = joined([(2, Saved(None, [None, None])), (1, fenced)])
    assert both == Saved([Outcome.OK, Outcome.OK, Outcome.FENCED], [None, None, RECORD])


def test_results_return_to_the_places_of_the_records_that_were_taken() -> None:
    outcomes = [Outcome.OK, Outcome.AHEAD, Outcome.OK]
    saved = scattered(outcomes, Saved([Outcome.OK, Outcome.FENCED], [RECORD, None]))
    assert saved.outcomes == [Outcome.OK, Outcome.AHEAD, Outcome.FENCED]
    assert saved.before == [RECORD, None, None]
