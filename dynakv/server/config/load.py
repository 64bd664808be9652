"""What an operator says about one node: flags, then environment, then a TOML file, then defaults.

An environment variable is `DYNAKV__SECTION__KEY`. A key that nobody knows is an error, with the
name that was probably meant; so is any value outside its limits. Every complaint names the field,
its value, where it came from and the limit, and all complaints are made at once.

What must be the same on every node of a cluster (members with their zones, regions and weights;
keyspaces) becomes the layout of epoch 1; a zone given for the node itself must therefore agree with
its entry in the member list. Nothing here opens a socket or a data directory.
"""

import os
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import Annotated, Any, Final, Self

from pydantic import BeforeValidator, ValidationError
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.address import parse_address, prefer_listed_address
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    default_groups,
    first_layout,
)
from dynakv.errors import UsageError
from dynakv.server.config import report, schema
from dynakv.server.config.schema import (
    _BEYOND_LOOPBACK,
    ClusterSection,
    GCSection,
    HintsSection,
    KeyspaceEntry,
    LimitsSection,
    ListenSection,
    MemberEntry,
    NodeSection,
    PeersSection,
    RepairSection,
    StorageSection,
    TimingSection,
    Wrong,
)


def contradictions(config: "Config") -> Iterator[Wrong]:
    """Yield what is wrong only together with something else."""
    timing = config.timing
    if timing.suspect_timeout_ms < 2 * timing.heartbeat_interval_ms:
        least = (
            f"must be at least twice timing.heartbeat_interval_ms = {timing.heartbeat_interval_ms}"
        )
        yield "timing.suspect_timeout_ms", timing.suspect_timeout_ms, least
    if timing.recover_after_ms < timing.request_timeout_ms + 1_000:
        least = f"must exceed timing.request_timeout_ms = {timing.request_timeout_ms} by 1000"
        yield "timing.recover_after_ms", timing.recover_after_ms, least
    names = [k.name for k in config.keyspaces]
    count = len({DEFAULT_KEYSPACE, *names})
    if count > limits.topology.KEYSPACES_MAX:
        sentence = (
            f"are {count} keyspaces with the default one; at most {limits.topology.KEYSPACES_MAX}"
        )
        yield "keyspaces", None, sentence
    for i, name in enumerate(names):
        if name in names[:i]:
            yield f"keyspaces[{i}].name", name, "is listed twice"
    yield from _wrong_join(config)
    if config.cluster.members:
        yield from _wrong_list(config.cluster.members)
        yield from _wrong_place(config)
    completed = config.completed()
    if not any(m.weight for m in completed.cluster.members):
        yield "cluster.members", None, "must have a member whose weight is not 0"
    yield from _wrong_ways(completed)
    yield from _wrong_numbers(config)
    yield from wrong_listens(completed)


# Mostly the first node of a machine is named, and the second one has the same default.
_ITSELF: Final = (
    "is where this node listens for peers itself: name a member of the cluster, or if that is one"
    " give this node an address of its own with listen.peer (--listen-peer)"
)


def _wrong_join(config: "Config") -> Iterator[Wrong]:
    """Yield what keeps a node from joining a cluster that runs."""
    cluster = config.cluster
    if not cluster.join:
        if cluster.auto:
            yield "cluster.auto", True, "is for a node that joins: say whom to ask with --join"
        return
    if cluster.members:
        sentence = "excludes cluster.join: who joins takes the members from the cluster"
        yield "cluster.members", None, sentence
    if cluster.name:
        yield "cluster.name", cluster.name, "excludes cluster.join: the cluster has a name already"
    if config.node.id is None:
        yield "node.id", None, "must name the node that joins, as no member is named"
    completed = config.completed()
    if completed.advertised is None:
        sentence = "is everywhere: say where peers reach it with listen.advertise (--advertise)"
        yield "listen.peer", completed.peer_address, sentence
    for i, address in enumerate(cluster.join):
        if address in (completed.peer_address, completed.advertised):
            yield f"cluster.join[{i}]", address, _ITSELF


