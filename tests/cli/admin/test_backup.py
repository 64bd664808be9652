"""The commands of `dynakv-admin backup` that need no cluster, and the checks of their options."""

import json
from pathlib import Path

import pytest

from dynakv.cli.admin.commands.main import EXIT_CODES, app
from dynakv.cli.common import formats, terminal
from dynakv.errors import UsageError
from dynakv.security.encryption import create_master_key
from tests.support.backups import FakeCluster


def run(*arguments: object) -> int:
    return terminal.exit_code("dynakv-admin", app, EXIT_CODES, ["backup", *map(str, arguments)])


def test_list_verify_and_prune(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    key_file = tmp_path / "key"
    key = create_master_key(key_file)
    cluster = FakeCluster(1)
    old, new = (cluster.back_up(tmp_path, key=key) for _ in range(2))
    assert run("verify", "--from", tmp_path) == 0
    assert "only the checksums" in capsys.readouterr().err
    assert run("verify", "--from", tmp_path, "--backup-key-file", key_file) == 0
    assert run("prune", "--from", tmp_path, "--keep-last", 1, "--dry-run") == 0
    assert f"would delete backup {old.backup_id}" in capsys.readouterr().out

    chunk = next(new.chunks())
    (tmp_path / new.backup_id / chunk.file_name).write_bytes(bytes(chunk.stored_bytes))
    assert run("verify", "--from", tmp_path) == 1
    assert chunk.file_name in capsys.readouterr().err
    (tmp_path / new.backup_id / chunk.file_name).unlink()
    assert run("prune", "--from", tmp_path, "--keep-last", 1) == 0
    assert run("list", "--from", tmp_path) == 0
    assert f"! {new.backup_id}/{chunk.file_name} is missing" in capsys.readouterr().out
    assert run("list", "--from", tmp_path, "-o", "json") == 0
    backups = json.loads(capsys.readouterr().out)["backups"]
    assert [(b["state"], b["keys"]) for b in backups] == [("complete", 2), ("damaged", 2)]

    assert run("prune", "--from", tmp_path, "--id", new.backup_id) == 0
    assert {path.name for path in tmp_path.iterdir()} == {"key", old.backup_id}


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("prune", "either --keep-last or --id"),
        ("prune --keep-last 0", "--keep-last"),
        ("prune --id ..", "no backup '..'"),
        ("restore --replace", "--yes"),
    ],
)
def test_a_destructive_command_needs_valid_options(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], command: str, message: str
) -> None:
    assert run(*command.split(), "--from", tmp_path) == terminal.EXIT_USAGE
    assert message in capsys.readouterr().err


def test_sizes_have_decimal_or_binary_units() -> None:
    sizes = [formats.parse_size_bytes(text, "size") for text in ("0", "5kB", "2MiB", "1G")]
    assert sizes == [0, 5_000, 2 << 20, 10**9]
    with pytest.raises(UsageError, match="size = '8Mb'"):
        formats.parse_size_bytes("8Mb", "size")
