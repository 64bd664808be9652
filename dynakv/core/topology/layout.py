"""The cluster layout: its members, its keyspaces, and the replicas of each shard group.

A key is hashed to a 64-bit *token*. Each keyspace divides the ring of tokens into equal ranges,
called *shard groups*, and each shard group has its own replicas. Every change to the layout
increases its *epoch*.

The layout stores the replicas of every group explicitly. `core/topology/ring.py` only proposes a
placement, so two versions of the code can never disagree about where a record is stored.

The cluster ID and the IDs of the initial keyspaces are hashes of the member list and the cluster
name, so all members compute the same first layout independently. Later keyspaces get random IDs.
Only a keyspace's defaults and its Redis database number can be changed after its creation (see
`core/topology/keyspace_changes.py`).

An encoded layout starts with its *digest*, a hash of the rest. The node that creates a layout
computes the digest, and `decode` verifies it wherever the layout is loaded or received.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from hashlib import blake2b
from typing import NewType

from msgspec import UNSET, DecodeError, Struct, UnsetType, msgpack
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.auth.model import AuthState
from dynakv.core.topology import ring
from dynakv.core.topology.shares import NodeCapacity
from dynakv.core.versions import OLDEST_PROTOCOL_VERSION

NodeId = NewType("NodeId", str)
KeyspaceId = NewType("KeyspaceId", int)

DEFAULT_KEYSPACE = "default"
# The start of the name of a keyspace that is being restored. No valid name contains a colon.
STAGING_PREFIX = "restoring:"
META_NAME = "(meta)"  # shown to operators; it is not a valid keyspace name
# The end of every error about an operation that needs a Raft keyspace. It must stay on one line,
# because it is also sent to Redis clients.
HOW_TO_GET_RAFT = (
    "Use a Raft keyspace, such as the demo's 'strong' (Redis database 1), or create one with "
    "`dynakv-admin keyspace create strong --mode raft --groups 1 --redis-db 1`."
)
_DIGEST_BYTES = 8


class Mode(Enum):
    """The replication mode of a keyspace, which determines how its writes are ordered.

    Use `LEADERLESS` or `RAFT`. `ORDERED` is reserved, and no keyspace can have it.
    """

    LEADERLESS = "leaderless"
    ORDERED = "ordered"
    RAFT = "raft"


class ConsistencyLevel(Enum):
    """The number of replicas that must respond before a request succeeds.

    The levels are `ONE`, `QUORUM` (a majority) and `ALL`.
    """

    ONE = "one"
    QUORUM = "quorum"
    ALL = "all"


class Member(Struct, frozen=True):
    """A node of the cluster, with its address, zone and share of the data."""

    node_id: NodeId
    address: str  # host:port on which other nodes reach it
    zone: str = ""
    region: str = ""
    weight: int = 1  # relative share of the data; a member with weight 0 stores none
    # The epoch in which the node joined. It distinguishes this member from a later one with the
    # same node ID. It is unset for the initial members, because their encoded list is hashed into
    # the cluster ID.
    joined_epoch: int | UnsetType = UNSET


class Join(Struct, frozen=True, tag="join"):
    """Add a member to the cluster. A member with weight 0 stores no data."""

    member: Member


class Leave(Struct, frozen=True, tag="leave"):
    """Remove a member, whether it is up or down, and move its shard groups to the others."""

    node_id: NodeId


class Replace(Struct, frozen=True, tag="replace"):
    """Replace a member with a new one, which takes over its groups if weight and zone allow."""

    node_id: NodeId
    member: Member


class SetWeight(Struct, frozen=True, tag="weight"):
    """Change a member's weight, so that it stores more or less data."""

    node_id: NodeId
    weight: int


class SetZone(Struct, frozen=True, tag="zone"):
    """Assign a member to another zone (failure domain)."""

    node_id: NodeId
    zone: str


class SetAddress(Struct, frozen=True, tag="address"):
    """Change the address on which other nodes reach a member."""

    node_id: NodeId
    address: str


