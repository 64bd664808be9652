"""Claims about `dynakv.node.merging`: what large values cost whoever replaces them."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import reading
from dynakv.core.record import Record, written
from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages import Outcome, Save, Saved
from tests.node.cluster import START, Cluster

KEYS = [b"%d" % i for i in range(7)]


def stamped(key: bytes, value: bytes | None, ms: int) -> Record:
    return written(key, value, 0, reading(START.wall_ms + ms), 7)


def holding() -> tuple[Cluster, Save]:
    """Return a cluster whose node n1 holds large values, and what deletes them and one more."""
    cluster = Cluster()
    placement = cluster.nodes["n1"].context.by_name["default"]
    keyspace, epoch = placement.keyspace_id, placement.epoch
    for key in KEYS:
        old = stamped(key, bytes(limits.FOUND_BYTES_MAX // 3 + 1), 1)
        cluster.ask(Save(keyspace, epoch, [old]))
    refused = stamped(b"ahead", None, 10_000)
    deletions = [stamped(key, None, 2) for key in KEYS]
    cluster.sent.clear()
    return cluster, Save(keyspace, epoch, [refused, *deletions], previous=True)


def test_other_writes_have_their_turn_while_large_values_are_replaced() -> None:
    cluster, save = holding()
    cluster.hold_disk("n1")
    call = cluster.submit(save)
    other = cluster.submit(Save(save.keyspace, save.epoch, [stamped(b"other", b"v", 1)]))
    cluster.run()
    cluster.release_disk("n1")
    asked = [ask.message for _, ask in cluster.sent if isinstance(ask.message, MergeRecords)]
    assert [len(merge.records) for merge in asked] == [7, 1, 4, 1]
    assert [answered for answered, _ in cluster.answers if answered in {call, other}] == [
        other,
        call,
    ]
    (saved,) = cluster.parts(call)
    assert isinstance(saved, Saved)
    assert saved.outcomes == [Outcome.AHEAD] + [Outcome.OK] * 7
    assert saved.before is not None
    assert [record and record.key for record in saved.before] == [None, *KEYS]
    trees, groups = cluster.nodes["n1"].context.trees, range(64)
    known = [trees.root(save.keyspace, group) for group in groups]
    cluster.restart("n1")
    cluster.pass_ms(5_000)
    trees = cluster.nodes["n1"].context.trees
    assert [trees.root(save.keyspace, group) for group in groups] == known


def test_what_was_there_before_fits_a_message_though_nothing_was_replaced() -> None:
    cluster, save = holding()
    older = [stamped(key, None, 0) for key in KEYS]
    (saved,) = cluster.ask(replace(save, records=older))
    assert isinstance(saved, Saved)
    assert [record and record.value for record in saved.before or ()] == [b""] * len(KEYS)


def seen_when_settled(*saves: Save) -> int:
    """Return how many large values are left when all writes up to the first of these are done."""
    cluster, _ = holding()
    cluster.hold_disk("n1")
    looks: list[int] = []

    def look() -> None:
        rows = cluster.disks["n1"].rows.values()
        looks.append(sum(isinstance(row, Record) and bool(row.value) for row in rows))

    for save in saves:
        cluster.submit(save)
        if save is saves[0]:
            cluster.nodes["n1"].context.writes.settled(look)
    cluster.run()
    cluster.release_disk("n1")
    (left,) = looks
    return left


def test_who_waits_for_all_writes_waits_for_every_part_but_not_for_later_ones() -> None:
    _, save = holding()
    assert seen_when_settled(save) == 0
    first, second = replace(save, records=save.records[:5]), replace(save, records=save.records[4:])
    assert seen_when_settled(first, second) == 1
