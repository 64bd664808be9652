"""Empties a group's rows of a hidden keyspace: a generation left behind, or never used.

Fetches the snapshots that leaders offer, beside what is there, and lets the core take them.

The offer is held back from the core until every page lies in the next generation of rows
(`core/statemachine/schema.py`); the core's Ready then makes that generation the group's state in
one transaction. Whatever happens before leaves the member as it was, with all that it has
acknowledged. Pages of no use are removed at once, those that a crash left behind when the group is
loaded.

Gives followers the pages of the snapshots that this node's groups have offered them.

A page is read while the group takes no Ready (`Group.paused`), so that it shows exactly what is
applied; that holds the group up for one read of a bounded page at a time. The next page is read
while the one before is on its way.

A leader with a damaged row has no snapshot to give, and those who need one may be needed for a
majority. So it lets another member lead.
"""

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Message, Snapshot
from dynakv.core.record import Record, is_intact
from dynakv.core.statemachine.schema import data_keyspace, session_keyspace, session_to_row
from dynakv.core.store.operations import (
    MergeRecords,
    PurgeRecords,
    PurgeRecordsResult,
    RemoveRows,
    ScanRecords,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import SnapshotChunkRequest, SnapshotChunkResponse
from dynakv.node.multiraft.flow_control import is_disk_full_for
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.snapshot import Offer
from dynakv.node.replica.purge import purge_corrupt_rows
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.runtime import Runtime

_Place = tuple[int, int]  # hidden keyspace, group


class RaftClearing:
    """Removes rows page by page; whoever asks for a place that is being emptied waits with it."""

    def __init__(self, ctx: Context) -> None:
        """Begin with nothing to empty."""
        self._ctx = ctx
        self._waiting: dict[_Place, list[Callable[[], None]]] = {}

    def clear(self, places: list[int], group: int, then: Callable[[], None]) -> None:
        """Remove a group's rows of these keyspaces, then call `then`."""
        if not places:
            then()
            return
        rest = partial(self.clear, places[1:], group, then)
        place = (places[0], group)
        waiting = self._waiting.get(place)
        if waiting is not None:
            waiting.append(rest)
            return
        self._waiting[place] = [rest]
        self._page(place, None)

    def _page(self, place: _Place, after: bytes | None) -> None:
        self._ctx.runtime.send_request(
            STORE, scan_for_purge(*place, after), 0, partial(self._listed, place)
        )

    def _listed(self, place: _Place, reply: object) -> None:
        assert isinstance(reply, ScanRecordsResult)
        ctx, (keyspace, group) = self._ctx, place
        if reply.keys:
            groups = [group] * len(reply.keys)
            checksums = [row.checksum if isinstance(row, Record) else 0 for row in reply.rows]

            def dropped(found: object) -> None:
                assert isinstance(found, PurgeRecordsResult)
                # What stayed is damaged: a scan of keys does not tell.
                pairs = zip(reply.keys, found.rows, strict=True)
                stayed = [key for key, row in pairs if row is None]
                purge_corrupt_rows(ctx.runtime, keyspace, [group] * len(stayed), stayed)
                self._go_on(place, reply.next)

            ctx.runtime.send_request(
                STORE, PurgeRecords(keyspace, groups, reply.keys, checksums), 0, dropped
            )
        else:
            self._go_on(place, reply.next)

    def _go_on(self, place: _Place, further: bytes | None) -> None:
        if further is not None:
            self._page(place, further)
            return
        for then in self._waiting.pop(place):
            then()


def _nothing() -> None:
    """Nobody waits for it."""


class _Receiving(Struct):
    """One snapshot on its way."""

    group: RaftGroup
    sender: str
    message: Message
    snapshot: Snapshot
    page: int = 0  # to be fetched next
    fetching: bool = False
    storing: int = 0  # pages that the disk is asked for
    last: bool = False  # it has been fetched
    failures: int = 0
    over: bool = False


class RaftReceiving:
    """At most one snapshot per group at a time."""

    def __init__(self, ctx: Context, consensus: RaftHost) -> None:
        """Create the receiver. It does nothing until `start` is called."""
        self._ctx = ctx
        self._consensus = consensus
        self._clearing = RaftClearing(ctx)
        self._under_way: dict[GroupId, _Receiving] = {}

    def start(self) -> None:
        """Register with the Raft host, which reports snapshot announcements and loaded groups."""
        self._consensus.on_snapshot = self._offered
        self._consensus.on_snapshot_installed = self._installed
        self._consensus.on_loaded = self._remove_unused

    def _offered(self, sender: str, group: RaftGroup, message: Message) -> None:
        """Begin to fetch, unless that snapshot is under way or nobody needs it."""
        snapshot = message.snapshot
        assert snapshot is not None
        member = group.raft.member
        needless = snapshot.index <= member.log.committed or message.term < member.term
        if needless:
            group.raft.step(message)  # which says so
            return
        if member.log.snapshot is not None:
            return  # one is about to become the state: its rows lie where this one's would
        known = self._under_way.get(group.id)
        if known is not None:
            # A later leader has other offers, perhaps of less: who led before gives no more pages.
            if (message.term, snapshot.index) <= (known.message.term, known.snapshot.index):
                return
            known.over = True
        receiving = _Receiving(group, sender, message, snapshot)
        self._under_way[group.id] = receiving
        self._clear(receiving, partial(self._fetch, receiving))

    def _clear(self, receiving: _Receiving, then: Callable[[], None]) -> None:
        """Remove all pages that came so far, of this snapshot or those before.

        Some may still wait for the disk, which works in order: when an empty removal is done, so
        are they, and the search for what is left sees them.
        """

        def written(_: object) -> None:
            if not self._dropped(receiving):
                self._remove_unused(receiving.group, then)

        self._ctx.runtime.send_request(STORE, RemoveRows(0, [], []), 0, written)

    def _remove_unused(self, group: RaftGroup, then: Callable[[], None] = _nothing) -> None:
        """Empty the generation that is not the group's state."""
        self._clearing.clear(self._places(group), group.id[1], then)

    def _places(self, group: RaftGroup) -> list[int]:
        keyspace, generation = group.id[0], group.state.generation + 1
        return [data_keyspace(keyspace, generation), session_keyspace(keyspace, generation)]

    def _fetch(self, receiving: _Receiving) -> None:
        if receiving.over or self._dropped(receiving):
            return
        if is_disk_full_for(self._ctx.topology, self._ctx.store, receiving.group.id[0]):
            self._give_up(receiving)  # it is offered again
            return
        receiving.fetching = True
        ctx, (keyspace, group) = self._ctx, receiving.group.id
        fetch = SnapshotChunkRequest(keyspace, group, receiving.snapshot.index, receiving.page)
        until_ms = ctx.runtime.now.mono_ms + ctx.config.repair_timeout_ms
        ctx.runtime.send_request(
            receiving.sender, fetch, until_ms, partial(self._fetched, receiving)
        )

    def _dropped(self, receiving: _Receiving) -> bool:
        return self._consensus.groups.get(receiving.group.id) is not receiving.group

    def _fetched(self, receiving: _Receiving, reply: object) -> None:
        if receiving.over or self._dropped(receiving):
            return
        if not isinstance(reply, SnapshotChunkResponse) or not all(map(is_intact, reply.records)):
            receiving.failures += 1
            if receiving.failures > limits.raft.SNAPSHOT_FETCH_ATTEMPTS_MAX:
                self._give_up(receiving)
            else:
                again_ms = self._ctx.runtime.now.mono_ms + limits.raft.RETRY_MS * receiving.failures
                self._ctx.runtime.call_at(again_ms, partial(self._fetch, receiving))
        elif reply.gone:
            self._give_up(receiving)
        else:
            receiving.page += 1
            receiving.failures = 0
            receiving.fetching = False
            receiving.last = reply.last
            self._store(receiving, reply)
            self._go_on(receiving)

    def _store(self, receiving: _Receiving, page: SnapshotChunkResponse) -> None:
        """Lay a page into the next generation; nobody merges anything else into it."""
        group = receiving.group.id[1]
        data, sessions = self._places(receiving.group)
        rows = [session_to_row(client, session) for client, session in page.sessions]
        then = partial(self._stored, receiving)
        writes = [
            MergeRecords(place, [group] * len(records), records, overwrite_corrupt=True)
            for place, records in ((data, page.records), (sessions, rows))
            if records
        ]
        for write in writes[:-1]:
            self._ctx.runtime.send_request(STORE, write, 0, _ignored)
        if writes:
            receiving.storing += 1
            self._ctx.runtime.send_request(STORE, writes[-1], 0, then)

    def _stored(self, receiving: _Receiving, reply: object) -> None:
        del reply
        receiving.storing -= 1
        self._go_on(receiving)

    def _go_on(self, receiving: _Receiving) -> None:
        """Fetch the next page while the last ones are written, or take the whole."""
        if receiving.over or self._dropped(receiving):
            return
        if not receiving.last:
            if not receiving.fetching and receiving.storing < limits.raft.SNAPSHOT_CHUNK_WRITES_MAX:
                self._fetch(receiving)
            return
        if receiving.storing:
            return
        group = receiving.group
        group.staged_snapshot = receiving.snapshot
        group.raft.step(receiving.message)
        self._consensus.schedule(group.id)
        if group.raft.member.log.snapshot is receiving.snapshot:
            self._end(receiving)
        else:  # the entries came all the same, or another leader
            self._give_up(receiving)

    def _give_up(self, receiving: _Receiving) -> None:
        """Leave no page on the disk: perhaps it is full because of them."""
        self._end(receiving)
        self._clear(receiving, _nothing)

    def _end(self, receiving: _Receiving) -> None:
        receiving.over = True
        if self._under_way.get(receiving.group.id) is receiving:
            del self._under_way[receiving.group.id]

    def _installed(self, group: RaftGroup) -> None:
        """The generation before is of no use any more; nor is what came too late.

        What is cached of the present one is of the time before the last.
        """
        self._ctx.store.cache.drop(data_keyspace(group.id[0], group.state.generation))
        group.bypass_cache = False
        known = self._under_way.get(group.id)
        if known is not None:
            self._end(known)
        self._remove_unused(group)
        self._ctx.runtime.log_event(
            "raft_snapshot_received", group=group.id[1], index=group.state.applied
        )


def _ignored(_: object) -> None:
    """STORE works in order: the reply to what is asked next is all that matters."""


GONE = SnapshotChunkResponse(True, [], [], last=False)
Reply = Callable[[PeerResponse], None]


class RaftSending:
    """Serves FetchSnapshot."""

    def __init__(self, runtime: Runtime, config: NodeConfig, consensus: RaftHost) -> None:
        """Serve for the node of this context."""
        self._runtime = runtime
        self._config = config
        self._consensus = consensus

    def fetch(self, sender: str, message: SnapshotChunkRequest, reply: Reply) -> None:
        """Answer with the page asked for: the next one, or the last one again."""
        group = self._consensus.groups.get((message.keyspace, message.group))
        member = None if group is None else _offered_to(group, sender, message.index)
        offer = None if group is None or member is None else group.outgoing_snapshots.get(member)
        if group is None or member is None or offer is None or offer.index != message.index:
            reply(GONE)
            return
        offer.used_ms = self._runtime.now.mono_ms
        if message.chunk != offer.pages:
            # Only the last one can be given again: what it came from may have changed.
            again = offer.last_page if message.chunk == offer.pages - 1 else None
            reply(again or GONE)
        elif offer.ahead is not None:
            self._give(group, member, offer, offer.ahead, [reply])
        else:
            offer.waiting.append(reply)
            self._read_next(group, member, offer)

    def _give(
        self,
        group: RaftGroup,
        member: MemberId,
        offer: Offer,
        page: SnapshotChunkResponse,
        to: list[Reply],
    ) -> None:
        """Let a page leave, and read the next one meanwhile."""
        offer.give(page)
        if not page.last:  # else the follower's own answer ends it, once all is in place there
            self._read_next(group, member, offer)
        for reply in to:
            reply(page)

    def _read_next(self, group: RaftGroup, member: MemberId, offer: Offer) -> None:
        if not offer.reading:
            offer.reading = True
            group.pause_between_writes(partial(self._read, group, member, offer))
            self._consensus.schedule(group.id)

    def _read(self, group: RaftGroup, member: MemberId, offer: Offer) -> None:
        """Read the next page; the group is paused until it is here."""
        if group.outgoing_snapshots.get(member) is not offer:  # given up meanwhile
            group.paused = False
            self._consensus.schedule(group.id)
            _end(offer)
            return
        keyspace, number = group.id
        place = session_keyspace if offer.part is offer.sessions else data_keyspace
        scan = ScanRecords(
            place(keyspace, offer.generation),
            [number],
            b"",
            offer.part.read_to,
            None,
            min(offer.part.rows_max, self._config.raft_page_rows),
            offer.part.room_bytes,
        )
        self._runtime.send_request(STORE, scan, 0, partial(self._have, group, member, offer))

    def _have(self, group: RaftGroup, member: MemberId, offer: Offer, found: object) -> None:
        assert isinstance(found, ScanRecordsResult)
        group.paused = False
        self._consensus.schedule(group.id)
        offer.reading = False
        page = offer.take(found)
        if page is None:
            self._runtime.log_event("raft_snapshot_corrupt", group=group.id[1])
            if group.outgoing_snapshots.get(member) is offer:
                group.end_outgoing_snapshot(member, failed=True)
                self._let_another_lead(group, member)
            _end(offer)
        elif offer.waiting:
            waiting, offer.waiting = offer.waiting, []
            self._give(group, member, offer, page, waiting)
        else:
            offer.ahead = page

    def _let_another_lead(self, group: RaftGroup, needy: MemberId) -> None:
        """Hand a group over, but not again and again: the others may have damaged rows as well."""
        if self._runtime.now.mono_ms >= group.transfer_backoff_until_ms:
            group.transfer_backoff_until_ms = (
                self._runtime.now.mono_ms + self._config.raft_balance_ms
            )
            others = [node for node in group.nodes.values() if node != group.nodes.get(needy)]
            self._consensus.leadership.transfer_to_any(group, tuple(others))


def _end(offer: Offer) -> None:
    """Tell whoever waits that there is no such snapshot any more."""
    waiting, offer.waiting = offer.waiting, []
    for reply in waiting:
        reply(GONE)


def _offered_to(group: RaftGroup, node: str, index: int) -> MemberId | None:
    """Return the member of a node that was offered this snapshot; a former one may have others."""
    offered = [m for m, offer in group.outgoing_snapshots.items() if offer.index == index]
    return next((m for m in reversed(offered) if group.nodes.get(m) == node), None)
