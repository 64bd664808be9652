"""Whether a node that comes back holds what it had acknowledged: peers remember its lives.

A data directory that was lost, or set back to an older state without `dynakv restore`, looks
healthy from inside. So every life of a node has a name of its own, which heads its frames beside
the number of transactions that its disk has committed. Each node remembers of each peer the life
and the highest number that it heard, durably once a second, and tells it in every heartbeat. Who
hears a claim about itself knows from the list of its own lives, on its disk, whether it still has
all that: a life that the list lacks, or a number beyond where that life ended, was forgotten. Then
all groups here recover (`node/repair/recovery.py`), Raft members come back under other ids, and
only when that is durable is the heartbeat answered.

Until a new life has answered a claim, its answers count for nothing: it is *unsure*. That is one
heartbeat, after which it counts as up anyway.

A node that was removed and one that joins later under its name are two members
(`Member.joined_epoch`). What was heard of the first is nothing that the second could have
forgotten: a claim goes when a layout comes in force that has another member of that name, and
frames of who knows only an older layout neither make claims nor count as a life.

A life that ended commits nothing more. So where a peer hears one go on that is not this one, a
second process runs under this node's name, on a copy of its directory or on an empty one: it has
the node's address now, say, while this one still reaches the others. Both would count as the same
replica, so this one halts, whom that peer does not ask. Frames of a life that did end may come late
and out of order, but not for seconds: what the peer knows of it has to rise `TWIN_STEPS` times,
`TWIN_STEP_MS` apart. By then a process that began on an older or an empty directory still recovers,
and has answered no read that lacks what was written here.

What this does not see: what was lost that no peer remembers, because all of them were killed within
the second before, or that only those remember who cannot be reached. If these stay away while the
node begins `LIVES_KEPT` more lives that others hear, it is not seen afterwards either: a life that
the list lacks may then be one of its own that made room, and no healthy node may take itself for
one that forgot, since all of them could at once.
"""

from collections.abc import Callable

from msgspec import UNSET, msgpack

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import PersistedState, PutMetadata
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import Header
from dynakv.node.state.context import Context

Claim = tuple[int, int]  # a life, and how many transactions it was heard to have committed
NO_CLAIM: Claim = (0, 0)
_Rise = tuple[Claim, int, int]  # the highest claim that counted, since when, how often it had risen


