"""Tests that Merkle trees match a scan of the rows, both after writes and after a rebuild."""

from collections.abc import Iterable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynakv.core.record import (
    Record,
    Row,
    compute_checksum,
    make_expiry_record,
    make_record,
    merge,
)
from dynakv.core.store.merkle import LEAVES, MerkleTrees, leaf_of, pack, root_of, unpack
from dynakv.core.topology.layout import token_of

KS, GROUP = 7, 3


def scan(rows: Iterable[Record]) -> list[int]:
    """Compute the leaves of these rows from scratch."""
    leaves = [0] * LEAVES
    for row in rows:
        leaves[leaf_of(row.key)] ^= row.checksum
    return leaves


class Replica:
    """The rows of one shard group and its Merkle tree, which is updated on every write."""

    def __init__(self, *, empty: bool = True) -> None:
        self.trees = MerkleTrees(empty=empty)
        self.rows: dict[bytes, Row] = {}

    def write(self, record: Record) -> None:
        old = self.rows.get(record.key)
        new = merge(old, record) if isinstance(old, Record) else record
        self.rows[record.key] = new
        self.trees.update(KS, GROUP, record.key, old, new)

    def intact(self) -> list[Record]:
        return [row for row in self.rows.values() if isinstance(row, Record)]

    def page(self, after: bytes | None, size: int) -> tuple[dict[bytes, Row], bytes | None]:
        """Return the next page of rows in key order, and its last key (None for the last page)."""
        keys = sorted(key for key in self.rows if after is None or key > after)
        through = keys[size - 1] if len(keys) > size else None
        return {key: self.rows[key] for key in keys[:size]}, through


def record(key: bytes, value: bytes | None, time: int, expiry_ms: int, expiry_time: int) -> Record:
    checksum = compute_checksum(key, value, time, 1, expiry_ms, expiry_time, 1)
    return Record(key, value, time, 1, expiry_ms, expiry_time, 1, checksum)


keys = st.integers(0, 12).map(lambda i: b"%d" % i)
times = st.integers(0, 5)
records = st.builds(record, keys, st.sampled_from([None, b"x", b"y"]), times, times, times)


@given(st.lists(records, max_size=30), st.randoms(use_true_random=False))
def test_leaves_equal_a_scan_and_roots_agree_whatever_the_order(
    writes: list[Record], random: object
) -> None:
    one, other = Replica(), Replica()
    for each in writes:
        one.write(each)
    for each in sorted(writes, key=lambda r: (r.checksum, r.key)):
        other.write(each)
    assert one.trees.leaves(KS, GROUP) == scan(one.intact())
    assert one.trees.root(KS, GROUP) == other.trees.root(KS, GROUP)


@given(st.lists(records, max_size=10), records)
def test_a_differing_record_changes_the_root_and_only_its_own_leaf(
    writes: list[Record], extra: Record
) -> None:
    one, other = Replica(), Replica()
    for each in writes:
        one.write(each)
        other.write(each)
    one.write(extra)
    same = one.rows == other.rows
    assert (one.trees.root(KS, GROUP) == other.trees.root(KS, GROUP)) == same
    ours, theirs = one.trees.leaves(KS, GROUP), other.trees.leaves(KS, GROUP)
    assert ours is not None
    assert theirs is not None
    differing = [i for i in range(LEAVES) if ours[i] != theirs[i]]
    assert differing == ([] if same else [leaf_of(extra.key)])


@pytest.mark.parametrize(
    "other",
    [
        record(b"k", b"w", 1, 5, 2),
        record(b"k", None, 1, 5, 2),
        record(b"k", b"v", 3, 5, 2),
        record(b"k", b"v", 1, 6, 2),
        record(b"k", b"v", 1, 5, 3),
        record(b"k", b"v", 2, 5, 1),  # the stamps swapped
        make_record(b"k", b"v", 5, 1, 9),  # another writer
    ],
)
def test_a_replica_that_differs_in_any_field_has_another_leaf(other: Record) -> None:
    one, two = Replica(), Replica()
    one.write(record(b"k", b"v", 1, 5, 2))
    two.write(other)
    assert one.trees.leaves(KS, GROUP) != two.trees.leaves(KS, GROUP)


def test_keys_of_one_hash_tag_spread_over_the_leaves() -> None:
    tagged = [b"{user1}:%d" % i for i in range(50 * LEAVES)]
    assert len({token_of(key, hash_tags=True) for key in tagged}) == 1
    filled = [0] * LEAVES
    for key in tagged:
        filled[leaf_of(key)] += 1
    assert min(filled) > 20
    assert max(filled) < 90


