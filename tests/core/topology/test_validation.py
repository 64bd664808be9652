"""Tests of the checks on a layout that another process has sent."""

from random import Random
from typing import Any

import pytest
from msgspec import DecodeError
from msgspec.structs import replace

from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.keyspace_changes import (
    CreateKeyspace,
    DropKeyspace,
    apply_keyspace_change,
)
from dynakv.core.topology.layout import KeyspaceId, KeyspaceSettings, Layout, Mode, encode
from dynakv.core.topology.validation import decode_verified, find_layout_defect
from tests.core.topology.test_changes import LAYOUT, NEW, after

MOVING = after(LAYOUT, ChangeRing((NEW,), apply=True))
FIRST, SECOND = LAYOUT.keyspaces


def with_keyspace(**fields: Any) -> Layout:
    return replace(LAYOUT, keyspaces=(replace(FIRST, **fields), SECOND))


def with_member(**fields: Any) -> Layout:
    return replace(LAYOUT, members=(replace(LAYOUT.members[0], **fields), *LAYOUT.members[1:]))


def with_destination(**fields: Any) -> Layout:
    assert MOVING.change is not None
    destinations = (replace(MOVING.change.destinations[0], **fields),)
    return replace(MOVING, change=replace(MOVING.change, destinations=destinations))


def test_the_layouts_of_real_changes_have_no_defect() -> None:
    for layout in (LAYOUT, MOVING, after(MOVING, DropKeyspace("other"))):
        assert find_layout_defect(layout, LAYOUT) is None


@pytest.mark.parametrize(
    ("layout", "defect"),
    [
        (replace(LAYOUT, epoch=(1 << 64) - 1), "out of range"),
        (replace(LAYOUT, members=LAYOUT.members * 2), "repeated"),
        (with_member(address="a"), "member 'a'"),
        (with_member(weight=-1), "member 'a'"),
        (replace(LAYOUT, keyspaces=(FIRST, FIRST)), "repeated"),
        (replace(LAYOUT, meta=replace(LAYOUT.meta, settings=FIRST.settings)), "meta group"),
        (with_keyspace(write_quorum=1), "invalid settings"),
        (with_keyspace(placement=FIRST.placement[1:]), "invalid settings"),
        (with_keyspace(placement=(("x",),) * 4), "invalid settings"),
        (with_keyspace(settings=replace(FIRST.settings, mode=Mode.RAFT)), "changed its mode"),
        (replace(LAYOUT, keyspaces=(FIRST,)), "does not record a drop"),
        (with_keyspace(keyspace_id=FIRST.keyspace_id ^ 1), "does not record a drop"),
        (replace(LAYOUT, dropped=((SECOND.number, SECOND.number),)), "records a drop"),
        (with_keyspace(number=9), "hash tags or number"),
        (with_destination(groups=(4,), replicas=((),), original_replicas=((),)), "do not exist"),
    ],
)
def test_a_broken_invariant_is_found(layout: Layout, defect: str) -> None:
    assert defect in (find_layout_defect(layout, LAYOUT) or "")


def test_every_flipped_bit_of_an_encoded_layout_is_detected() -> None:
    raw = encode(LAYOUT)
    assert decode_verified(raw) == LAYOUT
    for bit in range(8 * len(raw)):
        flipped = (int.from_bytes(raw, "big") ^ 1 << bit).to_bytes(len(raw), "big")
        with pytest.raises(DecodeError, match="digest"):
            decode_verified(flipped)


def test_the_record_of_drops_stays_small_and_is_valid_for_every_earlier_layout() -> None:
    random, history = Random(1), [LAYOUT]
    for step in range(1, 300):
        layout, name = history[-1], f"k{random.randrange(6)}"
        create = CreateKeyspace(KeyspaceSettings(name, groups=1))
        change = DropKeyspace(name) if layout.keyspace(name) else create
        history.append(apply_keyspace_change(layout, change, KeyspaceId(step)))
        assert len(history[-1].dropped) <= len(history[-1].keyspaces) + 1
    assert [find_layout_defect(history[-1], earlier) for earlier in history] == [None] * 300
