"""Loading of Raft groups from disk: first their state rows, then each log, page by page.

A state row holds a member's term, vote, indexes and Raft configuration. A group does not
participate until it is loaded, and messages for it are dropped until then.

A group without a state row is bootstrapped. It starts after an implicit first log entry that all
members share, with the replicas that the cluster metadata lists. This is allowed only while no
group of the keyspace has ever moved (`core/topology/transition.py`). After that, a node without a
state row must join the existing members (`node/multiraft/membership/rejoin.py`).

A member is not started if its group is marked as recovering (`RECOVERING` in
`core/store/metadata.py`), if its log is incomplete, or if the data directory was restored from a
backup, because it may have lost votes, log entries or rows that it acknowledged. For the same
reason, a group is not bootstrapped if it is marked, or on a restored directory that may be older
than the group (`Topology.restored`).
"""

from collections.abc import Callable, Iterable
from functools import partial

from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.messages import ConfState, Entry, MemberId
from dynakv.core.record import Record, Row
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    entry_from_row,
    log_keyspace,
    number_key,
    state_keyspace,
    uninitialized_state,
    verified_state,
)
from dynakv.core.store.operations import (
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

FIRST_INDEX = 1  # The index of the implicit entry that every log starts after.
FIRST_TERM = 1  # The term of that entry.
JOINING_REASON = "this replica is joining the group and is not a voter yet"


def member_id(keyspace: int, node_id: str) -> MemberId:
    """Return a node's Raft member ID in the groups of a keyspace where it is an initial member."""
    digest = xxh3_64_intdigest(b"raft member\0%016x\0%b" % (keyspace, node_id.encode()))
    # Avoid 0, which means no member, and the two highest IDs, which address the local storage
    # threads.
    return MemberId(1 + digest % ((1 << 64) - 3))


def initial_membership(keyspace: int, nodes: Iterable[str]) -> ConfState:
    """Return the configuration of a group that these nodes bootstrap."""
    return ConfState(tuple(sorted(member_id(keyspace, node) for node in nodes)))


def bootstrap_state(
    incarnation: int, keyspace: int, node_id: str, nodes: Iterable[str]
) -> GroupState:
    """Return the state of the member on `node_id` in a group that `nodes` bootstrap."""
    return GroupState(
        incarnation=incarnation,
        member_id=member_id(keyspace, node_id),
        term=FIRST_TERM,
        vote=MemberId(0),
        commit=FIRST_INDEX,
        applied=FIRST_INDEX,
        time=0,
        offset=FIRST_INDEX,
        offset_term=FIRST_TERM,
        last=FIRST_INDEX,
        membership=initial_membership(keyspace, nodes),
        generation=0,
    )


class GroupLoader:
    """Creates `RaftGroup` objects from the state and the logs on disk."""

    def __init__(
        self,
        ctx: Context,
        on_loaded: Callable[[RaftGroup], None],
        on_stopped: Callable[[GroupId, str, int], None],
    ) -> None:
        """Create the loader.

        Args:
            ctx: The node's context.
            on_loaded: Called with each group that has been loaded completely.
            on_stopped: Called for each member that cannot be started, with the reason and the
                generation of its rows (0 if its state row is missing).
        """
        self._ctx = ctx
        self._on_stopped = on_stopped
        self._on_loaded = on_loaded
        self._requested: dict[GroupId, None] = {}
        # The groups that are still being read from disk.
        self.in_progress: dict[GroupId, None] = {}

    def load(self, placement: Placement, groups: list[int]) -> None:
        """Start to load Raft groups of a keyspace from disk, skipping those requested before."""
        keyspace = placement.keyspace_id
        groups = [group for group in groups if (keyspace, group) not in self._requested]
        if not groups:
            return
        group_ids: dict[GroupId, None] = {(keyspace, group): None for group in groups}
        self._requested |= group_ids
        self.in_progress |= group_ids
        self._read_states(placement, groups)

    def _read_states(self, placement: Placement, groups: list[int]) -> None:
        keyspace = placement.keyspace_id
        read = ReadRecords(state_keyspace(keyspace), groups, [STATE_KEY] * len(groups))
        self._ctx.runtime.send_request(
            STORE, read, 0, partial(self._on_states_read, placement, groups)
        )

    def allow_reload(self, group_id: GroupId) -> None:
        """Allow a group that this node has left to be loaded again if it moves back."""
        self._requested.pop(group_id, None)

    def cancel_all(self) -> list[GroupId]:
        """Cancel all loads that are in progress, and return the IDs of their groups."""
        cancelled, self.in_progress = list(self.in_progress), {}
        return cancelled

    def _on_states_read(self, placement: Placement, groups: list[int], response: object) -> None:
        assert isinstance(response, ReadRecordsResult)
        if len(response.rows) < len(groups):
            self._read_states(placement, groups[len(response.rows) :])
        for group, row in zip(groups, response.rows, strict=False):
            group_id = (placement.keyspace_id, group)
            if group_id in self.in_progress:
                self._handle_state_row(placement, group_id, row)

    def _handle_state_row(self, placement: Placement, group_id: GroupId, row: Row) -> None:
        """Load, bootstrap or stop a group, based on its stored Raft state (None if absent)."""
        mark = self._ctx.store.raft_recovering.get(group_id)
        state = verified_state(row)
        if mark is None and row is not None and state is None:
            mark = "this replica's Raft state is corrupt"
            self._ctx.store.mark_raft_group(group_id, mark)
        if mark is not None:
            self._report_stopped(group_id, mark, 0 if state is None else state.generation)
        elif state is None and placement.keyspace.initial_members:
            self._report_stopped(group_id, JOINING_REASON)
        elif state is None and self._ctx.topology.restored:
            self._report_stopped(
                group_id, "this node lost data and may have been in the Raft group before"
            )
        elif state is None:
            self._create_group(
                placement, group_id, self._bootstrap_state(placement, group_id[1]), []
            )
        elif state.incarnation != self._ctx.store.persisted.incarnation:
            # The restore lost everything that the member acknowledged after the snapshot.
            reason = "this node's data directory was restored from a snapshot"
            self._report_stopped(group_id, reason, state.generation)
        elif state.uninitialized:
            reason = "this replica had not caught up yet when the node stopped"
            self._report_stopped(group_id, reason, state.generation)
        else:
            self._load_log(placement, group_id, state, [], None)

    def _report_stopped(self, group_id: GroupId, reason: str, generation: int = 0) -> None:
        del self.in_progress[group_id]
        self._on_stopped(group_id, reason, generation)

    def _bootstrap_state(self, placement: Placement, group: int) -> GroupState:
        incarnation, node_id = self._ctx.store.persisted.incarnation, self._ctx.node_id
        return bootstrap_state(
            incarnation, placement.keyspace_id, node_id, placement.replicas[group]
        )

    def start_uninitialized(self, group_id: GroupId, member: MemberId) -> None:
        """Start an empty Raft member that will get its log and rows from the leader.

        The caller has already persisted the member's ID.
        """
        placement = self._ctx.topology.by_id.get(group_id[0])
        if placement is not None:
            state = uninitialized_state(self._ctx.store.persisted.incarnation, member)
            self._create_group(placement, group_id, state, [])

    def _load_log(
        self,
        placement: Placement,
        group_id: GroupId,
        state: GroupState,
        rows: list[Record],
        after: bytes | None,
    ) -> None:
        scan = ScanRecords(
            log_keyspace(group_id[0]),
            [group_id[1]],
            number_key(state.offset + 1),
            after,
            number_key(state.last + 1),
            limits.storage.PAGE_ROWS_MAX,
            limits.coordinator.READ_RESPONSE_BYTES_MAX,
        )

        def on_page(response: object) -> None:
            assert isinstance(response, ScanRecordsResult)
            if group_id not in self.in_progress:
                return
            rows.extend(response.rows)
            if response.next is not None:
                self._load_log(placement, group_id, state, rows, response.next)
                return
            entries = [entry_from_row(row) for row in rows]
            expected_indexes = list(range(state.offset + 1, state.last + 1))
            if [entry.index for entry in entries] != expected_indexes:
                self._report_stopped(
                    group_id, "this replica's Raft log is corrupt", state.generation
                )
            else:
                self._create_group(placement, group_id, state, entries)

        self._ctx.runtime.send_request(STORE, scan, 0, on_page)

    def _create_group(
        self, placement: Placement, group_id: GroupId, state: GroupState, entries: list[Entry]
    ) -> None:
        self.in_progress.pop(group_id, None)
        if group_id[0] not in self._ctx.topology.by_id:
            return  # The keyspace was dropped during the load.
        initial_replicas = placement.keyspace.initial_members or placement.replicas
        initial_members: dict[MemberId, NodeId] = {
            member_id(group_id[0], node): node for node in initial_replicas[group_id[1]]
        }
        config = RaftConfig(state.member_id, forward_proposals=False)
        ctx = self._ctx
        group = RaftGroup(
            group_id,
            state,
            entries,
            initial_members,
            config,
            ctx.runtime.random,
            lambda: ctx.runtime.now.mono_ms,
        )
        self._on_loaded(group)
