"""What replies are made of: bounds, and results put back to their places."""

from collections.abc import Iterable
from itertools import accumulate

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record, digest_of
from dynakv.core.store.operations import Damaged, Merged, MergeRecords
from dynakv.node.messages import Listed, Loaded, Outcome, Saved


def whole(answer: Merged) -> bool:
    """Say whether every row of the answer is whole and there now."""
    before, after = list(map(type, answer.before)), list(map(type, answer.after))
    return after.count(Record) == len(after) and not before.count(Damaged)


def fitting(sizes: Iterable[int]) -> int:
    """Return how many of the first values, of these bytes, one message may carry; at least one."""
    return max(1, sum(size <= limits.LOAD_BYTES_MAX for size in accumulate(sizes)))


def page_of(records: list[Record], limit: int, end: bytes | None) -> Listed:
    """Return the first records as a page: at most `limit`, and no more than one message may carry.

    `end` is where the next page begins if these are all shown.
    """
    count = min(limit, fitting(len(record.value or b"") for record in records))
    if count < len(records):
        end = records[count - 1].key
    return Listed([0], records[:count], end)


def bounded(loaded: Loaded, whole_max: int = limits.LOAD_BYTES_MAX) -> Loaded:
    """Return the reply cut to LOAD_BYTES_MAX bytes of values, the first in any case.

    Below that, `whole_max` says of how large values there are only digests.
    """
    sizes = _sizes(loaded)
    if sum(sizes) <= whole_max:
        return loaded
    if whole_max < limits.LOAD_BYTES_MAX and max(sizes) > whole_max:
        loaded = _with_digests(loaded, sizes, whole_max)
        sizes = _sizes(loaded)
    if sum(sizes) <= limits.LOAD_BYTES_MAX:
        return loaded
    records = loaded.records
    outcomes = list(loaded.outcomes or [Outcome.OK] * len(records))
    room = limits.LOAD_BYTES_MAX - sizes[0]
    for i in range(1, len(records)):
        room -= sizes[i]
        if room < 0 and outcomes[i] is Outcome.OK:
            outcomes[i] = Outcome.LATER
    kept = [r if o is not Outcome.LATER else None for r, o in zip(records, outcomes, strict=True)]
    return Loaded(outcomes, kept, loaded.floors)


def without(places: list[int], loaded: Loaded) -> Loaded:
    """Return the reply with some places left for another ask."""
    if not places:
        return loaded
    outcomes = list(loaded.outcomes or [Outcome.OK] * len(loaded.records))
    for place in places:
        outcomes[place] = Outcome.LATER
    return Loaded(outcomes, loaded.records, loaded.floors)


def _with_digests(loaded: Loaded, sizes: list[int], whole_max: int) -> Loaded:
    outcomes = list(loaded.outcomes or [Outcome.OK] * len(sizes))
    records = list(loaded.records)
    for i, size in enumerate(sizes):
        record = records[i]
        if size > whole_max and record is not None:
            records[i], outcomes[i] = digest_of(record), Outcome.DIGEST
    return Loaded(outcomes, records, loaded.floors)


def _sizes(loaded: Loaded) -> list[int]:
    return [0 if r is None or r.value is None else len(r.value) for r in loaded.records]


def cut(message: MergeRecords, count: int) -> tuple[MergeRecords, MergeRecords | None]:
    """Return the message for its first records, and that for the others, if there are any."""
    if count == len(message.records):
        return message, None

    def part(of: slice) -> MergeRecords:
        fences = None if message.fences is None else message.fences[of]
        groups, records = message.groups[of], message.records[of]
        return replace(message, groups=groups, records=records, fences=fences)

    return part(slice(count)), part(slice(count, None))


def joined(parts: list[tuple[int, Saved]]) -> Saved:
    """Return the replies about parts of a Save, each with how many records it had, as one."""
    (_, first), *others = parts
    if not others:
        return first
    outcomes = [o for count, part in parts for o in part.outcomes or [Outcome.OK] * count]
    before = None if first.before is None else [r for _, part in parts for r in part.before or ()]
    return Saved(None if outcomes.count(Outcome.OK) == len(outcomes) else outcomes, before)


def scattered(outcomes: list[Outcome], saved: Saved) -> Saved:
    """Put the results of the records that reached the disk, those that are OK, to their places."""
    taken = [i for i, outcome in enumerate(outcomes) if outcome is Outcome.OK]
    everything = list(outcomes)
    for i, outcome in zip(taken, saved.outcomes or (), strict=False):
        everything[i] = outcome
    if saved.before is None:
        return Saved(everything, None)
    before: list[Record | None] = [None] * len(outcomes)
    for i, record in zip(taken, saved.before, strict=True):
        before[i] = record
    return Saved(everything, before)
