"""The GC fence and the GC watermark of each shard group on this node.

Tombstone GC must ensure that a deleted key cannot come back once its tombstone has been purged. It
uses two HLC timestamps per group. Both start at 0 and are stored as metadata entries (`GC_STATE` in
`core/store/metadata.py`). They never decrease, except for a fence that came from a wrong clock.

* The GC fence keeps old writes out. A record has two registers, its value and its expiry, each with
  its own timestamp. The replica rejects a register at or below the fence unless it already has that
  register or a newer one. It also accepts the register from a replica whose watermark is at least
  as high as its own (`ReplicaWriteRequest.watermarks`), because a record that such a replica still
  has cannot be obsolete here. A fence takes effect as soon as it is requested. It is acknowledged
  once it is durable, and by then all earlier writes are on disk too.
* The GC watermark is the timestamp up to which all replicas are known to have been equal.
  `core/gc_watermark.py` describes the consequences. A watermark becomes active once it is durable,
  and only then may tombstones be purged.

This module only holds the state. `node/replica/gc_fence.py` makes it durable, and
`node/replica/purge.py` purges the rows.
"""

from collections.abc import Callable, Iterator, Mapping

from msgspec import msgpack

from dynakv.core.gc_watermark import GCState
from dynakv.core.record import Record, is_purgeable
from dynakv.core.store import metadata

GroupId = tuple[int, int]  # A keyspace ID and a shard group.


_INITIAL_STATE = GCState(0, 0, 0)
_decoder = msgpack.Decoder(GCState)


