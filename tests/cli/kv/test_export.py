"""`dynakv-cli export` and `import`, and the commands that inspect what they copied."""

import asyncio
import json
import shlex
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import grpc
import pytest

from dynakv import Client
from dynakv.cli.common import terminal
from dynakv.cli.kv import listing
from dynakv.cli.kv.main import app
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cli_store import FakeStore, serving
from tests.support.processes import async_test_with_timeout, running_cluster

VALUES = {b"a": b"", b"a\n\x00": "é\u2028\r\n".encode(), b"b": b"1", b"\xff": bytes(range(256))}


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeStore]:
    monkeypatch.setattr(listing, "PAUSE_MS", 0)
    monkeypatch.chdir(tmp_path)
    fake = FakeStore()
    fake.values = dict(VALUES)
    with serving(fake) as endpoint:
        monkeypatch.setenv("DYNAKV_ENDPOINTS", endpoint)
        yield fake


def run(line: str) -> int:
    return terminal.exit_code("dynakv-cli", app, terminal.EXIT_CODES, shlex.split(line))


def test_an_import_restores_binary_data_and_skips_expired_keys(
    store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    store.expiries[b"b"] = 1_000
    assert run("export keys.json") == 0
    assert Path("keys.json").stat().st_mode & 0o077 == 0
    store.values = {b"b": b"newer"}
    assert run("import keys.json") == 0
    assert store.values == VALUES | {b"b": b"newer"}
    output = capsys.readouterr()
    assert output.out == ""
    assert "3 done, 1 expired and skipped" in output.err


@pytest.mark.usefixtures("store")
@pytest.mark.parametrize("line", ["export --prefix a", "get --prefix a -o json"])
def test_a_prefix_selects_keys(capsys: pytest.CaptureFixture[str], line: str) -> None:
    assert run(line) == 0
    lines = capsys.readouterr().out.split("\n")[:-1]
    assert [json.loads(text)["key"] for text in lines] == ["a", "a\n\x00"]


def test_a_file_is_replaced_only_on_request_and_by_a_complete_export(
    store: FakeStore, tmp_path: Path
) -> None:
    Path("keys.json").write_text("old")
    assert run("export keys.json") == run("export missing/keys.json") == terminal.EXIT_USAGE
    store.failure = (grpc.StatusCode.UNAVAILABLE, "safe")
    assert run("export keys.json --overwrite") == terminal.EXIT_UNAVAILABLE
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
    store.failure = None
    assert run("export keys.json --overwrite") == 0
    assert Path("keys.json").read_bytes().count(b"\n") == len(VALUES)


def test_del_is_an_alias_and_ttl_reports_an_absent_key(store: FakeStore) -> None:
    assert (run("ttl b"), run("del b"), run("ttl b")) == (0, 0, terminal.EXIT_NOT_FOUND)
    assert not any(isinstance(request, pb.ListRequest) for request in store.requests)


@pytest.mark.slow
@async_test_with_timeout(110)
async def test_expiry_times_survive_a_default_ttl(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def copy(endpoint: str) -> None:
        with Client([endpoint], timeout=60) as client:
            client.put_many(VALUES)
            client.expire(b"b", 7_200)
            original = [(e.key, e.value, e.expires_at_ms) for e in client.list()]
            options, file = f"-e {endpoint} --timeout 60s", tmp_path / "keys.json"
            assert run(f"{options} export {file}") == 0
            for mode in ("leaderless", "raft"):
                client.keyspaces.create(mode, mode=mode, groups=1, default_ttl=timedelta(hours=1))
                client.put("a", "old", keyspace=mode)  # This waits for a leader.
                assert run(f"{options} -k {mode} import {file}") == 0
                copied = client.list(keyspace=mode)
                assert [(e.key, e.value, e.expires_at_ms) for e in copied] == original
            capsys.readouterr()
            assert run(f"{options} ttl a") == run(f"{options} ttl b -o json") == 0
            never, remaining = capsys.readouterr().out.splitlines()
            assert never == "never"
            assert 0 < json.loads(remaining)["ttl_ms"] <= 7_201_000

    async with running_cluster(tmp_path, count=1) as (cluster, _):
        await asyncio.to_thread(copy, cluster[0].client)
