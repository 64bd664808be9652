"""The fence and the floor of each shard group of this node: what may enter, what may be forgotten.

Both are readings, durable as facts (`core/store/metadata.py`, CUT), 0 at first, and never fall.

* A register at or below the *fence* does not enter this replica any more, unless it holds it
  already or a newer one, or it comes from a replica under the same floor or a higher one
  (`ReplicaWriteRequest.watermarks`): what that one still holds is not void here either. A fence
  is up from the moment it is asked for, and promised once it is durable: what was asked of STORE
  before is on disk by then.
* At or below the *floor* all replicas have been equal (`core/gc_watermark.py` says what follows).
  It is in force once it is durable; only then is anything dropped.

State only; `node/replica/gc_fence.py` makes it durable, `node/replica/purge.py` drops.
"""

from collections.abc import Callable, Iterator, Mapping

from msgspec import Struct, msgpack

from dynakv.core.record import Record, is_purgeable
from dynakv.core.store import metadata

GroupId = tuple[int, int]  # keyspace id, group


class GCState(Struct, frozen=True, array_like=True):
    """What is durable of one group. Invariant: swept <= floor <= fence."""

    fence: int
    watermark: int
    purged: int  # everything droppable under this floor was dropped


_NONE = GCState(0, 0, 0)
_decoder = msgpack.Decoder(GCState)


