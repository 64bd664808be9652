"""Gives followers the pages of the snapshots that this node's groups have offered them.

A page is read while the group takes no Ready (`Group.paused`), so that it shows exactly what is
applied; that holds the group up for one read of a bounded page at a time. The next page is read
while the one before is on its way.

A leader with a damaged row has no snapshot to give, and those who need one may be needed for a
majority. So it lets another member lead.
"""

from collections.abc import Callable
from functools import partial

from dynakv.core.raft.messages import MemberId
from dynakv.core.statemachine.schema import data_keyspace, session_keyspace
from dynakv.core.store.operations import Page, ScanRecords
from dynakv.node.consensus import Consensus
from dynakv.node.context import Context
from dynakv.node.messages import STORE, PeerReply
from dynakv.node.raft_group import Group
from dynakv.node.raft_messages import FetchSnapshot, SnapshotPage
from dynakv.node.raft_offers import Offer

GONE = SnapshotPage(True, [], [], last=False)
Reply = Callable[[PeerReply], None]


class RaftSending:
    """Serves FetchSnapshot."""

    def __init__(self, ctx: Context, consensus: Consensus) -> None:
        """Serve for the node of this context."""
        self._ctx = ctx
        self._consensus = consensus

    def fetch(self, sender: str, message: FetchSnapshot, reply: Reply) -> None:
        """Answer with the page asked for: the next one, or the last one again."""
        group = self._consensus.groups.get((message.keyspace, message.group))
        member = None if group is None else _offered_to(group, sender, message.index)
        offer = None if group is None or member is None else group.offers.get(member)
        if group is None or member is None or offer is None or offer.index != message.index:
            reply(GONE)
            return
        offer.used_ms = self._ctx.now.mono_ms
        if message.page != offer.pages:
            # Only the last one can be given again: what it came from may have changed.
            again = offer.last_page if message.page == offer.pages - 1 else None
            reply(again or GONE)
        elif offer.ahead is not None:
            self._give(group, member, offer, offer.ahead, [reply])
        else:
            offer.waiting.append(reply)
            self._read_next(group, member, offer)

    def _give(
        self, group: Group, member: MemberId, offer: Offer, page: SnapshotPage, to: list[Reply]
    ) -> None:
        """Let a page leave, and read the next one meanwhile."""
        offer.give(page)
        if not page.last:  # else the follower's own answer ends it, once all is in place there
            self._read_next(group, member, offer)
        for reply in to:
            reply(page)

    def _read_next(self, group: Group, member: MemberId, offer: Offer) -> None:
        if not offer.reading:
            offer.reading = True
            group.when_quiet(partial(self._read, group, member, offer))
            self._consensus.busy(group.where)

    def _read(self, group: Group, member: MemberId, offer: Offer) -> None:
        """Read the next page; the group is paused until it is here."""
        if group.offers.get(member) is not offer:  # given up meanwhile
            group.paused = False
            self._consensus.busy(group.where)
            _end(offer)
            return
        keyspace, number = group.where
        place = session_keyspace if offer.part is offer.sessions else data_keyspace
        scan = ScanRecords(
            place(keyspace, offer.generation),
            [number],
            b"",
            offer.part.read_to,
            None,
            min(offer.part.rows_max, self._ctx.config.raft_page_rows),
            offer.part.room_bytes,
        )
        self._ctx.ask(STORE, scan, 0, partial(self._have, group, member, offer))

    def _have(self, group: Group, member: MemberId, offer: Offer, found: object) -> None:
        assert isinstance(found, Page)
        group.paused = False
        self._consensus.busy(group.where)
        offer.reading = False
        page = offer.take(found)
        if page is None:
            self._ctx.note("raft_snapshot_damaged", group=group.where[1])
            if group.offers.get(member) is offer:
                group.end_offer(member, failed=True)
                self._let_another_lead(group, member)
            _end(offer)
        elif offer.waiting:
            waiting, offer.waiting = offer.waiting, []
            self._give(group, member, offer, page, waiting)
        else:
            offer.ahead = page

    def _let_another_lead(self, group: Group, needy: MemberId) -> None:
        """Hand a group over, but not again and again: the others may have damaged rows as well."""
        ctx = self._ctx
        if ctx.now.mono_ms >= group.keeps_until_ms:
            group.keeps_until_ms = ctx.now.mono_ms + ctx.config.raft_balance_ms
            others = [node for node in group.nodes.values() if node != group.nodes.get(needy)]
            self._consensus.leadership.hand_over(group, tuple(others))


def _end(offer: Offer) -> None:
    """Tell whoever waits that there is no such snapshot any more."""
    waiting, offer.waiting = offer.waiting, []
    for reply in waiting:
        reply(GONE)


def _offered_to(group: Group, node: str, index: int) -> MemberId | None:
    """Return the member of a node that was offered this snapshot; a former one may have others."""
    offered = [m for m, offer in group.offers.items() if offer.index == index]
    return next((m for m in reversed(offered) if group.nodes.get(m) == node), None)