MemberChange = Join | Leave | Replace | SetWeight | SetZone | SetAddress


class KeyspaceSettings(Struct, frozen=True):
    """The settings that an operator chooses for a keyspace."""

    name: str
    mode: Mode = Mode.LEADERLESS
    replicas: int = 3  # the requested replication factor
    groups: int = 256  # the number of shard groups; a power of two
    hash_tags: bool = False  # If True, a key that contains a {tag} is placed by the tag alone.
    default_level: ConsistencyLevel = ConsistencyLevel.QUORUM
    default_ttl_ms: int = 0  # 0 means that keys do not expire by default
    # The database number for the Redis SELECT command. The keyspace `default` is always number 0.
    redis_db: int | None = None


def default_groups(mode: Mode) -> int:
    """Return the default number of shard groups for a keyspace with this replication mode."""
    # Raft keyspaces have fewer groups, because each group needs its own log and leader.
    return limits.raft.DEFAULT_GROUPS if mode is Mode.RAFT else KeyspaceSettings("").groups


class ReplicaTransition(Struct, frozen=True, array_like=True):
    """The latest change to the replicas of a shard group (token range) that is being moved.

    A group moves in steps, each of which adds or removes at most one replica.

    The group's current replicas are in `Keyspace.placement`. While the group is in transition, both
    reads and writes need a majority of them. See `core/topology/transition.py`.
    """

    group: int
    since_epoch: int  # the epoch in which the group got its current replicas
    # The replicas before this step. It is empty after an unsafe recovery.
    previous_replicas: tuple[NodeId, ...]
    previous_read_quorum: int  # the read quorum of the previous replicas


class Staging(Struct, frozen=True):
    """The state of a keyspace that is being restored (`core/topology/restore.py`)."""

    settings: KeyspaceSettings  # The settings that it will have, including its final name.
    source: str  # Identifies the backup.
    checkpoint: int = 0  # The progress of the restore, in a unit that its caller chooses.


class Keyspace(Struct, frozen=True):
    """A keyspace with its quorum sizes and the replicas of each of its shard groups.

    Invariants: `read_quorum + write_quorum > n`, and `len(placement) == settings.groups`.
    """

    keyspace_id: KeyspaceId
    settings: KeyspaceSettings
    # The effective replication factor: `settings.replicas`, limited to the members that store data.
    n: int
    read_quorum: int  # R: the responses that a quorum read needs
    write_quorum: int  # W: the durable copies that a quorum write needs
    placement: tuple[tuple[NodeId, ...], ...]  # the replicas of each group
    # The epoch in which the placement last changed. Coordinators send it with replica requests.
    epoch: int = 1
    # Replicas reject requests with an older epoch. This is `epoch` or the keyspace's previous
    # epoch.
    oldest_accepted_epoch: int = 1
    transitions: tuple[ReplicaTransition, ...] = ()  # sorted by group
    # For a Raft keyspace: the members with which each group was bootstrapped. It is empty until the
    # first group moves (see `node/multiraft/startup.py`).
    initial_members: tuple[tuple[NodeId, ...], ...] = ()
    # Keyspaces are numbered from 1 in the order of their creation, and `Layout.dropped` refers to
    # these numbers. The meta group has number 0.
    number: int = 0
    staging: Staging | None = None  # If set, the keyspace serves no client.


class Destination(Struct, frozen=True, array_like=True):
    """The replicas that a keyspace's shard groups will have when a membership change ends.

    `groups`, `replicas` and `original_replicas` are parallel.
    """

    keyspace_id: KeyspaceId
    n: int
    groups: tuple[int, ...]  # the groups whose replicas change, in ascending order
    replicas: tuple[tuple[NodeId, ...], ...]
    original_replicas: tuple[tuple[NodeId, ...], ...]  # the replicas before the change


