"""Tests of the settings for the Redis listener and for Redis database numbers."""

from pathlib import Path

import pytest

from dynakv.cli.demo import cluster
from dynakv.errors import UsageError
from dynakv.server.config.load import load


def config_error(text: str, tmp_path: Path) -> str:
    file = tmp_path / "node.toml"
    file.write_text(text, encoding="utf-8")
    with pytest.raises(UsageError) as refusal:
        load(file)
    return str(refusal.value)


def test_the_redis_api_is_disabled_unless_it_has_an_address() -> None:
    assert load().config.listen.redis is None
    flags = {"listen.redis": "127.0.0.1:6401"}
    assert load(flags=flags).config.listen.redis == "127.0.0.1:6401"


def test_a_non_loopback_address_is_rejected_without_the_insecure_flag(tmp_path: Path) -> None:
    text = config_error('[listen]\nredis = "0.0.0.0:6379"\n', tmp_path)
    assert text.startswith('listen.redis = "0.0.0.0:6379"')
    assert "listens beyond this machine" in text


def test_the_redis_and_grpc_listeners_cannot_share_an_address(tmp_path: Path) -> None:
    text = config_error('[listen]\nredis = "127.0.0.1:50051"\n', tmp_path)
    assert "listen.redis" in text
    assert "must differ from listen.client" in text


def test_redis_database_numbers_must_be_valid_and_unique(tmp_path: Path) -> None:
    tables = [("default", 3), ("a", 0), ("b", 2), ("c", 2)]
    text = "".join(f'[[keyspaces]]\nname = "{n}"\nredis_db = {i}\n' for n, i in tables)
    first, second, third = config_error(text, tmp_path).splitlines()
    rule = "must be 0 for keyspace 'default' and above 0 for all others"
    assert (first[:25], first.endswith(rule)) == ("keyspaces[0].redis_db = 3", True)
    assert (second[:25], second.endswith(rule)) == ("keyspaces[1].redis_db = 0", True)
    assert third.startswith("keyspaces[3].redis_db = 2")
    assert third.endswith("is already used by another keyspace")


def test_a_new_cluster_may_begin_with_numbered_keyspaces(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(
        '[[keyspaces]]\nname = "cache"\nredis_db = 3\n'
        '[[keyspaces]]\nname = "default"\nredis_db = 0\n[[keyspaces]]\nname = "other"\n',
        encoding="utf-8",
    )
    assert load(file).config.layout().redis_databases() == {0: "default", 3: "cache"}


def test_demo_nodes_have_a_redis_port_each() -> None:
    plan = cluster.make_plan(None, None, None)
    assert [node.redis for node in plan.nodes] == [f"127.0.0.1:{6400 + i}" for i in (1, 2, 3)]
    moved = cluster.make_plan(16, 41_000, None)
    ports = {p for n in moved.nodes for p in (n.client_port, n.peer_port, n.redis_port)}
    assert len(ports) == 48
    assert moved.nodes[0].redis_port == 41_051
    free = cluster.make_plan(3, 0, None)
    assert len({p for n in free.nodes for p in (n.client_port, n.peer_port, n.redis_port)}) == 9