class GCWatermarks:
    """The two tombstone GC timestamps of each shard group on this node: fence and watermark.

    The replica rejects new writes at or below a group's GC fence, and may purge tombstones at or
    below its GC watermark. In a keyspace where both are still 0 for all groups, requests skip the
    lookups per key.
    """

    __slots__ = (
        "_fence_lists",
        "_on_peer_watermark",
        "_states",
        "_watermark_lists",
        "peer_watermarks",
        "watermarks",
    )

    def __init__(self, entries: Mapping[str, bytes]) -> None:
        """Load the state from the metadata entries of the data directory."""
        # The active watermarks. A group without a watermark has no entry.
        self.watermarks: dict[GroupId, int] = {}
        # Higher watermarks that peers have reported and that this node has not applied yet.
        self.peer_watermarks: dict[GroupId, int] = {}
        self._on_peer_watermark: Callable[[], None] = lambda: None
        # The state of each group that is durable or is being written.
        self._states: dict[GroupId, GCState] = {}
        # The fences and the active watermarks again, as one list per keyspace ID for fast lookups.
        self._fence_lists: dict[int, list[int]] = {}
        self._watermark_lists: dict[int, list[int]] = {}
        for keyspace, group, value in metadata.group_entries(entries, metadata.GC_STATE):
            state = _decoder.decode(value)
            self._states[keyspace, group] = state
            self._set_in_list(self._fence_lists, keyspace, group, state.fence)
            self._set_watermark(keyspace, group, state.watermark)

    # --- lookups -----------------------------------------------------------------------------

    def has_watermark(self, keyspace: int) -> bool:
        """Return whether tombstones may have been purged in any shard group of a keyspace."""
        return keyspace in self._watermark_lists

    def watermarks_of(self, keyspace: int, groups: list[int]) -> list[int] | None:
        """Return for each shard group the timestamp up to which tombstones may be purged.

        The result is a new list, or None if all of these GC watermarks are 0.
        """
        watermarks = self._watermark_lists.get(keyspace)
        if watermarks is None:
            return None
        count = len(watermarks)
        result = [watermarks[group] if group < count else 0 for group in groups]
        return result if any(result) else None

    def fence(self, keyspace: int, group: int) -> int:
        """Return the timestamp at or below which a shard group rejects new writes (its GC fence).

        The value may not be durable yet.
        """
        return self._states.get((keyspace, group), _INITIAL_STATE).fence

    def watermark(self, keyspace: int, group: int) -> int:
        """Return the timestamp up to which a shard group's tombstones may be purged, or 0."""
        return self.watermarks.get((keyspace, group), 0)

    def fences_for(
        self,
        keyspace: int,
        groups: list[int],
        records: list[Record],
        source_watermarks: list[int] | None,
        *,
        from_former_replica: bool = False,
    ) -> list[int] | None:
        """Return for each record of a write the GC fence that the disk must check it against.

        The GC fence is the timestamp at or below which the replica rejects data that is new to it,
        so that deleted keys cannot come back. The GC watermark is the timestamp up to which
        tombstones may be purged.

        A record that repair copies from another replica is exempt from the fence if that replica's
        watermark is at least as high as the local one. There are two exceptions. A record that
        would be purged immediately is never exempt. A record from a former replica is not exempt
        while the fence is above the watermark, because a tombstone GC may then be running that
        relies on the contents of the current replicas.

        Args:
            keyspace: The keyspace ID.
            groups: The shard group of each record.
            records: The records to write.
            source_watermarks: The watermark of the replica from which each record was read, or None
                for new writes and hints.
            from_former_replica: True if the records come from a node that has left their groups.

        Returns:
            The fence of each record, with 0 for a record that is not affected. None if no record is
            affected.
        """
        fences = self._fence_lists.get(keyspace)
        if fences is None:
            return None
        count = len(fences)
        result: list[int] | None = None
        for i, (group, record) in enumerate(zip(groups, records, strict=True)):
            fence = fences[group] if group < count else 0
            if record.value_time > fence and record.expiry_time > fence:
                continue
            if not (0 < record.value_time <= fence or 0 < record.expiry_time <= fence):
                continue  # The record has only one register, and that is above the fence.
            if source_watermarks is not None:
                watermark = self.watermark(keyspace, group)
                is_exempt = source_watermarks[i] >= watermark and (
                    fence == watermark or not from_former_replica
                )
                if is_exempt and not is_purgeable(record, watermark):
                    continue
            if result is None:
                result = [0] * len(records)
            result[i] = fence
        return result

    def observe_peer_watermark(self, keyspace: int, group: int, watermark: int) -> None:
        """Record that a peer may purge tombstones up to `watermark`, so that this node can too.

        Tombstone GC establishes a watermark only after all replicas were proven equal up to it, so
        it is also valid for this replica. However, that proof includes raising this replica's GC
        fence (below which it rejects new writes) to the watermark. A lower fence means that the
        replica has lost that state, and the watermark is then ignored.
        """
        group_id = keyspace, group
        if watermark > self.watermarks.get(group_id, 0) and watermark <= self.fence(
            keyspace, group
        ):
            if not self.peer_watermarks:
                self._on_peer_watermark()
            self.peer_watermarks[group_id] = max(watermark, self.peer_watermarks.get(group_id, 0))

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Set the function to call when peers' reports of higher GC watermarks begin to queue."""
        self._on_peer_watermark = listener

    def take_peer_watermarks(self, count_max: int) -> Iterator[tuple[GroupId, int]]:
        """Remove and yield up to `count_max` entries of `peer_watermarks`, oldest first."""
        for group_id in list(self.peer_watermarks)[:count_max]:
            yield group_id, self.peer_watermarks.pop(group_id)

    def is_update_pending(self, keyspace: int, group: int) -> bool:
        """Return whether a higher watermark was reported or requested but is not active yet."""
        group_id = keyspace, group
        requested = self._states.get(group_id, _INITIAL_STATE).watermark
        return group_id in self.peer_watermarks or requested > self.watermarks.get(group_id, 0)

    # --- changes -----------------------------------------------------------------------------

    def raise_fence(self, keyspace: int, group: int, fence: int) -> bytes | None:
        """Make a shard group reject new writes at or below the timestamp `fence`, effective now.

        Returns the encoded GC state that the caller must write to disk, or None if the group's GC
        fence was already that high.
        """
        state = self._states.get((keyspace, group), _INITIAL_STATE)
        if fence <= state.fence:
            return None
        self._set_in_list(self._fence_lists, keyspace, group, fence)
        return self._set_state(keyspace, group, GCState(fence, state.watermark, state.purged))

    def lower_fences(self, is_wrong: Callable[[int], bool], fence: int) -> dict[str, bytes | None]:
        """Lower each GC fence for which `is_wrong` is true to `fence`, or to its group's watermark.

        Returns the metadata entries that the caller must write to disk.
        """
        entries: dict[str, bytes | None] = {}
        for (keyspace, group), state in list(self._states.items()):
            lowered = max(fence, state.watermark)
            if is_wrong(state.fence) and lowered < state.fence:
                self._set_in_list(self._fence_lists, keyspace, group, lowered)
                entries[metadata.group_key(metadata.GC_STATE, keyspace, group)] = self._set_state(
                    keyspace, group, GCState(lowered, state.watermark, state.purged)
                )
        return entries

    def request_watermark(self, keyspace: int, group: int, watermark: int) -> bytes | None:
        """Start raising the timestamp up to which a shard group's tombstones may be purged.

        `watermark` must not be above the group's GC fence. Returns the encoded GC state that the
        caller must write to disk before it calls `activate_watermark`, or None if a watermark at
        least as high is already durable or being written.
        """
        state = self._states.get((keyspace, group), _INITIAL_STATE)
        if watermark <= state.watermark:
            return None
        assert watermark <= state.fence, "a GC watermark must not be above the group's GC fence"
        return self._set_state(keyspace, group, GCState(state.fence, watermark, state.purged))

    def activate_watermark(self, keyspace: int, group: int, watermark: int) -> None:
        """Allow a shard group's tombstones to be purged up to a watermark that is now durable.

        This has no effect if the node has stopped replicating the group in the meantime.
        """
        requested = self._states.get((keyspace, group), _INITIAL_STATE).watermark
        if self.watermark(keyspace, group) < watermark <= requested:
            self._set_watermark(keyspace, group, watermark)

    def record_purge(self, keyspace: int, group: int, watermark: int) -> bytes:
        """Record that a shard group's tombstones up to `watermark` have been purged.

        Returns the encoded GC state that the caller must write to disk.
        """
        state = self._states[keyspace, group]
        return self._set_state(
            keyspace, group, GCState(state.fence, state.watermark, max(state.purged, watermark))
        )

    def groups_to_purge(self) -> list[GroupId]:
        """Return the shard groups that may still have purgeable tombstones on disk, sorted."""
        return [
            group_id
            for group_id, state in sorted(self._states.items())
            if state.purged < self.watermarks.get(group_id, 0)
        ]

    def remove_group(self, keyspace: int, group: int) -> None:
        """Discard the tombstone GC state of a shard group that this node no longer replicates."""
        group_id = keyspace, group
        self._states.pop(group_id, None)
        self.watermarks.pop(group_id, None)
        self.peer_watermarks.pop(group_id, None)
        for lists in (self._fence_lists, self._watermark_lists):
            if group < len(lists.get(keyspace, ())):
                lists[keyspace][group] = 0

    def remove_keyspace(self, keyspace: int) -> list[str]:
        """Discard a dropped keyspace's GC state, and return the metadata keys to delete on disk."""
        removed = [group_id for group_id in self._states if group_id[0] == keyspace]
        for group_id in removed:
            del self._states[group_id]
            self.watermarks.pop(group_id, None)
            self.peer_watermarks.pop(group_id, None)
        self._fence_lists.pop(keyspace, None)
        self._watermark_lists.pop(keyspace, None)
        return [metadata.group_key(metadata.GC_STATE, keyspace, group) for _, group in removed]

    def _set_state(self, keyspace: int, group: int, state: GCState) -> bytes:
        self._states[keyspace, group] = state
        return msgpack.encode(state)

    def _set_watermark(self, keyspace: int, group: int, watermark: int) -> None:
        if watermark:
            self.watermarks[keyspace, group] = watermark
            self._set_in_list(self._watermark_lists, keyspace, group, watermark)

    @staticmethod
    def _set_in_list(
        lists: dict[int, list[int]], keyspace: int, group: int, timestamp: int
    ) -> None:
        by_group = lists.setdefault(keyspace, [])
        by_group += [0] * (group + 1 - len(by_group))
        by_group[group] = timestamp
