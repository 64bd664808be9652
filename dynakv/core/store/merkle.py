"""Merkle trees over a node's records, one per shard group.

Anti-entropy compares the trees of two replicas to find the records in which they differ.

A tree has two levels: `LEAVES` leaves and a root hash over them. A leaf is the XOR of the checksums
of the records that hash to it. A write therefore updates one leaf from the old and the new record
alone, and the order of writes does not matter. This is Merkle (1987) with the set hash of Bellare
and Micciancio (1997, section 5.1) at the leaves. XOR is sufficient because replicas do not forge
records.

The checksum serves as the record's hash, because it already covers the key, the value, the expiry
and their timestamps, and was verified when the record was received or read. Hashing it again with
the timestamps distinguished no more records and cost 0.4 us per write.

The low bits of the key's hash select the leaf. The token is not used for this, because all keys
with the same hash tag share a token and would end up in one leaf. Without hash tags the hash equals
the token, whose high bits select the group, so the low bits are independent of the group.

The leaves are kept in memory and updated from the result of every storage write; storing them in
each transaction reduced write throughput by 31 %. A group's tree is *known* if it matches the
group's rows. In an empty data directory all trees are known and zero. After a restart, a tree is
known only if it has a checkpoint (`node/repair/merkle_checkpoint.py`). Otherwise it has no root,
and the group is left out of anti-entropy until a scan has rebuilt the tree
(`node/repair/scrub.py`).
"""

from array import array
from collections.abc import Mapping
from struct import Struct as BinaryFormat
from typing import Final, TypeAlias

from xxhash import xxh3_64_intdigest

from dynakv.core.record import Record, Row

LEAVES: Final = 128
"""The number of leaves per shard group. It is a power of two and part of the peer protocol.

With a million keys in 256 groups, a leaf covers about 32 keys. The leaves of one group make a 1 KiB
message, and those of a keyspace with 256 groups take 256 KiB of memory.
"""

_LEAF_MASK = LEAVES - 1
_ZERO = bytes(8 * LEAVES)
_TREE_BYTES = 8 * LEAVES + 320  # the leaves, the array object, and its key and slot in a dict
_PACK = BinaryFormat(f"<{LEAVES}Q").pack
_UNPACK = BinaryFormat(f"<{LEAVES}Q").unpack

Leaves: TypeAlias = "array[int]"


def leaf_of(key: bytes) -> int:
    """Return the index of the Merkle leaf that a key belongs to within its shard group."""
    return xxh3_64_intdigest(key) & _LEAF_MASK


