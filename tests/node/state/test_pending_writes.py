"""Merkle checkpoints are deleted before a group's next write, and callers can wait for writes."""

from collections.abc import Callable

from dynakv.core.record import make_record
from dynakv.core.store.operations import MergeRecords, PurgeRecords, PutMetadata
from dynakv.node.state.pending_writes import PendingWrites

KS = 0xAB


class Store:
    """A fake store that records the operations and completes them when the test says so."""

    def __init__(self) -> None:
        self.operations: list[object] = []
        self.waiting: list[Callable[[object], None]] = []

    def send(
        self, operation: object, on_result: Callable[[object], None], deadline_ms: int
    ) -> None:
        assert not deadline_ms
        self.operations.append(operation)
        self.waiting.append(on_result)

    def complete_next(self) -> None:
        self.waiting.pop(0)(None)


def write(*groups: int) -> MergeRecords:
    records = [make_record(b"%d" % group, b"v", 0, 1, 1) for group in groups]
    return MergeRecords(KS, list(groups), records)


def ignore(result: object) -> None:
    del result


def test_a_checkpoint_is_deleted_once_directly_before_the_first_write_to_its_group() -> None:
    store = Store()
    writes = PendingWrites(store.send)
    writes.record_checkpoint(KS, 3)
    writes.record_checkpoint(KS, 4)
    writes.submit(write(5), ignore)
    writes.submit(write(3, 5, 3), ignore)
    writes.submit(write(3), ignore)
    names = [f"merkle_checkpoint/{KS:016x}/3", f"merkle_checkpoint/{KS:016x}/4"]
    assert store.operations == [write(5), PutMetadata({names[0]: None}), write(3, 5, 3), write(3)]
    assert (writes.has_checkpoint(KS, 3), writes.has_checkpoint(KS, 4)) == (False, True)
    purge = PurgeRecords(KS, [4], [b"k"], [1])
    writes.submit(purge, ignore)
    assert store.operations[4:] == [PutMetadata({names[1]: None}), purge]


def test_checkpoints_of_another_keyspace_are_kept() -> None:
    store = Store()
    writes = PendingWrites(store.send)
    writes.record_checkpoint(KS + 1, 3)
    writes.submit(write(3), ignore)
    assert store.operations == [write(3)]


def test_a_waiter_is_called_when_all_earlier_changes_are_complete() -> None:
    store = Store()
    writes = PendingWrites(store.send)
    log: list[str] = []
    writes.after_pending(lambda: log.append("idle"))
    writes.submit(write(1), lambda _: log.append("one"))
    writes.submit(write(2), lambda _: log.append("two"))
    writes.after_pending(lambda: log.append("waiter"))
    writes.submit(write(3), lambda _: log.append("three"))
    for _ in range(3):
        store.complete_next()
    assert log == ["idle", "one", "two", "waiter", "three"]


def test_a_waiter_does_not_wait_for_changes_that_were_submitted_later() -> None:
    """Large changes complete in parts. If they overlap, one of them is always in progress."""
    store = Store()
    writes = PendingWrites(store.send)
    log: list[str] = []
    parts_left = dict.fromkeys(("early", "late"), 3)

    def change(name: str) -> None:
        def on_result(_: object) -> MergeRecords | None:
            parts_left[name] -= 1
            return write(1) if parts_left[name] else None

        writes.submit(write(1, 1, 1), on_result)

    change("early")
    writes.after_pending(lambda: log.append("waiter"))
    change("late")
    for _ in range(4):
        assert not log
        assert not writes.is_idle(KS, 1)
        store.complete_next()
    store.complete_next()
    assert (parts_left, log) == ({"early": 0, "late": 1}, ["waiter"])
    assert not writes.is_idle(KS, 1)
    store.complete_next()
    assert writes.is_idle(KS, 1)


def test_written_since_compares_with_the_last_change_of_the_group() -> None:
    writes = PendingWrites(Store().send)
    writes.submit(write(1, 2), ignore)
    number = writes.submitted
    writes.submit(write(2), ignore)
    assert [writes.written_since(KS, group, 0) for group in (1, 2, 3)] == [True, True, False]
    assert [writes.written_since(KS, group, number) for group in (1, 2, 3)] == [False, True, False]


def test_a_group_is_idle_once_its_last_change_is_complete() -> None:
    store = Store()
    writes = PendingWrites(store.send)
    writes.submit(write(1, 2), ignore)
    writes.submit(write(2), ignore)
    assert [writes.is_idle(KS, group) for group in (1, 2, 3)] == [False, False, True]
    store.complete_next()
    assert [writes.is_idle(KS, group) for group in (1, 2)] == [True, False]
    store.complete_next()
    assert writes.is_idle(KS, 2)
