"""`dynakv-admin keyspace`: send keyspace changes, and format the list of keyspaces."""

import asyncio
import json
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, Final

import msgspec

from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import align_columns
from dynakv.client import settings
from dynakv.client.keyspaces import KeyspaceInfo, KeyspaceList, decode_keyspace_list
from dynakv.core.topology.failures import retryable_if_outdated, unknown_keyspace
from dynakv.core.topology.layout import Mode
from dynakv.errors import UnknownOutcomeError
from dynakv.reports.keyspaces import build_keyspace_report
from dynakv.v1 import keyspaces_pb2

EXIT_UNKNOWN: Final = 3
CHANGE_TIMEOUT_MS: Final = 10_000
_LIST_ATTEMPTS: Final = 5
_LIST_RETRY_S: Final = 0.2

_PAST_TENSE: Final = {
    "CreateKeyspace": "created",
    "AlterKeyspace": "altered",
    "DropKeyspace": "dropped",
}


def parse_default_ttl(text: str | None) -> timedelta | None:
    """Parse `--default-ttl`, where 0 means no expiry. Return None if it was not given."""
    if text is None:
        return None
    if text.strip() == "0":
        return timedelta(0)
    return timedelta(milliseconds=formats.parse_ttl_ms(text, "--default-ttl"))


def send_change(
    endpoints: str | None, method: str, request: Any, timeout: str | None, output: formats.Output
) -> int:
    """Call the RPC `method` with a keyspace change, print the result, and return the exit code."""
    timeout_ms = formats.request_timeout_ms(CHANGE_TIMEOUT_MS, timeout)

    async def send() -> Any:
        async with AdminConnection(settings.endpoints(endpoints)) as connection:
            if method == "CreateKeyspace" and request.replicas:
                await _warn_if_too_few_nodes(connection, request.replicas)
            return await connection.administer(method, request, timeout_ms)

    try:
        with formats.request_timeout(timeout):
            response = asyncio.run(send())
    except UnknownOutcomeError as error:
        return terminal.report_error("dynakv-admin", error, {UnknownOutcomeError: EXIT_UNKNOWN})
    if output is formats.Output.JSON:
        keyspace_id = f"{response.keyspace_id:016x}"
        print(json.dumps({"name": request.name, "id": keyspace_id, "epoch": response.epoch}))
        return 0
    print(
        f"keyspace {request.name} {_PAST_TENSE[method]}: layout epoch {response.epoch},"
        f" ID {response.keyspace_id:016x}",
        flush=True,  # A note on stderr may follow.
    )
    return 0


async def _warn_if_too_few_nodes(connection: AdminConnection, replicas: int) -> None:
    """Print a warning if the cluster has fewer data-storing nodes than `replicas`."""
    members = (await connection.ring_state()).members
    data_nodes = sum(member.weight > 0 for member in members)
    if data_nodes < replicas:
        terminal.print_stderr(
            f"warning: {replicas} replicas were requested, but there will be only {data_nodes}"
            " until more nodes store data"
        )


def describe_raft_groups(groups: int | None) -> str:
    """Explain the trade-off in the number of groups of a new Raft keyspace. None is the default."""
    count = groups or limits.raft.DEFAULT_GROUPS
    return (
        f"note: the keyspace has {count} shard group{'' if count == 1 else 's'}, and this number"
        " cannot be changed.\n"
        "  One group (--groups 1) is faster on a small cluster, and allows every multi-key"
        " operation.\n"
        "  Only more groups can use more nodes, but an atomic operation must then stay within one"
        " group."
    )


def fetch_keyspaces(endpoints: str | None) -> KeyspaceList:
    """Return the keyspaces from the first endpoint that responds.

    The response also names the nodes that have not confirmed the newest cluster metadata. A node
    confirms it only with its next heartbeat, so the request is repeated a few times while any such
    node remains.
    """

    async def poll() -> KeyspaceList:
        async with AdminConnection(settings.endpoints(endpoints)) as connection:
            request = keyspaces_pb2.ListKeyspacesRequest()
            for attempts_left in reversed(range(_LIST_ATTEMPTS)):
                listing = decode_keyspace_list(
                    await connection.administer("ListKeyspaces", request)
                )
                if not listing.behind or not attempts_left:
                    break
                await asyncio.sleep(_LIST_RETRY_S)
            return listing

    return asyncio.run(poll())


