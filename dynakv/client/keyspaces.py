"""Keyspace administration: the `keyspaces` attribute of both clients.

Nodes cannot deduplicate keyspace changes, so a repeated request would be a second change. The
client therefore tries another node only if the first one certainly did nothing. After an unknown
outcome, the caller lists the keyspaces to see if the change was applied.

`dynakv-admin keyspace` also uses the request builders in this module.
"""

# `timeout` is the deadline of a request and its retries, which `asyncio.timeout` cannot replace.
# ruff: noqa: ASYNC109

from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any, Final

from google.protobuf.message import Message
from msgspec import Struct

from dynakv import limits
from dynakv.client import arguments, codec
from dynakv.client.arguments import Duration, Timeout
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.retry import AttemptFailure, FailureCause
from dynakv.core.topology.layout import ConsistencyLevel, Mode
from dynakv.errors import RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import keyspaces_pb2 as pb
from dynakv.v1 import ring_pb2

_MODES = {mode: int(getattr(ring_pb2, f"MODE_{mode.name}")) for mode in Mode}
_UINT64_MAX = (1 << 64) - 1


class KeyspaceChanged(Struct, frozen=True):
    """The result of a keyspace change, which every reachable node has applied.

    Attributes:
        epoch: The first version of the cluster metadata (the layout) that contains the change.
        keyspace_id: The ID of the keyspace.
    """

    epoch: int
    keyspace_id: int


class KeyspaceInfo(Struct, frozen=True):
    """The settings of a keyspace.

    Attributes:
        name: The name of the keyspace.
        keyspace_id: A random ID that is never reused.
        mode: "leaderless" or "raft". Fixed at creation, like the next three settings.
        replicas: The requested replication factor.
        groups: The number of shard groups (token ranges).
        hash_tags: True if keys with the same `{tag}` are placed in the same shard group.
        default_level: The consistency level of requests that do not specify one.
        default_ttl_ms: The TTL of writes that do not specify one, or 0 for none.
        redis_db: The database number for the Redis SELECT command, if the keyspace has one.
        n: The effective replication factor, which is lower than `replicas` in a small cluster.
        read_quorum: The number of replicas that a quorum read waits for, R.
        write_quorum: The number of replicas that a quorum write waits for, W.
    """

    name: str
    keyspace_id: int
    mode: str
    replicas: int
    groups: int
    hash_tags: bool
    default_level: str
    default_ttl_ms: int
    redis_db: int | None
    n: int
    read_quorum: int
    write_quorum: int


class KeyspaceList(Struct, frozen=True):
    """The keyspaces of the cluster, as one node sees them.

    Attributes:
        answered_by: The ID of the node that responded.
        epoch: The version of that node's layout (its copy of the cluster metadata).
        newest_epoch: The highest epoch that the node has seen on any peer. If it is higher than
            `epoch`, the node is about to fetch a newer layout.
        behind: IDs of the nodes that are not known to have this layout yet.
        keyspaces: The keyspaces, sorted by name.
    """

    answered_by: str
    epoch: int
    newest_epoch: int
    behind: tuple[str, ...]
    keyspaces: tuple[KeyspaceInfo, ...]


def decode_keyspace(keyspace: ring_pb2.Keyspace) -> KeyspaceInfo:
    """Convert the protobuf form of a keyspace to the public result type."""
    return KeyspaceInfo(
        name=keyspace.name,
        keyspace_id=keyspace.keyspace_id,
        mode=codec.enum_name(ring_pb2.Mode, keyspace.mode),
        replicas=keyspace.replicas_wanted,
        groups=keyspace.group_count,
        hash_tags=keyspace.hash_tags,
        default_level=codec.enum_name(ring_pb2.ConsistencyLevel, keyspace.default_level),
        default_ttl_ms=keyspace.default_ttl_ms,
        redis_db=keyspace.redis_db if keyspace.HasField("redis_db") else None,
        n=keyspace.n,
        read_quorum=keyspace.read_quorum,
        write_quorum=keyspace.write_quorum,
    )


def decode_keyspace_list(response: pb.ListKeyspacesResponse) -> KeyspaceList:
    """Convert a ListKeyspaces response to the public result type."""
    keyspaces = tuple(map(decode_keyspace, response.keyspaces))
    behind = tuple(response.behind)
    return KeyspaceList(
        response.answered_by, response.epoch, response.newest_epoch, behind, keyspaces
    )


