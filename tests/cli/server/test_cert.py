"""The `dynakv cert` commands."""

import stat
from pathlib import Path

import pytest

from dynakv.cli.common import terminal
from dynakv.cli.server.main import app
from tests.support.security import Certificates


def cert(*arguments: str) -> int:
    return terminal.exit_code("dynakv", app, {}, ["cert", *arguments])


@pytest.fixture(autouse=True)
def _ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert cert("create-ca", "--ca-key", "private/ca.key") == 0


def test_the_commands_make_a_directory_whose_keys_are_private(
    capsys: pytest.CaptureFixture[str],
) -> None:
    key = ("--ca-key", "private/ca.key")
    assert cert("create-node", "n1", "db1.example.com", "--cluster-name", "eu", *key) == 0
    assert cert("create-client", "alice", *key) == 0
    assert {p.name: stat.S_IMODE(p.stat().st_mode) for p in Path().glob("*/*")} == {
        **dict.fromkeys(["ca.crt", "node.n1.crt", "client.alice.crt"], 0o644),
        **dict.fromkeys(["ca.key", "node.n1.key", "client.alice.key"], 0o600),
    }
    assert cert("list") == 0
    listing = capsys.readouterr().out
    assert "dynakv://eu/node/n1 db1.example.com localhost 127.0.0.1 ::1" in listing
    assert "CN=alice" in listing


def test_a_node_certificate_gets_the_cluster_name_of_the_others(
    capsys: pytest.CaptureFixture[str],
) -> None:
    key = ("--ca-key", "private/ca.key")
    assert cert("create-node", "n1", "--cluster-name", "eu", *key) == 0
    Path("certs/node.n2.crt").write_text("damaged")
    assert cert("create-node", "n2", "--overwrite", *key) == 0
    assert cert("list") == 0
    assert "dynakv://eu/node/n2" in capsys.readouterr().out
    assert cert("create-node", "n3", "--cluster-name", "us", *key) == 0
    assert cert("create-node", "n4", *key) == 64


def test_no_key_is_replaced_by_accident() -> None:
    command = ("create-client", "alice", "--ca-key", "private/ca.key")
    assert cert(*command) == 0
    before = {path: path.read_bytes() for path in Path().glob("*/*")}
    assert cert(*command) == 64
    assert cert("create-ca") == 64
    assert cert("create-ca", "--add", "--ca-key", "private/ca.key") == 64
    assert {path: path.read_bytes() for path in Path().glob("*/*")} == before
    assert cert(*command, "--overwrite") == 0
    key = Path("certs/client.alice.key")
    assert key.read_bytes() != before[key]


def test_an_added_ca_signs_while_the_old_one_stays_trusted() -> None:
    assert cert("create-client", "old", "--ca-key", "private/ca.key") == 0
    assert cert("create-ca", "--add", "--ca-key", "private/next.key") == 0
    assert cert("create-client", "new", "--ca-key", "private/next.key") == 0
    assert cert("create-client", "late", "--ca-key", "private/ca.key") == 0
    assert cert("list") == 0


def test_list_fails_for_expired_and_foreign_certificates(
    capsys: pytest.CaptureFixture[str],
) -> None:
    foreign = Certificates(Path("foreign"))
    foreign.client("mallory").cert_file.rename("certs/client.mallory.crt")
    assert cert("list") == 1
    assert "unknown CA" in capsys.readouterr().out
    foreign.node("n1", days=-1)
    assert cert("list", "--certs-dir", "foreign") == 1
    assert "expired" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [
        ("create-node", "n1", "db1:50051", "--ca-key", "private/ca.key"),
        ("create-node", "n1"),
        ("create-node", "n1", "--ca-key", "certs/ca.crt"),
        ("create-node", "n1", "--ca-key", "foreign/ca.key"),
        ("list", "--certs-dir", "missing"),
    ],
)
def test_a_mistake_is_a_usage_error(arguments: tuple[str, ...]) -> None:
    Certificates(Path("foreign"))
    assert cert(*arguments) == 64
    assert [path.name for path in Path("certs").iterdir()] == ["ca.crt"]


def test_the_error_for_a_missing_ca_says_what_to_do(capsys: pytest.CaptureFixture[str]) -> None:
    assert cert("create-node", "n1", "--certs-dir", "missing") == 64
    assert "create-ca" in capsys.readouterr().err
    assert cert("create-client", "alice") == 64
    assert "--ca-key" in capsys.readouterr().err
