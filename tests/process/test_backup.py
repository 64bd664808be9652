"""Back up and restore real clusters with `dynakv-admin backup`."""

import asyncio
import itertools
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from dynakv import Client
from dynakv.backup.location import open_location
from dynakv.backup.repository import list_backups
from dynakv.errors import DynaKVError, UsageError
from dynakv.security.encryption import create_master_key
from dynakv.server.ports import reserved_ports
from dynakv.testing import Cluster
from tests.support.security import running_secure_cluster

ADMIN = (sys.executable, "-m", "dynakv.cli.admin")
KEYSPACES = ("default", "strong")
STRONG = {"name": "strong", "mode": "raft", "groups": 4, "redis_db": 1}
WAIT_S = 300


def run(*arguments: str, code: int = 0, env: Mapping[str, str] | None = None) -> tuple[str, str]:
    """Run `dynakv-admin`, check its exit code, and return its stdout and stderr."""
    done = subprocess.run(
        [*ADMIN, *arguments],
        capture_output=True,
        text=True,
        env={**os.environ, **(env or {})},
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout, done.stderr


@contextmanager
def running(*command: str, log: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Start a program, and kill it with SIGKILL when the block ends."""
    with log.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            yield process
        except BaseException as error:
            error.add_note(log.read_text())
            raise
        finally:
            process.kill()


def wait_until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.1)


def read_all(client: Client, keyspace: str, prefix: str = "") -> dict[bytes, tuple[object, ...]]:
    entries = client.list(keyspace=keyspace, prefix=prefix or None)
    return {entry.key: (entry.value, entry.stamp, entry.expires_at_ms) for entry in entries}


@pytest.mark.slow
def test_a_backup_in_a_directory_replaces_the_keyspaces(tmp_path: Path) -> None:
    with Cluster(1, keyspaces=[STRONG], proxies=False) as cluster:
        env = {"DYNAKV_ENDPOINTS": cluster.endpoints, "DYNAKV_BACKUP_URL": str(tmp_path)}
        client = cluster.client(timeout=60)
        for keyspace in KEYSPACES:
            client.put("plain", "1", keyspace=keyspace)
            client.put("expiring", bytes(1 << 20), ttl=timedelta(days=1), keyspace=keyspace)
        expected = [read_all(client, keyspace) for keyspace in KEYSPACES]
        created = json.loads(run("backup", "create", "-o", "json", env=env)[0])
        assert (created["keys"], created["keyspaces"]) == (4, list(KEYSPACES))
        for keyspace in KEYSPACES:
            client.put("later", "2", keyspace=keyspace)
            client.delete("plain", keyspace=keyspace)
        run("backup", "restore", "--replace", "--yes", env=env)
        assert [read_all(client, keyspace) for keyspace in KEYSPACES] == expected


@pytest.mark.nightly
def test_users_are_restored_into_another_secured_cluster_on_request(tmp_path: Path) -> None:
    create_master_key(tmp_path / "key")
    password = tmp_path / "password"
    password.write_text("the password of ann")
    backup_env = {
        "DYNAKV_BACKUP_URL": str(tmp_path / "backups"),
        "DYNAKV_BACKUP_KEY_FILE": str(tmp_path / "key"),
    }

    async def scenario() -> None:
        for name in "old", "new":
            (tmp_path / name).mkdir()
            async with running_secure_cluster(tmp_path / name, 1) as (cluster, _):
                env = {**backup_env, **cluster.client_env, "DYNAKV_ENDPOINTS": cluster.endpoints}
                if name == "old":
                    run("user", "create", "ann", "--new-password-file", str(password), env=env)
                    run("backup", "create", env=env)
                    continue
                run("backup", "restore", "--replace", "--yes", env=env)
                assert "ann" not in run("user", "list", env=env)[0]
                run("backup", "restore", "--replace", "--yes", "--users", env=env)
                as_ann = ("--user", "ann", "--password-file", str(password))
                assert "ann" in run(*as_ann, "whoami", env=env)[0]
                run(*as_ann, "backup", "create", env=env, code=77)

    asyncio.run(scenario())


@pytest.fixture
def s3_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Run MinIO on loopback, point the environment at it, and return a URL in its bucket."""
    if shutil.which("minio") is None:
        pytest.skip("minio is not installed")
    (tmp_path / "s3" / "backups").mkdir(parents=True)  # MinIO serves this folder as a bucket.
    with reserved_ports(1) as (port,):
        address = f"127.0.0.1:{port}"
        for name, value in {
            "MINIO_ROOT_USER": "dynakv",
            "MINIO_ROOT_PASSWORD": "test-password",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "AWS_ACCESS_KEY_ID": "dynakv",
            "AWS_SECRET_ACCESS_KEY": "test-password",
            "AWS_ENDPOINT_URL": f"http://{address}",
            "AWS_ALLOW_HTTP": "true",
            "NO_PROXY": "127.0.0.1",
        }.items():
            monkeypatch.setenv(name, value)

        def is_ready() -> bool:
            url = f"http://{address}/minio/health/cluster"
            with suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=10):
                return True
            return False

        options = ("--address", address, "--certs-dir", str(tmp_path / "s3-certs"))
        with running("minio", "server", *options, str(tmp_path / "s3"), log=tmp_path / "s3.log"):
            wait_until(is_ready)
            yield "s3://backups/dynakv"


class WriteLoad:
    """A thread that writes rising numbers to 200 keys in each keyspace.

    Attributes:
        acknowledged: The newest acknowledged number, by keyspace and key.
    """

    def __init__(self, client: Client) -> None:
        self.acknowledged: dict[tuple[str, str], int] = {}
        self._client = client
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> "WriteLoad":
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def _write(self) -> None:
        for number in itertools.count():
            keys = [f"load:{(number * 20 + i) % 200}" for i in range(20)]
            for keyspace in KEYSPACES:
                with suppress(DynaKVError):
                    self._client.put_many(dict.fromkeys(keys, str(number)), keyspace=keyspace)
                    self.acknowledged.update({(keyspace, key): number for key in keys})
            if self._stop.wait(0.05):
                return


def stored_keys(url: str) -> int:
    """Return the number of keys in the checkpoints and manifests of all backups."""
    entries = asyncio.run(list_backups(open_location(url)))
    return sum(c.records for e in entries if e.manifest for c in e.manifest.chunks())


def fill(cluster: Cluster) -> dict[str, dict[bytes, tuple[object, ...]]]:
    """Write 3 MB to each keyspace and return it. n1 misses the last writes and all deletes."""
    client = cluster.client(timeout=60)
    for keyspace in KEYSPACES:
        items = {f"data:{i}": os.urandom(1_000) for i in range(3_000)}
        client.put_many(items, keyspace=keyspace)
    cluster.partition("n1")
    client = cluster.client(via="n2", timeout=60)
    for keyspace in KEYSPACES:
        client.delete_many([f"data:{i}" for i in range(100)], keyspace=keyspace)
        client.put_many({f"data:{i}": "new" for i in range(100, 200)}, keyspace=keyspace)
        client.put("data:ttl", "v", ttl=timedelta(days=1), keyspace=keyspace)
    contents = {keyspace: read_all(client, keyspace, "data:") for keyspace in KEYSPACES}
    assert all(len(records) == 2_901 for records in contents.values())
    cluster.heal()
    return contents


def back_up_with_failures(cluster: Cluster, url: str, log: Path) -> None:
    """Kill the command, resume it, and kill a node while it runs."""
    create = (*ADMIN, "backup", "create", "-e", cluster.endpoints, "--bytes-per-second")
    with running(*create, "20kB", log=log):
        wait_until(lambda: stored_keys(url))
    assert "no complete backup" in run("backup", "verify", code=1)[1]
    before = stored_keys(url)
    with running(*create, "300kB", log=log) as command:
        wait_until(lambda: stored_keys(url) > before)
        cluster["n2"].kill()
        assert command.wait(WAIT_S) == 0
        assert "resuming backup" in log.read_text()
    (backup,) = json.loads(run("backup", "list", "-o", "json")[0])["backups"]
    assert backup["state"] == "complete"
    run("backup", "verify")


def restore_with_failures(cluster: Cluster, log: Path) -> None:
    """Kill the command, resume it, and kill a node while it runs."""
    restore = (*ADMIN, "backup", "restore", "-e", cluster.endpoints, "--replace", "--yes")
    with running(*restore, "--bytes-per-second", "30kB", "--parallel", "1", log=log):
        # A progress line and a checkpoint are due every ten seconds.
        wait_until(lambda: log.read_text().count("restoring default: ") >= 2)
    client = cluster.client(timeout=60)
    assert not read_all(client, "default")
    with pytest.raises(UsageError):
        client.get("data:500", keyspace="strong")
    with running(*restore, "--bytes-per-second", "500kB", log=log) as command:
        wait_until(lambda: "resuming the restore of default" in log.read_text())
        cluster["n1"].kill()
        assert command.wait(WAIT_S) == 0
    cluster["n1"].restart()


@pytest.mark.nightly
def test_a_destroyed_cluster_of_three_is_restored_from_s3_into_five(
    tmp_path: Path, s3_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_master_key(tmp_path / "key")
    monkeypatch.setenv("DYNAKV_BACKUP_URL", s3_url)
    monkeypatch.setenv("DYNAKV_BACKUP_KEY_FILE", str(tmp_path / "key"))
    with Cluster(3, keyspaces=[STRONG]) as old:
        contents = fill(old)
        client = old.client(timeout=60)
        for keyspace in KEYSPACES:
            client.put("short", "v", ttl=timedelta(seconds=180), keyspace=keyspace)
        expires_s = time.time() + 180
        with WriteLoad(client) as load:
            wait_until(lambda: len(load.acknowledged) == 400)
            acknowledged = dict(load.acknowledged)
            back_up_with_failures(old, s3_url, tmp_path / "create.log")
            assert load.acknowledged != acknowledged
    assert not old.directory.exists()

    with Cluster(5, keyspaces=[], proxies=False) as new:
        restore_with_failures(new, tmp_path / "restore.log")
        client = new.client(timeout=60)
        for keyspace in KEYSPACES:
            assert client.exists("short", keyspace=keyspace) or time.time() > expires_s - 60
            assert read_all(client, keyspace, "data:") == contents[keyspace]
            client.put("data:500", "newer", keyspace=keyspace)
            assert client.get("data:500", keyspace=keyspace) == b"newer"
        for (keyspace, key), number in acknowledged.items():
            assert int(client.get(key, keyspace=keyspace) or -1) >= number
        run("backup", "restore", "-e", new.endpoints, "-k", "strong", "--as=copy", "--groups=16")
        assert read_all(client, "copy", "data:") == contents["strong"]
        names = (*KEYSPACES, "copy")
        wait_until(lambda: not any(client.exists("short", keyspace=name) for name in names))

        run("backup", "create", "-e", new.endpoints, "--keep-last", "1")
        first, second = json.loads(run("backup", "list", "-o", "json")[0])["backups"]
        run("backup", "prune", "--id", first["id"])
        assert asyncio.run(open_location(s3_url).folders()) == [second["id"]]
