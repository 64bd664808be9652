"""Serves requests to change the cluster metadata, such as creating a keyspace or adding a node.

The cluster metadata is called the *layout*, and its version number is the *epoch*. Only the *meta
leader*, the leader of the Raft group that stores the layout, creates new layouts
(`node/topology/meta_group.py`). Any other node forwards the request to it. The meta leader commits
the layout of the next epoch, persists it, and pushes it to every cluster member. It responds when
all members that are up have persisted and applied it. Members that are down fetch it later. The
cluster serves clients throughout.

A change requires that a majority of the members are up. Creating a keyspace also requires a
majority of the replicas of each of its shard groups. A keyspace is not dropped while enough of its
replicas are unreachable to keep serving it on their own. A new keyspace is visible through every
node, because a node reports a keyspace as unknown only after a majority has confirmed that it does
not exist (`node/request/unknown_keyspace.py`).

A committed layout is never revoked, and an interrupted change completes by itself
(`node/topology/sync.py`). A request that times out after its change has started gets an unknown
outcome.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.auth.changes import AuthChange
from dynakv.core.topology.changes import (
    LayoutChange,
    RecordBackup,
    apply_layout_change,
    check_replicas_available,
    describe_subject,
    may_still_be_served,
    validate_layout_change,
)
from dynakv.core.topology.keyspace_changes import KeyspaceChange, check_layout_size, name_of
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
from dynakv.node.request.validation import check_restored_without_peers, check_timeout
from dynakv.node.state.context import Context
from dynakv.node.topology.meta_group import MetaGroup
from dynakv.node.topology.sync import LayoutSync

# A forwarded change gets the remaining time minus this margin. The meta leader then times out
# first, and its error is more informative than a timeout on the forwarding node.
_FORWARDING_MARGIN_MS: Final = 2 * limits.api.DEADLINE_BUCKET_MS


class _PendingChange:
    """A request to change keyspaces or the ring that has not been responded to yet."""

    __slots__ = ("change", "deadline_ms", "epoch", "keyspace_id", "previous_layout", "respond")

    def __init__(
        self,
        change: LayoutChange,
        deadline_ms: int,
        respond: Callable[[ProposeLayoutResponse], None],
    ) -> None:
        self.change = change
        self.deadline_ms = deadline_ms
        self.respond = respond
        self.epoch = 0  # The epoch of the new layout, or 0 if the change has not started.
        self.previous_layout: Layout | None = None  # The layout before the change.
        self.keyspace_id = 0


class LayoutChanges:
    """Serves requests to change the layout (the cluster's members, keyspaces and placement).

    The leader of the metadata Raft group executes them one at a time. Any other node forwards them
    to that leader.
    """

    def __init__(self, ctx: Context, layouts: LayoutSync, meta_group: MetaGroup) -> None:
        """Commit cluster metadata through `meta_group`, and apply it locally through `layouts`."""
        self._ctx = ctx
        self._layouts = layouts
        self._meta_group = meta_group
        self._committing = False  # A layout has been proposed, and the outcome is not known yet.
        layouts.on_peer_progress = self._respond_if_confirmed
        meta_group.on_ready = self._start_next
        ctx.topology.subscribe(self._resume_queue)
        self._queue: deque[_PendingChange] = deque()
        self._current: _PendingChange | None = None

    @property
    def is_idle(self) -> bool:
        """True if this node may commit cluster metadata and no change is queued or in progress."""
        busy = self._current is not None or self._queue or self._layouts.is_persisting
        return self._meta_group.is_ready and not (busy or self._committing)

    def publish(self, layout: Layout) -> None:
        """Commit and distribute a layout that no client requested, such as a ring change's step.

        Call this only if `is_idle`. A failure is ignored, because the caller tries again.
        """
        self._commit(layout, self._ctx.runtime.deadline(0), lambda _: None)

    def _commit(
        self, layout: Layout, deadline_ms: int, on_failure: Callable[[Failure], None]
    ) -> None:
        """Commit new cluster metadata through Raft, and only then persist it and push it out."""
        self._committing = True
        staying = {member.node_id for member in layout.members}
        removed = [peer for peer in self._ctx.peers.ids if peer not in staying]

        def on_outcome(failure: Failure | None) -> None:
            self._committing = False
            if failure is None:
                self._layouts.install(layout, partial(self._push, layout, deadline_ms, removed))
            else:
                on_failure(failure)
                self._resume_queue()

        self._meta_group.commit(layout, on_outcome)

    def handle(
        self,
        message: ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest,
        respond: Callable[[PeerResponse], None],
    ) -> None:
        """Serve a peer's request to change, store or fetch the layout (the cluster metadata)."""
        match message:
            case ProposeLayoutRequest():
                self._handle_forwarded(message.change, respond)
            case PushLayoutRequest():
                self._layouts.receive(message.layout, respond)
            case FetchLayoutRequest():
                respond(FetchLayoutResponse(self._ctx.topology.encoded_layout))

    # --- executing changes -------------------------------------------------------------------

    def change(self, call_id: int, change: LayoutChange) -> None:
        """Serve a client's request to change keyspaces or the ring.

        The leader of the metadata Raft group executes it, so the request is forwarded if that is
        another node.
        """
        ctx = self._ctx

        def respond(response: ProposeLayoutResponse) -> None:
            if response.failure is None:
                ctx.runtime.send_response(
                    call_id, ChangeResponse([0], response.epoch, response.keyspace_id)
                )
            else:
                ctx.metrics.failed_entries += 1
                ctx.runtime.send_response(call_id, ErrorResponse([0], response.failure))

        reason = check_timeout(change.timeout_ms)
        if reason is not None:
            respond(_failure_response(ErrorKind.INVALID, reason))
            return
        failure = check_restored_without_peers(ctx.topology, ctx.peers, ctx.node_id)
        if failure is not None:
            respond(ProposeLayoutResponse(0, 0, failure))
            return
        deadline_ms = ctx.runtime.deadline(change.timeout_ms)

        def on_no_leader(detail: str) -> None:
            respond(_failure_response(ErrorKind.UNAVAILABLE, f"nothing was done: {detail}"))

        on_leader = partial(self._dispatch, _PendingChange(change, deadline_ms, respond))
        self._meta_group.find_leader(deadline_ms, on_leader, on_no_leader)

    def _dispatch(self, pending: _PendingChange, leader: NodeId) -> None:
        """Queue a change if this node leads the metadata Raft group, or else forward it."""
        ctx, change = self._ctx, pending.change
        if leader == ctx.node_id:
            self._submit(pending)
            return
        remaining_ms = max(pending.deadline_ms - ctx.runtime.now.mono_ms - _FORWARDING_MARGIN_MS, 1)
        message = ProposeLayoutRequest(
            replace(change, timeout_ms=min(remaining_ms, limits.api.DEADLINE_MS_MAX))
        )
        callback = partial(self._on_forward_response, leader, change, pending.respond)
        ctx.runtime.send_request(leader, message, pending.deadline_ms, callback)

    def _on_forward_response(
        self,
        leader: NodeId,
        change: LayoutChange,
        respond: Callable[[ProposeLayoutResponse], None],
        response: object,
    ) -> None:
        if isinstance(response, ProposeLayoutResponse):
            respond(response)
            return
        assert isinstance(response, PeerFailure)
        if response.reason in NOT_EXECUTED_REASONS:
            detail = f"nothing was done: the meta leader, node {leader}, is down"
            if response.reason is not FailureReason.UNREACHABLE:
                detail = (
                    f"nothing was done: node {leader} rejected the request: "
                    f"{response.reason.name.lower()}"
                )
            respond(_failure_response(ErrorKind.UNAVAILABLE, detail))
        else:
            detail = f"the meta leader, node {leader}, did not respond in time"
            respond(_failure_response(ErrorKind.UNKNOWN, _describe_unknown_outcome(change, detail)))

    def _handle_forwarded(
        self, change: LayoutChange, respond: Callable[[PeerResponse], None]
    ) -> None:
        """Queue a cluster metadata change that a peer forwarded, or reject it if not the leader."""
        ctx = self._ctx
        if not self._meta_group.is_leader:
            detail = f"nothing was done: node {ctx.node_id} is not the meta leader. Try again"
            respond(_failure_response(ErrorKind.UNAVAILABLE, detail))
        else:
            self._submit(_PendingChange(change, ctx.runtime.deadline(change.timeout_ms), respond))

    def _submit(self, pending: _PendingChange) -> None:
        if len(self._queue) >= limits.topology.QUEUED_CHANGES_MAX:
            pending.respond(
                _failure_response(
                    ErrorKind.EXHAUSTED,
                    f"nothing was done: {len(self._queue)} layout changes are already queued,"
                    " which is the limit. Try again later",
                )
            )
            return
        self._queue.append(pending)
        self._ctx.runtime.call_at(pending.deadline_ms, self._fail_expired)
        self._start_next()

    def _resume_queue(self) -> None:
        """Restart the queue of changes, which waits while other cluster metadata is applied."""
        if self._queue:
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms, self._start_next)

    def _start_next(self) -> None:
        while self._queue and self._current is None and self._meta_group.is_ready:
            if self._layouts.is_persisting or self._committing:
                return  # A rebalancing step is in progress. The queue is resumed when it ends.
            pending = self._queue.popleft()
            failure = self._start_change(pending)
            if failure is not None:
                pending.respond(ProposeLayoutResponse(self._layouts.epoch, 0, failure))

    def _start_change(self, pending: _PendingChange) -> Failure | None:
        """Build and propose the new cluster metadata for a change. Return any failure."""
        ctx, change = self._ctx, pending.change
        failure = validate_layout_change(ctx.topology.layout, change) or self._check_cluster_ready(
            change
        )
        if failure is not None:
            return failure
        keyspace_id = self._new_keyspace_id()
        layout = apply_layout_change(ctx.topology.layout, change, keyspace_id)
        if layout.change is not None and layout.change.start_epoch == layout.epoch:
            layout = replace(
                layout, change=replace(layout.change, started_ms=ctx.runtime.now.wall_ms)
            )
        failure = check_layout_size(layout) or check_replicas_available(
            layout, change, self._down_members()
        )
        if failure is not None:
            return failure
        pending.epoch, pending.previous_layout = layout.epoch, ctx.topology.layout
        if isinstance(change, KeyspaceChange):
            existing = ctx.topology.layout.keyspace(name_of(change))
            pending.keyspace_id = int(keyspace_id if existing is None else existing.keyspace_id)
        self._current = pending
        self._commit(layout, pending.deadline_ms, partial(self._on_commit_failed, pending))
        return None

    def _on_commit_failed(self, pending: _PendingChange, failure: Failure) -> None:
        if self._current is pending:
            self._current = None
            pending.respond(ProposeLayoutResponse(self._layouts.epoch, 0, failure))
            self._start_next()

    def _check_cluster_ready(self, change: LayoutChange) -> Failure | None:
        """Return a failure if the cluster is not able to apply a change now, and otherwise None."""
        ctx = self._ctx
        if ctx.topology.restored:
            return _unavailable(
                f"node {ctx.node_id} was restored from a backup, and is still checking whether "
                "other members have a newer layout. Try again"
            )
        down = self._down_members()
        if may_still_be_served(ctx.topology.layout, change, down):
            return _unavailable(
                "these members are unreachable and could still be serving "
                f"{describe_subject(change)}: {', '.join(down)}. Start them, or if they are "
                "permanently lost, run 'dynakv-admin keyspace drop --force'"
            )
        if not ctx.topology.layout.has_majority_without(down):
            members = len(ctx.peers.ids) + 1
            return _unavailable(
                f"{len(down)} of {members} members are down, and a layout change needs a majority."
                " Start them, or if they are permanently lost, run 'dynakv unsafe-recover'"
            )
        for lagging in self._layouts.lagging_members():
            # A ring change is accepted anyway, because each of its steps waits for lagging members.
            # A change to users is accepted too, so that one slow member cannot block a revocation.
            if lagging not in down and isinstance(change, KeyspaceChange):
                peer_epoch = ctx.peers[lagging].epoch or "unknown"
                return _unavailable(
                    f"member {lagging} has layout epoch {peer_epoch} and has not fetched epoch"
                    f" {self._layouts.epoch} yet. Try again"
                )
        return None

    def _down_members(self) -> list[NodeId]:
        return [peer for peer in self._ctx.peers.ids if not self._ctx.peers.is_up(peer)]

    def _new_keyspace_id(self) -> KeyspaceId:
        """Return a new keyspace ID. With 64 random bits, dropped IDs do not recur either."""
        while True:
            candidate = self._ctx.runtime.random.getrandbits(64)
            if candidate and candidate not in self._ctx.topology.by_id:
                return KeyspaceId(candidate)

    def _push(self, layout: Layout, deadline_ms: int, removed: Sequence[NodeId] = ()) -> None:
        """Send new cluster metadata, which is durable on this node, to all cluster members.

        A member that misses it fetches it later. `removed` lists the members that the new metadata
        removes. They also receive it, and then shut down.
        """
        ctx = self._ctx
        message = PushLayoutRequest(encode(layout))
        until_ms = max(deadline_ms, ctx.runtime.now.mono_ms + ctx.config.request_timeout_ms)
        for peer in (*ctx.peers.ids, *removed):
            ctx.runtime.send_request(peer, message, until_ms, partial(self._on_push_response, peer))
        self._respond_if_confirmed()
        if self._current is not None:
            self._schedule_poll()

    def _schedule_poll(self) -> None:
        """Check again later whether the current metadata change can be reported as successful.

        A member that has not confirmed the change may by then be marked as down, and need not be
        waited for.
        """
        ctx = self._ctx

        def poll() -> None:
            self._respond_if_confirmed()
            if self._current is not None:
                self._schedule_poll()

        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms, poll)

    def _on_push_response(self, peer: NodeId, response: object) -> None:
        if isinstance(response, PushLayoutResponse):
            peers = self._ctx.peers
            peers.record_epoch(peer, peers[peer].incarnation, response.epoch)
            self._respond_if_confirmed()

    def _respond_if_confirmed(self) -> None:
        current = self._current
        if current is None or self._layouts.epoch < current.epoch:
            return
        if not self._unconfirmed_members(current):
            self._current = None
            current.respond(ProposeLayoutResponse(current.epoch, current.keyspace_id))
            self._start_next()

    def _unconfirmed_members(self, current: _PendingChange) -> list[NodeId]:
        """Return the nodes that must still confirm new cluster metadata before its change succeeds.

        Nodes that are down are left out if the remaining confirmations are enough.
        """
        ctx = self._ctx
        missing = [
            peer for peer in ctx.peers.ids if not self._layouts.peer_has_epoch(peer, current.epoch)
        ]
        before = current.previous_layout
        assert before is not None
        enough = before.has_majority_without(missing)
        if not enough or may_still_be_served(before, current.change, missing):
            return missing
        return [peer for peer in missing if ctx.peers.is_up(peer)]

    def _fail_expired(self) -> None:
        """Fail the requests that have timed out. A change that has started still continues."""
        now_ms = self._ctx.runtime.now.mono_ms
        expired = [pending for pending in self._queue if pending.deadline_ms <= now_ms]
        for pending in expired:
            self._queue.remove(pending)
            detail = (
                "nothing was done: the request timed out while it waited for earlier layout changes"
            )
            pending.respond(_failure_response(ErrorKind.UNAVAILABLE, detail))
        current = self._current
        if current is not None and current.deadline_ms <= now_ms:
            self._current = None
            missing = ", ".join(self._unconfirmed_members(current))
            detail = (
                f"layout epoch {current.epoch} was created, but is not confirmed by {missing} yet"
            )
            current.respond(
                _failure_response(
                    ErrorKind.UNKNOWN, _describe_unknown_outcome(current.change, detail)
                )
            )
            self._start_next()


def _describe_unknown_outcome(change: LayoutChange, detail: str) -> str:
    if isinstance(change, RecordBackup):
        return f"the backup may or may not be recorded: {detail}. It is safe to report it again"
    first, second = (
        ("user list", "role list") if isinstance(change, AuthChange) else ("ring", "keyspace list")
    )
    return (
        f"the change of {describe_subject(change)} may or may not be applied: {detail}. Check the "
        f"result with 'dynakv-admin {first}' or 'dynakv-admin {second}'"
    )


def _failure_response(kind: ErrorKind, detail: str) -> ProposeLayoutResponse:
    return ProposeLayoutResponse(0, 0, Failure(kind, detail))


def _unavailable(detail: str) -> Failure:
    return Failure(ErrorKind.UNAVAILABLE, f"nothing was done: {detail}")
