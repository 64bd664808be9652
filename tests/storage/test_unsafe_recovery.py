"""A survivor's directory goes on with the layout of those who are left, and forgets nothing."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, encode_change
from dynakv.core.raft.messages import Entry, EntryType, MemberId
from dynakv.core.record import Record, Row, make_record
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
from dynakv.node.multiraft.startup import first_state, member_id
from dynakv.storage import unsafe_recovery
from dynakv.storage.directory import lock
from dynakv.storage.store import Store
from tests.storage.test_schema import set_format
from tests.storage.test_store import put

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 6)]
SETTINGS = [
    KeyspaceSettings("default", groups=16),
    KeyspaceSettings("log", Mode.RAFT, replicas=5, groups=1),
]
LAYOUT = first_layout(MEMBERS, SETTINGS)
DATA, LOG = (int(keyspace.keyspace_id) for keyspace in LAYOUT.keyspaces)
LOST = [NodeId("n3"), NodeId("n4"), NodeId("n5")]


def recovery_of(layout: Layout = LAYOUT, cluster_id: int = 7) -> UnsafeRecovery:
    made = plan_unsafe_recovery(layout, LOST, cluster_id, KeyspaceId(8))
    assert isinstance(made, UnsafeRecovery)
    return made


async def _nothing(_: Store) -> None:
    pass


def with_store(
    path: Path,
    scenario: Callable[[Store], Awaitable[None]] = _nothing,
    *,
    node_id: str = "n1",
    killed: bool = False,
) -> Store:
    """Run a scenario in a life of the node, which ends in good order unless it is killed."""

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


# --- what a directory says -------------------------------------------------------------------


def test_the_newest_layout_is_found_also_where_only_the_log_has_it(tmp_path: Path) -> None:
    newer = replace(LAYOUT, epoch=9)

    async def learn(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(newer)})])

    with_store(tmp_path / "d", learn, killed=True)
    before = {path.name: path.read_bytes() for path in (tmp_path / "d").glob("*.log")}
    stored = unsafe_recovery.read_state(tmp_path / "d")
    assert (stored.node_id, stored.layout) == ("n1", newer)
    assert before == {path.name: path.read_bytes() for path in (tmp_path / "d").glob("*.log")}


def test_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    used = lock(tmp_path / "d", create=False)
    try:
        with pytest.raises(StorageError, match="is in use by process"):
            unsafe_recovery.read_state(tmp_path / "d")
        with pytest.raises(StorageError, match="is in use by process"):
            unsafe_recovery.apply_plan(tmp_path / "d", recovery_of())
    finally:
        used.release()


# --- what changes ----------------------------------------------------------------------------


def test_a_killed_node_keeps_its_rows_and_its_incarnation_and_gets_the_layout(
    tmp_path: Path,
) -> None:
    async def write(store: Store) -> None:
        await store.commit([put(b"k", b"v", keyspace=DATA)])

    former = with_store(tmp_path / "d", write, killed=True)
    made = recovery_of()
    done = unsafe_recovery.apply_plan(tmp_path / "d", made)
    assert (done.node_id, done.already_applied) == ("n1", False)

    async def look(store: Store) -> None:
        (row,) = (await store.read(ReadRecords(DATA, [0], [b"k"]))).rows
        assert isinstance(row, Record)
        assert row.value == b"v"

    # By the command line of before: its list of members names the lost ones.
    remembered = with_store(tmp_path / "d", look).persisted
    assert decode(remembered.layout) == made.layout
    assert remembered.incarnation == former.persisted.incarnation


def test_a_directory_of_an_older_format_is_rejected(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    set_format(tmp_path / "d" / "dynakv.db", 4)
    with pytest.raises(StorageError, match="has format 4, which an earlier"):
        unsafe_recovery.apply_plan(tmp_path / "d", recovery_of())


def test_to_do_it_again_changes_nothing(tmp_path: Path) -> None:
    with_store(tmp_path / "d")
    unsafe_recovery.apply_plan(tmp_path / "d", recovery_of())
    later = replace(recovery_of().layout, epoch=5_000_000)

    async def learn(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(later)})])

    with_store(tmp_path / "d", learn)
    assert unsafe_recovery.apply_plan(tmp_path / "d", recovery_of()).already_applied
    assert unsafe_recovery.read_state(tmp_path / "d").layout == later


def test_what_is_remembered_of_the_lost_goes_and_of_the_others_stays(tmp_path: Path) -> None:
    async def learn(store: Store) -> None:
        names = {
            metadata.peer_key(metadata.PEER, "n2"): b"2",
            metadata.peer_key(metadata.PEER, "n3"): b"3",
            metadata.group_key(metadata.RECOVERING, DATA, 0): b"why",
            metadata.group_key(metadata.GC_STATE, DATA, 0): b"cut",
            f"{metadata.RAFT_PEER}/{LOG:016x}/n2": b"incarnation",
        }
        await store.commit([PutMetadata({**names})])

    with_store(tmp_path / "d", learn)
    assert unsafe_recovery.apply_plan(tmp_path / "d", recovery_of()).abandoned_recoveries == 1
    known = unsafe_recovery.read_state(tmp_path / "d").metadata
    assert {
        metadata.peer_key(metadata.PEER, "n2"),
        metadata.group_key(metadata.GC_STATE, DATA, 0),
    } <= set(known)
    kinds = [name.split("/")[0] for name in known]
    assert kinds.count(metadata.PEER) == 1
    assert not {metadata.RECOVERING, metadata.RAFT_PEER} & set(kinds)


def test_a_group_that_lost_nobody_recovers_from_what_it_had_forgotten_as_ever(
    tmp_path: Path,
) -> None:
    made = plan_unsafe_recovery(LAYOUT, [NodeId("n4"), NodeId("n5")], 7, KeyspaceId(8))
    assert isinstance(made, UnsafeRecovery)
    placement = LAYOUT.keyspaces[0].placement
    whole = next(g for g, nodes in enumerate(placement) if set(nodes) == {"n1", "n2", "n3"})
    hurt = next(g for g, nodes in enumerate(placement) if "n1" in nodes and "n5" in nodes)
    marks = {
        metadata.group_key(metadata.RECOVERING, DATA, group): b"why" for group in (whole, hurt)
    }

    async def learn(store: Store) -> None:
        await store.commit([PutMetadata({**marks})])

    with_store(tmp_path / "d", learn)
    assert unsafe_recovery.apply_plan(tmp_path / "d", made).abandoned_recoveries == 1
    known = unsafe_recovery.read_state(tmp_path / "d").metadata
    assert [name in known for name in marks] == [True, False]


def test_rows_of_a_group_that_was_recovering_when_it_moved_away_vouch_for_nothing() -> None:
    made = recovery_of()
    (data, log), placement = made.layout.keyspaces, LAYOUT.keyspaces[0].placement
    forgot, knows = [group for group, nodes in enumerate(placement) if "n1" in nodes][:2]
    others = [
        (NodeId("n2"),) if group in (forgot, knows) else now
        for group, now in enumerate(data.placement)
    ]
    data = replace(data, placement=tuple(others))
    made = replace(made, layout=replace(made.layout, keyspaces=(data, log)))
    marks = {metadata.group_key(metadata.RECOVERING, DATA, forgot): b"why"}
    changed = unsafe_recovery.metadata_changes(
        unsafe_recovery.DirectoryState(NodeId("n1"), 1, LAYOUT, marks), made
    )
    assert (
        changed[metadata.group_key(metadata.FORMER_GROUP, DATA, forgot)] == metadata.WAS_RECOVERING
    )
    assert changed[metadata.group_key(metadata.FORMER_GROUP, DATA, knows)] == b""


def test_a_recovery_that_fails_in_the_middle_has_changed_nothing(tmp_path: Path) -> None:
    async def write(store: Store) -> None:
        no_state = make_record(STATE_KEY, b"no state", 0, 1, 1)
        await store.commit([MergeRecords(state_keyspace(LOG), [0], [no_state])])

    with_store(tmp_path / "d", write)
    before = unsafe_recovery.read_state(tmp_path / "d")
    with pytest.raises(StorageError, match="recover failed"):
        unsafe_recovery.apply_plan(tmp_path / "d", recovery_of())
    assert unsafe_recovery.read_state(tmp_path / "d") == before
    with_store(tmp_path / "d")


# --- Raft groups -----------------------------------------------------------------------------


def raft_state(
    path: Path, state: GroupState | None, *entries: Entry
) -> tuple[GroupState, list[Entry], bool]:
    """Recover a directory with this state of a Raft group, its log and a row of data.

    Return the state and the log afterwards, and whether the row is there.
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
    unsafe_recovery.apply_plan(path, recovery_of())
    found: list[Row] = []

    async def look(store: Store) -> None:
        keys = [number_key(entry.index) for entry in entries]
        for place, wanted in ((state_keyspace(LOG), [STATE_KEY]), (LOG, [b"key"])):
            found.extend((await store.read(ReadRecords(place, [0], wanted))).rows)
        found.extend((await store.read(ReadRecords(log_keyspace(LOG), [0] * len(keys), keys))).rows)

    own = with_store(path, look).persisted.incarnation
    row, data, *log = found
    assert isinstance(row, Record)
    assert state_from_row(row).incarnation == own
    return (
        state_from_row(row),
        [entry_from_row(one) for one in log if isinstance(one, Record)],
        bool(data),
    )


