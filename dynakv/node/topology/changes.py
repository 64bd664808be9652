"""Changes of the layout: one member makes them, all make them durable, nobody stops serving.

One member at a time makes layouts (`node/topology/meta_group.py`). Whoever is asked hands the
change to it. It has the layout of the next epoch decided, makes it durable at its own disk, sends
it to every member, and answers when all who are up have it in force, which each has only when its
disk does. Members that are down hear of it later; those that are up must be a majority, also of the
replicas of every group of a keyspace that is made. A keyspace is not dropped while enough of its
replicas are away to go on answering for it by themselves. A keyspace that was made is known
wherever it is asked for, since nobody says that there is none before a majority has said so
(`node/request/unknown_keyspace.py`).

Whatever is interrupted finishes by itself (`node/topology/sync.py`): a layout once decided is never
taken back. Who waits too long for the answer hears that the outcome is unknown.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.changes import (
    LayoutChange,
    RingRequest,
    apply_layout_change,
    check_replicas_available,
    describe_subject,
    may_still_be_served,
    validate_layout_change,
)
from dynakv.core.topology.keyspace_changes import check_layout_size, name_of
from dynakv.core.topology.layout import KeyspaceId, Layout, NodeId, encode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.node.messages.peer import NOT_EXECUTED_REASONS, FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    ProposeLayoutRequest,
    ProposeLayoutResponse,
    PushLayoutRequest,
    PushLayoutResponse,
)
from dynakv.node.request.validation import check_restored_alone, check_timeout
from dynakv.node.state.context import Context
from dynakv.node.topology.meta_group import Deciding
from dynakv.node.topology.sync import Layouts

# What is left of a deadline goes along with a change that is handed on, less this: the answer of
# the member that makes it says more than the silence that would end the wait here.
_ON_THE_WAY_MS: Final = 2 * limits.api.DEADLINE_BUCKET_MS


class _Pending:
    """A change at the member that makes it, until it is answered."""

    __slots__ = ("answer", "before", "change", "deadline_ms", "epoch", "keyspace_id")

    def __init__(
        self,
        change: LayoutChange,
        deadline_ms: int,
        answer: Callable[[ProposeLayoutResponse], None],
    ) -> None:
        self.change = change
        self.deadline_ms = deadline_ms
        self.answer = answer
        self.epoch = 0  # that the layout has with it; 0: not begun
        self.before: Layout | None = None  # which it changes
        self.keyspace_id = 0


class Changes:
    """Takes the changes of one node, and makes them where it is the member that does."""

    def __init__(self, ctx: Context, layouts: Layouts, deciding: Deciding) -> None:
        """Serve changes of the layout that `layouts` keeps."""
        self._ctx = ctx
        self._layouts = layouts
        self._deciding = deciding
        self._undecided = False  # a layout was made here, and it is not known what became of it
        layouts.progress = self._answer_if_all_have_it
        deciding.ready = self._next
        ctx.topology.subscribe(self._go_on)
        self._waiting: deque[_Pending] = deque()
        self._current: _Pending | None = None

    @property
    def idle(self) -> bool:
        """Whether this node makes changes, and nobody waits for one."""
        busy = self._current is not None or self._waiting or self._layouts.keeping
        return self._deciding.here and not (busy or self._undecided)

    def publish(self, layout: Layout) -> None:
        """Put a layout in force that is the next step of a change under way; only when `idle`."""
        self._decide(layout, self._ctx.runtime.deadline(0), lambda _: None)

    def _decide(self, layout: Layout, deadline_ms: int, failed: Callable[[Failure], None]) -> None:
        """Have a layout decided; only then keep it and send it to the others."""
        self._undecided = True
        staying = {member.node_id for member in layout.members}
        gone = [peer for peer in self._ctx.peers.ids if peer not in staying]

        def ended(failure: Failure | None) -> None:
            self._undecided = False
            if failure is None:
                self._layouts.keep(layout, partial(self._send, layout, deadline_ms, gone))
            else:
                failed(failure)
                self._go_on()

        self._deciding.decide(layout, ended)

    def asked(
        self,
        message: ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest,
        reply: Callable[[PeerResponse], None],
    ) -> None:
        """Serve a peer."""
        match message:
            case ProposeLayoutRequest():
                self._forwarded(message.change, reply)
            case PushLayoutRequest():
                self._layouts.take(message.layout, reply)
            case FetchLayoutRequest():
                reply(FetchLayoutResponse(encode(self._ctx.topology.layout)))

    # --- changing ----------------------------------------------------------------------------

    def change(self, call: int, change: LayoutChange) -> None:
        """Serve a client's change: here, or by the member that makes changes."""
        ctx = self._ctx

        def answer(reply: ProposeLayoutResponse) -> None:
            if reply.failure is None:
                ctx.runtime.send_response(call, ChangeResponse([0], reply.epoch, reply.keyspace_id))
            else:
                ctx.metrics.failed_entries += 1
                ctx.runtime.send_response(call, ErrorResponse([0], reply.failure))

        reason = check_timeout(change.timeout_ms)
        if reason is not None:
            answer(_refused(ErrorKind.INVALID, reason))
            return
        alone = check_restored_alone(ctx.topology, ctx.peers, ctx.node_id)
        if alone is not None:
            answer(ProposeLayoutResponse(0, 0, alone))
            return
        deadline_ms = ctx.runtime.deadline(change.timeout_ms)

        def not_found(why: str) -> None:
            answer(_refused(ErrorKind.UNAVAILABLE, f"nothing was done: {why}"))

        found = partial(self._hand_on, _Pending(change, deadline_ms, answer))
        self._deciding.find(deadline_ms, found, not_found)

    def _hand_on(self, pending: _Pending, maker: NodeId) -> None:
        """Begin with a change here, or ask the member that makes layouts to."""
        ctx, change = self._ctx, pending.change
        if maker == ctx.node_id:
            self._submit(pending)
            return
        left_ms = max(pending.deadline_ms - ctx.runtime.now.mono_ms - _ON_THE_WAY_MS, 1)
        message = ProposeLayoutRequest(
            replace(change, timeout_ms=min(left_ms, limits.api.DEADLINE_MS_MAX))
        )
        then = partial(self._handed_on, maker, change, pending.answer)
        ctx.runtime.send_request(maker, message, pending.deadline_ms, then)

    def _handed_on(
        self,
        maker: NodeId,
        change: LayoutChange,
        answer: Callable[[ProposeLayoutResponse], None],
        reply: object,
    ) -> None:
        if isinstance(reply, ProposeLayoutResponse):
            answer(reply)
            return
        assert isinstance(reply, PeerFailure)
        if reply.reason in NOT_EXECUTED_REASONS:
            why = f"nothing was done: member {maker}, which makes the layouts, is down"
            if reply.reason is not FailureReason.UNREACHABLE:
                why = f"nothing was done: member {maker} refused: {reply.reason.name.lower()}"
            answer(_refused(ErrorKind.UNAVAILABLE, why))
        else:
            why = f"member {maker}, which makes the layouts, did not answer in time"
            answer(_refused(ErrorKind.UNKNOWN, _maybe(change, why)))

    def _forwarded(self, change: LayoutChange, reply: Callable[[PeerResponse], None]) -> None:
        """Serve a change that another member was asked for."""
        ctx = self._ctx
        if not self._deciding.leads:
            why = f"nothing was done: member {ctx.node_id} does not change the layout; try again"
            reply(_refused(ErrorKind.UNAVAILABLE, why))
        else:
            self._submit(_Pending(change, ctx.runtime.deadline(change.timeout_ms), reply))

    def _submit(self, pending: _Pending) -> None:
        if len(self._waiting) >= limits.topology.QUEUED_CHANGES_MAX:
            pending.answer(
                _refused(
                    ErrorKind.EXHAUSTED,
                    f"nothing was done: {len(self._waiting)} changes of the layout wait already,"
                    " the most that may; come back later",
                )
            )
            return
        self._waiting.append(pending)
        self._ctx.runtime.call_at(pending.deadline_ms, self._expire)
        self._next()

    def _go_on(self) -> None:
        """Take up a change that came while a step of the ring was on its way to the disk."""
        if self._waiting:
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms, self._next)

    def _next(self) -> None:
        while self._waiting and self._current is None and self._deciding.here:
            if self._layouts.keeping or self._undecided:
                return  # a step of the ring is being made, and wakes this
            pending = self._waiting.popleft()
            failure = self._begin(pending)
            if failure is not None:
                pending.answer(ProposeLayoutResponse(self._layouts.epoch, 0, failure))

    def _begin(self, pending: _Pending) -> Failure | None:
        """Make the layout that a change asks for; return why not, if so."""
        ctx, change = self._ctx, pending.change
        failure = validate_layout_change(ctx.topology.layout, change) or self._not_ready(change)
        if failure is not None:
            return failure
        keyspace_id = self._new_id()
        layout = apply_layout_change(ctx.topology.layout, change, keyspace_id)
        if layout.change is not None and layout.change.start_epoch == layout.epoch:
            layout = replace(
                layout, change=replace(layout.change, started_ms=ctx.runtime.now.wall_ms)
            )
        failure = check_layout_size(layout) or check_replicas_available(
            layout, change, self._down()
        )
        if failure is not None:
            return failure
        pending.epoch, pending.before = layout.epoch, ctx.topology.layout
        if not isinstance(change, RingRequest):
            known = ctx.topology.layout.keyspace(name_of(change))
            pending.keyspace_id = int(keyspace_id if known is None else known.keyspace_id)
        self._current = pending
        self._decide(layout, pending.deadline_ms, partial(self._not_decided, pending))
        return None

    def _not_decided(self, pending: _Pending, failure: Failure) -> None:
        if self._current is pending:
            self._current = None
            pending.answer(ProposeLayoutResponse(self._layouts.epoch, 0, failure))
            self._next()

    def _not_ready(self, change: LayoutChange) -> Failure | None:
        """Return why the members cannot follow a change now, or None."""
        ctx = self._ctx
        if ctx.topology.restored:
            return _unavailable(
                f"member {ctx.node_id} was restored, and has not heard yet from every member"
                " which layout it has; try again"
            )
        down = self._down()
        if may_still_be_served(ctx.topology.layout, change, down):
            return _unavailable(
                f"members are down that could go on answering for {describe_subject(change)}: "
                f"{', '.join(down)}; start them, or if they are lost for good say so "
                "('dynakv-admin keyspace drop --force')"
            )
        if not ctx.topology.layout.has_majority_without(down):
            members = len(ctx.peers.ids) + 1
            return _unavailable(
                f"{len(down)} of {members} members are down, and a majority has to know the layout:"
                " start them, or if they are lost for good go on without them ('dynakv unsafe-recover')"
            )
        for late in self._layouts.behind():
            # Where the ring goes can be told at any time: its steps wait for those who are late.
            if late not in down and not isinstance(change, RingRequest):
                theirs = ctx.peers[late].epoch or "unknown"
                return _unavailable(
                    f"member {late} has layout epoch {theirs}, not {self._layouts.epoch} yet;"
                    " it will fetch it; try again"
                )
        return None

    def _down(self) -> list[NodeId]:
        return [peer for peer in self._ctx.peers.ids if not self._ctx.peers.is_up(peer)]

    def _new_id(self) -> KeyspaceId:
        """Return an id that no keyspace has or had: 64 random bits do not come twice."""
        while True:
            found = self._ctx.runtime.random.getrandbits(64)
            if found and found not in self._ctx.topology.by_id:
                return KeyspaceId(found)

    def _send(self, layout: Layout, deadline_ms: int, gone: Sequence[NodeId] = ()) -> None:
        """Hand the layout, durable here, to all; who misses it fetches it when it can.

        `gone` are those that it has removed: they hear it, too, and stop.
        """
        ctx = self._ctx
        message = PushLayoutRequest(encode(layout))
        until_ms = max(deadline_ms, ctx.runtime.now.mono_ms + ctx.config.request_timeout_ms)
        for peer in (*ctx.peers.ids, *gone):
            ctx.runtime.send_request(peer, message, until_ms, partial(self._adopted, peer))
        self._answer_if_all_have_it()
        if self._current is not None:
            self._look_later()

    def _look_later(self) -> None:
        """See whether those who do not answer count as down meanwhile."""
        ctx = self._ctx

        def look() -> None:
            self._answer_if_all_have_it()
            if self._current is not None:
                self._look_later()

        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms, look)

    def _adopted(self, peer: NodeId, reply: object) -> None:
        if isinstance(reply, PushLayoutResponse):
            peers = self._ctx.peers
            peers.record_epoch(peer, peers[peer].incarnation, reply.epoch)
            self._answer_if_all_have_it()

    def _answer_if_all_have_it(self) -> None:
        current = self._current
        if current is None or self._layouts.epoch < current.epoch:
            return
        if not self._missing(current):
            self._current = None
            current.answer(ProposeLayoutResponse(current.epoch, current.keyspace_id))
            self._next()

    def _missing(self, current: _Pending) -> list[NodeId]:
        """Return who has to have the layout of a change before it is answered, and has not yet."""
        ctx = self._ctx
        missing = [peer for peer in ctx.peers.ids if not self._layouts.has(peer, current.epoch)]
        before = current.before
        assert before is not None
        enough = before.has_majority_without(missing)
        if not enough or may_still_be_served(before, current.change, missing):
            return missing
        return [peer for peer in missing if ctx.peers.is_up(peer)]

    def _expire(self) -> None:
        """Answer what waited until its deadline; a change that was begun goes on without us."""
        now_ms = self._ctx.runtime.now.mono_ms
        late = [pending for pending in self._waiting if pending.deadline_ms <= now_ms]
        for pending in late:
            self._waiting.remove(pending)
            why = "nothing was done: others, or what they left behind, took until the deadline"
            pending.answer(_refused(ErrorKind.UNAVAILABLE, why))
        current = self._current
        if current is not None and current.deadline_ms <= now_ms:
            self._current = None
            missing = ", ".join(self._missing(current))
            why = f"layout epoch {current.epoch} is made, and not confirmed by {missing} yet"
            current.answer(_refused(ErrorKind.UNKNOWN, _maybe(current.change, why)))
            self._next()


def _maybe(change: LayoutChange, why: str) -> str:
    return (
        f"the change of {describe_subject(change)} may have happened or happen still: {why}; the "
        "layout shows what became of it"
    )


def _refused(kind: ErrorKind, why: str) -> ProposeLayoutResponse:
    return ProposeLayoutResponse(0, 0, Failure(kind, why))


def _unavailable(why: str) -> Failure:
    return Failure(ErrorKind.UNAVAILABLE, f"nothing was done: {why}")
