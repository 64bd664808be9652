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
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, ValidationError
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from dynakv.core.address import parsed, tells_more
from dynakv.core.topology.layout import (
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    default_groups,
    first_layout,
)
from dynakv.core.topology.meta_group import with_meta
from dynakv.errors import UsageError
from dynakv.server import config_checks as checks
from dynakv.server import config_report as report
from dynakv.server.config_sections import (
    ClusterSection,
    CollectionSection,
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
)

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
    collection: CollectionSection = CollectionSection()
    repair: RepairSection = RepairSection()
    keyspaces: Annotated[
        tuple[KeyspaceEntry, ...], NoDecode, BeforeValidator(checks.json_list)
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
        if self.listen.peer and tells_more(mine.address, self.listen.peer):
            said[1:] = [mine.address, self.listen.peer]
        everywhere = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
        return next((a for a in said if a and parsed(a)[0] not in everywhere), None)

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
                k.redis_number or None,  # 0 is always that of `default`
            )
            for k in self.keyspaces
        ]

    def layout(self) -> Layout:
        """Return the layout of epoch 1 that every member derives from the same lists."""
        settings = self.keyspace_settings()
        return with_meta(first_layout(self.members(), settings, self.cluster.name or ""))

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
        for name, value, sentence in checks.wrong_listens(resumed):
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
    wrong = list(checks.contradictions(config))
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
