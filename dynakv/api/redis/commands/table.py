"""The table of all supported Redis commands.

The server looks up commands in this table, COMMAND reports it to clients, and the Redis
reference of the documentation is generated from it. To add a command, add it to `COMMANDS` in the
module of its group.
"""

from dataclasses import replace
from typing import Final

from dynakv.api.redis.commands import connection, flush, keys, scan, scripting, server, strings
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import ClientState, Command
from dynakv.api.redis.protocol.parser import Request


def _with_subcommand_handling(command: Command) -> Command:
    """Add HELP to a command that has subcommands, and check the subcommand before its handler."""
    if command.subcommands is None:
        return command
    names = sorted(name.decode() for name in {**command.subcommands, b"HELP": 2})
    lines = [f"{command.name} <subcommand> [<arg> ...]. Subcommands are:", *names]
    help_reply = replies.array([replies.simple(line) for line in lines])

    def is_help(request: Request) -> bool:
        if (error := checked.subcommand_error(request)) is not None:
            raise error
        return len(request) == 2 and request[1].upper() == b"HELP"

    def local(conn: ClientState, request: Request) -> bytes:
        assert command.local is not None
        return help_reply if is_help(request) else command.local(conn, request)

    def start(
        conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
    ) -> None:
        assert command.start is not None
        if is_help(request):
            conn.set_reply(slot, help_reply)
        else:
            command.start(conn, batches, request, slot)

    checked = replace(
        command,
        subcommands={**command.subcommands, b"HELP": 2},
        local=None if command.local is None else local,
        start=None if command.start is None else start,
    )
    return checked


CATALOG: Final[dict[str, Command]] = {
    command.name: _with_subcommand_handling(command)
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
