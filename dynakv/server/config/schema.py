"""The rules that values of a configuration must keep, one small function each.

Those for one value run before pydantic's own types and raise ValueError with a sentence that names
the limit; those for values together yield field, value and sentence. `config_report` turns either
into a complaint.

The tables of a node's configuration, with the limits and defaults of each value.

`server/config/load.py` says where the values come from and what follows from them; rules that need
a sentence of their own are in `server/config/schema.py`.
"""

import json
import re
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field
from pydantic_settings import NoDecode

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.topology.keyspace_changes import UNSUPPORTED_MODES
from dynakv.core.topology.layout import ConsistencyLevel, Mode

Wrong = tuple[str, object, str]  # dotted name, value (None: not given), sentence

_BEYOND_LOOPBACK = (
    "listens beyond this machine, where nothing is authenticated or encrypted yet; "
    "say insecure = true (--insecure) if the network is trusted"
)
_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def no_boolean(value: object) -> object:
    """Refuse true and false where a number belongs: pydantic would read them as 1 and 0."""
    if isinstance(value, bool):
        raise ValueError("must be an integer")  # noqa: TRY004 - pydantic collects only ValueError
    return value


def node_id(value: object) -> object:
    """Refuse an id that does not fit file names, environment variables and member lists."""
    if isinstance(value, str):
        if len(value) > limits.topology.NODE_ID_BYTES_MAX:
            raise ValueError(
                f"must be at most {limits.topology.NODE_ID_BYTES_MAX} bytes, not {len(value)}"
            )
        if not _ID.fullmatch(value):
            raise ValueError(
                "must be letters, digits, '.', '_' and '-', the first a letter or digit"
            )
    return value


def keyspace_name(value: object) -> object:
    """Refuse a name that breaks the rules of ids or the limit of keyspace names."""
    if isinstance(value, str) and len(value.encode()) > limits.topology.KEYSPACE_NAME_BYTES_MAX:
        raise ValueError(f"must be at most {limits.topology.KEYSPACE_NAME_BYTES_MAX} bytes")
    return node_id(value)


def place(value: object) -> object:
    """Refuse a zone or region that is too long or would not survive a member list."""
    if isinstance(value, str):
        size = len(value.encode())
        if size > limits.topology.ZONE_BYTES_MAX:
            raise ValueError(f"must be at most {limits.topology.ZONE_BYTES_MAX} bytes, not {size}")
        if not value.isprintable() or any(c in ",=" or c.isspace() for c in value):
            raise ValueError("must have no spaces, commas or equal signs")
    return value


def address(value: object) -> object:
    """Return `host:port` in its one spelling; refuse port 0: peers and clients dial it."""
    if not isinstance(value, str):
        return value
    host, port = addresses.parse_address(value)
    if port == 0:
        raise ValueError("must have a port between 1 and 65535: others have to know it")
    return addresses.format_address(host, port)


def parse_groups(value: object) -> object:
    """Refuse a number of shard groups that is no power of two, or too large."""
    if isinstance(value, int) and not isinstance(value, bool):
        in_range = 1 <= value <= limits.topology.GROUPS_MAX
        if not in_range or value & (value - 1):
            raise ValueError(f"must be a power of two between 1 and {limits.topology.GROUPS_MAX}")
    return value


def parse_mode(value: object) -> object:
    """Refuse by name the modes that this version does not have."""
    for later, what in UNSUPPORTED_MODES.items():
        if value in (later, later.value):
            raise ValueError(f"this version has no {what} yet; there are 'leaderless' and 'raft'")
    return value


def member(value: object) -> object:
    """Return the table of a member written as `n1=host:port` or `n1=host:port,zone`."""
    if not isinstance(value, str):
        return value
    name, equals, rest = value.partition("=")
    if not equals:
        raise ValueError("must be id=host:port or id=host:port,zone")
    where, comma, zone = rest.partition(",")
    entry = {"id": name.strip(), "address": where.strip()}
    return {**entry, "zone": zone.strip()} if comma else entry


def member_list(value: object) -> object:
    """Return the list of `n1=host:port,zone,n2=host:port` or of JSON; lists pass through.

    A part without an equal sign is the zone of the member before it.
    """
    if not isinstance(value, str) or value.lstrip().startswith("["):
        return json_list(value)
    entries: list[str] = []
    for part in filter(None, (p.strip() for p in value.split(","))):
        if "=" in part or not entries:
            entries.append(part)
        else:
            entries[-1] += "," + part
    return entries


def peers_via(value: object) -> object:
    """Return the table of `n2=host:port,n3=host:port` or of JSON; tables pass through."""
    if not isinstance(value, str):
        return value
    if value.lstrip().startswith("{"):
        try:
            return json.loads(value)
        except ValueError as error:
            raise ValueError(f"must be a JSON object: {error}") from None
    table: dict[str, str] = {}
    for part in filter(None, (p.strip() for p in value.split(","))):
        name, equals, where = part.partition("=")
        if not equals:
            raise ValueError("must be id=host:port,id=host:port")
        if name.strip() in table:
            raise ValueError(f"names {name.strip()} twice")
        table[name.strip()] = where.strip()
    return table


def address_list(value: object) -> object:
    """Return the list of `host:port,host:port` or of JSON; lists pass through."""
    if not isinstance(value, str) or value.lstrip().startswith("["):
        return json_list(value)
    return [part.strip() for part in value.split(",") if part.strip()]


def json_list(value: object) -> object:
    """Return the list that a JSON text (from the environment) holds; others pass through."""
    if not isinstance(value, str):
        return value
    try:
        decoded: Any = json.loads(value)
    except ValueError as error:
        raise ValueError(f"must be a JSON list: {error}") from None
    return decoded


DEFAULT_CLIENT_ADDRESS = "127.0.0.1:50051"

Int = Annotated[int, BeforeValidator(no_boolean)]
NodeIdText = Annotated[str, BeforeValidator(node_id)]
PlaceText = Annotated[str, BeforeValidator(place)]  # a zone or a region
KeyspaceName = Annotated[str, BeforeValidator(keyspace_name)]
AddressText = Annotated[str, BeforeValidator(address)]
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
        tuple[Annotated[MemberEntry, BeforeValidator(member)], ...],
        NoDecode,
        BeforeValidator(member_list),
    ] = ()
    # Peer addresses of members of a running cluster, of which this node wants to become one.
    join: Annotated[tuple[AddressText, ...], NoDecode, BeforeValidator(address_list)] = ()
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
    via: Annotated[dict[NodeIdText, AddressText], NoDecode, BeforeValidator(peers_via)] = {}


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
    mode: Annotated[Mode, BeforeValidator(parse_mode)] = Mode.LEADERLESS
    replicas: Annotated[Int, Field(ge=1, le=limits.topology.REPLICAS_MAX)] = 3
    groups: Annotated[Int, BeforeValidator(parse_groups)] = 256  # in Raft mode 16
    hash_tags: bool = False
    default_level: ConsistencyLevel = ConsistencyLevel.QUORUM
    default_ttl_ms: Annotated[Int, Field(ge=0, le=limits.api.TTL_MS_MAX)] = 0
    redis_db: Annotated[Int, Field(ge=0, le=limits.topology.REDIS_DB_MAX)] | None = None