class MerkleTrees:
    """The Merkle trees of all shard groups on a node, by keyspace ID and group.

    `drifts` counts how often a rebuild found that a tree that was in use did not match the rows.
    """

    __slots__ = ("_empty", "_invalidated", "_leaves", "_new_keyspaces", "_rebuilds", "drifts")

    def __init__(self, *, empty: bool) -> None:
        """Create the trees. `empty` is True if no record was ever stored in the data directory."""
        self._empty = empty
        # None marks an unknown tree. A group without an entry has not been written since startup.
        # Its tree is zero if the keyspace started empty, and unknown otherwise.
        self._leaves: dict[tuple[int, int], Leaves | None] = {}
        self._rebuilds: dict[tuple[int, int], _Rebuild] = {}
        self._invalidated: dict[tuple[int, int], None] = {}
        # keyspaces created since startup, which had no rows before
        self._new_keyspaces: dict[int, None] = {}
        self.drifts = 0

    def update(self, keyspace: int, group: int, key: bytes, before: Row, after: Row) -> None:
        """Apply one row change to its tree. Calls must follow the order of the storage writes."""
        group_id = (keyspace, group)
        leaves = self._leaves.get(group_id)
        if leaves is None:
            leaves = self._create_if_empty(group_id)
        if leaves is not None and before is not after:
            if after is not None and before is None:  # by far the most common case
                leaves[xxh3_64_intdigest(key) & _LEAF_MASK] ^= after.checksum
            else:
                leaves[xxh3_64_intdigest(key) & _LEAF_MASK] ^= _leaf_delta(before, after)
        if self._rebuilds and group_id in self._rebuilds:
            self._update_rebuild(group_id, key, before, after)

    def update_all(
        self, keyspace: int, groups: list[int], before: list[Record | None], after: list[Record]
    ) -> None:
        """Do the same as `update` for each row, but faster."""
        get_leaves = self._leaves.get
        rebuilding = bool(self._rebuilds)
        for group, old, new in zip(groups, before, after, strict=True):
            if new is old:
                continue
            leaves = get_leaves((keyspace, group))
            if leaves is None or rebuilding:
                self.update(keyspace, group, new.key, old, new)
            elif old is None:
                leaves[xxh3_64_intdigest(new.key) & _LEAF_MASK] ^= new.checksum
            else:
                leaves[xxh3_64_intdigest(new.key) & _LEAF_MASK] ^= old.checksum ^ new.checksum

    def invalidate(self, keyspace: int, group: int) -> None:
        """Stop using a shard group's tree until it has been rebuilt from a scan.

        Call this if the group's rows may have changed without a call of `update`.
        """
        self._leaves[keyspace, group] = None
        self._invalidated[keyspace, group] = None
        self._rebuilds.pop((keyspace, group), None)

    def load_checkpoint(self, keyspace: int, group: int, leaves: list[int]) -> None:
        """Restore a shard group's tree from leaves saved on disk. Its rows must be unchanged."""
        assert len(leaves) == LEAVES
        self._leaves[keyspace, group] = array("Q", leaves)

    def take_invalidated(self) -> list[tuple[int, int]]:
        """Return the shard groups whose trees were invalidated since the last call."""
        invalidated, self._invalidated = self._invalidated, {}
        return list(invalidated)

    def add_keyspace(self, keyspace: int) -> None:
        """Register a newly created keyspace. It has no rows, so all its trees start as zero."""
        self._new_keyspaces[keyspace] = None

    def drop(self, keyspace: int) -> None:
        """Discard the trees of a dropped keyspace, whose ID is never reused."""
        self._new_keyspaces.pop(keyspace, None)
        for trees in (self._leaves, self._rebuilds, self._invalidated):
            for group_id in [group_id for group_id in trees if group_id[0] == keyspace]:
                del trees[group_id]

    @property
    def memory_bytes(self) -> int:
        """An upper bound on the memory that the trees use, including those being rebuilt."""
        return (len(self._leaves) + len(self._rebuilds)) * _TREE_BYTES

    def is_known(self, keyspace: int, group: int) -> bool:
        """Return True if the group's tree is known to match its stored rows."""
        return self._known_leaves(keyspace, group) is not None

    def root(self, keyspace: int, group: int) -> int | None:
        """Return a shard group's root hash, or None if its tree must be rebuilt first.

        Replicas with the same rows have the same root.
        """
        leaves = self._known_leaves(keyspace, group)
        return None if leaves is None else xxh3_64_intdigest(_PACK(*leaves))

    def leaves(self, keyspace: int, group: int) -> list[int] | None:
        """Return a copy of a shard group's leaf hashes, or None if its tree needs a rebuild."""
        leaves = self._known_leaves(keyspace, group)
        return None if leaves is None else leaves.tolist()

    # --- Rebuilding a tree from a scan -------------------------------------------------------
    #
    # The caller calls `begin_rebuild`, scans the group in key order, and calls `finish_rebuild`.
    # For each page of the scan, the caller must:
    #
    # 1. Read the page from storage.
    # 2. Wait for the results of all writes that were submitted before the page arrived. Writes
    #    complete in order, so an empty write can serve as a barrier.
    # 3. Call `add_page`.
    #
    # Step 2 is needed because the scan runs concurrently with writes, so a page can contain a write
    # that `update` has not seen yet. Without the wait, that write would be counted twice.

    def begin_rebuild(self, keyspace: int, group: int) -> None:
        """Start recomputing a shard group's tree from a scan. A valid old tree stays in use."""
        self._rebuilds[keyspace, group] = _Rebuild()

    def is_rebuilding(self, keyspace: int, group: int) -> bool:
        """Return True if a rebuild is in progress. `invalidate` aborts it."""
        return (keyspace, group) in self._rebuilds

    def add_page(
        self, keyspace: int, group: int, rows: Mapping[bytes, Row], through: bytes | None
    ) -> bool:
        """Add one page of the scan to a rebuild. The caller may then read the next page.

        `rows` must hold all rows after the previous page's `through`, up to and including this
        `through`. For the last page, `through` is None.

        Returns False if the rebuild was aborted and must be started again.
        """
        rebuild = self._rebuilds.get((keyspace, group))
        if rebuild is None:
            return False
        assert not rebuild.complete
        rebuild.add_page(rows, through)
        return True

    def finish_rebuild(self, keyspace: int, group: int) -> bool:
        """Replace the group's tree with the rebuilt one.

        Returns False if the rebuild was aborted and must be started again.
        """
        group_id = (keyspace, group)
        rebuild = self._rebuilds.pop(group_id, None)
        if rebuild is None:
            return False
        assert rebuild.complete
        old = self._known_leaves(keyspace, group)
        self.drifts += old is not None and old != rebuild.leaves
        self._leaves[group_id] = rebuild.leaves
        return True

    def _update_rebuild(
        self, group_id: tuple[int, int], key: bytes, before: Row, after: Row
    ) -> None:
        rebuild = self._rebuilds[group_id]
        if not rebuild.is_counted(key):
            rebuild.changed[key] = after
        else:
            rebuild.leaves[leaf_of(key)] ^= _leaf_delta(before, after)

    def _known_leaves(self, keyspace: int, group: int) -> "Leaves | None":
        group_id = (keyspace, group)
        leaves = self._leaves.get(group_id)
        if leaves is None and group_id not in self._leaves and self._starts_empty(keyspace):
            return _zero_leaves()
        return leaves

    def _create_if_empty(self, group_id: tuple[int, int]) -> "Leaves | None":
        if group_id not in self._leaves and self._starts_empty(group_id[0]):
            self._leaves[group_id] = _zero_leaves()
        return self._leaves.get(group_id)

    def _starts_empty(self, keyspace: int) -> bool:
        return self._empty or keyspace in self._new_keyspaces


