"""The tables of a node's configuration, with the limits and defaults of each value.

`config.py` says where the values come from and what follows from them; rules that need a sentence
of their own are in `config_checks.py`.
"""

from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field
from pydantic_settings import NoDecode

from dynakv import limits
from dynakv.core.topology.layout import Level, Mode
from dynakv.server import config_checks as checks

DEFAULT_CLIENT_ADDRESS = "127.0.0.1:50051"

Int = Annotated[int, BeforeValidator(checks.no_boolean)]
NodeIdText = Annotated[str, BeforeValidator(checks.node_id)]
PlaceText = Annotated[str, BeforeValidator(checks.place)]  # a zone or a region
KeyspaceName = Annotated[str, BeforeValidator(checks.keyspace_name)]
AddressText = Annotated[str, BeforeValidator(checks.address)]
Weight = Annotated[Int, Field(ge=0, le=limits.WEIGHT_MAX)]
WalBytes = Annotated[Int, Field(ge=1 << 20, le=limits.SNAPSHOT_WAL_BYTES_HARD_MAX)]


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
        tuple[Annotated[MemberEntry, BeforeValidator(checks.member)], ...],
        NoDecode,
        BeforeValidator(checks.member_list),
    ] = ()
    # Peer addresses of members of a running cluster, of which this node wants to become one.
    join: Annotated[tuple[AddressText, ...], NoDecode, BeforeValidator(checks.address_list)] = ()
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
    via: Annotated[dict[NodeIdText, AddressText], NoDecode, BeforeValidator(checks.peers_via)] = {}


class LimitsSection(Section):
    """What a client may ask."""

    value_bytes_max: Annotated[Int, Field(ge=1, le=limits.VALUE_BYTES_HARD_MAX)] = (
        limits.VALUE_BYTES_MAX
    )


class StorageSection(Section):
    """How the disk is used."""

    cache_bytes_max: Annotated[Int, Field(ge=0, le=limits.CACHE_BYTES_HARD_MAX)] = (
        limits.CACHE_BYTES_MAX
    )
    # Nodes of a cluster may share it: each has its `<node id>/snapshots` there.
    # None: `snapshots` in the data directory.
    snapshots_dir: Path | None = None
    snapshot_wal_bytes_max: WalBytes = limits.SNAPSHOT_WAL_BYTES_MAX


class TimingSection(Section):
    """How long a node waits, in milliseconds."""

    attempt_ms: Annotated[Int, Field(ge=1, le=limits.DEADLINE_MS_MAX)] = limits.ATTEMPT_MS
    heartbeat_ms: Annotated[Int, Field(ge=10, le=60_000)] = limits.HEARTBEAT_MS
    suspect_ms: Annotated[Int, Field(ge=20, le=600_000)] = limits.SUSPECT_MS
    clock_bound_ms: Annotated[Int, Field(ge=1, le=60_000)] = limits.CLOCK_BOUND_MS
    hedge_ms: Annotated[Int, Field(ge=1, le=limits.DEADLINE_MS_MAX)] = limits.HEDGE_MS
    # A member that the others ran without for longer rebuilds, which begins so long after a start.
    horizon_ms: Annotated[Int, Field(ge=1_000, le=limits.TTL_MS_MAX)] = limits.HORIZON_MS
    recover_after_ms: Annotated[Int, Field(ge=100, le=600_000)] = limits.RECOVER_AFTER_MS


class HintsSection(Section):
    """What is kept for peers that are away; with no bytes nothing is."""

    bytes_max: Annotated[Int, Field(ge=0, le=limits.HINT_BYTES_HARD_MAX)] = limits.HINT_BYTES_MAX
    age_ms: Annotated[Int, Field(ge=1_000, le=limits.TTL_MS_MAX)] = limits.HINT_AGE_MS
    pause_ms: Annotated[Int, Field(ge=1, le=60_000)] = limits.HINT_PAUSE_MS


class CollectionSection(Section):
    """When deleted and expired records are dropped; `every_ms` 0: never."""

    cut_age_ms: Annotated[Int, Field(ge=100, le=limits.TTL_MS_MAX)] = limits.CUT_AGE_MS
    every_ms: Annotated[Int, Field(ge=0, le=limits.TTL_MS_MAX)] = limits.COLLECT_EVERY_MS
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.COLLECT_PAUSE_MS


class RepairSection(Section):
    """How replicas are compared in the background; times in milliseconds."""

    enabled: bool = True
    interval_ms: Annotated[Int, Field(ge=1_000, le=limits.SCRUB_EVERY_MS)] = (
        limits.REPAIR_INTERVAL_MS
    )
    pause_ms: Annotated[Int, Field(ge=0, le=60_000)] = limits.REPAIR_PAUSE_MS
    share_percent: Annotated[Int, Field(ge=1, le=100)] = limits.REPAIR_SHARE_PERCENT
    sessions: Annotated[Int, Field(ge=1, le=64)] = limits.REPAIR_SESSIONS
    clean_after_ms: Annotated[Int, Field(ge=100, le=3_600_000)] = limits.CLEAN_AFTER_MS
    scrub_every_ms: Annotated[Int, Field(ge=1_000, le=12 * limits.SCRUB_EVERY_MS)] = (
        limits.SCRUB_EVERY_MS
    )


class KeyspaceEntry(Section):
    """One `[[keyspaces]]` table: a keyspace that a new cluster begins with."""

    name: KeyspaceName
    mode: Annotated[Mode, BeforeValidator(checks.mode)] = Mode.LEADERLESS
    replicas: Annotated[Int, Field(ge=1, le=limits.REPLICAS_MAX)] = 3
    groups: Annotated[Int, BeforeValidator(checks.groups)] = 256  # in Raft mode 16
    hash_tags: bool = False
    default_level: Level = Level.QUORUM
    default_ttl_ms: Annotated[Int, Field(ge=0, le=limits.TTL_MS_MAX)] = 0
    redis_number: Annotated[Int, Field(ge=0, le=limits.REDIS_NUMBER_MAX)] | None = None
