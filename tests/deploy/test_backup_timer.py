"""Tests of the systemd units that schedule backups."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from string import Template
from typing import Any

import pytest
import typer

from dynakv.cli.admin.commands.backup import app
from tests.deploy.files import DEPLOY, ROOT
from tests.deploy.test_unit import ANALYZE, needs_systemd

PROGRAM = "/opt/dynakv/bin/dynakv-admin"


def example_settings() -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+)=(.*)$", (DEPLOY / "dynakv-backup.env").read_text()))


def test_the_guide_creates_the_user_and_the_secrets_of_the_example_settings() -> None:
    """The service cannot use admin.password, because the operator deletes it from the nodes."""
    variables = example_settings()
    guide = (ROOT / "docs/operations/backup.md").read_text().partition("## Schedule backups")[2]
    password = Path(variables["DYNAKV_PASSWORD_FILE"])
    assert f"user create {variables['DYNAKV_USER']} --role admin" in guide
    assert f"-o dynakv /root/secrets/{password.name} {password.parent}/" in guide
    assert f"chown dynakv {variables['DYNAKV_BACKUP_KEY_FILE']}" in guide


def test_the_guide_gives_the_backup_directory_to_the_user_of_the_service() -> None:
    guide = (ROOT / "docs/operations/backup.md").read_text()
    (directory,) = re.findall(r"`ReadWritePaths=(.*?)`", guide)
    (user,) = re.findall(r"(?m)^User=(.*)$", (DEPLOY / "dynakv-backup.service").read_text())
    assert re.search(rf"`install -d .*-o {user} .*{directory}`", guide)


def test_the_command_accepts_the_example_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    variables = example_settings()
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    (line,) = re.findall(r"(?m)^ExecStart=(.*)$", (DEPLOY / "dynakv-backup.service").read_text())
    words = shlex.split(Template(line).substitute(variables))
    assert words[:3] == [PROGRAM, "backup", "create"]
    group: Any = typer.main.get_command(app)
    options = group.commands["create"].make_context("create", words[3:]).params
    assert (options["url"], options["keep_last"]) == (variables["DYNAKV_BACKUP_URL"], 7)
    assert str(options["key_file"]) == variables["DYNAKV_BACKUP_KEY_FILE"]


@needs_systemd
def test_systemd_analyze_accepts_the_units(tmp_path: Path) -> None:
    assert ANALYZE is not None
    copies = [tmp_path / "dynakv-backup.service", tmp_path / "dynakv-backup.timer"]
    for copy in copies:
        copy.write_text((DEPLOY / copy.name).read_text().replace(PROGRAM, sys.executable))
    command = [ANALYZE, "verify", "--recursive-errors=no", *map(str, copies)]
    completed = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert completed.returncode == 0, completed.stderr
    assert "dynakv-backup" not in completed.stderr