class RingChange(Struct, frozen=True):
    """A change of the cluster's members that is in progress.

    Until the change ends, `Layout.members` includes both the joining and the leaving nodes.
    """

    start_epoch: int  # the epoch in which the change started
    target_members: tuple[Member, ...]  # the members after the change, sorted by node_id
    original_members: tuple[Member, ...]  # the members before the change
    destinations: tuple[Destination, ...]
    reverting: bool = False  # True if the change is being rolled back
    # If True, steps do not wait for members that are down to apply the layout.
    forced: bool = False
    # The Unix time at which the change started, used only to display progress. It is 0 if it is
    # unknown, or if the target has changed since, because a rate computed from it would then be
    # wrong.
    started_ms: int = 0


class LastBackup(Struct, frozen=True):
    """The backup of the cluster that was most recently reported as complete."""

    name: str
    # Unix time. The backup has the writes that were acknowledged before then. It is 0 if the backup
    # omits a keyspace.
    started_ms: int


class Layout(Struct, frozen=True):
    """The cluster metadata that all nodes agree on: members, keyspaces and replica placement.

    `epoch` is its version number, which increases with every change.
    """

    epoch: int
    cluster_id: int
    members: tuple[Member, ...]  # sorted by node_id
    keyspaces: tuple[Keyspace, ...]  # sorted by name
    meta: Keyspace  # the Raft group that commits every new layout
    change: RingChange | None = None
    staged: tuple[MemberChange, ...] = ()  # member changes that have not been applied yet
    name: str = ""  # distinguishes clusters that started with the same members
    in_memory: bool = False  # All members use the `memory` storage engine. This never changes.
    # The IDs of the meta groups that were replaced by a re-bootstrap, each with the newest epoch
    # that was known at that time.
    lost_meta_groups: tuple[tuple[KeyspaceId, int], ...] = ()
    # The numbers of all keyspaces that were ever dropped, as ascending (first, last) ranges. Two
    # ranges are always separated by an existing keyspace, so there is at most one range more than
    # there are keyspaces.
    dropped: tuple[tuple[int, int], ...] = ()
    # The users, roles and token keys, or None until a node with authentication creates the first
    # user. It contains secrets, so an encoded layout may be sent only to nodes.
    auth: AuthState | None = None
    # The protocol version that all members use (`core/versions.py`). A new cluster starts with the
    # oldest one that the release supports, so that the previous release can still run in it.
    cluster_version: int = OLDEST_PROTOCOL_VERSION
    last_backup: LastBackup | None = None

    def has_dropped(self, keyspace_id: int, number: int) -> bool:
        """Return True if this layout records that a keyspace was dropped or a meta group replaced.

        Only such a record permits deleting a keyspace's rows. Its absence from the layout does not.
        """
        return any(first <= number <= last for first, last in self.dropped) or any(
            lost == keyspace_id for lost, _ in self.lost_meta_groups
        )

    def has_majority_without(self, unavailable: Collection[NodeId]) -> bool:
        """Return True if a majority of the members is left without the `unavailable` ones.

        Members that are still joining are not counted, because they may not be running yet.
        """
        counted = self.members if self.change is None else self.change.original_members
        return sum(member.node_id not in unavailable for member in counted) >= majority(
            len(counted)
        )

    @property
    def all_keyspaces(self) -> tuple[Keyspace, ...]:
        """The user keyspaces, followed by the Raft group that stores the cluster metadata."""
        return (*self.keyspaces, self.meta)

    def with_all_keyspaces(self, keyspaces: tuple[Keyspace, ...]) -> "Layout":
        """Return a copy with these keyspaces. The last one is the metadata Raft group (`meta`)."""
        return replace(self, keyspaces=keyspaces[:-1], meta=keyspaces[-1])

    def keyspace(self, name: str) -> Keyspace | None:
        """Return the keyspace with this name, or None. Takes O(keyspaces)."""
        return next((k for k in self.keyspaces if k.settings.name == name), None)

    def redis_databases(self) -> dict[int, str]:
        """Return the keyspace names by Redis database number, in ascending order of number."""
        numbers = {0: DEFAULT_KEYSPACE}
        for keyspace in self.keyspaces:
            number = keyspace.settings.redis_db
            if number is not None and keyspace.settings.name != DEFAULT_KEYSPACE:
                numbers[number] = keyspace.settings.name
        return dict(sorted(numbers.items()))

    def digest(self) -> int:
        """Return a 64-bit hash of the layout, which nodes compare to detect conflicting layouts."""
        return int.from_bytes(compute_digest(msgpack.encode(self)))


