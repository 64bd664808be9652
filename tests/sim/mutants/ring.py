"""Mutants of ring changes. `leaderless.py` explains the conventions."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from msgspec import structs

from dynakv.core.topology import transition
from dynakv.node.coordinator import read_repair
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.repair import responder, session
from dynakv.node.repair.session import RepairOutcome
from dynakv.node.replica import replica
from dynakv.node.state import placement
from dynakv.node.topology import handoff, streaming, sync
from tests.sim.mutants.patching import patched

Mutant = Callable[[], AbstractContextManager[None]]


def _any_epoch(
    topology: Any, keyspace: int, epoch: int, response: Any, *, exact: bool = False
) -> Any:
    del epoch, exact
    found = topology.by_id.get(keyspace)
    if found is None:
        response(PeerFailure(FailureReason.UNKNOWN_KEYSPACE))
    return found


def epoch_not_compared() -> AbstractContextManager[None]:
    """Replicas serve requests regardless of the epoch with which they were routed."""
    return patched((replica, "placement_for", _any_epoch), (responder, "placement_for", _any_epoch))


def stale_read_repair_accepted() -> AbstractContextManager[None]:
    """Replicas accept read repair writes that were routed with an outdated layout."""
    original = replica.Replica.write

    def mutated(self: replica.Replica, message: Any, *rest: Any, local: bool) -> None:
        if message.watermarks is not None:
            known = self._ctx.topology.by_id.get(message.keyspace)
            message = structs.replace(message, epoch=known.epoch if known else message.epoch)
        original(self, message, *rest, local=local)

    return patched((replica.Replica, "write", mutated))


def read_repair_to_former_replicas() -> AbstractContextManager[None]:
    """Read repair of a shard group in transition writes only to its former replicas."""
    original = read_repair.ReadRepair.__init__

    def begin(
        self: read_repair.ReadRepair,
        ctx: Any,
        replica: Any,
        placement_arg: Any,
        resolver: Any,
        *rest: Any,
    ) -> None:
        original(self, ctx, replica, placement_arg, resolver, *rest)
        if self._copies_required > placement_arg.keyspace.write_quorum:
            self._copies_required = placement_arg.keyspace.write_quorum

    def replicas_of(self: read_repair.ReadRepair, i: int) -> Any:
        group = self._placement.groups_of([self._resolver.keys[i]])[0]
        move = self._placement.transitions.get(group)
        return (
            move.previous_replicas
            if move and move.previous_replicas
            else self._placement.replicas[group]
        )

    return patched(
        (read_repair.ReadRepair, "__init__", begin),
        (read_repair.ReadRepair, "_replicas_of", replicas_of),
    )


def quorum_off_by_one() -> AbstractContextManager[None]:
    """The read and write quorums of a shard group in transition are one too small."""
    original = transition.group_quorums

    def quorums(keyspace: Any, group: int, move: Any) -> Any:
        own = original(keyspace, group, move)
        return structs.replace(own, r=max(1, own.r - 1), w=max(1, own.w - 1)) if move else own

    return patched((placement, "group_quorums", quorums))


def caught_up_before_streaming() -> AbstractContextManager[None]:
    """A new replica reports that it has caught up before it has streamed anything."""
    return patched((streaming.Streaming, "caught_up_groups", lambda self: list(self._groups)))


def streaming_from_one_replica() -> AbstractContextManager[None]:
    """A new replica counts as caught up after streaming from only one other replica."""
    return patched((streaming, "majority", lambda _: 2))


def rejoin_before_handoff() -> AbstractContextManager[None]:
    """A node rejoins a shard group before it has handed off its old rows of that group."""
    return patched((transition, "_can_join", lambda node, _, seen: node in seen.up))


def step_without_barrier() -> AbstractContextManager[None]:
    """A transition streams and advances while replicas still accept writes of the old epoch.

    This breaks an invariant only if the rebalancer also does not wait for all nodes to have the new
    layout (`docs/internals/simulator.md`).
    """
    original = transition._advance_keyspace

    def advanced(keyspace: Any, way: Any, seen: Any, epoch: int) -> Any:
        if not keyspace.transitions:
            return original(keyspace, way, seen, epoch)
        refused = structs.replace(keyspace, oldest_accepted_epoch=keyspace.epoch)
        after = original(refused, way, seen, epoch)
        return keyspace if after == refused else after

    def mine(self: streaming.Streaming) -> Any:
        return [
            ((keyspace, group), move)
            for keyspace, placement in self._ctx.topology.by_id.items()
            for group, move in placement.transitions.items()
            if placement.is_leaderless_replica[group]
            and self._ctx.node_id
            in transition.replicas_to_catch_up(move, placement.keyspace.placement[group])
        ]

    return patched(
        (transition, "_advance_keyspace", advanced),
        (streaming.Streaming, "_local_transitions", mine),
    )


def streaming_misses_last_page() -> AbstractContextManager[None]:
    """A repair session for a shard group in transition ends before its last page."""
    original = session.RepairSession._pause

    def pause(self: session.RepairSession) -> None:
        if self._group in self._placement.transitions:
            self._end(RepairOutcome.DONE)
        else:
            original(self)

    return patched((session.RepairSession, "_pause", pause))


def revert_skips_a_group() -> AbstractContextManager[None]:
    """Reverting a ring change does not move the last shard group back."""
    original = transition.revert_change

    def reverted(layout: Any) -> Any:
        back = original(layout)
        assert back.change is not None
        ways = tuple(
            structs.replace(
                way,
                groups=way.groups[:-1],
                replicas=way.replicas[:-1],
                original_replicas=way.original_replicas[:-1],
            )
            for way in back.change.destinations
        )
        return structs.replace(back, change=structs.replace(back.change, destinations=ways))

    return patched((transition, "revert_change", reverted))


def new_replica_without_gc_fence() -> AbstractContextManager[None]:
    """A new replica has no GC fence, so it accepts writes whose tombstones were purged."""
    return patched((sync.LayoutSync, "_raise_gc_fences", lambda *_: {}))


def handoff_bypasses_gc_fence() -> AbstractContextManager[None]:
    """Rows that a former replica hands off pass the GC fence of the current replicas."""
    original = handoff._PageHandoff._send

    def send(self: handoff._PageHandoff, message: Any, callback: Any) -> None:
        if isinstance(message, ReplicaWriteRequest):
            watermarks = [self._peer_watermark] * len(
                message.records
            )  # the receiver's watermark, not the sender's
            message = structs.replace(message, watermarks=watermarks)
        original(self, message, callback)

    return patched((handoff._PageHandoff, "_send", send))


def handoff_skipped() -> AbstractContextManager[None]:
    """A former replica removes its rows without sending them to the current replicas."""

    def start(self: handoff._PageHandoff, _after: bytes | None) -> None:
        self._peers = []
        self._finish_replica()

    return patched((handoff._PageHandoff, "start", start))


MUTANTS: dict[str, Mutant] = {
    mutant.__name__: mutant
    for mutant in (
        epoch_not_compared,
        stale_read_repair_accepted,
        read_repair_to_former_replicas,
        quorum_off_by_one,
        caught_up_before_streaming,
        streaming_from_one_replica,
        rejoin_before_handoff,
        step_without_barrier,
        streaming_misses_last_page,
        revert_skips_a_group,
        new_replica_without_gc_fence,
        handoff_bypasses_gc_fence,
        handoff_skipped,
    )
}