def test_a_group_without_a_majority_is_founded_again_on_the_log_that_is_there(
    tmp_path: Path,
) -> None:
    state = first_state(5, LOG, "n1", [m.node_id for m in MEMBERS])
    stranger = MemberId(99)
    state = replace(
        state, term=7, vote=stranger, last=3, replacements=(ReplacementMember(stranger, "n3", 4),)
    )
    change = encode_change(
        ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, member_id(LOG, "n2")),))
    )
    entries = Entry(7, 2, EntryType.NORMAL, b"command"), Entry(7, 3, EntryType.CONF_CHANGE, change)
    after, log, data = raft_state(tmp_path / "d", state, *entries)
    assert after.member_id == member_id(LOG, "n1")
    assert sorted(after.membership.voters) == sorted(member_id(LOG, n) for n in ("n1", "n2"))
    assert (after.vote, after.replacements, after.applied, after.last) == (0, (), 1, 3)
    assert after.term > 7
    # A change of members that nobody has seen applied would bring the lost ones back.
    assert log == [entries[0], Entry(7, 3, EntryType.NORMAL, b"")]
    assert data
    # Nor one that this member has applied, and another one has not: that one gets it from here.
    _, log, _ = raft_state(tmp_path / "e", replace(state, commit=3, applied=3), *entries)
    assert log == [entries[0], Entry(7, 3, EntryType.NORMAL, b"")]


