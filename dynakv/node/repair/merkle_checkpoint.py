"""Clean marks: the leaves of groups at rest, on disk, so that a restart need not read every row.

The leaves of a hash tree live in memory. When a group was not written for a while its leaves are
flushed as a fact (`core.facts.CLEAN`), which `node/state/pending_writes.py` removes before the
group's next write; a node that is told to stop flushes all groups. So a mark that is found at start
stands for exactly the rows on disk, whatever happened. Groups without one are unknown and are
rebuilt.

A flush is right only if nothing is on its way to the group: the leaves would lack what is durable
before the mark is. It takes groups whose last change was reported. What is asked later comes behind
the flush and removes the mark again.

A group with a damaged row gets no mark: its tree is without that row, and after a restart nobody
would know it. A group without a mark is rebuilt from outlines, where the row counts again, so that
whoever compares the group comes upon the damage.
"""

from collections.abc import Callable
from functools import partial

from msgspec import MsgspecError, msgpack

from dynakv import limits
from dynakv.core.store import merkle, metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.node.messages.effects import STORE
from dynakv.node.state.context import Context

_Where = tuple[int, int]  # keyspace id, group


class CleanMarks:
    """Makes groups known at start, and flushes those that are at rest."""

    def __init__(self, ctx: Context) -> None:
        """Read the marks of the data directory, then look for groups at rest now and then."""
        self._ctx = ctx
        self._looked_at = 0  # the number of the last change at the last look
        for keyspace, group, fact in metadata.group_entries(
            ctx.store.persisted.metadata, metadata.MERKLE_CHECKPOINT
        ):
            leaves = leaves_of(fact)
            ctx.store.pending_writes.record_checkpoint(keyspace, group)
            if leaves is not None:
                ctx.store.trees.load_checkpoint(keyspace, group, leaves)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.merkle_checkpoint_delay_ms, self._look
        )

    def drain(self, then: Callable[[], None]) -> None:
        """Flush until every known group carries its mark, then call `then`.

        Nobody is listened to any more, but what had come in, or what this node does by itself, may
        still write to a group while others are flushed: pass after pass, until none is left.
        """
        self._ctx.store.pending_writes.after_pending(partial(self._drained, then))

    def _drained(self, then: Callable[[], None]) -> None:
        unmarked = self._unmarked()
        if unmarked:
            self._flush(unmarked, partial(self.drain, then))
        else:
            then()

    def _look(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.merkle_checkpoint_delay_ms, self._look
        )
        quiet = self._at_rest()
        self._looked_at = ctx.store.pending_writes.submitted
        if quiet and not ctx.store.disk_usage:
            self._flush(quiet, _nothing)

    def _at_rest(self) -> list[_Where]:
        """Return the known groups without a mark that were not written since the last look."""
        writes, looked_at = self._ctx.store.pending_writes, self._looked_at
        return [where for where in self._unmarked() if not writes.written_since(*where, looked_at)]

    def _unmarked(self) -> list[_Where]:
        ctx, marked, known = (
            self._ctx,
            self._ctx.store.pending_writes.has_checkpoint,
            self._ctx.store.trees.is_known,
        )
        damaged = ctx.store.corrupt_rows.groups(ctx.topology.by_id)
        return [
            (keyspace, group)
            for keyspace, placement in ctx.topology.by_id.items()
            for group, held in enumerate(placement.is_leaderless_replica)
            if held and not marked(keyspace, group) and known(keyspace, group)
            if (keyspace, group) not in damaged
        ]

    def _flush(self, groups: list[_Where], then: Callable[[], None]) -> None:
        """Flush a bounded number of groups, and the rest when those are durable."""
        ctx = self._ctx
        names: dict[str, bytes | None] = {}
        damaged = ctx.store.corrupt_rows.groups(ctx.topology.by_id)  # maybe since they were chosen
        for keyspace, group in groups[: limits.repair.CHECKPOINT_GROUPS_MAX]:
            leaves = (
                None if (keyspace, group) in damaged else ctx.store.trees.leaves(keyspace, group)
            )
            if leaves is not None and ctx.store.pending_writes.is_idle(keyspace, group):
                names[metadata.group_key(metadata.MERKLE_CHECKPOINT, keyspace, group)] = fact_of(
                    leaves
                )
                ctx.store.pending_writes.record_checkpoint(keyspace, group)
        rest = groups[limits.repair.CHECKPOINT_GROUPS_MAX :]
        if names:
            ctx.metrics.merkle_checkpoints += len(names)
            after = (lambda _: self._flush(rest, then)) if rest else (lambda _: then())
            ctx.runtime.send_request(STORE, PutMetadata(names), 0, after)
        elif rest:
            self._flush(rest, then)
        else:
            then()


def fact_of(leaves: list[int]) -> bytes:
    """Return the fact of a clean group: empty where nothing lies in it, else leaves and root."""
    if not any(leaves):
        return msgpack.encode((b"", 0))
    packed = merkle.pack(leaves)
    return msgpack.encode((packed, merkle.root_of(packed)))


def leaves_of(fact: bytes) -> list[int] | None:
    """Return the leaves of a fact; None where it is not what was flushed."""
    try:
        packed, root = msgpack.decode(fact, type=tuple[bytes, int])
    except MsgspecError:
        return None
    if not packed:
        return [0] * merkle.LEAVES
    return merkle.unpack(packed) if merkle.root_of(packed) == root else None


def _nothing() -> None:
    pass
