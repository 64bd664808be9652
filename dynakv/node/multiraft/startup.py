"""Loads the Raft groups of a node: states first, then the log of each, page by page.

A group takes part only once it is loaded; what others say to it meanwhile counts as lost. A group
without a state row begins: behind a first entry that all its members take for granted, with the
membership that the layout names. That is so only as long as no group of the keyspace has moved
(`core/topology/transition.py`); from then on a node without a state row joins those who are there.

A member whose state or log is damaged, or of another incarnation of the data directory, does not
know any more what it has voted or acknowledged, and takes part in nothing. Nor does one without a
state row on a directory that may be older than the group (`Context.restored`).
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
    state_from_row,
    state_keyspace,
    uninitialized_state,
)
from dynakv.core.store.operations import (
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

FIRST_INDEX = 1  # of the entry behind which every group begins, ...
FIRST_TERM = 1  # ... and its term
NEWCOMER = "it comes to this node, and is not a voter yet"


def member_id(keyspace: int, node_id: str) -> MemberId:
    """Return the id under which a node is a founding member of a keyspace's groups."""
    drawn = xxh3_64_intdigest(b"raft member\0%016x\0%b" % (keyspace, node_id.encode()))
    return MemberId(1 + drawn % ((1 << 64) - 3))  # neither nobody nor one of the storage threads


def founding_membership(keyspace: int, nodes: Iterable[str]) -> ConfState:
    """Return the membership of a group that these nodes found."""
    return ConfState(tuple(sorted(member_id(keyspace, node) for node in nodes)))


def first_state(incarnation: int, keyspace: int, node_id: str, nodes: Iterable[str]) -> GroupState:
    """Return the state with which a node begins a group that these nodes found."""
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
        membership=founding_membership(keyspace, nodes),
        generation=0,
    )


class RaftLoading:
    """Makes groups of what the disk says."""

    def __init__(
        self,
        ctx: Context,
        loaded: Callable[[Group], None],
        stopped: Callable[[Where, str, int], None],
    ) -> None:
        """Give each group to `loaded` once it is whole, or tell `stopped` why it is not.

        That also hears the generation of what it holds, as far as its state says.
        """
        self._ctx = ctx
        self._stopped = stopped
        self._loaded = loaded
        self._begun: dict[Where, None] = {}
        self.under_way: dict[Where, None] = {}  # those of them whose rows are being read

    def load(self, placement: Placement, groups: list[int]) -> None:
        """Load groups of a keyspace, each once."""
        keyspace = placement.keyspace_id
        groups = [group for group in groups if (keyspace, group) not in self._begun]
        if not groups:
            return
        wheres: dict[Where, None] = {(keyspace, group): None for group in groups}
        self._begun |= wheres
        self.under_way |= wheres
        self._read_states(placement, groups)

    def _read_states(self, placement: Placement, groups: list[int]) -> None:
        keyspace = placement.keyspace_id
        read = ReadRecords(state_keyspace(keyspace), groups, [STATE_KEY] * len(groups))
        self._ctx.runtime.send_request(STORE, read, 0, partial(self._states, placement, groups))

    def forget(self, where: Where) -> None:
        """Let a group be loaded again: this node had left it, and may come back."""
        self._begun.pop(where, None)

    def give_up(self) -> list[Where]:
        """Let go of all groups that are being loaded, and return them."""
        given_up, self.under_way = list(self.under_way), {}
        return given_up

    def _states(self, placement: Placement, groups: list[int], reply: object) -> None:
        assert isinstance(reply, ReadRecordsResult)
        if len(reply.rows) < len(groups):
            self._read_states(placement, groups[len(reply.rows) :])
        for group, row in zip(groups, reply.rows, strict=False):
            where = (placement.keyspace_id, group)
            if where in self.under_way:
                self._begin(placement, where, row)

    def _begin(self, placement: Placement, where: Where, row: Row) -> None:
        """Go on with what the state row of a group says, or its absence."""
        if row is None and placement.keyspace.initial_members:
            self._stay_out(where, NEWCOMER)
        elif row is None and self._ctx.topology.restored:
            self._stay_out(where, "its node has forgotten, and perhaps knew this group before")
        elif row is None:
            self._make(placement, where, self._first_state(placement, where[1]), [])
        elif not isinstance(row, Record):
            self._stay_out(where, "its state is damaged")
        else:
            state = state_from_row(row)
            if state.incarnation != self._ctx.store.persisted.incarnation:
                # Restored from a snapshot: what it has acknowledged since is forgotten here.
                why = "its directory was restored from a snapshot"
                self._stay_out(where, why, state.generation)
            elif state.uninitialized:
                why = "it had not caught up yet when its node ended"
                self._stay_out(where, why, state.generation)
            else:
                self._load_log(placement, where, state, [], None)

    def _stay_out(self, where: Where, why: str, generation: int = 0) -> None:
        del self.under_way[where]
        self._stopped(where, why, generation)

    def _first_state(self, placement: Placement, group: int) -> GroupState:
        incarnation, node_id = self._ctx.store.persisted.incarnation, self._ctx.node_id
        return first_state(incarnation, placement.keyspace_id, node_id, placement.replicas[group])

    def begin_blank(self, where: Where, member: MemberId) -> None:
        """Begin a group as a member that knows nothing; its state row says so already."""
        placement = self._ctx.topology.by_id.get(where[0])
        if placement is not None:
            state = uninitialized_state(self._ctx.store.persisted.incarnation, member)
            self._make(placement, where, state, [])

    def _load_log(
        self,
        placement: Placement,
        where: Where,
        state: GroupState,
        rows: list[Row],
        after: bytes | None,
    ) -> None:
        scan = ScanRecords(
            log_keyspace(where[0]),
            [where[1]],
            number_key(state.offset + 1),
            after,
            number_key(state.last + 1),
            limits.storage.PAGE_ROWS_MAX,
            limits.coordinator.READ_RESPONSE_BYTES_MAX,
        )

        def page(reply: object) -> None:
            assert isinstance(reply, ScanRecordsResult)
            if where not in self.under_way:
                return
            rows.extend(reply.rows)
            if reply.next is not None:
                self._load_log(placement, where, state, rows, reply.next)
                return
            entries = [entry_from_row(row) for row in rows if isinstance(row, Record)]
            wanted = list(range(state.offset + 1, state.last + 1))
            if [entry.index for entry in entries] != wanted:
                self._stay_out(where, "its log is damaged", state.generation)
            else:
                self._make(placement, where, state, entries)

        self._ctx.runtime.send_request(STORE, scan, 0, page)

    def _make(
        self, placement: Placement, where: Where, state: GroupState, entries: list[Entry]
    ) -> None:
        self.under_way.pop(where, None)
        if where[0] not in self._ctx.topology.by_id:
            return  # dropped meanwhile
        began = placement.keyspace.initial_members or placement.replicas
        founders: dict[MemberId, NodeId] = {
            member_id(where[0], node): node for node in began[where[1]]
        }
        config = RaftConfig(state.member_id, forward_proposals=False)
        ctx = self._ctx
        group = Group(
            where,
            state,
            entries,
            founders,
            config,
            ctx.runtime.random,
            lambda: ctx.runtime.now.mono_ms,
        )
        self._loaded(group)