@pytest.mark.parametrize("state", [None, uninitialized_state(5, MemberId(3))])
def test_a_member_that_knows_nothing_begins_anew_and_leaves_it_to_the_others(
    tmp_path: Path, state: GroupState | None
) -> None:
    after, log, data = raft_state(tmp_path / "d", state, Entry(7, 2, EntryType.NORMAL, b"old"))
    assert after == first_state(after.incarnation, LOG, "n1", ["n1", "n2"])
    assert (log, data) == ([], False)


@pytest.mark.parametrize("told", [0, 1])  # a blank state may name either generation
@pytest.mark.parametrize("generation", [0, 1])
def test_the_last_copy_of_a_group_is_kept_by_a_member_that_waited_to_be_admitted(
    tmp_path: Path, generation: int, told: int
) -> None:
    lost = [NodeId(f"n{i}") for i in range(2, 6)]
    made = plan_unsafe_recovery(LAYOUT, lost, 7, KeyspaceId(8))
    assert isinstance(made, UnsafeRecovery)
    state = uninitialized_state(5, MemberId(3), told)
    data, sessions = data_keyspace(LOG, generation), session_keyspace(LOG, generation)
    stale = session_keyspace(LOG, generation + 1)

    async def write(store: Store) -> None:
        states = MergeRecords(state_keyspace(LOG), [0], [state_to_row(state)])
        places = (data, sessions, stale)
        await store.commit([states, *(put(b"key", b"v", keyspace=place) for place in places)])

    with_store(tmp_path / "d", write)
    unsafe_recovery.apply_plan(tmp_path / "d", made)

    async def look(store: Store) -> None:
        where = [state_keyspace(LOG), data, sessions, stale]
        keys = [STATE_KEY, b"key", b"key", b"key"]
        found = [(await store.read(ReadRecords(*one))).rows[0] for one in _reads(where, keys)]
        row, *kept = found
        assert isinstance(row, Record)
        assert state_from_row(row).generation % 2 == generation
        assert not state_from_row(row).uninitialized
        assert [one is not None for one in kept] == [True, True, False]

    with_store(tmp_path / "d", look)


