"""Tests of INFO, CONFIG, COMMAND and TIME."""

from dynakv import limits
from dynakv.api.redis.commands.table import CATALOG
from dynakv.errors import ErrorKind, Failure
from tests.support.redis import WALL_MS, Client, Harness


def info(client: Client, *sections: str) -> dict[str, str]:
    lines = client.call(" ".join(("INFO", *sections))).decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if ":" in line)


def test_info_reports_real_statistics(harness: Harness, client: Client) -> None:
    client.call("SET a 1")
    client.call("GET a")
    client.call("GET b")
    harness.client()
    harness.now_ms += 90_000
    stats = info(client)
    assert stats["loading"] == "0"
    assert stats["redis_mode"] == "standalone"
    assert stats["role"] == "master"
    assert stats["connected_clients"] == "2"
    assert stats["uptime_in_seconds"] == "90"
    assert stats["total_commands_processed"] == "4"
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == ("1", "1")
    assert (stats["members"], stats["members_up"]) == ("3", "1")
    assert stats["databases"] == "0=default,1=cache"


def test_info_counts_every_read_and_every_error(harness: Harness, client: Client) -> None:
    client.call("SET a 1")
    client.call("MGET a b c")
    client.error("GET")
    harness.node.failing = lambda _, __: Failure(ErrorKind.UNAVAILABLE, "no quorum")
    client.error("GET a")
    client.error("MGET a b")
    stats = info(client, "stats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == ("1", "2")
    assert stats["total_error_replies"] == "3"


def test_info_reports_the_keys_and_the_memory(harness: Harness, client: Client) -> None:
    assert "db0" not in info(client)
    client.call("MSET a 1 b 2 c 3")
    client.call("EXPIRE a 100")
    for harness.node.differing_groups in (set(), {0, 1, 2, 3}):
        stats = info(client)
        assert (stats["db0"], stats.get("db1")) == ("keys=3,expires=1", None)
    assert int(stats["used_memory_peak"]) >= int(stats["used_memory"]) > 1 << 20

    harness.node.failing = lambda _, __: Failure(ErrorKind.UNAVAILABLE, "no quorum")
    harness.now_ms += 5_000
    stats = info(client)
    assert (stats["db0"], stats["key_counts_age_ms"]) == ("keys=3,expires=1", "5000")


def test_info_neither_waits_for_a_slow_count_nor_repeats_it_at_once(
    harness: Harness, client: Client
) -> None:
    client.call("SET a 1")
    client.send_all("INFO keyspace")
    assert not client.replies()
    harness.fire_timers()
    assert client.replies() == [b"# Keyspace\r\n"]
    harness.now_ms += 1_000
    harness.run()
    assert [delay_s for delay_s, _ in harness.timers] == [limits.redis.INFO_COUNT_PAUSE_FACTOR]
    client.call("SET b 1")
    assert info(client, "keyspace") == {"db0": "keys=1,expires=0"}
    harness.fire_timers()
    assert info(client, "keyspace") == {"db0": "keys=2,expires=0"}


def test_every_command_with_subcommands_has_help(client: Client) -> None:
    for name, command in CATALOG.items():
        if command.subcommands is not None:
            assert client.error(f"{name} nope").endswith(f"Try {name} HELP.")
            assert client.call(f"{name} help")[1:] == sorted(command.subcommands)


def test_info_returns_only_the_requested_sections(client: Client) -> None:
    assert client.call("INFO replication") == (
        b"# Replication\r\nrole:master\r\nconnected_slaves:0\r\n"
    )
    assert client.call("INFO nothing") == b""
    assert set(info(client, "server", "clients")) > {"redis_version", "connected_clients"}


def test_config_get_takes_patterns(client: Client) -> None:
    flat = client.call("CONFIG GET append* SAVE")
    assert dict(zip(flat[::2], flat[1::2], strict=True)) == {
        b"appendfsync": b"always",
        b"appendonly": b"yes",
        b"save": b"",
    }
    assert client.call("CONFIG GET nothing") == []
    assert client.call("HELLO 3")
    assert client.call("CONFIG GET databases") == {b"databases": b"64"}


def test_config_can_only_be_read(harness: Harness, client: Client) -> None:
    assert "configured by its file" in client.error("CONFIG SET save x")
    assert client.error("CONFIG GET") == "ERR wrong number of arguments for 'config|get' command"
    assert client.error("CONFIG FOO") == "ERR unknown subcommand 'FOO'. Try CONFIG HELP."
    client.call("CONFIG RESETSTAT")
    assert harness.server.commands_received == 0


def test_command_describes_the_table(harness: Harness, client: Client) -> None:
    described = {entry[0]: entry for entry in client.call("COMMAND")}
    assert described[b"get"][1:6] == [2, [b"readonly"], 1, 1, 1]
    assert described[b"mset"][1:6] == [-3, [b"write"], 1, -1, 2]
    assert client.call("COMMAND COUNT") == len(harness.server.catalog) == len(described)
    assert set(client.call("COMMAND LIST")) == set(described)
    assert client.call("COMMAND INFO get nope") == [described[b"get"], None]
    assert client.call("COMMAND DOCS get nope") == [
        b"get",
        [b"summary", b"Returns the value of a key.", b"group", b"string"],
    ]
    assert len(client.call("COMMAND DOCS")) == 2 * len(described)


def test_command_getkeys_extracts_the_keys(client: Client) -> None:
    assert client.call("COMMAND GETKEYS MSET a 1 b 2") == [b"a", b"b"]
    assert client.call("COMMAND GETKEYS OBJECT ENCODING a") == [b"a"]
    assert client.error("COMMAND GETKEYS PING x") == "ERR The command has no key arguments"
    assert client.error("COMMAND GETKEYS NOPE a") == "ERR Invalid command specified"
    assert client.error("COMMAND GETKEYS SET a") == (
        "ERR Invalid number of arguments specified for command"
    )
    assert client.error("COMMAND GETKEYS GET") == (
        "ERR wrong number of arguments for 'command|getkeys' command"
    )
    assert client.error("COMMAND FOO") == "ERR unknown subcommand 'FOO'. Try COMMAND HELP."


def test_time_is_the_wall_clock(client: Client) -> None:
    assert client.call("TIME") == [b"%d" % (WALL_MS // 1000), b"0"]
