"""The table of all supported Redis commands.

The server looks up commands in this table, COMMAND reports it to clients, and the table in
`docs/redis.md` is generated from it. To add a command, add it to `COMMANDS` in the module of its
group, then update the page with the output of `as_markdown`.
"""

from typing import Final

from dynakv.api.redis.commands import connection, flush, keys, scan, scripting, server, strings
from dynakv.api.redis.protocol.command import Command

CATALOG: Final[dict[str, Command]] = {
    command.name: command
    for command in sorted(
        (
            *connection.COMMANDS,
            *server.COMMANDS,
            *strings.COMMANDS,
            *keys.COMMANDS,
            *scan.COMMANDS,
            *flush.COMMANDS,
            *scripting.COMMANDS,
        ),
        key=lambda command: (command.group, command.name),
    )
}

# Well-known Redis commands that DynaKV does not support, by group. This list is only used for the
# documentation. Clients get the ordinary "unknown command" error for them.
UNSUPPORTED: Final = {
    "list": "LPUSH RPUSH LPOP RPOP LRANGE LLEN LINDEX LSET LREM LTRIM LMOVE BLPOP BRPOP",
    "hash": "HSET HGET HDEL HGETALL HMGET HKEYS HVALS HLEN HEXISTS HINCRBY HSCAN",
    "set": "SADD SREM SMEMBERS SISMEMBER SCARD SINTER SUNION SDIFF SPOP SSCAN",
    "sorted set": "ZADD ZREM ZRANGE ZSCORE ZCARD ZRANK ZINCRBY ZCOUNT ZSCAN",
    "stream": "XADD XRANGE XREAD XLEN XGROUP XREADGROUP XACK",
    "bitmap, geo and HyperLogLog": "SETBIT GETBIT BITCOUNT BITOP GEOADD GEOSEARCH PFADD PFCOUNT",
    "pub/sub": "PUBLISH SUBSCRIBE PSUBSCRIBE SPUBLISH SSUBSCRIBE",
    "scripting": "FUNCTION FCALL",
    "server": "MONITOR SLOWLOG LATENCY SAVE BGSAVE SHUTDOWN DEBUG WAIT SWAPDB MOVE SORT DUMP"
    " RESTORE MIGRATE",
    "cluster": "CLUSTER READONLY READWRITE ASKING REPLICAOF PSYNC FAILOVER",
}


def commands_by_name() -> dict[bytes, Command]:
    """Return the commands by their names in bytes, in both upper and lower case."""
    return {
        name.encode(): command
        for command in CATALOG.values()
        for name in (command.name, command.name.lower())
    }


def as_markdown() -> str:
    """Format the command table for `docs/redis.md`."""
    lines = ["| Command | Supported | Notes |", "|---|---|---|"]
    lines += [
        f"| {command.name} | {command.support.value} | {command.summary} |"
        for command in CATALOG.values()
    ]
    for group, names in UNSUPPORTED.items():
        lines.append(
            f"| {', '.join(names.split())} | no | Other {group} commands are also missing. |"
        )
    return "\n".join(lines) + "\n"
