"""Tests of applying an unsafe recovery to the data directory of a surviving node."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, encode_change
from dynakv.core.raft.messages import Entry, EntryType, MemberId
from dynakv.core.record import Record, Row
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    ReplacementMember,
    data_keyspace,
    entry_from_row,
    entry_to_row,
    log_keyspace,
    number_key,
    session_keyspace,
    state_from_row,
    state_keyspace,
    state_to_row,
    uninitialized_state,
)
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite
from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PutMetadata, ReadRecords
from dynakv.core.topology.layout import (
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    decode,
    encode,
    first_layout,
)
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery, plan_unsafe_recovery
from dynakv.errors import StorageError, UsageError
from dynakv.node.multiraft.startup import bootstrap_state, member_id
from dynakv.storage import unsafe_recovery
from dynakv.storage.sqlite.directory import lock
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_schema import set_format
from tests.storage.sqlite.test_store import put

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 6)]
SETTINGS = [
    KeyspaceSettings("default", groups=16),
    KeyspaceSettings("log", Mode.RAFT, replicas=5, groups=1),
]
LAYOUT = first_layout(MEMBERS, SETTINGS)
DATA, LOG = (int(keyspace.keyspace_id) for keyspace in LAYOUT.keyspaces)
LOST = [NodeId("n3"), NodeId("n4"), NodeId("n5")]


def make_plan(layout: Layout = LAYOUT, cluster_id: int = 7) -> UnsafeRecovery:
    plan = plan_unsafe_recovery(layout, LOST, cluster_id, KeyspaceId(8))
    assert isinstance(plan, UnsafeRecovery)
    return plan


async def _no_op(_: Store) -> None:
    pass


def with_store(
    path: Path,
    scenario: Callable[[Store], Awaitable[None]] = _no_op,
    *,
    node_id: str = "n1",
    killed: bool = False,
) -> Store:
    """Run a scenario on an open store, then shut it down cleanly or simulate a kill."""

    async def run() -> Store:
        store = await Store.open(path, node_id, encode(LAYOUT))
        try:
            await scenario(store)
            if killed:
                store.fail(OSError("killed"))
        finally:
            await store.close()
        return store

    return asyncio.run(run())


# --- Reading the state of a directory --------------------------------------------------------


def test_read_state_finds_a_layout_that_is_only_in_the_commit_log(tmp_path: Path) -> None:
    newer = replace(LAYOUT, epoch=9)

    async def store_metadata(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(newer)})])

    with_store(tmp_path / "d", store_metadata, killed=True)
    before = {path.name: path.read_bytes() for path in (tmp_path / "d").glob("*.log")}
    stored = unsafe_recovery.read_state(tmp_path / "d")
    assert (stored.node_id, stored.layout) == ("n1", newer)
    assert before == {path.name: path.read_bytes() for path in (tmp_path / "d").glob("*.log")}


def test_a_directory_in_use_is_rejected(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    used = lock(tmp_path / "d", create=False)
    try:
        with pytest.raises(StorageError, match="is in use by process"):
            unsafe_recovery.read_state(tmp_path / "d")
        with pytest.raises(StorageError, match="is in use by process"):
            unsafe_recovery.apply_plan(tmp_path / "d", make_plan())
    finally:
        used.release()


# --- Applying a recovery ---------------------------------------------------------------------


def test_a_killed_node_gets_the_new_layout_and_keeps_its_rows_and_incarnation(
    tmp_path: Path,
) -> None:
    async def write(store: Store) -> None:
        await store.commit([put(b"k", b"v", keyspace=DATA)])

    previous = with_store(tmp_path / "d", write, killed=True)
    plan = make_plan()
    result = unsafe_recovery.apply_plan(tmp_path / "d", plan)
    assert (result.node_id, result.already_applied) == ("n1", False)

    async def check(store: Store) -> None:
        (row,) = (await store.read(ReadRecords(DATA, [0], [b"k"]))).rows
        assert isinstance(row, Record)
        assert row.value == b"v"

    # The node restarts with its old configuration, whose member list includes the lost nodes.
    persisted = with_store(tmp_path / "d", check).persisted
    assert decode(persisted.layout) == plan.layout
    assert persisted.incarnation == previous.persisted.incarnation


def test_a_directory_of_an_older_format_is_rejected(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    set_format(tmp_path / "d" / "dynakv.db", 4)
    with pytest.raises(StorageError, match="has format 4, and this release"):
        unsafe_recovery.apply_plan(tmp_path / "d", make_plan())


def test_applying_a_recovery_twice_changes_nothing(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    unsafe_recovery.apply_plan(tmp_path / "d", make_plan())
    later = replace(make_plan().layout, epoch=5_000_000)

    async def store_metadata(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(later)})])

    with_store(tmp_path / "d", store_metadata)
    assert unsafe_recovery.apply_plan(tmp_path / "d", make_plan()).already_applied
    assert unsafe_recovery.read_state(tmp_path / "d").layout == later


def test_only_metadata_that_concerns_lost_nodes_is_deleted(tmp_path: Path) -> None:
    async def store_metadata(store: Store) -> None:
        names = {
            metadata.peer_key(metadata.PEER, "n2"): msgpack.encode((2, 1, 0)),
            metadata.peer_key(metadata.PEER, "n3"): msgpack.encode((3, 1, 0)),
            metadata.group_key(metadata.RECOVERING, DATA, 0): b"reason",
            metadata.group_key(metadata.GC_STATE, DATA, 0): msgpack.encode((3, 2, 1)),
            f"{metadata.RAFT_PEER}/{LOG:016x}/n2": bytes(8),
        }
        await store.commit([PutMetadata({**names})])

    with_store(tmp_path / "d", store_metadata)
    assert unsafe_recovery.apply_plan(tmp_path / "d", make_plan()).abandoned_recoveries == 1
    entries = unsafe_recovery.read_state(tmp_path / "d").metadata
    assert {
        metadata.peer_key(metadata.PEER, "n2"),
        metadata.group_key(metadata.GC_STATE, DATA, 0),
    } <= set(entries)
    kinds = [name.split("/")[0] for name in entries]
    assert kinds.count(metadata.PEER) == 1
    assert not {metadata.RECOVERING, metadata.RAFT_PEER} & set(kinds)


def test_a_recovering_group_that_lost_no_replica_keeps_recovering(
    tmp_path: Path,
) -> None:
    plan = plan_unsafe_recovery(LAYOUT, [NodeId("n4"), NodeId("n5")], 7, KeyspaceId(8))
    assert isinstance(plan, UnsafeRecovery)
    placement = LAYOUT.keyspaces[0].placement
    intact_group = next(g for g, nodes in enumerate(placement) if set(nodes) == {"n1", "n2", "n3"})
    affected_group = next(g for g, nodes in enumerate(placement) if "n1" in nodes and "n5" in nodes)
    marks = {
        metadata.group_key(metadata.RECOVERING, DATA, group): b"reason"
        for group in (intact_group, affected_group)
    }

    async def store_metadata(store: Store) -> None:
        await store.commit([PutMetadata({**marks})])

    with_store(tmp_path / "d", store_metadata)
    assert unsafe_recovery.apply_plan(tmp_path / "d", plan).abandoned_recoveries == 1
    entries = unsafe_recovery.read_state(tmp_path / "d").metadata
    assert [name in entries for name in marks] == [True, False]


def test_a_recovering_group_that_moves_away_is_marked_as_was_recovering() -> None:
    plan = make_plan()
    (data, log), placement = plan.layout.keyspaces, LAYOUT.keyspaces[0].placement
    without_state, healthy = [group for group, nodes in enumerate(placement) if "n1" in nodes][:2]
    others = [
        (NodeId("n2"),) if group in (without_state, healthy) else now
        for group, now in enumerate(data.placement)
    ]
    data = replace(data, placement=tuple(others))
    plan = replace(plan, layout=replace(plan.layout, keyspaces=(data, log)))
    marks = {metadata.group_key(metadata.RECOVERING, DATA, without_state): b"reason"}
    changed = unsafe_recovery.metadata_changes(
        unsafe_recovery.DirectoryState(NodeId("n1"), 1, LAYOUT, marks), plan
    )
    assert (
        changed[metadata.group_key(metadata.FORMER_GROUP, DATA, without_state)]
        == metadata.WAS_RECOVERING
    )
    assert changed[metadata.group_key(metadata.FORMER_GROUP, DATA, healthy)] == b""


def test_a_recovery_that_fails_halfway_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the disk failed")

    with_store(tmp_path / "d")
    before = unsafe_recovery.read_state(tmp_path / "d")
    monkeypatch.setattr(unsafe_recovery, "_rebootstrap_group", fail)
    with pytest.raises(StorageError, match="unsafe recovery failed"):
        unsafe_recovery.apply_plan(tmp_path / "d", make_plan())
    assert unsafe_recovery.read_state(tmp_path / "d") == before
    with_store(tmp_path / "d")


# --- Raft groups -----------------------------------------------------------------------------


def recover_raft_group(
    path: Path, state: GroupState | None, *entries: Entry
) -> tuple[GroupState, list[Entry], bool]:
    """Apply a recovery to a directory with this Raft state, these log entries and one data row.

    Returns the resulting state and log, and True if the data row still exists.
    """

    async def write(store: Store) -> None:
        rows = [entry_to_row(entry) for entry in entries]
        written = [
            MergeRecords(log_keyspace(LOG), [0] * len(rows), rows),
            put(b"key", b"data", keyspace=LOG),
        ]
        if state is not None:
            written.append(MergeRecords(state_keyspace(LOG), [0], [state_to_row(state)]))
        await store.commit(written)

    with_store(path, write)
    unsafe_recovery.apply_plan(path, make_plan())
    found: list[Row] = []

    async def check(store: Store) -> None:
        keys = [number_key(entry.index) for entry in entries]
        for keyspace, wanted in ((state_keyspace(LOG), [STATE_KEY]), (LOG, [b"key"])):
            found.extend((await store.read(ReadRecords(keyspace, [0], wanted))).rows)
        found.extend((await store.read(ReadRecords(log_keyspace(LOG), [0] * len(keys), keys))).rows)

    own = with_store(path, check).persisted.incarnation
    row, data, *log = found
    assert isinstance(row, Record)
    assert state_from_row(row).incarnation == own
    return (
        state_from_row(row),
        [entry_from_row(one) for one in log if isinstance(one, Record)],
        bool(data),
    )


def test_a_group_without_a_majority_is_rebootstrapped_from_the_local_log(
    tmp_path: Path,
) -> None:
    state = bootstrap_state(5, LOG, "n1", [m.node_id for m in MEMBERS])
    lost_member = MemberId(99)
    state = replace(
        state,
        term=7,
        vote=lost_member,
        last=3,
        replacements=(ReplacementMember(lost_member, "n3", 4),),
    )
    change = encode_change(
        ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, member_id(LOG, "n2")),))
    )
    entries = Entry(7, 2, EntryType.NORMAL, b"command"), Entry(7, 3, EntryType.CONF_CHANGE, change)
    after, log, data = recover_raft_group(tmp_path / "d", state, *entries)
    assert after.member_id == member_id(LOG, "n1")
    assert sorted(after.membership.voters) == sorted(member_id(LOG, n) for n in ("n1", "n2"))
    assert (after.vote, after.replacements, after.applied, after.last) == (0, (), 1, 3)
    assert after.term > 7
    # An unapplied configuration change would add the lost nodes again.
    assert log == [entries[0], Entry(7, 3, EntryType.NORMAL, b"")]
    assert data
    # An applied change is removed too, because another member may still receive it from this log.
    _, log, _ = recover_raft_group(tmp_path / "e", replace(state, commit=3, applied=3), *entries)
    assert log == [entries[0], Entry(7, 3, EntryType.NORMAL, b"")]


@pytest.mark.parametrize("state", [None, uninitialized_state(5, MemberId(3))])
def test_a_member_without_raft_state_restarts_empty_if_another_member_survives(
    tmp_path: Path, state: GroupState | None
) -> None:
    after, log, data = recover_raft_group(
        tmp_path / "d", state, Entry(7, 2, EntryType.NORMAL, b"old")
    )
    assert after == bootstrap_state(after.incarnation, LOG, "n1", ["n1", "n2"])
    assert (log, data) == ([], False)


# an uninitialized state may name either generation
@pytest.mark.parametrize("stored_generation", [0, 1])
@pytest.mark.parametrize("generation", [0, 1])
def test_a_sole_survivor_without_raft_state_keeps_the_last_copy_of_the_data(
    tmp_path: Path, generation: int, stored_generation: int
) -> None:
    lost = [NodeId(f"n{i}") for i in range(2, 6)]
    plan = plan_unsafe_recovery(LAYOUT, lost, 7, KeyspaceId(8))
    assert isinstance(plan, UnsafeRecovery)
    state = uninitialized_state(5, MemberId(3), stored_generation)
    data, sessions = data_keyspace(LOG, generation), session_keyspace(LOG, generation)
    stale = session_keyspace(LOG, generation + 1)

    async def write(store: Store) -> None:
        states = MergeRecords(state_keyspace(LOG), [0], [state_to_row(state)])
        keyspace_ids = (data, sessions, stale)
        await store.commit(
            [states, *(put(b"key", b"v", keyspace=keyspace) for keyspace in keyspace_ids)]
        )

    with_store(tmp_path / "d", write)
    unsafe_recovery.apply_plan(tmp_path / "d", plan)

    async def check(store: Store) -> None:
        keyspaces = [state_keyspace(LOG), data, sessions, stale]
        keys = [STATE_KEY, b"key", b"key", b"key"]
        found = [(await store.read(ReadRecords(*one))).rows[0] for one in _reads(keyspaces, keys)]
        row, *kept = found
        assert isinstance(row, Record)
        assert state_from_row(row).generation % 2 == generation
        assert not state_from_row(row).uninitialized
        assert [one is not None for one in kept] == [True, True, False]

    with_store(tmp_path / "d", check)


def _reads(keyspace_ids: list[int], keys: list[bytes]) -> list[tuple[int, list[int], list[bytes]]]:
    return [(keyspace, [0], [key]) for keyspace, key in zip(keyspace_ids, keys, strict=True)]


def test_read_state_lists_the_groups_without_raft_state(tmp_path: Path) -> None:
    states = [uninitialized_state(5, MemberId(3)), bootstrap_state(5, LOG, "n1", ["n1"])]
    for killed in (False, True):
        path = tmp_path / f"{killed}"
        for state, without_state in zip(states, [((LOG, 0),), ()], strict=True):

            async def write(store: Store, state: GroupState = state) -> None:
                group = GroupWrite(LOG, 0, state)
                await store.commit([RaftWrite([group])])

            with_store(path, write, killed=killed)
            assert unsafe_recovery.read_state(path).lost_raft_state == without_state


# --- The recovery file, and rejected recoveries ----------------------------------------------


def test_the_recovery_file_round_trips_and_a_truncated_file_is_rejected(tmp_path: Path) -> None:
    plan = make_plan()
    path = unsafe_recovery.save_plan(plan, tmp_path)
    assert unsafe_recovery.read_plan(path) == plan
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(UsageError, match="was copied incompletely"):
        unsafe_recovery.read_plan(path)
    with pytest.raises(UsageError, match="cannot be read"):
        unsafe_recovery.read_plan(tmp_path / "nowhere")


def rejection_of(path: Path, plan: UnsafeRecovery) -> str:
    before = unsafe_recovery.read_state(path)
    with pytest.raises(UsageError) as error:
        unsafe_recovery.apply_plan(path, plan)
    assert unsafe_recovery.read_state(path) == before
    return str(error.value)


def test_a_lost_node_and_a_node_of_another_cluster_are_rejected(tmp_path: Path) -> None:
    with_store(tmp_path / "n3", node_id="n3")
    assert "declares lost" in rejection_of(tmp_path / "n3", make_plan())
    with_store(tmp_path / "n1")
    assert "was planned for cluster" in rejection_of(
        tmp_path / "n1", replace(make_plan(), old_cluster_id=5)
    )


def test_a_survivor_with_a_newer_layout_rejects_the_recovery(
    tmp_path: Path,
) -> None:
    async def store_metadata(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(replace(LAYOUT, epoch=2))})])

    with_store(tmp_path / "d", store_metadata)
    assert "epoch 2, but this recovery was planned from the older epoch 1" in rejection_of(
        tmp_path / "d", make_plan()
    )


def test_a_survivor_can_replace_its_own_recovery_with_that_of_another(tmp_path: Path) -> None:
    """If two survivors each planned a recovery, one of them can still apply the other's."""
    with_store(tmp_path / "d")
    unsafe_recovery.apply_plan(tmp_path / "d", make_plan(cluster_id=7))
    assert not unsafe_recovery.apply_plan(tmp_path / "d", make_plan(cluster_id=9)).already_applied
    stored = unsafe_recovery.read_state(tmp_path / "d")
    assert stored.layout.cluster_id == 9
    assert "a later recovery has replaced it" in rejection_of(
        tmp_path / "d", make_plan(cluster_id=7)
    )
    previous = msgpack.decode(stored.metadata[metadata.FORMER_CLUSTERS], type=dict[int, int])
    assert previous == {LAYOUT.cluster_id: 1, 7: make_plan().layout.epoch}
