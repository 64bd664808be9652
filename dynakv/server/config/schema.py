"""The settings of a node, with their types, limits and defaults.

Each section class is one table of the TOML file, and `ServerConfig` combines them.
The comment on each setting is its description in the configuration reference.
"""

from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field
from pydantic_settings import (
    BaseSettings,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from dynakv import limits
from dynakv.core.address import format_address, is_wildcard, parse_address, prefer_listed_address
from dynakv.core.store.memory_budget import MemoryShares, divide_budget
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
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
from dynakv.server.config.section import Int, Section
from dynakv.server.config.security import AuditSection, AuthSection, EncryptionSection, TlsSection

ENVIRONMENT_PREFIX = "DYNAKV__"
DEFAULT_NODE_ID = "n1"
DEFAULT_PEER_ADDRESS = "127.0.0.1:50151"
DEFAULT_CLIENT_ADDRESS = "127.0.0.1:50051"

NodeIdText = Annotated[str, BeforeValidator(validators.check_node_id)]
ZoneText = Annotated[str, BeforeValidator(validators.check_zone)]  # A zone or region name.
KeyspaceName = Annotated[str, BeforeValidator(validators.check_keyspace_name)]
AddressText = Annotated[str, BeforeValidator(validators.normalize_address)]
Weight = Annotated[Int, Field(ge=0, le=limits.topology.WEIGHT_MAX)]
WalBytes = Annotated[Int, Field(ge=1 << 20, le=limits.storage.SNAPSHOT_WAL_BYTES_HARD_MAX)]


class NodeSection(Section):
    """The `[node]` table: the identity, data directory and location of this node."""

    # The ID of this node, which is unique in the cluster. The default is `n1`.
    id: NodeIdText | None = None
    # The directory for this node's data. It must be on a disk that honours fsync.
    data_dir: Path = Path("dynakv-data")
    # The failure domain of this node. Replicas are spread over zones. By default, the zone, the
    # region and the weight come from the member list.
    zone: ZoneText | None = None
    # The region of this node. It is only a label, and does not affect placement.
    region: ZoneText | None = None
    # The share of the data that this node stores, relative to the other nodes. A node with the
    # weight 0 stores nothing.
    weight: Weight | None = None


class MemberEntry(Section):
    """One entry of the initial member list."""

    # The ID of the node.
    id: NodeIdText
    # The node's peer address, as `host:port`.
    address: AddressText
    # See `node.zone`.
    zone: ZoneText = ""
    # See `node.region`.
    region: ZoneText = ""
    # See `node.weight`.
    weight: Weight = 1


class ClusterSection(Section):
    """The `[cluster]` table: the initial members of a new cluster, or the cluster to join.

    The member list must be identical on every node.
    """

    # The initial members of a new cluster, as tables or in the form `n1=host:port,n2=host:port`.
    # Without this and `join`, the node forms a cluster by itself.
    members: Annotated[
        tuple[Annotated[MemberEntry, BeforeValidator(validators.parse_member)], ...],
        NoDecode,
        BeforeValidator(validators.parse_member_list),
    ] = ()
    # Peer addresses of members of the running cluster that this node should join.
    join: Annotated[
        tuple[AddressText, ...], NoDecode, BeforeValidator(validators.parse_address_list)
    ] = ()
    # With `join`, become a member without waiting for an operator's approval.
    auto: bool = False
    # Form a new cluster if no node in `join` has any data. `join` must then list all nodes,
    # including this one, in the same order on every node. It requires `auto`.
    bootstrap: bool = False
    # Distinguishes clusters that have the same initial members. Must be the same on every node.
    name: NodeIdText | None = None
    # The mode of the keyspace `default` in a new cluster. In Raft mode, it has one shard group.
    mode: Annotated[Mode, BeforeValidator(validators.check_mode)] | None = None


class ListenSection(Section):
    """The `[listen]` table: the addresses on which this node accepts connections."""

    # The address of the gRPC API, which the Python client and the commands use.
    client: AddressText = DEFAULT_CLIENT_ADDRESS
    # The address for connections from other nodes. By default, it comes from the member list, or
    # else from the data directory.
    peer: AddressText | None = None
    # The address of the Redis API, which is off without this setting.
    redis: AddressText | None = None
    # The address of the HTTP API, the metrics and the dashboard, which are off without it.
    http: AddressText | None = None
    # The address that peers dial. It defaults to `peer`, or to the entry in the member list if
    # `peer` is less useful to them (0.0.0.0, loopback, or the IP address behind a listed host
    # name).
    advertise: AddressText | None = None
    # The address that gRPC clients dial, if it differs from `client`, as it does behind NAT.
    advertise_client: AddressText | None = None
    # The address that Redis clients dial, if it differs from `redis`.
    advertise_redis: AddressText | None = None
    # The address that HTTP clients dial, if it differs from `http`.
    advertise_http: AddressText | None = None
    # The gRPC server on the `client` address. `grpcio` is slower and has no memory budget.
    grpc_engine: Literal["nghttp2", "grpcio"] = "nghttp2"


class HttpSection(Section):
    """The `[http]` table: the names and web pages through which browsers may use the HTTP API."""

    # The names under which clients may address the node, such as that of a load balancer. IP
    # addresses, `localhost` and the names in this node's addresses are always allowed.
    allowed_hosts: Annotated[
        tuple[Annotated[str, BeforeValidator(validators.check_host_name)], ...],
        NoDecode,
        BeforeValidator(validators.parse_address_list),
    ] = ()
    # The origins of other sites whose pages may read and write all data.
    allowed_origins: Annotated[
        tuple[Annotated[str, BeforeValidator(validators.normalize_origin)], ...],
        NoDecode,
        BeforeValidator(validators.parse_address_list),
    ] = ()


class PeersSection(Section):
    """The `[peers]` table: settings for outgoing connections to other nodes."""

    # Addresses to dial instead of those in the cluster-wide member list, for example the local end
    # of a tunnel. The peer must still answer with its own node ID.
    via: Annotated[
        dict[NodeIdText, AddressText], NoDecode, BeforeValidator(validators.parse_peers_via)
    ] = Field(default_factory=dict)


class LimitsSection(Section):
    """The `[limits]` table: limits on client requests and connections."""

    # The size of the largest accepted value. Must be the same on all nodes.
    value_bytes_max: Annotated[Int, Field(ge=1, le=limits.api.VALUE_BYTES_HARD_MAX)] = (
        limits.defaults.VALUE_BYTES_MAX
    )
    # The number of client connections on all listeners together. The node lowers it to fit its
    # limit on open files.
    connections_max: Annotated[
        Int, Field(ge=limits.listeners.CONNECTIONS_MIN, le=limits.listeners.CONNECTIONS_HARD_MAX)
    ] = limits.defaults.CONNECTIONS_MAX
    # The memory that client connections may hold for unanswered requests and unsent responses.
    memory_bytes_max: Annotated[
        Int, Field(ge=limits.listeners.MEMORY_BYTES_MIN, le=limits.listeners.MEMORY_BYTES_HARD_MAX)
    ] = limits.defaults.MEMORY_BYTES_MAX


class StorageSection(Section):
    """The `[storage]` table: the storage engine, its caches and backup snapshots."""

    # `memory` is for tests and demos only, because a node that stops loses its data. Must be the
    # same on all nodes.
    engine: Literal["sqlite", "memory"] = "sqlite"
    # The size limit of the memory engine, which takes the place of the size of the disk.
    in_memory_bytes_max: Annotated[
        Int,
        Field(ge=limits.storage.IN_MEMORY_BYTES_MIN, le=limits.storage.IN_MEMORY_BYTES_HARD_MAX),
    ] = limits.defaults.IN_MEMORY_BYTES_MAX

    # The memory for the row cache, the memtables, SQLite's page caches and the Raft logs together.
    data_memory_bytes_max: Annotated[
        Int, Field(ge=limits.memory.DATA_BYTES_MIN, le=limits.memory.DATA_BYTES_HARD_MAX)
    ] = limits.defaults.DATA_MEMORY_BYTES_MAX
    # The directory for node snapshots. Nodes can share it, because each uses `<node id>/snapshots`
    # inside it. The default is `snapshots` in the data directory.
    snapshots_dir: Path | None = None
    # The size to which SQLite's WAL may grow during a snapshot before the node aborts the snapshot.
    snapshot_wal_bytes_max: WalBytes = limits.defaults.SNAPSHOT_WAL_BYTES_MAX
    # A node salvages a corrupt database by itself, but waits for an operator if it finds corruption
    # again within this time. 0 allows any number of salvages.
    salvage_interval_ms_min: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = (
        limits.defaults.SALVAGE_INTERVAL_MS_MIN
    )

    @property
    def memory_shares(self) -> MemoryShares:
        """The division of `data_memory_bytes_max` among the parts that it limits."""
        return divide_budget(self.data_memory_bytes_max)


class TimingSection(Section):
    """The `[timing]` table: timeouts and intervals, in milliseconds."""

    # The timeout of a request that has no deadline of its own.
    request_timeout_ms: Annotated[Int, Field(ge=1, le=limits.api.DEADLINE_MS_MAX)] = (
        limits.defaults.REQUEST_TIMEOUT_MS
    )
    # The interval between heartbeats to peers.
    heartbeat_interval_ms: Annotated[Int, Field(ge=10, le=60_000)] = (
        limits.defaults.HEARTBEAT_INTERVAL_MS
    )
    # A peer that has been silent for this long is considered down.
    suspect_timeout_ms: Annotated[Int, Field(ge=20, le=600_000)] = (
        limits.defaults.SUSPECT_TIMEOUT_MS
    )
    # The maximum clock offset between nodes. Timestamps that are further in the future are
    # rejected. Must be the same on all nodes.
    clock_offset_ms_max: Annotated[Int, Field(ge=1, le=60_000)] = (
        limits.defaults.CLOCK_OFFSET_MS_MAX
    )
    # A read that is still incomplete after this time is also sent to the remaining replicas.
    hedge_delay_ms: Annotated[Int, Field(ge=1, le=limits.api.DEADLINE_MS_MAX)] = (
        limits.defaults.HEDGE_DELAY_MS
    )
    # A request that takes at least this long is logged as `slow_request`. 0 turns that off.
    slow_request_ms: Annotated[Int, Field(ge=0, le=limits.api.DEADLINE_MS_MAX)] = (
        limits.defaults.SLOW_REQUEST_MS
    )
    # After SIGTERM, the node fails its health checks but keeps serving clients for this long. Set
    # it to the time that your load balancer needs to stop using the node.
    shutdown_delay_ms: Annotated[Int, Field(ge=0, le=600_000)] = limits.defaults.SHUTDOWN_DELAY_MS
    # A node that was down for longer than this while the others ran rebuilds its data from them.
    downtime_ms_max: Annotated[Int, Field(ge=1_000, le=limits.api.TTL_MS_MAX)] = (
        limits.defaults.DOWNTIME_MS_MAX
    )
    # A node that has lost data waits this long after its start before it recovers from other
    # replicas. Must be at least one second longer than the longest deadline that any client uses.
    recover_after_ms: Annotated[Int, Field(ge=100, le=600_000)] = limits.defaults.RECOVERY_DELAY_MS


class HintsSection(Section):
    """The `[hints]` table: hinted handoff for unreachable peers. `bytes_max = 0` disables it."""

    # The total size of the hints that this node stores for one peer.
    bytes_max: Annotated[Int, Field(ge=0, le=limits.repair.HINT_BYTES_HARD_MAX)] = (
        limits.defaults.HINT_BYTES_MAX
    )
    # The age at which a hint is discarded. Anti-entropy then repairs the write.
    age_ms: Annotated[Int, Field(ge=1_000, le=limits.api.TTL_MS_MAX)] = limits.defaults.HINT_AGE_MS
    # The pause between pages during hint delivery. A longer one leaves more capacity for clients.
    pause_ms: Annotated[Int, Field(ge=1, le=60_000)] = limits.defaults.HINT_PAUSE_MS


class GCSection(Section):
    """The `[gc]` table: purging of deleted and expired records. `interval_ms = 0` disables it."""

    # The minimum age of a record before it is purged. Must be the same on all nodes.
    grace_ms: Annotated[Int, Field(ge=100, le=limits.api.TTL_MS_MAX)] = limits.defaults.GC_GRACE_MS
    # The interval between GC runs for each shard group. Must be the same on all nodes.
    interval_ms: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = (
        limits.defaults.GC_INTERVAL_MS
    )
    # The pause between two pages of records.
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.defaults.GC_PAUSE_MS


class RepairSection(Section):
    """The `[repair]` table: background anti-entropy repair and scrubbing."""

    # Run anti-entropy repair on a schedule.
    enabled: bool = True
    # The interval between two anti-entropy exchanges with the same peer.
    interval_ms: Annotated[Int, Field(ge=1_000, le=limits.defaults.SCRUB_INTERVAL_MS)] = (
        limits.defaults.REPAIR_INTERVAL_MS
    )
    # The pause between the pages of a repair session.
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.defaults.REPAIR_PAUSE_MS
    # The percentage of time that each session may use while the node serves clients. A higher value
    # also moves data faster during a ring change.
    duty_cycle_percent: Annotated[Int, Field(ge=1, le=100)] = (
        limits.defaults.REPAIR_DUTY_CYCLE_PERCENT
    )
    # The number of concurrent repair sessions.
    sessions: Annotated[Int, Field(ge=1, le=64)] = limits.defaults.REPAIR_SESSIONS
    # The Merkle tree of a shard group is checkpointed when the group has had no write for this
    # long.
    merkle_checkpoint_delay_ms: Annotated[Int, Field(ge=100, le=3_600_000)] = (
        limits.defaults.MERKLE_CHECKPOINT_DELAY_MS
    )
    # The node reads and verifies every row once in this interval.
    scrub_interval_ms: Annotated[
        Int, Field(ge=1_000, le=12 * limits.defaults.SCRUB_INTERVAL_MS)
    ] = limits.defaults.SCRUB_INTERVAL_MS


class LogSection(Section):
    """The `[log]` table: the node's log on stderr. SIGHUP reloads it."""

    # The lowest level that the node logs.
    level: Literal["info", "warning", "error"] = "info"


class TracingSection(Section):
    """The `[tracing]` table: the export of traces to an OpenTelemetry collector."""

    # The base URL of a collector that receives OTLP over HTTP. Tracing is off without it.
    endpoint: Annotated[str, BeforeValidator(validators.check_http_url)] | None = None
    # The share of the requests without a trace context that start a trace.
    sample_ratio: Annotated[float, Field(ge=0, le=1)] = limits.defaults.TRACE_SAMPLE_RATIO


class KeyspaceEntry(Section):
    """One `[[keyspaces]]` table: an initial keyspace of a new cluster."""

    # The name of the keyspace.
    name: KeyspaceName
    # A leaderless keyspace uses quorums, and a Raft keyspace is linearizable.
    mode: Annotated[Mode, BeforeValidator(validators.check_mode)] = Mode.LEADERLESS
    # The replication factor.
    replicas: Annotated[Int, Field(ge=1, le=limits.topology.REPLICAS_MAX)] = 3
    # The number of shard groups, which is a power of two. The default is 16 in Raft mode.
    groups: Annotated[Int, BeforeValidator(validators.check_groups)] = 256
    # Place keys with the same `{tag}` in the same shard group.
    hash_tags: bool = False
    # The consistency level of requests that do not name one.
    default_level: ConsistencyLevel = ConsistencyLevel.QUORUM
    # The TTL of a write that has none. With 0, such keys do not expire.
    default_ttl_ms: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = 0
    # The database number for the Redis command SELECT.
    redis_db: Annotated[Int, Field(ge=0, le=limits.topology.REDIS_DB_MAX)] | None = None


class ServerConfig(BaseSettings):
    """The complete, validated configuration of a node. Create it only with `load.load`."""

    model_config = SettingsConfigDict(
        env_prefix=ENVIRONMENT_PREFIX, env_nested_delimiter="__", extra="forbid", frozen=True
    )

    node: NodeSection = NodeSection()
    cluster: ClusterSection = ClusterSection()
    listen: ListenSection = ListenSection()
    http: HttpSection = HttpSection()
    peers: PeersSection = PeersSection()
    # Allows non-loopback listen addresses, even without TLS or without authentication.
    insecure: bool = False
    tls: TlsSection = TlsSection()
    auth: AuthSection = AuthSection()
    audit: AuditSection = AuditSection()
    encryption: EncryptionSection = EncryptionSection()
    limits: LimitsSection = LimitsSection()
    storage: StorageSection = StorageSection()
    timing: TimingSection = TimingSection()
    hints: HintsSection = HintsSection()
    gc: GCSection = GCSection()
    repair: RepairSection = RepairSection()
    log: LogSection = LogSection()
    tracing: TracingSection = TracingSection()
    keyspaces: Annotated[
        tuple[KeyspaceEntry, ...], NoDecode, BeforeValidator(validators.parse_json_list)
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
        """Disable pydantic's own sources, so that `load` can track where each value was set."""
        return (init_settings,)

    @property
    def node_id(self) -> NodeId:
        """The ID of this node."""
        assert self.node.id is not None
        return NodeId(self.node.id)

    @property
    def in_memory(self) -> bool:
        """True if the node uses the `memory` storage engine and has no data directory."""
        return self.storage.engine == "memory"

    @property
    def peer_address(self) -> str:
        """The address on which this node listens for peers."""
        return self.listen.peer or DEFAULT_PEER_ADDRESS

    @property
    def advertised(self) -> str | None:
        """The address that peers should dial, or None if only wildcard addresses are configured."""
        (own_entry,) = [m for m in self.cluster.members if m.id == self.node.id]
        candidates = [self.listen.advertise, self.listen.peer, own_entry.address]
        if self.listen.peer and prefer_listed_address(own_entry.address, self.listen.peer):
            candidates[1:] = [own_entry.address, self.listen.peer]
        return next((a for a in candidates if a and not is_wildcard(parse_address(a)[0])), None)

    @property
    def seeds(self) -> list[str]:
        """The addresses in `cluster.join`, without this node's own."""
        return [address for address in self.cluster.join if address != self.advertised]

    @property
    def advertised_addresses(self) -> dict[str, str]:
        """The address that others should dial, by listener: "peer", "client", "redis" and "http".

        The default is the listen address, in which the host of the advertised peer address replaces
        a wildcard. A listener that is off or has no usable address is left out.
        """
        peer, listen = self.advertised, self.listen
        found = {"peer": peer} if peer else {}
        for name, bound, given in (
            ("client", listen.client, listen.advertise_client),
            ("redis", listen.redis, listen.advertise_redis),
            ("http", listen.http, listen.advertise_http),
        ):
            if bound is None:
                continue
            host, port = parse_address(given or bound)
            if is_wildcard(host) and peer:
                host = parse_address(peer)[0]
            if port and not is_wildcard(host):
                found[name] = format_address(host, port)
        return found

    @property
    def http_hosts(self) -> list[str]:
        """The host names that HTTP clients may use: those in this node's addresses, and more."""
        addresses = (self.listen.http, self.listen.client, *self.advertised_addresses.values())
        return [*(parse_address(a)[0] for a in addresses if a), *self.http.allowed_hosts]

    @property
    def snapshots(self) -> Path | None:
        """The directory for this node's backup snapshots, or None to keep them in the data
        directory.

        The path is `<snapshots_dir>/<node id>/snapshots`. The node ID keeps nodes apart that share
        `snapshots_dir`. The final `snapshots` is needed because `snapshots_dir` or
        `<snapshots_dir>/<node id>` may be a data directory, whose database could otherwise be
        deleted as if it were a snapshot.
        """
        shared = self.storage.snapshots_dir
        return None if shared is None else shared / self.node_id / "snapshots"

    def members(self) -> list[Member]:
        """Return the initial members of the cluster, including this node."""
        return [
            Member(NodeId(m.id), m.address, m.zone, m.region, m.weight)
            for m in self.cluster.members
        ]

    def keyspace_settings(self) -> list[KeyspaceSettings]:
        """Return the settings of the configured keyspaces, which need not include `default`."""
        listed = [
            KeyspaceSettings(
                k.name,
                k.mode,
                k.replicas,
                k.groups if "groups" in k.model_fields_set else default_groups(k.mode),
                k.hash_tags,
                k.default_level,
                k.default_ttl_ms,
                k.redis_db or None,  # Database 0 always belongs to the default keyspace.
            )
            for k in self.keyspaces
        ]
        if self.cluster.mode is Mode.RAFT:
            # With one group, an atomic operation may use any keys, as Redis clients expect.
            return [KeyspaceSettings(DEFAULT_KEYSPACE, Mode.RAFT, groups=1), *listed]
        return listed

    def layout(self) -> Layout:
        """Return the initial layout: the members, keyspaces and replica placement of a new cluster.

        All members derive the same layout from the same configuration.
        """
        settings = self.keyspace_settings()
        return first_layout(
            self.members(), settings, self.cluster.name or "", in_memory=self.in_memory
        )

    def with_derived_values(self) -> Self:
        """Return a copy in which the node ID, the member list and the peer address are filled in.

        If no address is configured, `listen.peer` stays None so that
        `load.resume_at_stored_address` can set it later.
        """
        node_id = self.node.id
        entries = self.cluster.members
        if node_id is None:
            node_id = DEFAULT_NODE_ID
        own_entry = next((m for m in entries if m.id == node_id), None)
        address = own_entry.address if own_entry else self.listen.advertise or self.listen.peer
        if own_entry is None:
            own_entry = MemberEntry(
                id=node_id,
                address=address or DEFAULT_PEER_ADDRESS,
                zone=self.node.zone or "",
                region=self.node.region or "",
                weight=1 if self.node.weight is None else self.node.weight,
            )
            entries = (*entries, own_entry)
        node = self.node.model_copy(
            update={
                "id": node_id,
                "zone": own_entry.zone,
                "region": own_entry.region,
                "weight": own_entry.weight,
            }
        )
        listen = self.listen.model_copy(update={"peer": self.listen.peer or address})
        cluster = self.cluster.model_copy(update={"members": entries})
        return self.model_copy(update={"node": node, "listen": listen, "cluster": cluster})
