"""The node's in-memory state about the data on its own disk.

The rows themselves belong to the storage engine, which the node reaches by sending requests to
`STORE`. This module holds what the node keeps beside them: the row cache, the Merkle trees, the GC
watermarks, the writes in progress, and the groups that cannot be trusted.
"""

from collections.abc import Mapping

from dynakv.core.store import metadata
from dynakv.core.store.cache import RecordCache
from dynakv.core.store.disk_space import DiskSpace, DiskUsage
from dynakv.core.store.merkle import MerkleTrees
from dynakv.core.store.operations import PersistedState, PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.gc_watermarks import GCWatermarks, GroupId
from dynakv.node.state.pending_writes import PendingWrites
from dynakv.node.state.placement import FormerGroups, Placement
from dynakv.node.state.runtime import ResponseCallback, Runtime
from dynakv.node.state.throttle import SerialQueue


class LocalStore:
    """The in-memory state that describes the local disk.

    Attributes:
        persisted: The state that was read from the data directory at startup. It is not updated.
        cache: Recently used rows.
        trees: The Merkle tree of each shard group.
        gc_watermarks: The GC fence and the GC watermark of each shard group.
        pending_writes: Submits row changes to the disk and tracks those in progress.
        recovering: The shard groups that may have lost acknowledged data and therefore serve no
            reads. Each maps to the replicas whose data has been merged since then.
        recovery_reason: The reason with which one of these groups was marked most recently.
        raft_recovering: The Raft groups that are marked as recovering on disk, each with the
            reason. Their members must not be started from the local rows.
        former_groups: The shard groups that this node no longer replicates.
        count_queue: Runs the key counts on disk one at a time.
        disk_space: The last measurement of the disk, which gossip publishes.
        disk_usage: The fill level of the disk.
        disk_backlogged: True while so many writes wait for the disk that new ones are rejected.
    """

    def __init__(
        self,
        persisted: PersistedState,
        config: NodeConfig,
        runtime: Runtime,
        placements: Mapping[int, Placement],
    ) -> None:
        """Start with the state that was read from the data directory."""
        self._runtime = runtime
        self.persisted = persisted
        self.cache = RecordCache(config.cache_bytes_max)
        self.trees = MerkleTrees(empty=persisted.empty)
        self.gc_watermarks = GCWatermarks(persisted.metadata)
        self.pending_writes = PendingWrites(self._send_to_store)
        self.recovering: dict[GroupId, dict[NodeId, None]] = {}
        self.recovery_reason = ""
        self.raft_recovering: dict[GroupId, str] = {}
        marks = metadata.group_entries(persisted.metadata, metadata.RECOVERING)
        for keyspace, group, reason in marks:
            if keyspace in placements and placements[keyspace].raft:
                self.raft_recovering[keyspace, group] = reason.decode(errors="replace")
            else:
                self.recovering[keyspace, group] = {}
                self.recovery_reason = reason.decode(errors="replace")
        self.former_groups = FormerGroups(self.recovering)
        self.count_queue = SerialQueue()
        self.disk_space = DiskSpace()
        self.disk_usage = DiskUsage.NORMAL
        self.disk_backlogged = False

    @property
    def is_low_on_space(self) -> bool:
        """True if the disk is almost full or full, so that it accepts at most deletes."""
        return self.disk_usage is not DiskUsage.NORMAL

    def set_disk_usage(self, disk_usage: DiskUsage) -> None:
        """Record the fill level of the disk."""
        self.disk_usage = disk_usage

    def set_disk_backlogged(self, *, backlogged: bool) -> None:
        """Record whether so many writes wait for the disk that new ones must be rejected."""
        self.disk_backlogged = backlogged

    def start_recovery(self, group_id: GroupId) -> None:
        """Stop serving reads of a shard group that may have lost data, until it is repaired.

        If the group was already recovering, its repair starts again from the beginning.
        """
        self.recovering[group_id] = {}

    def postpone_recovery(self, group_id: GroupId) -> None:
        """Move a shard group that has lost data behind the other groups that wait for repair."""
        self.recovering[group_id] = self.recovering.pop(group_id)

    def finish_recovery(self, group_id: GroupId) -> None:
        """Let a shard group serve reads again, because its recovery from data loss has ended."""
        del self.recovering[group_id]

    def mark_raft_group(self, group_id: GroupId, reason: str) -> None:
        """Mark a Raft group as recovering. The disk stores the mark before any later write."""
        self.raft_recovering[group_id] = reason
        self._write_mark(group_id, reason.encode())

    def unmark_raft_group(self, group_id: GroupId) -> None:
        """Remove a Raft group's mark, if it has one. The disk does so before any later write."""
        if self.raft_recovering.pop(group_id, None) is not None:
            self._write_mark(group_id, None)

    def _write_mark(self, group_id: GroupId, value: bytes | None) -> None:
        write = PutMetadata({metadata.group_key(metadata.RECOVERING, *group_id): value})
        self._send_to_store(write, lambda _: None, 0)

    def update_keyspaces(self, old: Mapping[int, Placement], new: Mapping[int, Placement]) -> None:
        """Add and release the in-memory state of keyspaces after the cluster layout has changed.

        `old` and `new` map keyspace IDs to their replica placement before and after the change. If
        a keyspace was dropped, this takes time proportional to the size of the row cache.
        """
        for keyspace, placement in new.items():
            if keyspace not in old:
                self.trees.add_keyspace(keyspace)
            elif placement is not old[keyspace]:
                self._invalidate_new_trees(old[keyspace], placement)
        for keyspace in old:
            if keyspace not in new:
                self.cache.drop(keyspace)
                self.trees.drop(keyspace)
                self.pending_writes.remove_keyspace(keyspace)
                for group in range(len(old[keyspace].replicas)):
                    self.raft_recovering.pop((keyspace, group), None)

    def _invalidate_new_trees(self, old: Placement, new: Placement) -> None:
        """Schedule a Merkle tree rebuild for each newly assigned group whose tree is unknown."""
        for group, is_replica in enumerate(new.is_leaderless_replica):
            is_new = is_replica and not old.is_leaderless_replica[group]
            if is_new and not self.trees.is_known(new.keyspace_id, group):
                self.trees.invalidate(new.keyspace_id, group)

    def _send_to_store(
        self, operation: object, on_response: ResponseCallback, deadline_ms: int
    ) -> None:
        self._runtime.send_request(STORE, operation, deadline_ms, on_response)
