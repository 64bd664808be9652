"""The layout of one node: heard of, fetched, made durable, put in force.

A node has in force only what its disk has. The epoch stands at the head of every frame: who hears
of a newer one fetches that layout, makes it durable and puts it in force, and so finishes what was
interrupted elsewhere. Who makes new layouts is the business of `node/topology/changes.py`.

A directory that was restored may have forgotten a layout. So until enough members have answered in
this life, and none with a newer one, a keyspace that comes is not taken for a new one: its groups
here recover (`node/repair/recovery.py`). One that is alone in its layout has nobody to hear: there
an operator's word counts, that the groups here shall answer with what they hold.

Such a directory may also be older than all other members. They do not know it as a stranger, and
bring it the layout (`node/membership/heartbeat.py`). Where it heard of nobody in time it has gone
on without them, under another meta group (`node/topology/meta_group.py`): that layout is refused,
however high its epoch, by everybody who knows of something that its makers had forgotten.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata, operations
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import Layout, NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerResponse
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    PushLayoutResponse,
)
from dynakv.node.state.context import Context
from dynakv.node.topology.cleanup import Sweeper

_UNKNOWN: Final = "the node was restored, and perhaps knew this keyspace before"


class Layouts:
    """Adopts layouts, and knows which one each peer has."""

    def __init__(
        self,
        ctx: Context,
        forget: Callable[[int], None],
        distrust: Callable[[list[tuple[int, int]], str], None],
        raft_loaded: Callable[[], bool],
    ) -> None:
        """Begin with the layout in force.

        `forget(keyspace id)` hears of each that is dropped, `distrust(groups, why)` of those of
        which this node may have forgotten something: (keyspace id, group). `raft_loaded` says
        whether it is settled what this node is in all Raft groups of the layout in force.
        """
        self._ctx = ctx
        self.sweeper = Sweeper(ctx)
        self._forget = forget
        self._distrust = distrust
        self._raft_loaded = raft_loaded
        self.progress: Callable[[], None] = _nobody_waits  # a peer has a newer layout than before
        # Layouts on their way to the disk, one at a time, and who waits for it.
        self.keeping = False
        self._to_keep: deque[tuple[Layout, Callable[[], None]]] = deque()
        self._newest = ctx.topology.layout.epoch  # of these and of the layout in force
        self._fetching = False
        self._astray: dict[str, int] = {}  # peers with a layout that is refused: their incarnations
        if ctx.topology.restored:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._trust_if_alone)

    def distrust(self) -> None:
        """Take nothing for new before all members were heard: the directory has forgotten."""
        if self._ctx.peers.ids and not self._ctx.topology.restored:
            self._ctx.topology.set_restored(restored=True)
            mark = operations.PutMetadata({metadata.RESTORED: b"found out by peers"})
            self._ctx.runtime.send_request(STORE, mark, 0, lambda _: None)

    # --- what peers have ---------------------------------------------------------------------

    def heard(self, header: Header) -> None:
        """Take note of the layout that a peer has; fetch it where it is newer."""
        ctx = self._ctx
        if self._is_astray(header):
            return
        if header.epoch > ctx.topology.layout.epoch:
            ctx.topology.observe_epoch(header.epoch)
            if header.epoch > self._newest:
                self._fetch_from(header.node_id)
        if ctx.peers.record_epoch(header.node_id, header.incarnation, header.epoch):
            self.progress()
        if ctx.topology.restored:
            self._trust_if_enough_are_heard()

    def heard_stranger(self, header: Header) -> None:
        """Make nothing on a layout that has no such member while there is a newer one.

        It is none that was refused here, and whose maker was removed since.
        """
        if header.cluster_id == self._ctx.topology.layout.cluster_id and not self._is_astray(
            header
        ):
            self._ctx.topology.observe_epoch(header.epoch)

    def _is_astray(self, header: Header) -> bool:
        return self._astray.get(header.node_id) == header.incarnation

    def behind(self) -> list[str]:
        """Return the members that were not heard to have the layout in force here, sorted."""
        return sorted(peer for peer in self._ctx.peers.ids if not self.has(peer, self.epoch))

    def _trust_if_enough_are_heard(self) -> None:
        """Take a keyspace that comes from now on for a new one: no member has a newer layout.

        A layout that a meta group decided counts for nobody before a majority has it, so one that
        is away for good holds nothing up; this node itself may be who has forgotten. Only answers
        to heartbeats of this life count; a frame may be older than that. Raft groups that are still
        being loaded came before.
        """
        ctx = self._ctx
        away = ctx.peers.without_heartbeat()
        enough = not away or ctx.topology.layout.has_majority_without([*away, NodeId(ctx.node_id)])
        newest = ctx.topology.newest_epoch == self.epoch and not self.keeping
        if enough and newest and self._raft_loaded():
            ctx.topology.set_restored(restored=False)
            ctx.runtime.send_request(
                STORE, operations.PutMetadata({metadata.RESTORED: None}), 0, lambda _: None
            )

    def _trust_if_alone(self) -> None:
        ctx = self._ctx
        if not ctx.topology.restored:
            return
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms, self._trust_if_alone
        )
        if not ctx.peers.ids and not ctx.store.recovering:
            self._trust_if_enough_are_heard()

    @property
    def epoch(self) -> int:
        """Of the layout in force."""
        return self._ctx.topology.layout.epoch

    def has(self, peer: str, epoch: int) -> bool:
        """Say whether a peer was heard to have a layout of that epoch or a newer one."""
        return (self._ctx.peers[peer].epoch or 0) >= epoch

    def _fetch_from(self, peer: str) -> None:
        ctx = self._ctx
        if self._fetching:
            return
        self._fetching = True

        def fetched(reply: object) -> None:
            self._fetching = False
            if isinstance(reply, FetchLayoutResponse):
                self.take(reply.layout, partial(self._taken, peer))

        ctx.runtime.send_request(
            peer,
            FetchLayoutRequest(),
            ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms,
            fetched,
        )

    def _taken(self, peer: str, reply: PeerResponse) -> None:
        """Listen to no epoch of a peer whose layout was refused, as long as it is the same one."""
        ctx = self._ctx
        if reply != PeerFailure(FailureReason.CLUSTER_MISMATCH) or ctx.peers[peer].epoch is None:
            return
        self._astray[peer] = ctx.peers[peer].incarnation
        ctx.peers.clear_epoch(peer)
        ctx.topology.reset_newest_epoch(ctx.peers.newest_epoch())
        ctx.runtime.log_event(
            "layout_refused",
            peer=peer,
            why=f"it was made where layout {self.epoch} had been forgotten",
            what_to_do="one of the two sides has to begin anew: see docs/backup.md",
        )

    # --- adopting ----------------------------------------------------------------------------

    def take(self, raw: bytes, reply: Callable[[PeerResponse], None]) -> None:
        """Make a layout durable, put it in force, and only then say so."""
        ctx = self._ctx
        try:
            layout = topology_layout.decode(raw)
        except msgspec.DecodeError:
            reply(PeerFailure(FailureReason.UNSUPPORTED))
            return
        same = layout.cluster_id == ctx.topology.layout.cluster_id
        if same and layout.epoch == self.epoch:
            same = layout.digest() == ctx.topology.layout_digest
        if not same or (
            layout.epoch > self.epoch and meta_group.conflicts_with(layout, ctx.topology.layout)
        ):
            reply(PeerFailure(FailureReason.CLUSTER_MISMATCH))
        elif layout.epoch <= self.epoch:
            reply(PushLayoutResponse(self.epoch))
        elif len(self._to_keep) >= limits.topology.QUEUED_CHANGES_MAX:
            reply(PeerFailure(FailureReason.OVERLOADED))
        else:
            self.keep(layout, lambda: reply(PushLayoutResponse(self.epoch)))

    def keep(self, layout: Layout, kept: Callable[[], None]) -> None:
        """Make a layout durable and put it in force, unless a newer one is by then."""
        self._newest = max(self._newest, layout.epoch)
        self._to_keep.append((layout, kept))
        if not self.keeping:
            self._keep_next()

    def _keep_next(self) -> None:
        while self._to_keep:
            layout, kept = self._to_keep.popleft()
            if layout.epoch <= self.epoch:
                kept()
                continue
            self.keeping = True
            self._ctx.topology.prepare_layout(layout)
            unknown = self._unknown_groups(layout)
            message = operations.PutMetadata(
                {
                    metadata.LAYOUT: topology_layout.encode(layout),
                    **dict.fromkeys(_names(metadata.RECOVERING, unknown), _UNKNOWN.encode()),
                    **self._left(layout),
                    **self._fences(layout),
                }
            )
            self._ctx.runtime.send_request(
                STORE, message, 0, partial(self._durable, layout, unknown, kept)
            )
            return

    def _unknown_groups(self, layout: Layout) -> list[tuple[int, int]]:
        """Return the groups (keyspace id, group) of which this node may have known more once.

        Also one that it seems to come to: it may have held it since a layout that it has forgotten.
        """
        if not self._ctx.topology.restored:
            return []
        by_id = self._ctx.topology.by_id
        return [
            (int(keyspace.keyspace_id), group)
            for keyspace in layout.keyspaces
            for group, replicas in enumerate(keyspace.placement)
            if self._ctx.node_id in replicas
            and (
                (known := by_id.get(int(keyspace.keyspace_id))) is None
                or known.is_replicated_elsewhere(group)
            )
        ]

    def _fences(self, layout: Layout) -> dict[str, bytes | None]:
        """Put up the fences of the groups that come to this node; return the facts.

        Its peers may have deleted and forgotten what a late request brings. They refuse that, and a
        new replica has to from its first moment. As young as any fence of theirs can be.
        """
        ctx = self._ctx
        fence = make_timestamp(ctx.clock.wall_now_ms() - ctx.config.gc_grace_ms * 3 // 4)
        found: dict[str, bytes | None] = {}
        for keyspace in layout.keyspaces:
            where = int(keyspace.keyspace_id)
            known = ctx.topology.by_id.get(where)
            for move in keyspace.transitions:
                new = ctx.node_id in keyspace.placement[move.group]
                if new and known is not None and known.is_replicated_elsewhere(move.group):
                    fact = ctx.store.gc_watermarks.raise_fence(where, move.group, fence)
                    if fact is not None:
                        found[metadata.group_key(metadata.GC_STATE, where, move.group)] = fact
        return found

    def _left(self, layout: Layout) -> dict[str, bytes | None]:
        """Return the facts about the groups of which this node is no replica any more."""
        lost = [
            (int(keyspace.keyspace_id), group)
            for keyspace in layout.all_keyspaces
            if (known := self._ctx.topology.by_id.get(int(keyspace.keyspace_id))) is not None
            for group, replicas in enumerate(keyspace.placement)
            if known.is_replica[group] and self._ctx.node_id not in replicas
        ]
        return {
            metadata.group_key(
                metadata.FORMER_GROUP, *where
            ): self._ctx.store.former_groups.initial_marker(where)
            for where in lost
        }

    def _durable(
        self,
        layout: Layout,
        unknown: list[tuple[int, int]],
        kept: Callable[[], None],
        reply: object,
    ) -> None:
        """Wait for what was taken under older layouts: it may need several transactions."""
        assert isinstance(reply, operations.PutMetadataResult)
        self._ctx.store.pending_writes.after_pending(
            partial(self._put_in_force, layout, unknown, kept)
        )

    def _put_in_force(
        self, layout: Layout, unknown: list[tuple[int, int]], kept: Callable[[], None]
    ) -> None:
        ctx = self._ctx
        before = ctx.topology.by_id
        ctx.apply_layout(layout)
        self._distrust(unknown, _UNKNOWN)
        ctx.runtime.log_event("layout_adopted", epoch=layout.epoch, keyspaces=len(layout.keyspaces))
        for keyspace, placement in before.items():
            if keyspace not in ctx.topology.by_id:
                self._forget(keyspace)
                self.sweeper.clear(keyspace, len(placement.replicas))
        self.keeping = False
        kept()
        self._keep_next()


def _names(kind: str, groups: list[tuple[int, int]]) -> list[str]:
    return [metadata.group_key(kind, *where) for where in groups]


def _nobody_waits() -> None:
    """Hear of progress, as long as nobody changes keyspaces."""
