"""The metadata changes after a salvage or a restore, for every kind of stored row."""

import pytest
from msgspec import msgpack

from dynakv.core.gc_watermark import GCState
from dynakv.core.statemachine.schema import log_keyspace, system_keyspaces
from dynakv.core.store import metadata
from dynakv.core.store.metadata import (
    FORMER_GROUP,
    GC_STATE,
    MERKLE_CHECKPOINT,
    RECOVERING,
    WAS_RECOVERING,
    group_key,
)
from dynakv.core.store.salvage import plan_restore, plan_salvage, stored_groups
from dynakv.core.topology.layout import KeyspaceSettings, Member, Mode, NodeId, first_layout
from dynakv.node.hints.store import hint_keyspace_id

LAYOUT = first_layout(
    [Member(NodeId(f"n{i}"), f"host:{i}") for i in range(1, 6)],
    [KeyspaceSettings("default", groups=8), KeyspaceSettings("raft", Mode.RAFT, groups=8)],
)
LEADERLESS, RAFT = (int(keyspace.keyspace_id) for keyspace in LAYOUT.keyspaces)
META = int(LAYOUT.meta.keyspace_id)
OWN = [group for group, nodes in enumerate(LAYOUT.keyspaces[0].placement) if "n1" in nodes]
OTHER = next(group for group in range(8) if group not in OWN)
GC = msgpack.encode(GCState(30, 20, 10))
GC_RESET = msgpack.encode(GCState(30, 0, 0))
ENTRIES = {
    **{group_key(GC_STATE, LEADERLESS, group): GC for group in OWN},
    **{group_key(MERKLE_CHECKPOINT, LEADERLESS, group): b"tree" for group in OWN},
    metadata.peer_key(metadata.PEER, "n2"): b"run",
}


def test_a_damaged_leaderless_group_is_marked_and_keeps_only_its_gc_fence() -> None:
    assert plan_salvage([(LEADERLESS, OWN[0])], LAYOUT, "n1", ENTRIES, "why") == {
        group_key(RECOVERING, LEADERLESS, OWN[0]): b"why",
        group_key(MERKLE_CHECKPOINT, LEADERLESS, OWN[0]): None,
        group_key(GC_STATE, LEADERLESS, OWN[0]): GC_RESET,
    }


@pytest.mark.parametrize(("keyspace", "group"), [(RAFT, OWN[0]), (META, 0)])
def test_damage_to_any_row_of_a_raft_group_marks_that_group(keyspace: int, group: int) -> None:
    for stored in (keyspace, *system_keyspaces(keyspace)):
        changes = plan_salvage([(stored, group)], LAYOUT, "n1", ENTRIES, "why")
        assert changes == {group_key(RECOVERING, keyspace, group): b"why"}


def test_hints_and_rows_that_the_node_does_not_need_mark_nothing() -> None:
    hints = hint_keyspace_id(NodeId("n2"), LEADERLESS)
    damaged = [(hints, OWN[0]), (12345, 0), (LEADERLESS, OTHER), (RAFT, OTHER), (LEADERLESS, 99)]
    assert plan_salvage(damaged, LAYOUT, "n1", ENTRIES, "why") == {}


def test_damaged_groups_that_the_node_is_leaving_are_not_trusted() -> None:
    entries = {group_key(FORMER_GROUP, keyspace, OTHER): b"" for keyspace in (LEADERLESS, RAFT)}
    damaged = [(LEADERLESS, OTHER), (log_keyspace(RAFT), OTHER)]
    assert plan_salvage(damaged, LAYOUT, "n1", entries, "why") == {
        group_key(FORMER_GROUP, LEADERLESS, OTHER): WAS_RECOVERING,
        group_key(RECOVERING, RAFT, OTHER): b"why",
    }


def test_a_restore_marks_every_group_and_keeps_the_gc_watermarks() -> None:
    present = [(LEADERLESS, OWN[0]), (LEADERLESS, OTHER), (12345, 0)]
    assert plan_restore(present, LAYOUT, "n1", ENTRIES, "why") == {
        **metadata.entries_for_restore(LAYOUT, "n1", "why"),
        **{key: None for key in ENTRIES if not key.startswith(GC_STATE)},
        group_key(FORMER_GROUP, LEADERLESS, OTHER): WAS_RECOVERING,
    }


def test_a_full_salvage_is_a_restore_that_also_distrusts_watermarks_and_raft_groups() -> None:
    present = [(log_keyspace(RAFT), OTHER)]
    assert plan_restore(present, LAYOUT, "n1", ENTRIES, "why", damaged=stored_groups(LAYOUT)) == {
        **plan_restore(present, LAYOUT, "n1", ENTRIES, "why"),
        **{group_key(GC_STATE, LEADERLESS, group): GC_RESET for group in OWN},
        group_key(RECOVERING, META, 0): b"why",
        group_key(RECOVERING, RAFT, OTHER): b"why",
    }
