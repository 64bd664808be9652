"""x"""

from pathlib import Path
from typing import Annotated, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field
from pydantic_settings import (
    BaseSettings,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from dynakv import limits
from dynakv.core.address import parse_address, prefer_listed_address
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    default_groups,
    first_layout,
)
from dynakv.server.config import validators

ENVIRONMENT_PREFIX = "DYNAKV__"
DEFAULT_NODE_ID = "n1"
DEFAULT_PEER_ADDRESS = "127.0.0.1:50151"
DEFAULT_CLIENT_ADDRESS = "127.0.0.1:50051"

Int = Annotated[int, BeforeValidator(validators.no_boolean)]
NodeIdText = Annotated[str, BeforeValidator(validators.node_id)]
PlaceText = Annotated[str, BeforeValidator(validators.place)]  # a zone or a region
KeyspaceName = Annotated[str, BeforeValidator(validators.keyspace_name)]
AddressText = Annotated[str, BeforeValidator(validators.address)]
Weight = Annotated[Int, Field(ge=0, le=limits.topology.WEIGHT_MAX)]
WalBytes = Annotated[Int, Field(ge=1 << 20, le=limits.storage.SNAPSHOT_WAL_BYTES_HARD_MAX)]


class Section(BaseModel):
    """A table of the configuration."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class NodeSection(Section):
    """Who this node is."""

    id: NodeIdText | None = None
    data_dir: Path = Path("dynakv-data")
    zone: PlaceText | None = None  # None: what the member list says
    region: PlaceText | None = None
    weight: Weight | None = None


class MemberEntry(Section):
    """One line of the member list."""

    id: NodeIdText
    address: AddressText
    zone: PlaceText = ""
    region: PlaceText = ""
    weight: Weight = 1


class ClusterSection(Section):
    """Whom a new cluster begins with, the same list on every node; or whom this node joins."""

    members: Annotated[
        tuple[Annotated[MemberEntry, BeforeValidator(validators.member)], ...],
        NoDecode,
        BeforeValidator(validators.member_list),
    ] = ()
    # Peer addresses of members of a running cluster, of which this node wants to become one.
    join: Annotated[
        tuple[AddressText, ...], NoDecode, BeforeValidator(validators.address_list)
    ] = ()
    auto: bool = False  # without waiting for an operator
    # Tells a new cluster from another one that began with the same list: alike on every node.
    name: NodeIdText | None = None


class ListenSection(Section):
    """Where this node listens."""

    client: AddressText = DEFAULT_CLIENT_ADDRESS
    peer: AddressText | None = None  # None: as the member list says, else the directory
    redis: AddressText | None = None  # None: no Redis door
    # Where the peers reach this node. None: at `peer`, or where that says less (0.0.0.0, loopback,
    # the IP address behind a name) at its entry in the member list.
    advertise: AddressText | None = None


class PeersSection(Section):
    """How this node reaches its peers."""

    # Dialed instead of the address in the member list, which is alike on every node: the near end
    # of a tunnel, say. The peer must still answer with its own id.
    via: Annotated[
        dict[NodeIdText, AddressText], NoDecode, BeforeValidator(validators.peers_via)
    ] = {}


class LimitsSection(Section):
    """What a client may ask."""

    value_bytes_max: Annotated[Int, Field(ge=1, le=limits.api.VALUE_BYTES_HARD_MAX)] = (
        limits.defaults.VALUE_BYTES_MAX
    )


class StorageSection(Section):
    """How the disk is used."""

    cache_bytes_max: Annotated[Int, Field(ge=0, le=limits.storage.CACHE_BYTES_HARD_MAX)] = (
        limits.defaults.CACHE_BYTES_MAX
    )
    # Nodes of a cluster may share it: each has its `<node id>/snapshots` there.
    # None: `snapshots` in the data directory.
    snapshots_dir: Path | None = None
    snapshot_wal_bytes_max: WalBytes = limits.defaults.SNAPSHOT_WAL_BYTES_MAX


class TimingSection(Section):
    """How long a node waits, in milliseconds."""

    request_timeout_ms: Annotated[Int, Field(ge=1, le=limits.api.DEADLINE_MS_MAX)] = (
        limits.defaults.REQUEST_TIMEOUT_MS
    )
    heartbeat_interval_ms: Annotated[Int, Field(ge=10, le=60_000)] = (
        limits.defaults.HEARTBEAT_INTERVAL_MS
    )
    suspect_timeout_ms: Annotated[Int, Field(ge=20, le=600_000)] = (
        limits.defaults.SUSPECT_TIMEOUT_MS
    )
    clock_offset_ms_max: Annotated[Int, Field(ge=1, le=60_000)] = (
        limits.defaults.CLOCK_OFFSET_MS_MAX
    )
    hedge_delay_ms: Annotated[Int, Field(ge=1, le=limits.api.DEADLINE_MS_MAX)] = (
        limits.defaults.HEDGE_DELAY_MS
    )
    # A member that the others ran without for longer rebuilds, which begins so long after a start.
    downtime_ms_max: Annotated[Int, Field(ge=1_000, le=limits.api.TTL_MS_MAX)] = (
        limits.defaults.DOWNTIME_MS_MAX
    )
    recover_after_ms: Annotated[Int, Field(ge=100, le=600_000)] = limits.defaults.RECOVERY_DELAY_MS


class HintsSection(Section):
    """What is kept for peers that are away; with no bytes nothing is."""

    bytes_max: Annotated[Int, Field(ge=0, le=limits.hints.BYTES_HARD_MAX)] = (
        limits.defaults.HINT_BYTES_MAX
    )
    age_ms: Annotated[Int, Field(ge=1_000, le=limits.api.TTL_MS_MAX)] = limits.defaults.HINT_AGE_MS
    pause_ms: Annotated[Int, Field(ge=1, le=60_000)] = limits.defaults.HINT_PAUSE_MS


class GCSection(Section):
    """When deleted and expired records are dropped; `interval_ms` 0: never."""

    grace_ms: Annotated[Int, Field(ge=100, le=limits.api.TTL_MS_MAX)] = limits.defaults.GC_GRACE_MS
    interval_ms: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = (
        limits.defaults.GC_INTERVAL_MS
    )
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.defaults.GC_PAUSE_MS


class RepairSection(Section):
    """How replicas are compared in the background; times in milliseconds."""

    enabled: bool = True
    interval_ms: Annotated[Int, Field(ge=1_000, le=limits.defaults.SCRUB_INTERVAL_MS)] = (
        limits.defaults.REPAIR_INTERVAL_MS
    )
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.defaults.REPAIR_PAUSE_MS
    duty_cycle_percent: Annotated[Int, Field(ge=1, le=100)] = (
        limits.defaults.REPAIR_DUTY_CYCLE_PERCENT
    )
    sessions: Annotated[Int, Field(ge=1, le=64)] = limits.defaults.REPAIR_SESSIONS
    merkle_checkpoint_delay_ms: Annotated[Int, Field(ge=100, le=3_600_000)] = (
        limits.defaults.MERKLE_CHECKPOINT_DELAY_MS
    )
    scrub_interval_ms: Annotated[
        Int, Field(ge=1_000, le=12 * limits.defaults.SCRUB_INTERVAL_MS)
    ] = limits.defaults.SCRUB_INTERVAL_MS


class KeyspaceEntry(Section):
    """One `[[keyspaces]]` table: a keyspace that a new cluster begins with."""

    name: KeyspaceName
    mode: Annotated[Mode, BeforeValidator(validators.parse_mode)] = Mode.LEADERLESS
    replicas: Annotated[Int, Field(ge=1, le=limits.topology.REPLICAS_MAX)] = 3
    groups: Annotated[Int, BeforeValidator(validators.parse_groups)] = 256  # in Raft mode 16
    hash_tags: bool = False
    default_level: ConsistencyLevel = ConsistencyLevel.QUORUM
    default_ttl_ms: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = 0
    redis_db: Annotated[Int, Field(ge=0, le=limits.topology.REDIS_DB_MAX)] | None = None


class Config(BaseSettings):
    """All of it, validated and complete: made by `load` only."""

    model_config = SettingsConfigDict(
        env_prefix=ENVIRONMENT_PREFIX, env_nested_delimiter="__", extra="forbid", frozen=True
    )

    node: NodeSection = NodeSection()
    cluster: ClusterSection = ClusterSection()
    listen: ListenSection = ListenSection()
    peers: PeersSection = PeersSection()
    insecure: bool = False  # allow binds beyond loopback: nothing is authenticated yet
    limits: LimitsSection = LimitsSection()
    storage: StorageSection = StorageSection()
    timing: TimingSection = TimingSection()
    hints: HintsSection = HintsSection()
    gc: GCSection = GCSection()
    repair: RepairSection = RepairSection()
    keyspaces: Annotated[
        tuple[KeyspaceEntry, ...], NoDecode, BeforeValidator(validators.json_list)
    ] = ()

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],  # noqa: ARG003 - the signature is pydantic's
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,  # noqa: ARG003
        dotenv_settings: PydanticBaseSettingsSource,  # noqa: ARG003
        file_secret_settings: PydanticBaseSettingsSource,  # noqa: ARG003
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Take only what `load` has put together, so that it knows where each value came from."""
        return (init_settings,)

    @property
    def node_id(self) -> NodeId:
        """Return this node's id."""
        assert self.node.id is not None
        return NodeId(self.node.id)

    @property
    def peer_address(self) -> str:
        """Return where NodeInternal listens."""
        return self.listen.peer or DEFAULT_PEER_ADDRESS

    @property
    def advertised(self) -> str | None:
        """Return where peers reach this node, None where the configuration cannot know that."""
        (mine,) = [m for m in self.cluster.members if m.id == self.node.id]
        said = [self.listen.advertise, self.listen.peer, mine.address]
        if self.listen.peer and prefer_listed_address(mine.address, self.listen.peer):
            said[1:] = [mine.address, self.listen.peer]
        everywhere = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
        return next((a for a in said if a and parse_address(a)[0] not in everywhere), None)

    @property
    def snapshots(self) -> Path | None:
        """Return the folder of this node's snapshots, None where it is in the data directory.

        No other node of the cluster has the same. Nor is it a data directory, whose database could
        be removed as a snapshot: such a one may be `snapshots_dir`, or lie in it by the node's id.
        """
        shared = self.storage.snapshots_dir
        return None if shared is None else shared / self.node_id / "snapshots"

    def members(self) -> list[Member]:
        """Return the members of the first layout, this node among them."""
        return [
            Member(NodeId(m.id), m.address, m.zone, m.region, m.weight)
            for m in self.cluster.members
        ]

    def keyspace_settings(self) -> list[KeyspaceSettings]:
        """Return what the file says of keyspaces; `default` is added by the layout."""
        return [
            KeyspaceSettings(
                k.name,
                k.mode,
                k.replicas,
                k.groups if "groups" in k.model_fields_set else default_groups(k.mode),
                k.hash_tags,
                k.default_level,
                k.default_ttl_ms,
                k.redis_db or None,  # 0 is always that of `default`
            )
            for k in self.keyspaces
        ]

    def layout(self) -> Layout:
        """Return the layout of epoch 1 that every member derives from the same lists."""
        settings = self.keyspace_settings()
        return first_layout(self.members(), settings, self.cluster.name or "")

    def completed(self) -> Self:
        """Return the same with what follows from it written out: id, members, peer address.

        Without any word on its address `listen.peer` stays None (`resumed`).
        """
        node_id = self.node.id
        entries = self.cluster.members
        if node_id is None:
            node_id = DEFAULT_NODE_ID
        mine = next((m for m in entries if m.id == node_id), None)
        address = mine.address if mine else self.listen.advertise or self.listen.peer
        if mine is None:
            mine = MemberEntry(
                id=node_id,
                address=address or DEFAULT_PEER_ADDRESS,
                zone=self.node.zone or "",
                region=self.node.region or "",
                weight=1 if self.node.weight is None else self.node.weight,
            )
            entries = (*entries, mine)
        node = self.node.model_copy(
            update={
                "id": node_id,
                "zone": mine.zone,
                "region": mine.region,
                "weight": mine.weight,
            }
        )
        listen = self.listen.model_copy(update={"peer": self.listen.peer or address})
        cluster = self.cluster.model_copy(update={"members": entries})
        return self.model_copy(update={"node": node, "listen": listen, "cluster": cluster})