def compute_digest(content: bytes) -> bytes:
    """Return the digest of a layout in its MessagePack form."""
    # The hash is cryptographic, because the status shows the digest and the content has secrets.
    return blake2b(content, digest_size=_DIGEST_BYTES).digest()


def first_layout(
    members: Sequence[Member],
    keyspaces: Sequence[KeyspaceSettings],
    name: str = "",
    *,
    in_memory: bool = False,
) -> Layout:
    """Return a new cluster's initial metadata, which is the same on every node that computes it.

    The keyspace `default` is added if `keyspaces` does not include it. The arguments must already
    have been validated, which `server/config/load.py` does.
    """
    members = sorted(members, key=lambda m: m.node_id)
    named = {settings.name: settings for settings in keyspaces}
    named.setdefault(DEFAULT_KEYSPACE, KeyspaceSettings(DEFAULT_KEYSPACE))
    identity = msgpack.encode(members) + name.encode()
    if in_memory:  # Nodes with different storage engines must never form one cluster.
        identity += b"\0memory"
    cluster_id = xxh3_64_intdigest(identity)
    meta_id = KeyspaceId(xxh3_64_intdigest(b"meta\0" + msgpack.encode((cluster_id, members))))
    return Layout(
        epoch=1,
        cluster_id=cluster_id,
        members=tuple(members),
        keyspaces=tuple(
            place_keyspace(members, settings, _initial_keyspace_id(settings, identity), 1, number)
            for number, (_, settings) in enumerate(sorted(named.items()), start=1)
        ),
        meta=new_meta_group(members, meta_id, 1),
        name=name,
        in_memory=in_memory,
    )


def describe_engine_mismatch(node_id: str, *, node_in_memory: bool) -> str:
    """Return the error message for a node whose storage engine differs from its cluster's."""
    own, other = ("memory", "sqlite") if node_in_memory else ("sqlite", "memory")
    return (
        f"node {node_id} has storage.engine = {own!r}, but the cluster uses {other!r}. All nodes"
        " of a cluster must use the same storage engine."
    )


def _initial_keyspace_id(settings: KeyspaceSettings, identity: bytes) -> KeyspaceId:
    # The ID covers every setting that affects placement. Members that are configured differently
    # therefore do not recognise each other's keyspaces, and a record cannot reach a node that would
    # place it elsewhere.
    fixed = (settings.name, settings.mode, settings.replicas, settings.groups, settings.hash_tags)
    return KeyspaceId(xxh3_64_intdigest(identity + msgpack.encode(fixed)))


