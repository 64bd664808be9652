"""Tests of the checks on a layout that another process has sent."""

from typing import Any

import pytest
from msgspec.structs import replace

from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.keyspace_changes import DropKeyspace
from dynakv.core.topology.layout import Layout, Mode
from dynakv.core.topology.validation import find_layout_defect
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
        (with_destination(groups=(4,), replicas=((),), original_replicas=((),)), "do not exist"),
    ],
)
def test_a_broken_invariant_is_found(layout: Layout, defect: str) -> None:
    assert defect in (find_layout_defect(layout, LAYOUT) or "")