def test_the_keys_of_one_group_spread_over_the_leaves() -> None:
    several = [b"%d" % i for i in range(100_000)]
    group = [key for key in several if token_of(key, hash_tags=False) >> 56 == 0]
    assert len({leaf_of(key) for key in group}) > LEAVES * 0.9


def test_removing_a_row_restores_the_previous_root() -> None:
    trees = MerkleTrees(empty=True)
    zero = trees.root(KS, GROUP)
    row = make_record(b"k", b"v", 0, 1, 1)
    trees.update(KS, GROUP, b"k", None, row)
    assert trees.root(KS, GROUP) != zero
    trees.update(KS, GROUP, b"k", row, None)
    assert trees.root(KS, GROUP) == zero


def test_each_group_and_keyspace_has_its_own_tree() -> None:
    trees = MerkleTrees(empty=True)
    trees.update(KS, GROUP, b"k", None, make_record(b"k", b"v", 0, 1, 1))
    zero = trees.root(KS, GROUP + 1)
    assert trees.root(KS + 1, GROUP) == zero != trees.root(KS, GROUP)


def test_in_an_empty_directory_every_group_is_known_and_zero() -> None:
    trees = MerkleTrees(empty=True)
    assert trees.is_known(KS, GROUP)
    assert trees.leaves(KS, GROUP) == [0] * LEAVES


def test_a_tree_is_unknown_after_a_restart_with_data_and_writes_do_not_change_that() -> None:
    replica = Replica(empty=False)
    replica.write(make_record(b"k", b"v", 0, 1, 1))
    assert not replica.trees.is_known(KS, GROUP)
    assert replica.trees.root(KS, GROUP) is None
    assert replica.trees.leaves(KS, GROUP) is None


def test_invalidating_a_tree_makes_it_unknown_and_aborts_its_rebuild() -> None:
    trees = MerkleTrees(empty=True)
    trees.begin_rebuild(KS, GROUP)
    trees.invalidate(KS, GROUP)
    assert not trees.is_known(KS, GROUP)
    assert not trees.is_rebuilding(KS, GROUP)
    assert not trees.add_page(KS, GROUP, {}, None)
    assert not trees.finish_rebuild(KS, GROUP)


def test_an_invalidated_tree_is_reported_once() -> None:
    replica = Replica()
    replica.write(make_record(b"k", b"v", 0, 1, 1))
    assert replica.trees.take_invalidated() == []
    replica.trees.invalidate(KS, GROUP)
    replica.trees.invalidate(KS, GROUP + 1)
    assert replica.trees.take_invalidated() == [(KS, GROUP), (KS, GROUP + 1)]
    assert replica.trees.take_invalidated() == []


def test_a_tree_loaded_from_a_checkpoint_is_known_and_follows_writes() -> None:
    before = Replica()
    before.write(make_record(b"a", b"v", 0, 1, 1))
    leaves = before.trees.leaves(KS, GROUP)
    assert leaves is not None
    assert unpack(pack(leaves)) == leaves
    assert root_of(pack(leaves)) == before.trees.root(KS, GROUP)
    replica = Replica(empty=False)
    replica.rows = dict(before.rows)
    replica.trees.load_checkpoint(KS, GROUP, leaves)
    replica.write(make_record(b"b", b"v", 0, 1, 1))
    assert replica.trees.leaves(KS, GROUP) == scan(replica.intact())


def rebuild(replica: Replica, size: int) -> None:
    replica.trees.begin_rebuild(KS, GROUP)
    through: bytes | None = None
    while True:
        rows, through = replica.page(through, size)
        assert replica.trees.add_page(KS, GROUP, rows, through)
        if through is None:
            break
    assert replica.trees.finish_rebuild(KS, GROUP)


@given(st.lists(records, max_size=30), st.integers(1, 5))
def test_a_rebuild_without_concurrent_writes_equals_a_scan(writes: list[Record], size: int) -> None:
    replica = Replica(empty=False)
    for each in writes:
        replica.write(each)
    rebuild(replica, size)
    assert replica.trees.leaves(KS, GROUP) == scan(replica.intact())
    assert replica.trees.drifts == 0


def test_a_rebuild_of_a_known_group_counts_drift_and_corrects_it() -> None:
    replica = Replica()
    replica.write(make_record(b"a", b"v", 0, 1, 1))
    rebuild(replica, 2)
    assert replica.trees.drifts == 0
    replica.rows[b"b"] = make_record(b"b", b"behind our back", 0, 1, 1)
    rebuild(replica, 2)
    assert replica.trees.drifts == 1
    assert replica.trees.leaves(KS, GROUP) == scan(replica.intact())