def place_keyspace(
    members: Sequence[Member],
    settings: KeyspaceSettings,
    keyspace_id: KeyspaceId,
    epoch: int,
    number: int,
) -> Keyspace:
    """Return a new keyspace with its shard groups placed on `members`.

    `epoch` is the epoch of the layout that will first contain the keyspace, and `number` is its
    position in the order of creation.
    """
    n = min(settings.replicas, sum(m.weight > 0 for m in members))
    read_quorum, write_quorum = quorums_of(n)
    nodes = [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
    return Keyspace(
        keyspace_id=keyspace_id,
        settings=settings,
        n=n,
        read_quorum=read_quorum,
        write_quorum=write_quorum,
        placement=tuple(
            tuple(NodeId(node_id) for node_id in replicas)
            for replicas in ring.propose_placement(nodes, settings.groups, n)
        ),
        epoch=epoch,
        oldest_accepted_epoch=epoch,
        number=number,
    )


def new_meta_group(members: Sequence[Member], keyspace_id: KeyspaceId, epoch: int) -> Keyspace:
    """Return a new Raft group for storing the cluster metadata, placed on some of `members`."""
    nodes = meta_replicas(members)
    settings = KeyspaceSettings(META_NAME, Mode.RAFT, limits.topology.META_REPLICAS_MAX, groups=1)
    read_quorum, write_quorum = quorums_of(len(nodes))
    return Keyspace(
        keyspace_id, settings, len(nodes), read_quorum, write_quorum, (nodes,), epoch, epoch
    )


def meta_group_size(candidates: int) -> int:
    """Return the number of replicas of the meta group if this many members can hold one."""
    count = min(limits.topology.META_REPLICAS_MAX, candidates)
    return count if count % 2 else count - 1


def meta_replicas(members: Sequence[Member], current: Sequence[NodeId] = ()) -> tuple[NodeId, ...]:
    """Choose an odd number of members, sorted by ID, to replicate the cluster's metadata.

    The choice is spread over zones first, and then keeps as many `current` replicas as it can.
    """
    candidates = [member for member in members if member.weight] or list(members)
    count = meta_group_size(len(candidates))
    chosen: list[NodeId] = []
    zones: Counter[str] = Counter()
    for _ in range(count):
        best = min(candidates, key=lambda m: (zones[m.zone], m.node_id not in current, m.node_id))
        candidates.remove(best)
        zones[best.zone] += 1
        chosen.append(best.node_id)
    return tuple(sorted(chosen))


def majority(n: int) -> int:
    """Return the smallest number that is more than half of `n`."""
    return n // 2 + 1


def quorums_of(n: int) -> tuple[int, int]:
    """Return the read and write quorum (R, W) for `n` replicas.

    W is a majority, and R is the smallest quorum that overlaps every write quorum.
    """
    write_quorum = majority(n)
    return n + 1 - write_quorum, write_quorum


def encode(layout: Layout) -> bytes:
    """Serialise a layout as its digest and MessagePack. Equal layouts produce equal bytes."""
    content = msgpack.encode(layout)
    return compute_digest(content) + content


def decode(raw: bytes) -> Layout:
    """Verify the digest of an encoded layout, and deserialise it.

    Raises:
        msgspec.DecodeError: `raw` does not match its digest, or is not an encoded layout.
    """
    content = raw[_DIGEST_BYTES:]
    if raw[:_DIGEST_BYTES] != compute_digest(content):
        raise DecodeError("the content does not match its digest")
    try:
        return msgpack.decode(content, type=Layout)
    except RecursionError:
        raise DecodeError("the data is nested too deeply") from None


class _VersionedLayout(Struct):
    cluster_version: int


def decode_cluster_version(raw: bytes) -> int:
    """Return the cluster version of an encoded layout, even if a newer release wrote the layout.

    Raises:
        msgspec.DecodeError: `raw` is not an encoded layout.
    """
    return msgpack.decode(raw[_DIGEST_BYTES:], type=_VersionedLayout).cluster_version


def token_of(key: bytes, *, hash_tags: bool) -> int:
    """Return a key's token, which is its position on the 64-bit ring.

    With `hash_tags`, only the text between the first `{` and the next `}` is hashed, unless that
    text is empty. This is the rule of Redis Cluster, and it puts keys with the same tag into one
    shard group.
    """
    if hash_tags:
        start = key.find(b"{")
        if start >= 0:
            end = key.find(b"}", start + 1)
            if end > start + 1:
                return xxh3_64_intdigest(key[start + 1 : end])
    return xxh3_64_intdigest(key)


def tokens_of(keys: list[bytes], *, hash_tags: bool) -> Iterable[int]:
    """Return the token of each key. This is faster than `token_of` if no key has a hash tag."""
    if hash_tags and b"{" in b"".join(keys):
        return [token_of(key, hash_tags=True) for key in keys]
    return map(xxh3_64_intdigest, keys)


def group_shift(groups: int) -> int:
    """Return the right shift that turns a token into its shard group, which is its top bits."""
    assert 1 <= groups <= limits.topology.GROUPS_MAX
    assert groups & (groups - 1) == 0
    return 64 - (groups.bit_length() - 1)
