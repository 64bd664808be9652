"""The simple JSON API: `/health`, `/api/*`, and the short forms `/put`, `/append` and `/get`."""

from starlette.requests import Request
from starlette.responses import Response

from dynakv.api.http.data.conditions import write_condition
from dynakv.api.http.data.endpoint import Endpoint, json_response
from dynakv.api.http.data.models import (
    DeleteParameters,
    GetParameters,
    GetResult,
    HealthResult,
    ListParameters,
    ListResult,
    Parameters,
    SetParameters,
    StatsParameters,
    StatsResult,
    WriteResult,
)
from dynakv.api.http.data.parsing import to_bytes
from dynakv.api.http.data.store import KeyStore, Write, get_result
from dynakv.core.statemachine.commands import Append, Delete, Put
from dynakv.core.topology.failures import retryable_if_outdated, unknown_keyspace
from dynakv.core.topology.layout import Mode
from dynakv.errors import UsageError
from dynakv.interfaces import NodeAdmin
from dynakv.version import __version__


class SimpleApi:
    """The handlers of the simple API. Their docstrings appear in the OpenAPI document."""

    def __init__(self, store: KeyStore, admin: NodeAdmin) -> None:
        """Serve the keys of `store` and the statistics of `admin`."""
        self._store = store
        self._admin = admin

    def endpoints(self) -> list[Endpoint]:
        """Return the declarations of the routes."""
        headers = ("If-Match", "If-None-Match", "Idempotency-Key")
        write = (SetParameters, WriteResult, SetParameters, headers)
        delete = (DeleteParameters, WriteResult, DeleteParameters, headers)
        return [
            Endpoint("GET", "/api/get", "api_get", self.get, GetParameters, GetResult),
            Endpoint("POST", "/api/set", "api_set", self.set, *write),
            Endpoint("DELETE", "/api/delete", "api_delete", self.delete, *delete),
            Endpoint("GET", "/api/list", "api_list", self.list_keys, ListParameters, ListResult),
            Endpoint("GET", "/api/stats", "api_stats", self.stats, StatsParameters, StatsResult),
            Endpoint("GET", "/get", "get", self.get, GetParameters, GetResult),
            Endpoint("POST", "/put", "put", self.set, *write),
            Endpoint("POST", "/append", "append", self.append, *write),
            Endpoint("GET", "/health", "health", self.health, Parameters, HealthResult),
        ]

    async def get(self, request: Request, given: GetParameters) -> Response:
        """Read a key.

        An absent key is not an error. The response then has `found: false`.
        """
        key = to_bytes("key", given.key, given.key_base64)
        return json_response(get_result(await self._store.get(request, given.keyspace, key, given)))

    async def set(self, request: Request, given: SetParameters) -> Response:
        """Write a key.

        Each parameter may be in the JSON body or in the query string.
        """
        return await self._write(request, Put(*_key_value_and_ttl(given)), given)

    async def append(self, request: Request, given: SetParameters) -> Response:
        """Append to the value of a key in a Raft keyspace.

        Each parameter may be in the JSON body or in the query string.
        """
        return await self._write(request, Append(*_key_value_and_ttl(given)), given)

    async def delete(self, request: Request, given: DeleteParameters) -> Response:
        """Delete a key.

        The request also succeeds if the key is absent.
        """
        key = to_bytes("key", given.key, given.key_base64)
        return await self._write(request, Delete(key), given)

    async def list_keys(self, request: Request, given: ListParameters) -> Response:
        """List one page of keys and values."""
        return json_response(
            await self._store.list_page(request, given.keyspace, given, stamps=False)
        )

    async def health(self, _request: Request, _given: Parameters) -> Response:
        """Check that the node is running.

        The status is 200 even if other nodes are down. Load balancers should use `/readyz`.
        """
        if self._store.node.access is not None:
            return json_response(HealthResult("ok"))
        node_id = self._store.node.header().node_id
        return json_response(HealthResult("ok", node_id, *self._count_nodes()))

    async def stats(self, _request: Request, given: StatsParameters) -> Response:
        """Get the statistics of this node and the settings of a keyspace.

        A Raft keyspace has one Raft group for each shard group. `state`, `leader`, `term` and
        `commit_index` describe one of these groups, as this node sees it.
        """
        node, status = self._store.node, self._admin.status()
        keyspace = node.layout().keyspace(given.keyspace)
        if keyspace is None:
            known = (entry.settings.name for entry in node.layout().keyspaces)
            failure, is_outdated = (
                unknown_keyspace(given.keyspace, known),
                node.may_have_old_layout(),
            )
            raise retryable_if_outdated(failure, is_outdated=is_outdated).to_exception()
        settings = keyspace.settings
        if given.group is not None and given.group >= settings.groups:
            raise UsageError(f"group is {given.group}: 0 to {settings.groups - 1} is allowed")
        result = StatsResult(
            node.header().node_id,
            __version__,
            status.uptime_ms,
            *self._count_nodes(),
            settings.name,
            settings.mode.value,
            keyspace.n,
            keyspace.read_quorum,
            keyspace.write_quorum,
            settings.groups,
            status.node.counters,
        )
        if settings.mode is Mode.RAFT:
            self._add_raft_state(result, given.group)
        return json_response(result)

    async def _write(
        self, request: Request, write: Write, given: SetParameters | DeleteParameters
    ) -> Response:
        condition = write_condition(request)
        return json_response(
            await self._store.write(request, given.keyspace, write, given, condition)
        )

    def _count_nodes(self) -> tuple[int, int]:
        """Return the number of members, and the number of those that are up."""
        views = self._store.node.member_views().values()
        return len(views), sum(view.up for view in views)

    def _add_raft_state(self, result: StatsResult, group: int | None) -> None:
        replicas = {
            replica.group: replica
            for replica in self._admin.raft_status()
            if replica.keyspace == result.keyspace
        }
        result.groups_led = sum(replica.role == "leader" for replica in replicas.values())
        result.group = min(replicas, default=0) if group is None else group
        replica = replicas.get(result.group)
        if replica is None:
            result.state, result.leader, result.term, result.commit_index = "none", None, 0, 0
        else:
            result.state, result.leader = replica.role, replica.leader or None
            result.term, result.commit_index = replica.term, replica.commit


def _key_value_and_ttl(given: SetParameters) -> tuple[bytes, bytes, int]:
    return (
        to_bytes("key", given.key, given.key_base64),
        to_bytes("value", given.value, given.value_base64),
        given.ttl_ms or 0,
    )
