"""The routes that report the cluster's health and the replicas of a key."""

import asyncio
import base64
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.http.cluster.members import Members
from dynakv.api.http.cluster.routing import (
    authorize,
    create_router,
    find_keyspace,
    invalid,
    model_of,
    require,
    respond,
    visible_keyspaces,
)
from dynakv.api.http.services import Services
from dynakv.core.auth.model import Permission
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import Failure
from dynakv.reports.cluster import ClusterStatus, build_status
from dynakv.reports.key import KeyReport, build_report, locate_key
from dynakv.v1.node_status_pb2 import InspectKeyRequest


class _SharedStatusQuery:
    """Lets concurrent requests share one query, so that many dashboards cause no more calls."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._task: asyncio.Task[ClusterStatus | Failure] | None = None

    async def result(self) -> ClusterStatus | Failure:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return await asyncio.shield(self._task)

    async def _run(self) -> ClusterStatus | Failure:
        replies = await self._members.fetch_replies()
        if isinstance(replies, Failure):
            return replies
        return await asyncio.to_thread(build_status, replies)


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes, members = create_router(), Members(services.node, services.admin_client)
    status_query = _SharedStatusQuery(members)

    @routes.get("/status", response_model=model_of(ClusterStatus))
    async def get_cluster_status() -> Response:
        """Report the health of the cluster and the status of every node.

        The status code is 200 whatever the health is. A member that does not respond to this node
        counts as down.
        """
        return respond(require(await status_query.result()))

    @routes.get("/replicas", response_model=model_of(KeyReport))
    async def inspect_key(
        request: Request,
        key: Annotated[str, Query(description="The key, as UTF-8 text.")] = "",
        key_base64: Annotated[str, Query(description="Any key, instead of `key`.")] = "",
        keyspace: str = DEFAULT_KEYSPACE,
    ) -> Response:
        """Show which replica holds which stamp of a key, without its value or a read repair."""
        raw_key = _decode_key(key, key_base64)
        authorize(services.node, request, Permission.READ, keyspace, [raw_key])
        access = services.node.access
        if access is not None and keyspace in access.audited_keyspaces:
            access.audit_data(request.state.caller, "inspect", keyspace, [raw_key])
        state = await members.ring_state()
        find_keyspace(services.node, visible_keyspaces(services.node, request), keyspace)
        location = locate_key(state, keyspace, raw_key)
        query = InspectKeyRequest(keyspace=keyspace, key=raw_key)
        results = await members.query("InspectKey", query, list(location.replicas))
        return respond(build_report(raw_key, location, results.merged()))

    return routes


def _decode_key(text: str, encoded: str) -> bytes:
    if bool(text) == bool(encoded):
        raise invalid("exactly one of key and key_base64 must be given, and must not be empty")
    # Starlette substitutes this character for bytes that are not UTF-8.
    if "\N{REPLACEMENT CHARACTER}" in text:
        raise invalid(f"key = {text!r:.80} is not UTF-8 or contains U+FFFD: use key_base64")
    try:
        key = text.encode() or base64.b64decode(
            encoded.replace("-", "+").replace("_", "/"), validate=True
        )
    except ValueError:
        raise invalid(f"key_base64 = {encoded!r:.80}: must be base64 with padding") from None
    if not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        raise invalid(f"key has {len(key)} bytes, but must have 1 to {limits.api.KEY_BYTES_MAX}")
    return key
