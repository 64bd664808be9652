"""Commands that report on the node: INFO, CONFIG, COMMAND and TIME.

A statistic for which DynaKV has no real value is omitted rather than invented.
"""

import os
import platform
import resource
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands.connection import REDIS_VERSION
from dynakv.api.redis.commands.glob import matcher
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.arguments import check_pattern
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    ClientState,
    Command,
    CommandKind,
    LocalHandler,
    wrong_arity,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, CommandError, integer, text
from dynakv.faults import isolate
from dynakv.observability.rss import read_rss_bytes
from dynakv.version import __version__

Fields = dict[str, object]


# --- INFO ------------------------------------------------------------------------------------


def count_and_info(
    conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
) -> None:
    """Handle `INFO [section ...]`, and first update the key counts if they are requested."""
    del batches
    reply = isolate(
        "replying to INFO", lambda: conn.set_reply(slot, info(conn, request)), conn.abort
    )
    if "Keyspace" in _requested_sections(request):
        conn.server.key_counts.refresh(conn.server.databases.values(), reply)
    else:
        reply()


def info(conn: ClientState, request: Request) -> bytes:
    """Return the reply to `INFO [section ...]`, with the latest key counts."""
    lines: list[str] = []
    for name in _requested_sections(request):
        lines += [f"# {name}", *(f"{k}:{v}" for k, v in _SECTIONS[name](conn).items()), ""]
    return replies.verbatim("\r\n".join(lines), conn.protocol)


def _requested_sections(request: Request) -> list[str]:
    requested = {word.decode(errors="replace").lower() for word in request[1:]}
    all_sections = not requested or not requested.isdisjoint(("all", "default", "everything"))
    return [name for name in _SECTIONS if all_sections or name.lower() in requested]


