"""Tests of INFO, CONFIG, COMMAND and TIME."""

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
