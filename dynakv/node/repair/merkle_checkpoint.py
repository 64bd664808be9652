"""Saves the Merkle trees of idle shard groups, so that a restart need not rebuild them.

Merkle trees are kept in memory. When a group has not been written for a while, its leaves are saved
as a metadata entry (`MERKLE_CHECKPOINT` in `core/store/metadata.py`). A clean shutdown saves all
groups. `node/state/pending_writes.py` removes the checkpoint before the group's next write. A
checkpoint that exists at startup therefore describes exactly the rows on disk, even after a crash.
A group without one has an unknown tree, which is rebuilt (`node/repair/scrub.py`).

A checkpoint is correct only if the group has no write in flight. Such a write would become durable
before the checkpoint, but would be missing from its leaves. Only groups whose last write has been
confirmed are therefore saved. A later write is ordered after the checkpoint and removes it again.
"""

from collections.abc import Callable
from functools import partial

from msgspec import MsgspecError, msgpack

from dynakv import limits
from dynakv.core.store import merkle, metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.node.messages.effects import STORE
from dynakv.node.state.context import Context

_GroupId = tuple[int, int]  # The keyspace ID and the shard group.


class MerkleCheckpoints:
    """Saves the Merkle trees of idle shard groups to disk, and loads them again at startup."""

    def __init__(self, ctx: Context) -> None:
        """Load the checkpoints from the data directory, and schedule the check for idle groups."""
        self._ctx = ctx
        # The number of writes that had been submitted at the last check.
        self._submitted_at_last_poll = 0
        for keyspace, group, encoded in metadata.group_entries(
            ctx.store.persisted.metadata, metadata.MERKLE_CHECKPOINT
        ):
            leaves = decode_checkpoint(encoded)
            ctx.store.pending_writes.record_checkpoint(keyspace, group)
            if leaves is not None:
                ctx.store.trees.load_checkpoint(keyspace, group, leaves)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.merkle_checkpoint_delay_ms, self._poll
        )

    def checkpoint_all(self, callback: Callable[[], None]) -> None:
        """Save all Merkle trees that are not on disk yet, and then call `callback`.

        Trees that are being rebuilt are skipped.

        This is used at shutdown. The node no longer accepts requests, but earlier requests and
        background work can still write to one group while others are being saved. The method
        therefore repeats until no group is left.
        """
        self._ctx.store.pending_writes.after_pending(partial(self._checkpoint_remaining, callback))

    def _checkpoint_remaining(self, callback: Callable[[], None]) -> None:
        remaining = self._groups_without_checkpoint()
        if remaining:
            self._save(remaining, partial(self.checkpoint_all, callback))
        else:
            callback()

    def _poll(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.merkle_checkpoint_delay_ms, self._poll
        )
        idle = self._idle_groups()
        self._submitted_at_last_poll = ctx.store.pending_writes.submitted
        if idle and not ctx.store.is_low_on_space:
            self._save(idle, _do_nothing)

    def _idle_groups(self) -> list[_GroupId]:
        """Return the groups that need a checkpoint and were not written since the last check."""
        writes, submitted = self._ctx.store.pending_writes, self._submitted_at_last_poll
        return [
            group_id
            for group_id in self._groups_without_checkpoint()
            if not writes.written_since(*group_id, submitted)
        ]

    def _groups_without_checkpoint(self) -> list[_GroupId]:
        ctx, has_checkpoint, is_known = (
            self._ctx,
            self._ctx.store.pending_writes.has_checkpoint,
            self._ctx.store.trees.is_known,
        )
        return [
            (keyspace, group)
            for keyspace, placement in ctx.topology.by_id.items()
            for group, is_replica in enumerate(placement.is_leaderless_replica)
            if is_replica and not has_checkpoint(keyspace, group) and is_known(keyspace, group)
        ]

    def _save(self, groups: list[_GroupId], callback: Callable[[], None]) -> None:
        """Save checkpoints for a batch of groups, and continue once they are durable."""
        ctx = self._ctx
        entries: dict[str, bytes | None] = {}
        for keyspace, group in groups[: limits.repair.CHECKPOINT_GROUPS_MAX]:
            leaves = ctx.store.trees.leaves(keyspace, group)
            if leaves is not None and ctx.store.pending_writes.is_idle(keyspace, group):
                entries[metadata.group_key(metadata.MERKLE_CHECKPOINT, keyspace, group)] = (
                    encode_checkpoint(leaves)
                )
                ctx.store.pending_writes.record_checkpoint(keyspace, group)
        rest = groups[limits.repair.CHECKPOINT_GROUPS_MAX :]
        if entries:
            ctx.metrics.merkle_checkpoints += len(entries)
            on_saved = (lambda _: self._save(rest, callback)) if rest else (lambda _: callback())
            ctx.runtime.send_request(STORE, PutMetadata(entries), 0, on_saved)
        elif rest:
            self._save(rest, callback)
        else:
            callback()


def encode_checkpoint(leaves: list[int]) -> bytes:
    """Encode the leaves of a Merkle tree for the disk, with their root hash as a checksum.

    The leaves of an empty shard group are omitted.
    """
    if not any(leaves):
        return msgpack.encode((b"", 0))
    packed = merkle.pack(leaves)
    return msgpack.encode((packed, merkle.root_of(packed)))


def decode_checkpoint(encoded: bytes) -> list[int] | None:
    """Return the leaves of a checkpoint, or None if it is malformed or its root hash is wrong."""
    try:
        packed, root = msgpack.decode(encoded, type=tuple[bytes, int])
    except MsgspecError:
        return None
    if not packed:
        return [0] * merkle.LEAVES
    return merkle.unpack(packed) if merkle.root_of(packed) == root else None


def _do_nothing() -> None:
    pass
