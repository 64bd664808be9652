"""A clean mark is gone before or with the group's next write; all writes are seen to settle."""

from collections.abc import Callable

from dynakv.core.record import make_record
from dynakv.core.store.operations import MergeRecords, PurgeRecords, PutMetadata
from dynakv.node.state.pending_writes import PendingWrites

KS = 0xAB


class Store:
    """Takes what is asked, and answers when told to."""

    def __init__(self) -> None:
        self.asked: list[object] = []
        self.waiting: list[Callable[[object], None]] = []

    def ask(self, operation: object, then: Callable[[object], None], deadline_ms: int) -> None:
        assert not deadline_ms
        self.asked.append(operation)
        self.waiting.append(then)

    def answer(self) -> None:
        self.waiting.pop(0)(None)


def write(*groups: int) -> MergeRecords:
    records = [make_record(b"%d" % group, b"v", 0, 1, 1) for group in groups]
    return MergeRecords(KS, list(groups), records)


def ignore(reply: object) -> None:
    del reply


def test_the_marks_of_written_groups_end_once_and_right_before_the_write() -> None:
    store = Store()
    writes = PendingWrites(store.ask)
    writes.record_checkpoint(KS, 3)
    writes.record_checkpoint(KS, 4)
    writes.submit(write(5), ignore)
    writes.submit(write(3, 5, 3), ignore)
    writes.submit(write(3), ignore)
    names = [f"merkle_checkpoint/{KS:016x}/3", f"merkle_checkpoint/{KS:016x}/4"]
    assert store.asked == [write(5), PutMetadata({names[0]: None}), write(3, 5, 3), write(3)]
    assert (writes.has_checkpoint(KS, 3), writes.has_checkpoint(KS, 4)) == (False, True)
    drop = PurgeRecords(KS, [4], [b"k"], [1])
    writes.submit(drop, ignore)
    assert store.asked[4:] == [PutMetadata({names[1]: None}), drop]


def test_marks_of_another_keyspace_stay() -> None:
    store = Store()
    writes = PendingWrites(store.ask)
    writes.record_checkpoint(KS + 1, 3)
    writes.submit(write(3), ignore)
    assert store.asked == [write(3)]


def test_settled_comes_when_everything_asked_before_is_reported() -> None:
    store = Store()
    writes = PendingWrites(store.ask)
    log: list[str] = []
    writes.after_pending(lambda: log.append("nothing under way"))
    writes.submit(write(1), lambda _: log.append("one"))
    writes.submit(write(2), lambda _: log.append("two"))
    writes.after_pending(lambda: log.append("settled"))
    writes.submit(write(3), lambda _: log.append("three"))
    for _ in range(3):
        store.answer()
    assert log == ["nothing under way", "one", "two", "settled", "three"]


def test_who_waits_does_not_wait_for_the_rest_of_what_was_asked_later() -> None:
    """Large changes that overlap are answered in parts, so that one is always under way."""
    store = Store()
    writes = PendingWrites(store.ask)
    log: list[str] = []
    left = dict.fromkeys(("early", "late"), 3)

    def change(name: str) -> None:
        def answered(_: object) -> MergeRecords | None:
            left[name] -= 1
            return write(1) if left[name] else None

        writes.submit(write(1, 1, 1), answered)

    change("early")
    writes.after_pending(lambda: log.append("settled"))
    change("late")
    for _ in range(4):
        assert not log
        assert not writes.is_idle(KS, 1)
        store.answer()
    store.answer()
    assert (left, log) == ({"early": 0, "late": 1}, ["settled"])
    assert not writes.is_idle(KS, 1)
    store.answer()
    assert writes.is_idle(KS, 1)


def test_a_group_was_written_since_a_number_if_its_last_change_is_behind_it() -> None:
    writes = PendingWrites(Store().ask)
    writes.submit(write(1, 2), ignore)
    number = writes.submitted
    writes.submit(write(2), ignore)
    assert [writes.written_since(KS, group, 0) for group in (1, 2, 3)] == [True, True, False]
    assert [writes.written_since(KS, group, number) for group in (1, 2, 3)] == [False, True, False]


def test_a_group_is_reported_once_its_last_change_is() -> None:
    store = Store()
    writes = PendingWrites(store.ask)
    writes.submit(write(1, 2), ignore)
    writes.submit(write(2), ignore)
    assert [writes.is_idle(KS, group) for group in (1, 2, 3)] == [False, False, True]
    store.answer()
    assert [writes.is_idle(KS, group) for group in (1, 2)] == [True, False]
    store.answer()
    assert writes.is_idle(KS, 2)
