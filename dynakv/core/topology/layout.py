"""The layout: an epoch, the members, the keyspaces, and who holds each shard group.

The replicas of every group are stored, not derived: the placement function
(`core/topology/ring.py`) only proposes, so two versions of the code never disagree about where a
record lives. Settings of a keyspace are fixed for life except its defaults and its Redis number;
`core/topology/keyspace_changes.py` says how they come and go. Cluster id and ids of the first
keyspaces are hashes of the member list and of the cluster's name, so that all members start with
the same layout; later ids are random.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from typing import NewType

from msgspec import UNSET, Struct, UnsetType, msgpack
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.topology import ring
from dynakv.core.topology.shares import NodeCapacity

NodeId = NewType("NodeId", str)
KeyspaceId = NewType("KeyspaceId", int)

DEFAULT_KEYSPACE = "default"
META_NAME = "(meta)"  # shown to operators; it is not a valid keyspace name


class Mode(Enum):
    """How a keyspace orders its writes."""

    LEADERLESS = "leaderless"
    ORDERED = "ordered"
    RAFT = "raft"


class ConsistencyLevel(Enum):
    """How many replicas a request waits for."""

    ONE = "one"
    QUORUM = "quorum"
    ALL = "all"


class Member(Struct, frozen=True):
    """A node as the layout knows it."""

    node_id: NodeId
    address: str  # host:port of NodeInternal
    zone: str = ""
    region: str = ""
    weight: int = 1  # share of the ring; 0 holds no data
    # The epoch that made it a member: who comes back under its name is another one. Not set for
    # those that the cluster began with, whose encoded list is the cluster's identity.
    joined_epoch: int | UnsetType = UNSET


class Join(Struct, frozen=True, tag="join"):
    """A new member comes; with weight 0 it holds no data."""

    member: Member


class Leave(Struct, frozen=True, tag="leave"):
    """A member goes, alive or dead, and what it holds goes to the others."""

    node_id: NodeId


class Replace(Struct, frozen=True, tag="replace"):
    """A new member takes the place of another one: its groups, as far as weight and zone allow."""

    node_id: NodeId
    member: Member


class SetWeight(Struct, frozen=True, tag="weight"):
    """A member shall hold more or less."""

    node_id: NodeId
    weight: int


class SetZone(Struct, frozen=True, tag="zone"):
    """A member stands, or is now known to stand, in another failure domain."""

    node_id: NodeId
    zone: str


class SetAddress(Struct, frozen=True, tag="address"):
    """A member is reached elsewhere."""

    node_id: NodeId
    address: str


MemberChange = Join | Leave | Replace | SetWeight | SetZone | SetAddress


class KeyspaceSettings(Struct, frozen=True):
    """What an operator chooses for a keyspace."""

    name: str
    mode: Mode = Mode.LEADERLESS
    replicas: int = 3  # wanted N
    groups: int = 256  # a power of two
    hash_tags: bool = False  # the token is that of the {tag} where a key has one
    default_level: ConsistencyLevel = ConsistencyLevel.QUORUM
    default_ttl_ms: int = 0  # 0: none
    redis_number: int | None = None  # what SELECT calls it; the keyspace `default` is always 0


def default_groups(mode: Mode) -> int:
    """Return how many shard groups a keyspace has where nobody says how many."""
    # Each group of a Raft keyspace has a log and a leader of its own.
    return limits.raft.DEFAULT_GROUPS if mode is Mode.RAFT else KeyspaceSettings("").groups


class ReplicaTransition(Struct, frozen=True, array_like=True):
    """A shard group between two placements (`core/topology/transition.py`).

    Its present replicas are those of the placement; reads and writes need a majority of them.
    """

    group: int
    since_epoch: int  # the keyspace's epoch that gave it these replicas
    # its replicas until then; none where some were lost for good
    previous_replicas: tuple[NodeId, ...]
    previous_read_quorum: int  # how many of those a quorum read needed


class Keyspace(Struct, frozen=True):
    """A keyspace with its placement. Invariant: rq + wq > n, and len(placement) == groups."""

    keyspace_id: KeyspaceId
    settings: KeyspaceSettings
    n: int  # effective: min(wanted, members that hold data)
    read_quorum: int  # answers of a quorum read
    write_quorum: int  # durable copies of a quorum write
    placement: tuple[tuple[NodeId, ...], ...]  # replicas of each group
    epoch: int = 1  # of the layout that placed it last: what asks for its records carry
    # the oldest epoch whose asks its replicas serve: this one, or that before
    oldest_accepted_epoch: int = 1
    transitions: tuple[ReplicaTransition, ...] = ()  # sorted by group
    # Of a Raft keyspace whose groups have moved: where they began (`node/multiraft/startup.py`).
    initial_members: tuple[tuple[NodeId, ...], ...] = ()


class Destination(Struct, frozen=True, array_like=True):
    """Where a change of the ring takes the groups of one keyspace; parallel columns."""

    keyspace_id: KeyspaceId
    n: int
    groups: tuple[int, ...]  # those whose replicas change, rising
    replicas: tuple[tuple[NodeId, ...], ...]
    original_replicas: tuple[tuple[NodeId, ...], ...]  # their replicas before the change


class RingChange(Struct, frozen=True):
    """A change of the ring under way. Until it ends, old and new members are all members."""

    start_epoch: int  # epoch of the first layout that has it
    target_members: tuple[Member, ...]  # in the end, sorted by node_id
    original_members: tuple[Member, ...]  # before
    destinations: tuple[Destination, ...]
    reverting: bool = False  # it leads back to where it began
    forced: bool = False  # who is down counts as if it knew of every step
    # Wall clock of its first layout, for people: nothing is decided by it. 0: not known, or it goes
    # elsewhere since, and how many groups have arrived says nothing of its pace.
    started_ms: int = 0


class Layout(Struct, frozen=True):
    """What the members agree on; `epoch` rises with every change."""

    epoch: int
    cluster_id: int
    members: tuple[Member, ...]  # sorted by node_id
    keyspaces: tuple[Keyspace, ...]  # sorted by name
    meta: Keyspace  # the Raft group that commits every new layout
    change: RingChange | None = None
    staged: tuple[MemberChange, ...] = ()  # what the next change of the ring shall do
    name: str = ""  # what tells it from another cluster that began with the same members
    # The meta groups that were lost for good, each with the epoch of the newest layout that was
    # known when another one took its place.
    lost_meta_groups: tuple[tuple[KeyspaceId, int], ...] = ()

    def has_majority_without(self, away: Collection[NodeId]) -> bool:
        """Say whether most members are others than these.

        Those whom a change under way brings do not count: they may not run yet.
        """
        present = self.members if self.change is None else self.change.original_members
        return sum(member.node_id not in away for member in present) >= majority(len(present))

    @property
    def all_keyspaces(self) -> tuple[Keyspace, ...]:
        """Everything that has replicas: the keyspaces, followed by the meta group."""
        return (*self.keyspaces, self.meta)

    def with_all_keyspaces(self, placed: tuple[Keyspace, ...]) -> "Layout":
        """Return the layout with another state of `all_keyspaces`."""
        return replace(self, keyspaces=placed[:-1], meta=placed[-1])

    def keyspace(self, name: str) -> Keyspace | None:
        """Return the keyspace of that name. O(keyspaces)."""
        return next((k for k in self.keyspaces if k.settings.name == name), None)

    def redis_databases(self) -> dict[int, str]:
        """Return the names of the keyspaces that SELECT reaches, by their numbers, ascending."""
        numbers = {0: DEFAULT_KEYSPACE}
        for keyspace in self.keyspaces:
            number = keyspace.settings.redis_number
            if number is not None and keyspace.settings.name != DEFAULT_KEYSPACE:
                numbers[number] = keyspace.settings.name
        return dict(sorted(numbers.items()))

    def digest(self) -> int:
        """Return a 64-bit hash of the encoded layout."""
        return xxh3_64_intdigest(encode(self))


def first_layout(
    members: Sequence[Member], keyspaces: Sequence[KeyspaceSettings], name: str = ""
) -> Layout:
    """Return the layout of epoch 1 that every member derives alike from the same lists.

    The keyspace `default` is added where `keyspaces` does not name it. Raises nothing: the lists
    are validated where they enter (`server/config/load.py`).
    """
    members = sorted(members, key=lambda m: m.node_id)
    named = {settings.name: settings for settings in keyspaces}
    named.setdefault(DEFAULT_KEYSPACE, KeyspaceSettings(DEFAULT_KEYSPACE))
    identity = msgpack.encode(members) + name.encode()
    cluster_id = xxh3_64_intdigest(identity)
    meta_id = KeyspaceId(xxh3_64_intdigest(b"meta\0" + msgpack.encode((cluster_id, members))))
    return Layout(
        epoch=1,
        cluster_id=cluster_id,
        members=tuple(members),
        keyspaces=tuple(
            place_keyspace(members, named[name], _initial_keyspace_id(named[name], identity), 1)
            for name in sorted(named)
        ),
        meta=new_meta_group(members, meta_id, 1),
        name=name,
    )


def _initial_keyspace_id(settings: KeyspaceSettings, identity: bytes) -> KeyspaceId:
    # What decides placement is part of the id: members whose configurations differ in it do not
    # know each other's keyspaces, so that no record can reach a node that places it elsewhere.
    fixed = (settings.name, settings.mode, settings.replicas, settings.groups, settings.hash_tags)
    return KeyspaceId(xxh3_64_intdigest(identity + msgpack.encode(fixed)))


def place_keyspace(
    members: Sequence[Member], settings: KeyspaceSettings, keyspace_id: KeyspaceId, epoch: int
) -> Keyspace:
    """Return a keyspace whose groups are placed on these members; `epoch` is its layout's."""
    n = min(settings.replicas, sum(m.weight > 0 for m in members))
    rq, wq = quorums_of(n)
    candidates = [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
    return Keyspace(
        keyspace_id=keyspace_id,
        settings=settings,
        n=n,
        read_quorum=rq,
        write_quorum=wq,
        placement=tuple(
            tuple(NodeId(node_id) for node_id in replicas)
            for replicas in ring.propose_placement(candidates, settings.groups, n)
        ),
        epoch=epoch,
        oldest_accepted_epoch=epoch,
    )


def new_meta_group(members: Sequence[Member], keyspace_id: KeyspaceId, epoch: int) -> Keyspace:
    """Return a new meta group, placed on some of `members`, for the layout with this epoch."""
    nodes = meta_replicas(members)
    settings = KeyspaceSettings(META_NAME, Mode.RAFT, limits.topology.META_REPLICAS_MAX, groups=1)
    rq, wq = quorums_of(len(nodes))
    return Keyspace(keyspace_id, settings, len(nodes), rq, wq, (nodes,), epoch, epoch)


def meta_replicas(members: Sequence[Member], current: Sequence[NodeId] = ()) -> tuple[NodeId, ...]:
    """Choose an odd number of members as the replicas of the meta group, sorted by node ID.

    The choice is spread over zones first, and then keeps as many `current` replicas as it can.
    """
    candidates = [member for member in members if member.weight] or list(members)
    count = min(limits.topology.META_REPLICAS_MAX, len(candidates))
    count -= 1 - count % 2
    chosen: list[NodeId] = []
    zones: Counter[str] = Counter()
    for _ in range(count):
        best = min(candidates, key=lambda m: (zones[m.zone], m.node_id not in current, m.node_id))
        candidates.remove(best)
        zones[best.zone] += 1
        chosen.append(best.node_id)
    return tuple(sorted(chosen))


def majority(n: int) -> int:
    """Return how many of `n` are more than half."""
    return n // 2 + 1


def quorums_of(n: int) -> tuple[int, int]:
    """Return Rq and Wq for an effective N: a majority writes, and reads meet every write."""
    wq = majority(n)
    return n + 1 - wq, wq


def encode(layout: Layout) -> bytes:
    """Return the layout as MessagePack, equal for equal layouts."""
    return msgpack.encode(layout)


def decode(raw: bytes) -> Layout:
    """Return the layout of `encode`. Raises msgspec.ValidationError on anything else."""
    return msgpack.decode(raw, type=Layout)


def token_of(key: bytes, *, hash_tags: bool) -> int:
    """Return the point of a key on the 64-bit ring.

    With hash tags the token is that of what stands between the first `{` and the next `}`, where
    that is not empty (the rule of Redis Cluster), so that such keys share a group.
    """
    if hash_tags:
        start = key.find(b"{")
        if start >= 0:
            end = key.find(b"}", start + 1)
            if end > start + 1:
                return xxh3_64_intdigest(key[start + 1 : end])
    return xxh3_64_intdigest(key)


def tokens_of(keys: list[bytes], *, hash_tags: bool) -> Iterable[int]:
    """Return `token_of` each key; without a call for each where none has a hash tag."""
    if hash_tags and b"{" in b"".join(keys):
        return [token_of(key, hash_tags=True) for key in keys]
    return map(xxh3_64_intdigest, keys)


def group_shift(groups: int) -> int:
    """Return how far a token is shifted right to give its group: the group is its top bits."""
    assert 1 <= groups <= limits.topology.GROUPS_MAX
    assert groups & (groups - 1) == 0
    return 64 - (groups.bit_length() - 1)