class _Rebuild:
    """The partial leaves of a Merkle tree that is being rebuilt from a scan."""

    __slots__ = ("changed", "complete", "leaves", "through")

    def __init__(self) -> None:
        self.leaves = _zero_leaves()
        self.through: bytes | None = None  # the last key counted so far, if any
        self.complete = False  # True once all keys are counted
        # The latest rows of the uncounted keys that were written since the last page was added.
        # They are at least as new as the rows in the page that is being read.
        self.changed: dict[bytes, Row] = {}

    def is_counted(self, key: bytes) -> bool:
        return self.complete or (self.through is not None and key <= self.through)

    def add_page(self, rows: Mapping[bytes, Row], through: bytes | None) -> None:
        self.through = through
        self.complete = through is None
        changed = {key: row for key, row in self.changed.items() if self.is_counted(key)}
        for key, row in {**rows, **changed}.items():
            if row is not None:
                self.leaves[leaf_of(key)] ^= row.checksum
        self.changed = {}  # The next page is read later, so it includes the remaining changes.


def pack(leaves: list[int]) -> bytes:
    """Serialise a group's leaves for a checkpoint on disk."""
    return _PACK(*leaves)


def unpack(packed: bytes) -> list[int]:
    """Deserialise the `8 * LEAVES` bytes that `pack` returned."""
    return list(_UNPACK(packed))


def root_of(packed: bytes) -> int:
    """Return the Merkle root hash of leaves that were serialised with `pack`."""
    return xxh3_64_intdigest(packed)


def _zero_leaves() -> Leaves:
    return array("Q", _ZERO)


def _leaf_delta(before: Row, after: Row) -> int:
    """Return the value to XOR into a leaf when a row changes from `before` to `after`."""
    return (0 if before is None else before.checksum) ^ (0 if after is None else after.checksum)
