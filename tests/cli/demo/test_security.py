"""`dynakv demo --secure`."""

import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from dynakv.cli.demo import cluster
from dynakv.cli.demo.security import DemoSecrets, prepare_credentials
from dynakv.errors import UsageError
from tests.support.demo import WITHIN_S, running_demo


def test_a_persistent_demo_keeps_its_security_and_its_secrets(tmp_path: Path) -> None:
    cluster.save_plan(cluster.make_plan(1, 0, tmp_path, secure=True), tmp_path)
    plan = cluster.make_plan(None, None, tmp_path)
    assert plan.secure
    secrets = DemoSecrets(tmp_path)
    secrets.create(plan)
    files = (secrets.ca_file, secrets.password_file, secrets.master_key_file)
    before = [file.read_bytes() for file in files]
    secrets.create(plan)
    assert [file.read_bytes() for file in files] == before
    assert not secrets.password_file.stat().st_mode & 0o077


def test_a_stored_demo_without_security_rejects_the_flag(tmp_path: Path) -> None:
    cluster.save_plan(cluster.make_plan(1, 0, tmp_path), tmp_path)
    with pytest.raises(UsageError, match="--secure"):
        cluster.make_plan(None, None, tmp_path, secure=True)


def test_a_demo_ignores_the_credentials_of_another_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAKV_CA_FILE", "/an/earlier/demo/ca.crt")
    prepare_credentials(cluster.make_plan(1, 0, None), tmp_path)
    assert "DYNAKV_CA_FILE" not in os.environ


@pytest.mark.slow
@pytest.mark.nightly
def test_the_prompt_the_load_and_the_export_lines_work_across_a_restart(tmp_path: Path) -> None:
    directory = tmp_path / "a demo"
    with tempfile.TemporaryDirectory(dir="/tmp") as short_path:  # For the demo's Unix socket.
        flags = ("--persist", str(directory), "--nodes", "2")
        load = ("--with-load", "uniform", "--load-rate", "10")
        with running_demo(short_path, *flags, "--secure", *load) as demo:
            assert demo.run("put secret-key secret-value").startswith("OK")
            demo.until(r"load uniform +[1-9]\d* ops/s")
            assert "joined" in demo.run("add")
            assert "removed n1" in demo.run("remove n1")
        with running_demo(short_path, *flags) as demo:
            exports = [shlex.split(x)[1] for x in demo.output if x.startswith("export ")]
            variables = dict(export.split("=", 1) for export in exports)
            script = "import dynakv; print(dynakv.Client().get('secret-key'))"

            def read_key() -> subprocess.CompletedProcess[bytes]:
                return subprocess.run(
                    [sys.executable, "-c", script],
                    env={**os.environ, **variables},
                    capture_output=True,
                    timeout=WITHIN_S,
                    check=False,
                )

            assert b"secret-value" in read_key().stdout
            del variables["DYNAKV_USER"], variables["DYNAKV_PASSWORD_FILE"]
            assert b"authentication is required" in read_key().stderr
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert not [path for path in files if b"secret-value" in path.read_bytes()]
    assert (directory / "n2.audit.jsonl").stat().st_size