def build_create_request(
    name: object,
    *,
    replicas: object = None,
    groups: object = None,
    hash_tags: bool = False,
    mode: object = None,
    default_level: object = None,
    default_ttl: Duration | None = None,
    redis_db: object = None,
    if_epoch: object = None,
) -> pb.CreateKeyspaceRequest:
    """Build a CreateKeyspace request. Settings that are None get the cluster's defaults."""
    return pb.CreateKeyspaceRequest(
        name=arguments.keyspace(name),
        mode=_mode(mode),  # type: ignore[arg-type]
        replicas=_number("replicas", replicas, limits.topology.REPLICAS_MAX),
        groups=_number("groups", groups, limits.topology.GROUPS_MAX),
        hash_tags=bool(hash_tags),
        default_level=arguments.level(default_level),  # type: ignore[arg-type]
        default_ttl_ms=_default_ttl_ms(default_ttl),
        redis_db=_number("redis_db", redis_db, limits.topology.REDIS_DB_MAX),
        if_epoch=_number("if_epoch", if_epoch, _UINT64_MAX) or 0,
    )


def build_alter_request(
    name: object,
    *,
    default_level: object = None,
    default_ttl: Duration | None = None,
    redis_db: object = None,
    no_redis_db: bool = False,
    if_epoch: object = None,
) -> pb.AlterKeyspaceRequest:
    """Build an AlterKeyspace request. Settings that are None remain unchanged."""
    ttl_ms = None
    if default_ttl is not None:
        ttl_ms = _default_ttl_ms(default_ttl)
    return pb.AlterKeyspaceRequest(
        name=arguments.keyspace(name),
        default_level=arguments.level(default_level),  # type: ignore[arg-type]
        default_ttl_ms=ttl_ms,
        redis_db=_number("redis_db", redis_db, limits.topology.REDIS_DB_MAX),
        no_redis_db=bool(no_redis_db),
        if_epoch=_number("if_epoch", if_epoch, _UINT64_MAX) or 0,
    )


def _default_ttl_ms(given: object) -> int:
    return 0 if given in (0, timedelta(0)) else arguments.ttl_ms(given, "default_ttl")


def build_drop_request(
    name: object, *, if_epoch: object = None, force: bool = False
) -> pb.DropKeyspaceRequest:
    """Build a DropKeyspace request."""
    return pb.DropKeyspaceRequest(
        name=arguments.keyspace(name),
        if_epoch=_number("if_epoch", if_epoch, _UINT64_MAX) or 0,
        force=force,
    )