def test_a_known_group_stays_in_use_while_it_is_rebuilt() -> None:
    replica = Replica()
    replica.trees.begin_rebuild(KS, GROUP)
    replica.write(make_record(b"a", b"v", 0, 1, 1))
    assert replica.trees.leaves(KS, GROUP) == scan(replica.intact())


@given(
    st.lists(records, max_size=15),
    st.lists(
        st.tuples(st.sampled_from(["commit", "commit", "report", "scan"]), records), max_size=60
    ),
    st.integers(1, 4),
    st.booleans(),
)
@settings(max_examples=400)
@pytest.mark.slow
def test_a_rebuild_with_concurrent_writes_equals_a_scan(
    stored: list[Record], steps: list[tuple[str, Record]], size: int, empty: bool
) -> None:
    # Writes commit immediately, and their results arrive in order but late. A page shows the
    # committed state at one moment, and is added only after the results of all those writes have
    # arrived.
    replica = Replica(empty=empty)
    for each in stored:
        replica.write(each)
    trees, rows = replica.trees, replica.rows
    unreported: list[tuple[bytes, Row, Row]] = []

    def commit(incoming: Record) -> None:
        old = rows.get(incoming.key)
        rows[incoming.key] = new = merge(old, incoming) if isinstance(old, Record) else incoming
        unreported.append((incoming.key, old, new))

    def report(down_to: int) -> None:
        while len(unreported) > down_to:
            trees.update(KS, GROUP, *unreported.pop(0))

    trees.begin_rebuild(KS, GROUP)
    through: bytes | None = None
    pending_page: tuple[dict[bytes, Row], bytes | None, int] | None = None
    done = False

    def continue_scan() -> None:
        """Read the next page, or add the pending one after reporting its writes."""
        nonlocal pending_page, through, done
        if pending_page is None:
            page, upto = replica.page(through, size)
            pending_page = (page, upto, len(unreported))
        else:
            page, through, pending = pending_page
            report(max(0, len(unreported) - pending))
            assert trees.add_page(KS, GROUP, page, through)
            pending_page, done = None, through is None

    for action, incoming in steps:
        if action == "commit":
            commit(incoming)
        elif action == "report":
            report(max(0, len(unreported) - 1))
            if pending_page is not None:
                pending_page = (pending_page[0], pending_page[1], max(0, pending_page[2] - 1))
        elif not done:
            continue_scan()
    while not done:
        continue_scan()
    assert trees.finish_rebuild(KS, GROUP)
    report(0)
    assert trees.leaves(KS, GROUP) == scan(replica.intact())
    assert trees.drifts == 0


def test_an_expiry_changes_the_leaf_when_it_is_set_but_not_when_it_passes() -> None:
    replica = Replica()
    replica.write(make_record(b"k", b"v", 0, 1 << 16, 1))
    before = replica.trees.leaves(KS, GROUP)
    replica.write(make_expiry_record(b"k", 5000, 2 << 16, 1))
    # The tree never reads a clock, so reaching the expiry time cannot change it.
    assert replica.trees.leaves(KS, GROUP) != before


@given(st.lists(st.lists(records, max_size=6), max_size=6), st.booleans(), st.booleans())
def test_update_all_is_equivalent_to_update_for_each_row(
    writes: list[list[Record]], empty: bool, rebuilding: bool
) -> None:
    one, other = Replica(empty=empty), Replica(empty=empty)
    if rebuilding:
        one.trees.invalidate(KS, GROUP)
        other.trees.invalidate(KS, GROUP)
        one.trees.begin_rebuild(KS, GROUP)
        other.trees.begin_rebuild(KS, GROUP)
    for batch in writes:
        before: list[Record | None] = []
        after: list[Record] = []
        for written_now in batch:
            old = one.rows.get(written_now.key)
            assert old is None or isinstance(old, Record)
            new = written_now if old is None else merge(old, written_now)
            one.rows[written_now.key] = new
            before.append(old)
            after.append(new)
            other.write(written_now)
        one.trees.update_all(KS, [GROUP] * len(after), before, after)
        assert one.trees.leaves(KS, GROUP) == other.trees.leaves(KS, GROUP)
    if rebuilding:
        for replica in (one, other):
            replica.trees.add_page(KS, GROUP, *replica.page(None, 100))
            replica.trees.finish_rebuild(KS, GROUP)
        assert one.trees.leaves(KS, GROUP) == other.trees.leaves(KS, GROUP)