class GCWatermarks:
    """Fences and floors of all groups; nothing is looked up while no group has one."""

    __slots__ = (
        "_asked",
        "_fences",
        "_floors",
        "_on_peer_watermark",
        "peer_watermarks",
        "watermarks",
    )

    def __init__(self, remembered: Mapping[str, bytes]) -> None:
        """Begin with the facts of a data directory."""
        self.watermarks: dict[GroupId, int] = {}  # in force; a group without one is absent
        # higher floors that peers stand under, not yet adopted
        self.peer_watermarks: dict[GroupId, int] = {}
        # called at the first of `peer_watermarks`
        self._on_peer_watermark: Callable[[], None] = lambda: None
        self._asked: dict[GroupId, GCState] = {}  # what is durable, or will be next
        self._fences: dict[int, list[int]] = {}  # keyspace id -> fence of each group
        self._floors: dict[int, list[int]] = {}
        for keyspace, group, fact in metadata.group_entries(remembered, metadata.GC_STATE):
            cut = _decoder.decode(fact)
            self._asked[keyspace, group] = cut
            self._set(self._fences, keyspace, group, cut.fence)
            self._set_floor(keyspace, group, cut.watermark)

    # --- what requests look at ---------------------------------------------------------------

    def has_watermark(self, keyspace: int) -> bool:
        """Say whether a group of the keyspace has a floor."""
        return keyspace in self._floors

    def watermarks_of(self, keyspace: int, groups: list[int]) -> list[int] | None:
        """Return the floors of these groups in a list of its own; None where all are 0."""
        floors = self._floors.get(keyspace)
        if floors is None:
            return None
        count = len(floors)
        found = [floors[group] if group < count else 0 for group in groups]
        return found if any(found) else None

    def fence(self, keyspace: int, group: int) -> int:
        """Return the fence of a group, durable or about to be."""
        return self._asked.get((keyspace, group), _NONE).fence

    def watermark(self, keyspace: int, group: int) -> int:
        """Return the floor of a group that is in force."""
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
        """Return the fence that each record has to pass, None where none stands in the way.

        `source_watermarks`: the floors under which the records were read
        (`ReplicaWriteRequest.watermarks`). What would be dropped at once passes no fence, whoever
        vouches for it. Nor does what a `from_former_replica` replica held, while a fence is above
        its floor: a collection may be under way that counts on what lies on the replicas.
        """
        fences = self._fences.get(keyspace)
        if fences is None:
            return None
        count = len(fences)
        stopped: list[int] | None = None
        for i, (group, record) in enumerate(zip(groups, records, strict=True)):
            fence = fences[group] if group < count else 0
            if record.value_time > fence and record.expiry_time > fence:
                continue
            if not (0 < record.value_time <= fence or 0 < record.expiry_time <= fence):
                continue  # the one register that it has is above
            if source_watermarks is not None:
                floor = self.watermark(keyspace, group)
                vouches = source_watermarks[i] >= floor and (
                    fence == floor or not from_former_replica
                )
                if vouches and not is_purgeable(record, floor):
                    continue
            if stopped is None:
                stopped = [0] * len(records)
            stopped[i] = fence
        return stopped

    def observe_peer_watermark(self, keyspace: int, group: int, floor: int) -> None:
        """Take note of the floor under which a peer stands.

        It was proven on all replicas, so it holds here as well; unless this replica has no fence
        there, which means that it forgot what the proof was about.
        """
        where = keyspace, group
        if floor > self.watermarks.get(where, 0) and floor <= self.fence(keyspace, group):
            if not self.peer_watermarks:
                self._on_peer_watermark()
            self.peer_watermarks[where] = max(floor, self.peer_watermarks.get(where, 0))

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Set the function that is called when `peer_watermarks` stops being empty."""
        self._on_peer_watermark = listener

    def take_peer_watermarks(self, count_max: int) -> Iterator[tuple[GroupId, int]]:
        """Remove and yield up to `count_max` entries of `peer_watermarks`, oldest first."""
        for group_id in list(self.peer_watermarks)[:count_max]:
            yield group_id, self.peer_watermarks.pop(group_id)

    def is_update_pending(self, keyspace: int, group: int) -> bool:
        """Say whether a floor that was heard of, or asked for, is not in force yet."""
        where = keyspace, group
        asked = self._asked.get(where, _NONE).watermark
        return where in self.peer_watermarks or asked > self.watermarks.get(where, 0)

    # --- changes -----------------------------------------------------------------------------

    def raise_fence(self, keyspace: int, group: int, fence: int) -> bytes | None:
        """Raise a fence at once; return the fact to make durable, None if it stood there."""
        cut = self._asked.get((keyspace, group), _NONE)
        if fence <= cut.fence:
            return None
        self._set(self._fences, keyspace, group, fence)
        return self._ask(keyspace, group, GCState(fence, cut.watermark, cut.purged))

    def request_watermark(self, keyspace: int, group: int, floor: int) -> bytes | None:
        """Return the fact that makes a floor durable, None if it is or will be.

        It is in force after `activate_watermark`. Not above the fence.
        """
        cut = self._asked.get((keyspace, group), _NONE)
        if floor <= cut.watermark:
            return None
        assert floor <= cut.fence, "a floor above its fence was never proven"
        return self._ask(keyspace, group, GCState(cut.fence, floor, cut.purged))

    def activate_watermark(self, keyspace: int, group: int, floor: int) -> None:
        """Put a floor in force that is durable now; not where the group was forgotten meanwhile."""
        asked = self._asked.get((keyspace, group), _NONE).watermark
        if self.watermark(keyspace, group) < floor <= asked:
            self._set_floor(keyspace, group, floor)

    def record_purge(self, keyspace: int, group: int, floor: int) -> bytes:
        """Take note that what is droppable under `floor` was dropped; return the fact."""
        cut = self._asked[keyspace, group]
        return self._ask(keyspace, group, GCState(cut.fence, cut.watermark, max(cut.purged, floor)))

    def groups_to_purge(self) -> list[GroupId]:
        """Return the groups under whose floor something may be left to drop, in order."""
        return [
            where
            for where, cut in sorted(self._asked.items())
            if cut.purged < self.watermarks.get(where, 0)
        ]

    def remove_group(self, keyspace: int, group: int) -> None:
        """Drop fence and floor of a group that this node has left."""
        where = keyspace, group
        self._asked.pop(where, None)
        self.watermarks.pop(where, None)
        self.peer_watermarks.pop(where, None)
        for lists in (self._fences, self._floors):
            if group < len(lists.get(keyspace, ())):
                lists[keyspace][group] = 0

    def remove_keyspace(self, keyspace: int) -> list[str]:
        """Drop everything about a keyspace that is no more; return the names of its facts."""
        gone = [where for where in self._asked if where[0] == keyspace]
        for where in gone:
            del self._asked[where]
            self.watermarks.pop(where, None)
            self.peer_watermarks.pop(where, None)
        self._fences.pop(keyspace, None)
        self._floors.pop(keyspace, None)
        return [metadata.group_key(metadata.GC_STATE, keyspace, group) for _, group in gone]

    def _ask(self, keyspace: int, group: int, cut: GCState) -> bytes:
        self._asked[keyspace, group] = cut
        return msgpack.encode(cut)

    def _set_floor(self, keyspace: int, group: int, floor: int) -> None:
        if floor:
            self.watermarks[keyspace, group] = floor
            self._set(self._floors, keyspace, group, floor)

    @staticmethod
    def _set(lists: dict[int, list[int]], keyspace: int, group: int, reading: int) -> None:
        by_group = lists.setdefault(keyspace, [])
        by_group += [0] * (group + 1 - len(by_group))
        by_group[group] = reading