class AsyncKeyspaces:
    """Keyspace administration for asyncio, available as `AsyncClient.keyspaces`."""

    def __init__(
        self, dispatcher: Dispatcher, timeouts_ms: Callable[[Timeout | None], tuple[int, int]]
    ) -> None:
        """Bind to the dispatcher of an `AsyncClient`. Applications do not call this."""
        self._dispatcher = dispatcher
        self._timeouts_ms = timeouts_ms

    async def list(self, *, timeout: Timeout | None = None) -> KeyspaceList:
        """List the keyspaces and their settings, as one of the nodes sees them.

        Args:
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspaces sorted by name, and the epoch (version) of the cluster metadata.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        timeout_ms, attempt_timeout_ms = self._timeouts_ms(timeout)
        self._dispatcher.attach()
        cluster = self._dispatcher.cluster

        async def call(endpoint: str, remaining_ms: int) -> Any:
            request = pb.ListKeyspacesRequest()
            return await cluster.channels.call(endpoint, "ListKeyspaces", request, remaining_ms)

        return decode_keyspace_list(
            await cluster.read_from_any_node(call, mono_ms() + timeout_ms, attempt_timeout_ms)
        )

    async def create(
        self,
        name: str,
        *,
        replicas: int | None = None,
        groups: int | None = None,
        hash_tags: bool = False,
        mode: Mode | str | None = None,
        default_level: ConsistencyLevel | str | None = None,
        default_ttl: Duration | None = None,
        redis_db: int | None = None,
        if_epoch: int | None = None,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Create an empty keyspace, and wait until every reachable node has it.

        `replicas`, `groups`, `hash_tags` and `mode` cannot be changed later.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            replicas: The replication factor. Default: 3.
            groups: The number of shard groups (token ranges), a power of two up to 4,096.
                Default: 256, or 16 in Raft mode.
            hash_tags: Place keys with the same `{tag}` in the same shard group.
            mode: "leaderless" (the default) or "raft".
            default_level: The consistency level of requests that do not specify one: "one",
                "quorum" or "all".
            default_ttl: Seconds or a timedelta, for writes without a TTL. 0 means none.
            redis_db: The database number for the Redis SELECT command, 1 to 63.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        request = build_create_request(
            name,
            replicas=replicas,
            groups=groups,
            hash_tags=hash_tags,
            mode=mode,
            default_level=default_level,
            default_ttl=default_ttl,
            redis_db=redis_db,
            if_epoch=if_epoch,
        )
        return await self._change("CreateKeyspace", request, timeout)

    async def alter(
        self,
        name: str,
        *,
        default_level: ConsistencyLevel | str | None = None,
        default_ttl: Duration | None = None,
        redis_db: int | None = None,
        no_redis_db: bool = False,
        if_epoch: int | None = None,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Change the settings of a keyspace. Settings that are not given remain unchanged.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            default_level: The consistency level of requests that do not specify one: "one",
                "quorum" or "all".
            default_ttl: Seconds or a timedelta, for writes without a TTL. 0 means none.
            redis_db: The database number for the Redis SELECT command, 1 to 63.
            no_redis_db: Remove the keyspace's Redis database number.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        request = build_alter_request(
            name,
            default_level=default_level,
            default_ttl=default_ttl,
            redis_db=redis_db,
            no_redis_db=no_redis_db,
            if_epoch=if_epoch,
        )
        return await self._change("AlterKeyspace", request, timeout)

    async def drop(
        self,
        name: str,
        *,
        if_epoch: int | None = None,
        force: bool = False,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Delete a keyspace and all of its data on all nodes. This cannot be undone.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            force: Drop the keyspace even while nodes that could still serve it are down. Use this
                only if those nodes are permanently lost.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        request = build_drop_request(name, if_epoch=if_epoch, force=force)
        return await self._change("DropKeyspace", request, timeout)

    async def _change(
        self, method: str, request: Message, timeout: Timeout | None
    ) -> KeyspaceChanged:
        timeout_ms, _ = self._timeouts_ms(timeout)
        self._dispatcher.attach()
        cluster = self._dispatcher.cluster
        deadline_ms = mono_ms() + timeout_ms
        await cluster.wait_open(deadline_ms)
        tried: tuple[str, ...] = ()
        while True:
            now_ms = mono_ms()
            endpoint = cluster.router.choose_any(tried, now_ms)
            remaining_ms = max(deadline_ms - now_ms, 1)
            response = await cluster.channels.call(endpoint, method, request, remaining_ms)
            if not isinstance(response, AttemptFailure):
                if isinstance(request, pb.CreateKeyspaceRequest):
                    await cluster.learn_new_keyspace(request.name, endpoint, deadline_ms)
                else:
                    # Fetch the new layout in the background.
                    cluster.spawn(cluster.handshake(endpoint))
                return KeyspaceChanged(response.epoch, response.keyspace_id)
            cluster.record_failure(endpoint, response, mono_ms())
            tried = (*tried, endpoint)
            others = set(cluster.router.endpoints) - set(tried)
            if response.cause not in _NOT_APPLIED or not others or mono_ms() >= deadline_ms:
                raise _change_error(response)


class Keyspaces:
    """Keyspace administration for threads, available as `Client.keyspaces`."""

    def __init__(
        self,
        keyspaces: AsyncKeyspaces,
        wait: Callable[[Coroutine[Any, Any, Any], Timeout | None], Any],
    ) -> None:
        """Wrap the `AsyncKeyspaces` of a `Client`. Applications do not call this."""
        self._keyspaces = keyspaces
        self._wait = wait

    def list(self, *, timeout: Timeout | None = None) -> KeyspaceList:
        """List the keyspaces and their settings, as one of the nodes sees them.

        Args:
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspaces sorted by name, and the epoch (version) of the cluster metadata.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        found: KeyspaceList = self._wait(self._keyspaces.list(timeout=timeout), timeout)
        return found

    def create(
        self,
        name: str,
        *,
        replicas: int | None = None,
        groups: int | None = None,
        hash_tags: bool = False,
        mode: Mode | str | None = None,
        default_level: ConsistencyLevel | str | None = None,
        default_ttl: Duration | None = None,
        redis_db: int | None = None,
        if_epoch: int | None = None,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Create an empty keyspace, and wait until every reachable node has it.

        `replicas`, `groups`, `hash_tags` and `mode` cannot be changed later.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            replicas: The replication factor. Default: 3.
            groups: The number of shard groups (token ranges), a power of two up to 4,096.
                Default: 256, or 16 in Raft mode.
            hash_tags: Place keys with the same `{tag}` in the same shard group.
            mode: "leaderless" (the default) or "raft".
            default_level: The consistency level of requests that do not specify one: "one",
                "quorum" or "all".
            default_ttl: Seconds or a timedelta, for writes without a TTL. 0 means none.
            redis_db: The database number for the Redis SELECT command, 1 to 63.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        call = self._keyspaces.create(
            name,
            replicas=replicas,
            groups=groups,
            hash_tags=hash_tags,
            mode=mode,
            default_level=default_level,
            default_ttl=default_ttl,
            redis_db=redis_db,
            if_epoch=if_epoch,
            timeout=timeout,
        )
        changed: KeyspaceChanged = self._wait(call, timeout)
        return changed

    def alter(
        self,
        name: str,
        *,
        default_level: ConsistencyLevel | str | None = None,
        default_ttl: Duration | None = None,
        redis_db: int | None = None,
        no_redis_db: bool = False,
        if_epoch: int | None = None,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Change the settings of a keyspace. Settings that are not given remain unchanged.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            default_level: The consistency level of requests that do not specify one: "one",
                "quorum" or "all".
            default_ttl: Seconds or a timedelta, for writes without a TTL. 0 means none.
            redis_db: The database number for the Redis SELECT command, 1 to 63.
            no_redis_db: Remove the keyspace's Redis database number.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        call = self._keyspaces.alter(
            name,
            default_level=default_level,
            default_ttl=default_ttl,
            redis_db=redis_db,
            no_redis_db=no_redis_db,
            if_epoch=if_epoch,
            timeout=timeout,
        )
        changed: KeyspaceChanged = self._wait(call, timeout)
        return changed

    def drop(
        self,
        name: str,
        *,
        if_epoch: int | None = None,
        force: bool = False,
        timeout: Timeout | None = None,
    ) -> KeyspaceChanged:
        """Delete a keyspace and all of its data on all nodes. This cannot be undone.

        Args:
            name: The name of the keyspace, 1 to 64 bytes.
            if_epoch: Apply the change only if the cluster metadata still has this version.
            force: Drop the keyspace even while nodes that could still serve it are down. Use this
                only if those nodes are permanently lost.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The keyspace's ID and the new epoch (version) of the cluster metadata.

        Raises:
            UsageError: The change is invalid, or `if_epoch` does not match. Do not retry.
            RefusedError: Nothing was changed, for example because metadata changes lack a quorum.
            UnknownOutcomeError: The change may have been applied. List the keyspaces to check.
        """
        changed: KeyspaceChanged = self._wait(
            self._keyspaces.drop(name, if_epoch=if_epoch, force=force, timeout=timeout), timeout
        )
        return changed


# After these failures nothing was changed, so it is safe to try another node.
_NOT_APPLIED: Final = (FailureCause.REFUSED, FailureCause.BUSY, FailureCause.UNREACHABLE)


def _change_error(failure: AttemptFailure) -> Exception:
    match failure.cause:
        case FailureCause.USAGE | FailureCause.STAMP:
            return failure.usage_error(failure.text)
        case FailureCause.REFUSED | FailureCause.BUSY:
            return RefusedError(failure.text)
        case FailureCause.UNREACHABLE:
            return RefusedError(f"{failure.text}; nothing was done")
        case _:
            return UnknownOutcomeError(
                f"{failure.text}; the change may have happened: list the keyspaces to check"
            )


def _mode(given: object) -> int:
    if given is None:
        return int(ring_pb2.MODE_UNSPECIFIED)
    try:
        return _MODES[Mode(given)]
    except ValueError:
        raise UsageError(f"mode = {given!r}: must be leaderless or raft") from None


def _number(name: str, given: object, limit: int) -> int | None:
    """Validate an optional integer between 1 and `limit`."""
    if given is None:
        return None
    if type(given) is not int or not 1 <= given <= limit:
        raise UsageError(f"{name} = {given!r}: must be an int from 1 to {limit}")
    return given