class Lives:
    """The lives of this node, and of its peers as far as they were heard."""

    def __init__(self, ctx: Context, forgot: Callable[[str], None]) -> None:
        """Begin a life; `forgot(why)` is called when a peer knows of more than is here."""
        self._ctx = ctx
        self._forgot = forgot
        remembered, self.life = ctx.store.persisted, ctx.runtime.run_id
        self._own = _with_one_more(remembered, self.life)  # with where they began
        self._reached = False  # by a peer, in this life
        self._made_up: list[int] = [
            life for life, _ in _claims(remembered.metadata.get(metadata.LOST_RUNS))
        ]
        self._admitting = False
        self._rises: dict[str, _Rise] = {}  # by peer, of lives that are not this one
        self.on_unsure: Callable[[str], None] = lambda _: None  # to be asked soon
        self._since = self._members()
        self._known: dict[str, Claim] = {
            peer: claim
            for peer, fact in metadata.peer_entries(remembered.metadata, metadata.PEER)
            for claim, since in [_heard(fact)]
            if peer in ctx.peers.ids and since == self._since[peer]
        }
        self._kept = dict(self._known)  # what of that is on disk
        self._keep({metadata.RUNS: msgpack.encode(self._own)})
        ctx.topology.subscribe(self._forget_members)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS, self._remember
        )

    def _members(self) -> dict[str, int]:
        """Return since which epoch each name stands for the member that it stands for now."""
        members = self._ctx.topology.layout.members
        return {m.node_id: 0 if m.joined_epoch is UNSET else m.joined_epoch for m in members}

    # --- what is known of peers --------------------------------------------------------------

    def heard(self, header: Header) -> None:
        """Take note of a frame; called for every one."""
        peer, life, sequence = header.node_id, header.run_id, header.commit_sequence
        if header.epoch < self._since.get(peer, 0):
            return
        known = self._known.get(peer)
        if known is None:
            self._known[peer] = (life, sequence)
        elif known[0] != life:
            if self._ctx.peers.suspect_rollback(peer):
                self.on_unsure(peer)
        else:
            if sequence > known[1]:
                self._known[peer] = (life, sequence)
            self._ctx.peers.clear_rollback_suspicion(peer)

    def claim(self, peer: str) -> Claim:
        """Return what a heartbeat tells a peer about itself."""
        return self._known.get(peer, NO_CLAIM)

    def answered(self, peer: str, claim: Claim, life: int) -> None:
        """Take note that a life of a peer has made good on a claim: it counts from now on."""
        known = self._known.get(peer, NO_CLAIM)
        if known[0] == claim[0] != life:
            self._known[peer] = (life, 0)  # the next frame says how far it is
            self._ctx.peers.clear_rollback_suspicion(peer)

    def _remember(self) -> None:
        """Make durable what changed; one small operation for all peers."""
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS, self._remember
        )
        changed = {p: claim for p, claim in self._known.items() if self._kept.get(p) != claim}
        if changed and not ctx.store.disk_usage:
            self._kept.update(changed)
            names = {
                metadata.peer_key(metadata.PEER, peer): msgpack.encode((*claim, self._since[peer]))
                for peer, claim in changed.items()
            }
            self._keep(names)

    def _forget_members(self) -> None:
        """Forget who is no member any more: who comes again under that name begins anew."""
        before, self._since = self._since, self._members()
        gone = [peer for peer in self._known if self._since.get(peer) != before.get(peer)]
        for peer in gone:
            del self._known[peer]
            self._kept.pop(peer, None)
            self._ctx.peers.clear_rollback_suspicion(peer)
        if gone:
            self._keep(dict.fromkeys(metadata.peer_key(metadata.PEER, peer) for peer in gone))

    def _keep(self, named: dict[str, bytes] | dict[str, None]) -> None:
        self._ctx.runtime.send_request(STORE, PutMetadata({**named}), 0, lambda _: None)

    # --- what peers know of this node --------------------------------------------------------

    def whole(self, sender: str, claim: Claim, epoch: int) -> bool:
        """Say whether this node has what a peer heard of it, or has begun to make up for it.

        `epoch` is that of the peer's layout.
        """
        if not self._reached:
            self._reached = True
            self._keep({metadata.LAST_CONTACTED_RUN: msgpack.encode(self.life)})
        if epoch < self._since.get(self._ctx.node_id, 0):  # it was another one of this name
            return True
        if self._goes_on(sender, claim):
            why = f"another process runs as node {self._ctx.node_id}: {sender} hears it. Stop one"
            self._ctx.runtime.halt(f"{why}, or give it an id and a directory of its own")
            return False
        if self._has(claim) or claim[0] in self._made_up:
            return True
        if not self._admitting:
            self._admitting = True
            life, sequence = claim
            self._forgot(f"{sender} knows of commit {sequence} in life {life:016x} of this node")
            made_up = [*self._made_up, life][-limits.membership.RUNS_KEPT :]
            # Behind the marks of the groups, on the way to the disk as well.
            message = PutMetadata(
                {metadata.LOST_RUNS: msgpack.encode([(one, 0) for one in made_up])}
            )

            def durable(_: object) -> None:
                self._admitting = False
                self._made_up = made_up

            self._ctx.runtime.send_request(STORE, message, 0, durable)
        return False

    def _goes_on(self, sender: str, claim: Claim) -> bool:
        """Say whether a life that is not this one is still committing, as this peer hears it.

        Peers are not compared with each other: each remembers how far it heard a dead life itself.
        """
        if claim[0] in (0, self.life):
            return False
        now_ms = self._ctx.runtime.now.mono_ms
        (life, sequence), since_ms, steps = self._rises.get(sender, (NO_CLAIM, 0, 0))
        if claim[0] != life:
            self._rises[sender] = (claim, now_ms, 0)
        elif (
            claim[1] > sequence and now_ms - since_ms >= limits.membership.DUPLICATE_EVIDENCE_GAP_MS
        ):
            self._rises[sender] = (claim, now_ms, steps + 1)
            return steps + 1 >= limits.membership.DUPLICATE_EVIDENCE_STEPS
        return False

    def _has(self, claim: Claim) -> bool:
        life, sequence = claim
        if life in (0, self.life):
            return True
        for place, (own, _) in enumerate(self._own):
            if own == life:
                return sequence <= self._own[place + 1][1]  # the next one began where it ended
        # Older ones made room on a full list, and ended before the first that is left began.
        if sequence <= (self._own[0][1] if len(self._own) == limits.membership.RUNS_KEPT else 0):
            return True
        # A life that ended before it was on the list has committed nothing: it was heard only of
        # the number at which it began, and the next one began there as well.
        return any(sequence == began for _, began in self._own)


def _with_one_more(remembered: PersistedState, life: int) -> list[Claim]:
    """Return the lives of a node that begins one; the last ones, if they are too many.

    Then the life before makes room where no peer is known to have reached the last two: else a node
    that is started again and again without being heard would lose the life that peers remember.
    """
    own = _claims(remembered.metadata.get(metadata.RUNS))
    heard, began = remembered.metadata.get(metadata.LAST_CONTACTED_RUN), remembered.commit_sequence
    if len(own) == limits.membership.RUNS_KEPT and heard is not None:
        last = msgpack.decode(heard)
        if last not in (own[-1][0], own[-2][0]):
            began = own.pop()[1]
    return [*own, (life, began)][-limits.membership.RUNS_KEPT :]


def _heard(fact: bytes) -> tuple[Claim, int]:
    """Return what is remembered of a peer, and since when that one was a member."""
    life, sequence, since = msgpack.decode(fact, type=tuple[int, int, int])
    return (life, sequence), since


def _claims(fact: bytes | None) -> list[Claim]:
    return [] if fact is None else msgpack.decode(fact, type=list[Claim])
