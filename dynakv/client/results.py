"""The immutable result types of both clients, and the errors that carry partial results."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Final

from msgspec import Struct

from dynakv.core.hlc import COUNTER_MAX, wall_ms_of
from dynakv.errors import DynaKVError, RefusedError

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Stamp(Struct, frozen=True, gc=False, order=True):
    """The version of a write: an HLC timestamp plus a writer ID.

    Stamps are unique and totally ordered, first by `time` and then by `writer`.

    Attributes:
        time: The hybrid logical clock timestamp, `Unix milliseconds << 16 | counter`.
        writer: The random 64-bit ID of the client or node that issued the stamp.
    """

    time: int
    writer: int

    @property
    def wall_ms(self) -> int:
        """The wall-clock part of the timestamp, in Unix milliseconds."""
        return wall_ms_of(self.time)

    def __str__(self) -> str:
        """Format the stamp as `wall_ms+counter@writer`."""
        return f"{self.wall_ms}+{self.time & COUNTER_MAX}@{self.writer:016x}"


class AnyValue(Enum):
    """The type of `ANY_VALUE`."""

    ANY_VALUE = "any value"


# As the `expected` argument of a compare-and-set or a check: the key must exist, with any value.
ANY_VALUE: Final = AnyValue.ANY_VALUE


class Entry(Struct, frozen=True, gc=False):
    """A key with its value and metadata.

    Attributes:
        key: The key.
        value: The value. None only in a listing with `keys_only`, and in a tombstone that
            `get_entry(tombstone=True)` returns.
        stamp: The version of the value, or of the delete if the entry is a tombstone.
        expires_at_ms: The expiry time in Unix milliseconds, or 0 if the key does not expire.
    """

    key: bytes
    value: bytes | None
    stamp: Stamp
    expires_at_ms: int = 0

    @property
    def expires_at(self) -> datetime | None:
        """The expiry time in UTC, or None if the key does not expire."""
        if not self.expires_at_ms:
            return None
        return _EPOCH + timedelta(milliseconds=self.expires_at_ms)


class WriteResult(Struct, frozen=True, gc=False):
    """The result of a put or a delete.

    Attributes:
        stamp: The version of the write.
        previous: The entry before the write, or None if the key did not exist or the entry was
            not requested. In a leaderless keyspace it is not read atomically with the write, and
            after a retry it may be the value that the first attempt wrote.
    """

    stamp: Stamp
    previous: Entry | None = None


class CasResult(Struct, frozen=True, gc=False):
    """The result of a conditional write. It is truthy if the write was applied.

    Attributes:
        applied: True if the condition held and the write was applied.
        stamp: The version of the write, or None if it was not applied.
        found: The entry that the condition was checked against, or None if the key did not exist.
            It is read atomically with the write, and retries do not change it.
    """

    applied: bool
    stamp: Stamp | None
    found: Entry | None

    def __bool__(self) -> bool:
        """Return True if the write was applied."""
        return self.applied


class RingMember(Struct, frozen=True):
    """A node of the cluster, as seen by the node that responded.

    Attributes:
        node_id: The ID of the node.
        endpoint: The address at which this client reaches the node, or None if it has none.
        zone: The node's failure zone.
        region: The node's region.
        weight: The node's relative share of the data. A node with weight 0 stores no records.
        up: True if the node is up, False if it is down, None if that is not known yet.
    """

    node_id: str
    endpoint: str | None
    zone: str
    region: str
    weight: int
    up: bool | None


class RingKeyspace(Struct, frozen=True):
    """A keyspace and the placement of its shard groups (token ranges).

    Attributes:
        name: The name of the keyspace.
        mode: "leaderless" or "raft".
        n: The effective replication factor.
        read_quorum: The number of replicas that a quorum read waits for, R.
        write_quorum: The number of replicas that a quorum write waits for, W. R + W > N always
            holds.
        hash_tags: True if keys with the same `{tag}` are placed in the same shard group.
        default_level: The consistency level of requests that do not specify one.
        default_ttl_ms: The TTL of writes that do not specify one, or 0 for none.
        groups: For each shard group, the node IDs of its replicas.
    """

    name: str
    mode: str
    n: int
    read_quorum: int
    write_quorum: int
    hash_tags: bool
    default_level: str
    default_ttl_ms: int
    groups: tuple[tuple[str, ...], ...]


class Ring(Struct, frozen=True):
    """The layout of the cluster: its nodes, its keyspaces and the placement of replicas.

    Attributes:
        answered_by: The ID of the node that responded.
        cluster_id: The random ID of the cluster.
        epoch: The version of the layout, which increases with every change.
        members: The nodes, sorted by node ID.
        keyspaces: The keyspaces, sorted by name.
    """

    answered_by: str
    cluster_id: int
    epoch: int
    members: tuple[RingMember, ...]
    keyspaces: tuple[RingKeyspace, ...]


class ConditionError(RefusedError):
    """A check in a transaction failed, so the transaction changed nothing.

    Attributes:
        found: The actual entry for each failed check, by the check's index in the transaction.
            It is None if the key does not exist.
    """

    def __init__(self, found: Mapping[int, Entry | None], keys: Sequence[bytes]) -> None:
        """Build the message from the first entry of `found`, which must not be empty.

        `keys` has the key of each operation of the transaction.
        """
        self.found = dict(found)
        index, first = next(iter(self.found.items()))
        state = "has no value" if first is None else f"has another value ({first.stamp})"
        super().__init__(f"operation {index}: {keys[index]!r} {state}; nothing was done")


class BatchError(DynaKVError):
    """Some operations of a bulk call or a pipeline failed. The others were applied.

    Attributes:
        results: One item per operation, in order: its result, or its DynaKVError.
        errors: Only the errors, by index. The class of each error shows if a retry is safe.
    """

    def __init__(self, results: Sequence[object]) -> None:
        """Build the message from `results`, which must contain at least one error."""
        self.results = list(results)
        self.errors: dict[int, DynaKVError] = {
            i: result for i, result in enumerate(results) if isinstance(result, DynaKVError)
        }
        index, first = next(iter(self.errors.items()))
        super().__init__(
            f"{len(self.errors)} of {len(results)} entries failed; "
            f"entry {index}: {type(first).__name__}: {first}"
        )