def wrong_listens(completed: "Config") -> Iterator[Wrong]:
    """Yield the addresses that clash, or that strangers could reach."""
    listens = {"listen.client": completed.listen.client, "listen.peer": completed.peer_address}
    if completed.listen.redis is not None:
        listens["listen.redis"] = completed.listen.redis
    for name, text in listens.items():
        if not (completed.insecure or addresses.is_loopback(addresses.parse_address(text)[0])):
            yield name, text, _BEYOND_LOOPBACK
    for (earlier, taken), (name, text) in combinations(listens.items(), 2):
        if text == taken:
            yield name, text, f"must differ from {earlier}"


def _wrong_numbers(config: "Config") -> Iterator[Wrong]:
    """Yield the Redis numbers that two keyspaces have, or the default one's that another has."""
    entries = config.keyspaces
    for i, entry in enumerate(entries):
        number = entry.redis_db
        if number is None:
            continue
        if (number == 0) != (entry.name == DEFAULT_KEYSPACE):
            sentence = f"must be 0 for keyspace {DEFAULT_KEYSPACE!r} and above 0 for all others"
            yield f"keyspaces[{i}].redis_db", number, sentence
        elif any(number == other.redis_db for other in entries[:i]):
            yield f"keyspaces[{i}].redis_db", number, "is another keyspace's"


def _wrong_list(entries: "tuple[MemberEntry, ...]") -> Iterator[Wrong]:
    """Yield what no cluster can have in its member list."""
    if len(entries) > limits.topology.MEMBERS_MAX:
        sentence = f"has {len(entries)} members; must have at most {limits.topology.MEMBERS_MAX}"
        yield "cluster.members", None, sentence
    for i, entry in enumerate(entries):
        if any(entry.id == m.id for m in entries[:i]):
            yield f"cluster.members[{i}].id", entry.id, "is listed twice"
        if any(entry.address == m.address for m in entries[:i]):
            yield f"cluster.members[{i}].address", entry.address, "is another member's"


def _wrong_place(config: "Config") -> Iterator[Wrong]:
    """Yield where this node and the member list disagree about this node."""
    node = config.node
    known = ", ".join(dict.fromkeys(m.id for m in config.cluster.members))
    if node.id is None:
        yield "node.id", None, f"must say which member of the cluster this is: {known}"
        return
    mine = next((m for m in config.cluster.members if m.id == node.id), None)
    if mine is None:
        yield "node.id", node.id, f"is not in cluster.members, which are {known}"
        return
    for field in ("zone", "region", "weight"):
        own, listed = getattr(node, field), getattr(mine, field)
        if own not in (None, listed):
            sentence = f"contradicts cluster.members, where {mine.id} has {listed!r}"
            yield f"node.{field}", own, f"{sentence}; the list decides, alike on every node"


def _wrong_ways(completed: "Config") -> Iterator[Wrong]:
    """Yield the way that leads to this node itself; others may join and be peers later."""
    where = completed.peers.via.get(completed.node_id)
    if where is not None:
        sentence = "is the way to this node itself; name a peer"
        yield f"peers.via.{completed.node_id}", where, sentence


ENVIRONMENT_PREFIX = "DYNAKV__"
DEFAULT_NODE_ID = "n1"
DEFAULT_PEER_ADDRESS = "127.0.0.1:50151"

