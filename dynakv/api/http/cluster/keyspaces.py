"""The routes that list, create, alter and drop keyspaces."""

from http import HTTPStatus
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from msgspec import UNSET, Struct
from pydantic import Field
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.http.cluster.routing import (
    EPOCH_MAX,
    IF_EPOCH,
    Body,
    IfEpoch,
    KeyspaceName,
    LayoutChangeResult,
    authorize,
    create_router,
    find_keyspace,
    model_of,
    respond,
    submit_change,
    visible_keyspaces,
)
from dynakv.api.http.services import Services
from dynakv.client.keyspaces import decode_keyspace
from dynakv.codec.layout import encode_keyspace
from dynakv.core.auth.model import Permission
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    Keyspace,
    KeyspaceSettings,
    Mode,
    default_groups,
)
from dynakv.reports.keyspaces import KeyspaceReport, build_keyspace_report

_Level = Annotated[
    Literal["one", "quorum", "all"],
    Field(description="The consistency level of requests that do not name one."),
]
_TtlMs = Annotated[int, Field(ge=0, le=limits.api.TTL_MS_MAX, description="0 means no expiry.")]
_RedisDb = Annotated[
    int,
    Field(
        ge=1, le=limits.topology.REDIS_DB_MAX, description="The database number for Redis clients."
    ),
]


class NewKeyspace(Body):
    """A keyspace to create. Its mode, replicas, groups and hash tags cannot be changed later."""

    name: KeyspaceName
    mode: Literal["leaderless", "raft"] = "leaderless"
    replicas: int = Field(
        KeyspaceSettings("").replicas,
        ge=1,
        le=limits.topology.REPLICAS_MAX,
        description="The replication factor.",
    )
    groups: int | None = Field(
        None,
        ge=1,
        le=limits.topology.GROUPS_MAX,
        description="The number of shard groups, a power of two. The default depends on the mode.",
    )
    hash_tags: bool = Field(default=False, description="Place a key by its {tag}, if it has one.")
    default_level: _Level = "quorum"
    default_ttl_ms: _TtlMs = 0
    redis_db: _RedisDb | None = None
    if_epoch: IfEpoch = 0

    def to_change(self) -> CreateKeyspace:
        """Return the node's form of this request."""
        mode = Mode(self.mode)
        settings = KeyspaceSettings(
            name=self.name,
            mode=mode,
            replicas=self.replicas,
            groups=self.groups or default_groups(mode),
            hash_tags=self.hash_tags,
            default_level=ConsistencyLevel(self.default_level),
            default_ttl_ms=self.default_ttl_ms,
            redis_db=self.redis_db,
        )
        return CreateKeyspace(settings, self.if_epoch)


class KeyspaceUpdate(Body):
    """New settings of a keyspace. An omitted field keeps its value."""

    default_level: _Level | None = None
    default_ttl_ms: _TtlMs | None = None
    redis_db: _RedisDb | None = Field(None, description="An explicit null removes the number.")
    if_epoch: IfEpoch = 0

    def to_change(self, keyspace: str) -> AlterKeyspace:
        """Return the node's form of this request."""
        level = None if self.default_level is None else ConsistencyLevel(self.default_level)
        redis_db = self.redis_db if "redis_db" in self.model_fields_set else UNSET
        return AlterKeyspace(keyspace, level, self.default_ttl_ms, redis_db, self.if_epoch)


class KeyspaceListing(Struct, frozen=True):
    """The keyspaces in the responding node's layout, sorted by name."""

    epoch: int
    keyspaces: list[KeyspaceReport]


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes, node = create_router("/v1/cluster/keyspaces"), services.node
    changed = model_of(LayoutChangeResult)

    @routes.get("", response_model=model_of(KeyspaceListing))
    async def list_keyspaces(request: Request) -> Response:
        """List the keyspaces and their settings."""
        keyspaces = visible_keyspaces(node, request)
        return respond(KeyspaceListing(node.layout().epoch, list(map(_describe, keyspaces))))

    @routes.post("", response_model=changed, status_code=HTTPStatus.CREATED)
    async def create_keyspace(request: Request, body: NewKeyspace) -> Response:
        """Create an empty keyspace, and respond once every member that is up has it."""
        return respond(await submit_change(node, request, body.to_change()), HTTPStatus.CREATED)

    @routes.get("/{keyspace}", response_model=model_of(KeyspaceReport))
    async def get_keyspace(request: Request, keyspace: str) -> Response:
        """Return the settings of a keyspace."""
        return respond(_describe(find_keyspace(node, visible_keyspaces(node, request), keyspace)))

    @routes.patch("/{keyspace}", response_model=changed)
    async def alter_keyspace(request: Request, keyspace: str, body: KeyspaceUpdate) -> Response:
        """Change a keyspace's default consistency level, default TTL or Redis database number."""
        authorize(node, request, Permission.ADMIN, keyspace)
        find_keyspace(node, visible_keyspaces(node, request), keyspace)
        return respond(await submit_change(node, request, body.to_change(keyspace)))

    @routes.delete("/{keyspace}", response_model=changed)
    async def drop_keyspace(
        request: Request,
        keyspace: str,
        *,
        if_epoch: Annotated[int, Query(ge=0, le=EPOCH_MAX, description=IF_EPOCH)] = 0,
        force: Annotated[
            bool, Query(description="Declare the members that are down as permanently lost.")
        ] = False,
    ) -> Response:
        """Delete a keyspace and all of its data."""
        authorize(node, request, Permission.ADMIN, keyspace)
        find_keyspace(node, visible_keyspaces(node, request), keyspace)
        change = DropKeyspace(keyspace, if_epoch, force=force)
        return respond(await submit_change(node, request, change))

    return routes


def _describe(keyspace: Keyspace) -> KeyspaceReport:
    return build_keyspace_report(decode_keyspace(encode_keyspace(keyspace)))