def _server_section(conn: ClientState) -> Fields:
    server = conn.server
    uptime_s = (server.wall_ms() - server.started_ms) // 1000
    return {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone",
        "dynakv_version": __version__,
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64 if sys.maxsize > 1 << 32 else 32,
        "process_id": os.getpid(),
        "run_id": f"{server.node.header().incarnation:040x}",
        "tcp_port": server.port,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients_section(conn: ClientState) -> Fields:
    return {
        "connected_clients": conn.server.connection_count,
        "maxclients": conn.server.connections_max,
        "blocked_clients": 0,
    }


def _memory_section(_: ClientState) -> Fields:
    rss_bytes = read_rss_bytes()
    peak_bytes = max(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024, rss_bytes)
    fields: Fields = {}
    for suffix, size in (("", rss_bytes), ("_rss", rss_bytes), ("_peak", peak_bytes)):
        fields[f"used_memory{suffix}"] = size
        fields[f"used_memory{suffix}_human"] = f"{size / (1 << 20):.2f}M"
    return {**fields, "maxmemory": 0, "maxmemory_policy": "noeviction"}


def _persistence_section(_: ClientState) -> Fields:
    return {"loading": 0, "async_loading": 0, "aof_enabled": 1, "aof_last_write_status": "ok"}


def _stats_section(conn: ClientState) -> Fields:
    server = conn.server
    return {
        "total_connections_received": server.connections_accepted,
        "total_commands_processed": server.commands_received,
        "total_error_replies": server.scheduler.error_replies,
        "rejected_connections": server.connections_rejected,
        "evicted_keys": 0,
        "keyspace_hits": server.scheduler.reads - server.scheduler.misses,
        "keyspace_misses": server.scheduler.misses,
    }


def _replication_section(_: ClientState) -> Fields:
    return {"role": "master", "connected_slaves": 0}


def _cpu_section(_: ClientState) -> Fields:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {"used_cpu_sys": f"{usage.ru_stime:.6f}", "used_cpu_user": f"{usage.ru_utime:.6f}"}


def _cluster_section(_: ClientState) -> Fields:
    return {"cluster_enabled": 0}


def _dynakv_section(conn: ClientState) -> Fields:
    header, layout = conn.server.node.header(), conn.server.node.layout()
    views = conn.server.node.member_views()
    started_ms = [count.started_ms for count in conn.server.key_counts.latest.values()]
    return {
        "node_id": header.node_id,
        "dynakv_cluster_id": f"{header.cluster_id:016x}",
        "layout_epoch": header.epoch,
        "commit_sequence": header.commit_sequence,
        "members": len(layout.members),
        "members_up": sum(view.up for view in views.values()),
        "databases": ",".join(f"{i}={name}" for i, name in conn.server.databases.items()),
        "key_counts_age_ms": max(conn.server.wall_ms() - min(started_ms), 0) if started_ms else -1,
    }


def _keyspace_section(conn: ClientState) -> Fields:
    latest = conn.server.key_counts.latest
    return {
        f"db{number}": f"keys={count.keys},expires={count.expiring}"
        for number, name in sorted(conn.server.databases.items())
        if (count := latest.get(name)) is not None and count.keys
    }


_SECTIONS: Final[dict[str, Callable[[ClientState], Fields]]] = {
    "Server": _server_section,
    "Clients": _clients_section,
    "Memory": _memory_section,
    "Persistence": _persistence_section,
    "Stats": _stats_section,
    "Replication": _replication_section,
    "CPU": _cpu_section,
    "Cluster": _cluster_section,
    "DynaKV": _dynakv_section,
    "Keyspace": _keyspace_section,
}


# --- CONFIG ----------------------------------------------------------------------------------


def config(conn: ClientState, request: Request) -> bytes:
    """Handle `CONFIG GET pattern [pattern ...]` and `CONFIG RESETSTAT`, and reject changes."""
    subcommand = request[1].upper()
    if subcommand == b"GET":
        return _config_get(conn, request[2:])
    if subcommand == b"RESETSTAT":
        if conn.login is not None:
            conn.login.audit_change("CONFIG RESETSTAT", [])
        conn.server.reset_stats()
        return OK
    raise CommandError(
        f"ERR CONFIG {subcommand.decode()} is not supported: a node is configured by its file,"
        " environment variables and flags; see `dynakv start --help`"
    )


def _config_get(conn: ClientState, patterns: Iterable[bytes]) -> bytes:
    server = conn.server
    known = {
        "appendfsync": "always",
        "appendonly": "yes",
        "bind": server.address.rpartition(":")[0].strip("[]"),
        "databases": str(limits.topology.REDIS_DB_MAX + 1),
        "maxclients": str(server.connections_max),
        "maxmemory": "0",
        "maxmemory-policy": "noeviction",
        "port": str(server.port),
        "proto-max-bulk-len": str(limits.redis.BULK_BYTES_MAX),
        "save": "",
        "timeout": "0",
    }
    matches = [matcher(check_pattern(pattern).lower()) for pattern in patterns]
    return replies.mapping(
        [
            (text(name), text(value))
            for name, value in known.items()
            if any(match(name.encode()) for match in matches)
        ],
        conn.protocol,
    )


# --- COMMAND ---------------------------------------------------------------------------------


def command(conn: ClientState, request: Request) -> bytes:
    """Handle `COMMAND [COUNT | LIST | INFO | DOCS | GETKEYS]`."""
    known = conn.server.catalog
    if len(request) == 1:
        return replies.array([_describe_command(entry) for entry in known.values()])
    return _COMMAND_SUBCOMMANDS[request[1].upper()](conn, request)


def _command_count(conn: ClientState, request: Request) -> bytes:
    del request
    return integer(len(conn.server.catalog))


def _command_list(conn: ClientState, request: Request) -> bytes:
    if len(request) > 2:
        raise CommandError(replies.SYNTAX_ERROR)
    return replies.array([text(name.lower()) for name in conn.server.catalog])


def _command_info(conn: ClientState, request: Request) -> bytes:
    chosen = _requested_commands(conn, request)
    return replies.array(
        [conn.null if entry is None else _describe_command(entry) for entry in chosen]
    )


def _command_docs(conn: ClientState, request: Request) -> bytes:
    pairs = []
    for entry in _requested_commands(conn, request):
        if entry is not None:
            properties = (("summary", entry.summary), ("group", entry.group))
            fields = [(text(name), text(value)) for name, value in properties]
            pairs.append((text(entry.name.lower()), replies.mapping(fields, conn.protocol)))
    return replies.mapping(pairs, conn.protocol)


def _command_getkeys(conn: ClientState, request: Request) -> bytes:
    if len(request) < 4:
        raise wrong_arity("command|getkeys")
    inner_request = request[2:]
    entry = conn.server.catalog.get(replies.printable(inner_request[0]).upper())
    if entry is None:
        raise CommandError("ERR Invalid command specified")
    if not entry.first_key and not entry.key_count_index:
        raise CommandError("ERR The command has no key arguments")
    if not entry.accepts_arity(len(inner_request)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    return replies.bulks(entry.keys(inner_request))


_COMMAND_SUBCOMMANDS: Final[dict[bytes, LocalHandler]] = {
    b"COUNT": _command_count,
    b"LIST": _command_list,
    b"INFO": _command_info,
    b"DOCS": _command_docs,
    b"GETKEYS": _command_getkeys,
}


def _requested_commands(conn: ClientState, request: Request) -> list[Command | None]:
    known = conn.server.catalog
    if len(request) == 2:
        return list(known.values())
    return [known.get(replies.printable(name).upper()) for name in request[2:]]


def _describe_command(entry: Command) -> bytes:
    flags = ["write" if entry.writes else "readonly"] if entry.first_key else []
    if entry.key_count_index:
        flags = ["movablekeys"] if entry.writes else ["readonly", "movablekeys"]
    return replies.array(
        [
            text(entry.name.lower()),
            integer(entry.arity),
            replies.array([replies.simple(flag) for flag in flags]),
            integer(entry.first_key),
            integer(entry.last_key),
            integer(entry.key_step),
            *(replies.EMPTY_ARRAY,) * 4,  # categories, tips, key specifications, subcommands
        ]
    )


def time(conn: ClientState, request: Request) -> bytes:
    """Handle `TIME`, which returns this node's wall clock as seconds and microseconds."""
    del request
    ms = conn.server.wall_ms()
    return replies.bulks([b"%d" % (ms // 1000), b"%d" % (ms % 1000 * 1000)])


_CONFIG_ARITIES: Final = {b"GET": -3, b"RESETSTAT": 2, b"SET": -2, b"REWRITE": -2}


def _local_command(
    name: str,
    arity: int,
    run: LocalHandler,
    summary: str,
    subcommands: Mapping[bytes, int] | None = None,
) -> Command:
    return Command(
        name, arity, "server", summary, CommandKind.LOCAL, local=run, subcommands=subcommands
    )


COMMANDS: Final = (
    Command(
        "INFO",
        -1,
        "server",
        "Returns this node's statistics, and the number of keys in the cluster.",
        CommandKind.BARRIER,
        local=info,
        start=count_and_info,
    ),
    _local_command(
        "CONFIG", -2, config, "Supports GET and RESETSTAT, but not SET.", _CONFIG_ARITIES
    ),
    _local_command(
        "COMMAND",
        -1,
        command,
        "Supports COUNT, LIST, INFO, DOCS and GETKEYS.",
        dict.fromkeys(_COMMAND_SUBCOMMANDS, -2),
    ),
    _local_command("TIME", 1, time, "Returns this node's clock, with millisecond precision."),
)