# What a flag of `dynakv start` sets, for complaints that name the flag.
FLAGS = {
    "node.id": "--node-id",
    "node.data_dir": "--data-dir",
    "node.zone": "--zone",
    "node.region": "--region",
    "node.weight": "--weight",
    "cluster.members": "--cluster",
    "cluster.join": "--join",
    "cluster.auto": "--auto",
    "cluster.name": "--cluster-name",
    "listen.client": "--listen-client",
    "listen.peer": "--listen-peer",
    "listen.redis": "--listen-redis",
    "listen.advertise": "--advertise",
    "peers.via": "--peer-via",
    "insecure": "--insecure",
}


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
        tuple[KeyspaceEntry, ...], NoDecode, BeforeValidator(schema.json_list)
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

    def resumed(self, known: Layout) -> Self:
        """Return the same on a directory that knows this layout: it says where the node listens if
        the configuration does not. Raises UsageError where that address cannot be."""
        if self.listen.peer is not None:
            return self
        (address,) = [m.address for m in known.members if m.node_id == self.node_id]
        listen = self.listen.model_copy(update={"peer": address, "advertise": address})
        resumed = self.model_copy(update={"listen": listen})
        for name, value, sentence in wrong_listens(resumed):
            raise UsageError(report.complaint(name, value, str(self.node.data_dir), sentence))
        return resumed


@dataclass(frozen=True, slots=True)
class Loaded:
    """A configuration, and where each value that somebody gave came from, by dotted name."""

    config: Config
    origins: Mapping[str, str]


def load(file: Path | None = None, flags: Mapping[str, object] | None = None) -> Loaded:
    """Return the configuration of this process.

    `flags` maps dotted names to values; None means that the flag was not given. Raises UsageError
    whose message has one complaint a line.
    """
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    _merge_below(values, _nested(flags or {}), lambda name: FLAGS.get(name, "flag"), origins)
    _merge_below(values, _environment(), _variable, origins)
    if file is not None:
        _merge_below(values, _toml(file), lambda _: str(file), origins)
    try:
        config = Config(**values)
    except ValidationError as error:
        raise UsageError("\n".join(report.complaints(error, Config, origins))) from None
    wrong = list(contradictions(config))
    if wrong:
        raise UsageError(
            "\n".join(
                report.complaint(name, value, report.origin_of(name, origins), sentence)
                for name, value, sentence in wrong
            )
        )
    return Loaded(config.completed(), origins)


def _merge_below(
    values: dict[str, Any],
    layer: Mapping[str, Any],
    origin: Callable[[str], str],
    origins: dict[str, str],
    prefix: str = "",
) -> None:
    """Add what `values` lack from a layer of less weight; tables are merged, lists replaced."""
    for key, value in layer.items():
        name = prefix + key
        if isinstance(value, Mapping):
            table = values.setdefault(key, {})
            if isinstance(table, dict):
                _merge_below(table, value, origin, origins, name + ".")
        elif key not in values:
            values[key] = value
            origins[name] = origin(name)


def _nested(flags: Mapping[str, object]) -> dict[str, Any]:
    """Return `{"node": {"id": ...}}` for `{"node.id": ...}`, without what is None."""
    tables: dict[str, Any] = {}
    for name, value in flags.items():
        if value is not None:
            *sections, key = name.split(".")
            table = tables
            for section in sections:
                table = table.setdefault(section, {})
            table[key] = value
    return tables


def _environment() -> dict[str, Any]:
    """Return what the environment sets, also the keys that nobody knows: they are complained of."""
    try:
        values = dict(EnvSettingsSource(Config)())
    except SettingsError as error:
        raise UsageError(f"{ENVIRONMENT_PREFIX}*: {error}; a whole section must be JSON") from None
    for variable, text in os.environ.items():
        if variable.upper().startswith(ENVIRONMENT_PREFIX):
            name = variable[len(ENVIRONMENT_PREFIX) :].lower()
            if name.split("__")[0] not in Config.model_fields:
                values[name.replace("__", ".")] = text
    return values


def _variable(name: str) -> str:
    return ENVIRONMENT_PREFIX + name.replace(".", "__").upper()


def _toml(file: Path) -> dict[str, Any]:
    try:
        values = tomllib.loads(file.read_text(encoding="utf-8"))
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    except ValueError as error:
        raise UsageError(f"{file}: not TOML: {error}") from None
    private = [key for key in values if key.startswith("_")]
    if private:  # BaseSettings would take them for its own arguments
        raise UsageError(f"{private[0]} ({file}): unknown key")
    return values
