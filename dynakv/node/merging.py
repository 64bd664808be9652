"""What a replica's disk makes of records, and what follows it: cache, hash tree, known damage.

To replace a row its value is read, because only that proves its checksum. So a transaction ends
where it has read enough, other writes have their turn, and the rest is asked for anew: a few bytes
delete a thousand large values.
"""

from collections.abc import Callable
from typing import Final, cast

from dynakv.core.gc_watermark import holds
from dynakv.core.record import Record
from dynakv.core.store.operations import DAMAGED, Damaged, Merged, MergeRecords, Row, outlines
from dynakv.node.context import Context
from dynakv.node.messages import Failed, Outcome, Saved
from dynakv.node.replica_replies import cut, joined, whole

_SAVED: Final = Saved(None, None)  # all of it, with nothing wanted in return


def merge(
    ctx: Context,
    message: MergeRecords,
    then: Callable[[Saved | Failed], None],
    deadline_ms: int,
    *,
    previous: bool,
) -> None:
    """Have records merged, and say what became of each; Failed: it was not begun by the deadline.

    With `previous`, also what was there before, values left out: it has to fit one message.
    """
    parts: list[tuple[int, Saved]] = []
    asked: MergeRecords | None = message

    def merged(answer: object) -> MergeRecords | None:
        nonlocal asked
        if not isinstance(answer, Merged):
            then(cast("Failed", answer))
            return None
        assert asked is not None
        count = len(answer.after)
        done, asked = cut(asked, count)
        parts.append((count, _follow(ctx, done, answer, previous=previous)))
        if asked is None:
            then(joined(parts))
        return asked

    ctx.writes.ask(message, merged, deadline_ms)


def saw(ctx: Context, keyspace: int, group: int, key: bytes, row: Row) -> None:
    """Take note of damage, and of its end: healed, or misread once.

    A tree is without the rows that are known to be damaged, so it is made anew only then.
    """
    damaged = row is DAMAGED
    if damaged:
        ctx.cache.forget(keyspace, key)  # also where the cache was not asked
    if damaged != ctx.damaged_rows.known(keyspace, key):
        ctx.trees.forget(keyspace, group)
        if damaged:
            ctx.damaged_rows.seen(keyspace, key, ctx.now.mono_ms)
        else:
            ctx.damaged_rows.healed(keyspace, key)


def _follow(ctx: Context, message: MergeRecords, answer: Merged, *, previous: bool) -> Saved:
    """Bring cache and trees up to the disk, and say what became of each record."""
    plain = message.fences is None and not previous
    if plain and not len(ctx.damaged_rows) and whole(answer):
        after = cast("list[Record]", answer.after)
        ctx.cache.stored_all(message.keyspace, after)
        before = cast("list[Record | None]", answer.before)
        ctx.trees.update_all(message.keyspace, message.groups, before, after)
        return _SAVED
    return _follow_one_by_one(ctx, message, answer, previous=previous)


def _follow_one_by_one(
    ctx: Context, message: MergeRecords, answer: Merged, *, previous: bool
) -> Saved:
    """Do the same where something is damaged, fenced, or wanted in return."""
    keyspace, fences = message.keyspace, message.fences
    outcomes = [Outcome.OK] * len(answer.after)
    for i, (group, record, old, new) in enumerate(
        zip(message.groups, message.records, answer.before, answer.after, strict=True)
    ):
        if new is DAMAGED:
            outcomes[i] = Outcome.DAMAGED
        elif old is DAMAGED:
            # A healed row may be older than what was cached before the damage.
            ctx.cache.forget(keyspace, record.key)
        saw(ctx, keyspace, group, record.key, new)
        ctx.cache.stored(keyspace, record.key, new)
        if new is not old:
            ctx.trees.update(keyspace, group, record.key, old, new)
        if fences is not None and fences[i] and new is not DAMAGED:
            floor = ctx.cuts.floor(keyspace, group)
            if not holds(cast("Record | None", new), floor, record):
                outcomes[i] = Outcome.FENCED
    ctx.counters.fenced_records += outcomes.count(Outcome.FENCED)
    ctx.counters.damaged_rows += outcomes.count(Outcome.DAMAGED)
    all_done = outcomes.count(Outcome.OK) == len(outcomes)
    before = None
    if previous:
        before = [None if isinstance(row, Damaged) else row for row in outlines(answer.before)]
    return Saved(None if all_done else outcomes, before)