def find_keyspace(listing: KeyspaceList, name: str) -> KeyspaceInfo:
    """Return the keyspace with this name. Raise UsageError if it does not exist.

    Raise RefusedError instead if the listing is from a node that has missed a newer layout.
    """
    for keyspace in listing.keyspaces:
        if keyspace.name == name:
            return keyspace
    failure = unknown_keyspace(name, (keyspace.name for keyspace in listing.keyspaces))
    is_outdated = listing.newest_epoch > listing.epoch
    raise retryable_if_outdated(failure, is_outdated=is_outdated).to_exception()


def format_table(listing: KeyspaceList) -> str:
    """Format the keyspaces as a table."""
    rows = [["NAME", "MODE", "REPLICAS", "SHARD GROUPS", "LEVEL", "TTL", "REDIS DB", "ID"]]
    for keyspace in listing.keyspaces:
        redis_db = "-" if keyspace.redis_db is None else str(keyspace.redis_db)
        replicas = str(keyspace.n)
        if keyspace.n != keyspace.replicas:
            replicas += f" of {keyspace.replicas}"
        keyspace_id = f"{keyspace.keyspace_id:016x}"
        defaults = [_format_level(keyspace), _format_ttl(keyspace)]
        rows.append(
            [
                keyspace.name,
                keyspace.mode,
                replicas,
                str(keyspace.groups),
                *defaults,
                redis_db,
                keyspace_id,
            ]
        )
    return "\n".join([_describe_layout(listing), "", *align_columns(rows, right={2, 3, 5, 6})])


def format_details(keyspace: KeyspaceInfo) -> str:
    """Format one keyspace with one setting per line."""
    return "\n".join(align_columns(list(_setting_rows(keyspace)), right=set()))


def format_json(listing: KeyspaceList) -> str:
    """Format the keyspaces as indented JSON."""
    return json.dumps(
        {
            "answered_by": listing.answered_by,
            "epoch": listing.epoch,
            "newest_epoch": listing.newest_epoch,
            "behind": list(listing.behind),
            "keyspaces": [_json_fields(keyspace) for keyspace in listing.keyspaces],
        },
        indent=2,
    )


def format_details_json(keyspace: KeyspaceInfo) -> str:
    """Format one keyspace as indented JSON."""
    return json.dumps(_json_fields(keyspace), indent=2)


def _describe_layout(listing: KeyspaceList) -> str:
    text = f"layout epoch {listing.epoch}, reported by {listing.answered_by}"
    if listing.newest_epoch > listing.epoch:
        return f"{text}; epoch {listing.newest_epoch} exists but is not active on that node yet"
    if listing.behind:
        return f"{text}; not yet confirmed by {', '.join(listing.behind)}"
    return f"{text}; all nodes have it"


def _setting_rows(keyspace: KeyspaceInfo) -> Iterator[list[str]]:
    yield ["name", keyspace.name]
    yield ["ID", f"{keyspace.keyspace_id:016x}"]
    yield ["mode", f"{keyspace.mode} (fixed)"]
    yield ["replicas", f"{keyspace.replicas} (fixed)"]
    yield ["in effect", f"N={keyspace.n}, R={keyspace.read_quorum}, W={keyspace.write_quorum}"]
    yield ["shard groups", f"{keyspace.groups} (fixed)"]
    yield ["hash tags", f"{'yes' if keyspace.hash_tags else 'no'} (fixed)"]
    yield ["default level", _format_level(keyspace)]
    yield ["default TTL", _format_ttl(keyspace)]
    yield ["Redis DB", "none" if keyspace.redis_db is None else str(keyspace.redis_db)]


def _format_level(keyspace: KeyspaceInfo) -> str:
    return "-" if _is_raft(keyspace) else keyspace.default_level


def _is_raft(keyspace: KeyspaceInfo) -> bool:
    return keyspace.mode == Mode.RAFT.value


def _format_ttl(keyspace: KeyspaceInfo) -> str:
    return (
        formats.format_exact_duration(keyspace.default_ttl_ms) if keyspace.default_ttl_ms else "-"
    )


def _json_fields(keyspace: KeyspaceInfo) -> Any:
    return msgspec.to_builtins(build_keyspace_report(keyspace))