def _reads(places: list[int], keys: list[bytes]) -> list[tuple[int, list[int], list[bytes]]]:
    return [(place, [0], [key]) for place, key in zip(places, keys, strict=True)]


def test_a_directory_says_of_which_groups_its_member_knows_nothing(tmp_path: Path) -> None:
    states = [uninitialized_state(5, MemberId(3)), first_state(5, LOG, "n1", ["n1"])]
    for killed in (False, True):
        path = tmp_path / f"{killed}"
        for state, forgot in zip(states, [((LOG, 0),), ()], strict=True):

            async def write(store: Store, state: GroupState = state) -> None:
                group = GroupWrite(LOG, 0, state)
                await store.commit([RaftWrite([group])])

            with_store(path, write, killed=killed)
            assert unsafe_recovery.read_state(path).lost_raft_state == forgot


# --- the file, and what is refused -----------------------------------------------------------


def test_the_other_survivors_read_the_very_same_layout(tmp_path: Path) -> None:
    made = recovery_of()
    path = unsafe_recovery.save_plan(made, tmp_path)
    assert unsafe_recovery.read_plan(path) == made
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(UsageError, match="was not copied whole"):
        unsafe_recovery.read_plan(path)
    with pytest.raises(UsageError, match="cannot be read"):
        unsafe_recovery.read_plan(tmp_path / "nowhere")


def refused(path: Path, made: UnsafeRecovery) -> str:
    before = unsafe_recovery.read_state(path)
    with pytest.raises(UsageError) as error:
        unsafe_recovery.apply_plan(path, made)
    assert unsafe_recovery.read_state(path) == before
    return str(error.value)


def test_a_lost_node_and_one_of_another_cluster_are_refused(tmp_path: Path) -> None:
    with_store(tmp_path / "n3", node_id="n3")
    assert "counts as lost" in refused(tmp_path / "n3", recovery_of())
    with_store(tmp_path / "n1")
    assert "was made for cluster" in refused(
        tmp_path / "n1", replace(recovery_of(), old_cluster_id=5)
    )


def test_a_survivor_that_knows_a_newer_layout_refuses_an_older_ones_and_says_so(
    tmp_path: Path,
) -> None:
    async def learn(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(replace(LAYOUT, epoch=2))})])

    with_store(tmp_path / "d", learn)
    assert "knows layout 2, newer than 1" in refused(tmp_path / "d", recovery_of())


def test_two_survivors_that_both_began_are_brought_together(tmp_path: Path) -> None:
    """Each has made a cluster of its own; one of them takes the layout of the other."""
    with_store(tmp_path / "d")
    unsafe_recovery.apply_plan(tmp_path / "d", recovery_of(cluster_id=7))
    assert not unsafe_recovery.apply_plan(tmp_path / "d", recovery_of(cluster_id=9)).already_applied
    stored = unsafe_recovery.read_state(tmp_path / "d")
    assert stored.layout.cluster_id == 9
    assert "has replaced it since" in refused(tmp_path / "d", recovery_of(cluster_id=7))
    former = msgpack.decode(stored.metadata[metadata.FORMER_CLUSTERS], type=dict[int, int])
    assert former == {LAYOUT.cluster_id: 1, 7: recovery_of().layout.epoch}
