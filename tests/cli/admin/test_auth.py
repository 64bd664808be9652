"""Tests of the commands for users, roles and tokens, and of the options for credentials."""

import asyncio
import json
import os
import shlex
import stat
from pathlib import Path

import pytest

from dynakv import Client, Credentials, PermissionDeniedError
from dynakv.cli.admin.commands import main as admin
from dynakv.cli.common import credentials, terminal
from dynakv.cli.kv import main as kv
from tests.support.processes import async_test_with_timeout
from tests.support.security import running_secure_cluster, write_secret

Capture = pytest.CaptureFixture[str]


def run(capsys: Capture, line: str, code: int = 0) -> str:
    """Run a command line, check its exit code, and return its stdout, with stderr if it failed."""
    name, *arguments = shlex.split(line)
    program = admin if name == "dynakv-admin" else kv
    for _ in range(20):  # On a busy machine, the node can miss a command's short timeout.
        actual = terminal.exit_code(name, program.app, program.EXIT_CODES, arguments)
        output = capsys.readouterr()
        if actual not in (1, 2, 4) or "TLS" in output.out + output.err:
            break
    assert actual == code, output
    return output.out + output.err if code else output.out


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("role grant app read", "requires --keyspace"),
        ("role grant app admin --keyspace ''", "must not be empty"),
        ("role grant app admin --prefix a", "--prefix requires --keyspace"),
        ("role grant app read -k default --prefix ''", "--prefix has 0 bytes"),
        ("role grant app reed -k default", "must be one of"),
        ("user create ann", "give --new-password-file"),
        ("user create ann --no-password --new-password-file f", "exclude each other"),
        ("change-password", "requires --user"),
        ("status --user ann", "has no password"),
        ("status --user", "requires an argument"),
        ("--ca-file=/missing ring", "cannot read '/missing'"),
    ],
)
def test_mistakes_are_usage_errors(capsys: Capture, arguments: str, text: str) -> None:
    before = dict(os.environ)
    assert text in run(capsys, f"dynakv-admin {arguments}", terminal.EXIT_USAGE)
    assert dict(os.environ) == before


@pytest.mark.parametrize("command", ["admin status", "admin tasks", "admin whoami", "cli get k"])
def test_a_prompted_password_is_not_sent_in_plaintext(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(credentials, "is_interactive", lambda: True)
    monkeypatch.setattr(credentials, "prompt_password", lambda _: "typed-password")
    line = f"dynakv-{command} --user ann -e 192.0.2.1:1"
    assert "only over TLS" in run(capsys, line, terminal.EXIT_USAGE)


@pytest.mark.slow
@async_test_with_timeout(110)
async def test_the_life_of_a_user(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    env = {"DYNAKV__AUTH__PASSWORD_MEMORY_KIB": "8"}
    async with running_secure_cluster(tmp_path, count=1, env=env) as (cluster, _):
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("DYNAKV_ENDPOINTS", cluster[0].client)
        await asyncio.to_thread(check_without_tls, capsys)
        for name, value in cluster.client_env.items():
            monkeypatch.setenv(name, value)
        for step in (create_user, check_rights, check_key_counts, check_tokens, remove_user):
            await asyncio.to_thread(step, capsys)


def check_without_tls(capsys: Capture) -> None:
    for command in ("status", "tasks", "whoami", "ring plan"):
        assert "the node uses TLS" in run(capsys, f"dynakv-admin {command}", 4)
    assert "the node uses TLS" in run(capsys, "dynakv-cli get k", 2)
    for command in ("admin status", "admin ring", "admin tasks", "admin key k", "cli get k"):
        message = run(capsys, f"dynakv-{command} --ca-file certs/ca.crt", 77)
        assert "authentication" in message
        assert "log in with --user" in message


def create_user(capsys: Capture) -> None:
    write_secret(Path("first"), "first-password")
    run(capsys, "dynakv-admin role create app")
    run(capsys, "dynakv-admin role grant app read,write -k '*' --prefix app:")
    run(capsys, "dynakv-admin user create ann --role app --new-password-file first")
    run(capsys, "dynakv-admin keyspace create locks --mode raft --groups 1")
    assert "all keyspaces, prefix app:" in run(capsys, "dynakv-admin role list")
    users = json.loads(run(capsys, "dynakv-admin user list -o json"))["users"]
    assert {"name": "ann", "roles": ["app"], "has_password": True} in users
    assert "admin, logged in by certificate" in run(capsys, "dynakv-admin whoami")


def check_rights(capsys: Capture) -> None:
    ann = "--user ann --password-file first"
    run(capsys, f"dynakv-cli {ann} put app:1 one")
    assert run(capsys, f"dynakv-cli get app:1 {ann}") == "one\n"
    for command in ("cli get other", "admin status", "admin tasks", "admin user list"):
        assert "user 'ann' has no" in run(capsys, f"dynakv-{command} {ann}", 77)
    with Client(credentials=Credentials(user="ann", password_file="first"), timeout=30) as client:
        assert client.increment("app:count", keyspace="locks") == 1
        run(capsys, "dynakv-admin role revoke app write -k '*' --prefix app:")
        with pytest.raises(PermissionDeniedError):
            client.put("app:1", "two")
        with pytest.raises(PermissionDeniedError):
            client.keyspaces.drop("locks")


def check_key_counts(capsys: Capture) -> None:
    status = "dynakv-admin status -o json --timeout 60s"
    counts = json.loads(run(capsys, status))["key_counts"]
    assert counts["default"]["keys"] == 1 or counts["default"]["accuracy"] != "exact"
    run(capsys, "dynakv-admin role grant app monitor")
    # The user may read only a prefix, so a count would be misleading.
    as_ann = json.loads(run(capsys, f"{status} --user ann --password-file first"))
    assert as_ann["key_counts"] == {}
    run(capsys, "dynakv-admin role revoke app monitor")


def check_tokens(capsys: Capture) -> None:
    run(capsys, "dynakv-admin login --user ann --password-file first --save token")
    assert stat.S_IMODE(Path("token").stat().st_mode) == 0o600
    identity = json.loads(run(capsys, "dynakv-admin whoami --token-file token -o json"))
    assert (identity["user"], identity["method"]) == ("ann", "token")
    write_secret(Path("second"), "second-password")
    change = "change-password --user ann --password-file first --new-password-file second"
    run(capsys, f"dynakv-admin {change}")
    run(capsys, "dynakv-admin whoami --token-file token", 77)
    with Credentials(
        token_file="token", user="ann", password_file="second", tls=True, ca_file="certs/ca.crt"
    ).as_default():
        Path("token").write_text(run(capsys, "dynakv-admin login"))
        assert run(capsys, "dynakv-cli get app:1") == "one\n"
    run(capsys, "dynakv-admin rotate-token-key --revoke --yes")
    run(capsys, "dynakv-cli get app:1 --token-file token", 77)


def remove_user(capsys: Capture) -> None:
    ann = "--user ann --password-file first"
    run(capsys, "dynakv-admin user set-password ann --new-password-file first")
    run(capsys, "dynakv-admin user grant ann admin")
    run(capsys, f"dynakv-admin ring {ann}")
    run(capsys, "dynakv-admin user revoke ann admin app")
    assert "no roles" in run(capsys, f"dynakv-admin whoami {ann}")
    run(capsys, "dynakv-admin role drop app --yes")
    run(capsys, "dynakv-admin user drop ann --yes")
    run(capsys, f"dynakv-admin whoami {ann}", 77)
    assert "ann" not in run(capsys, "dynakv-admin user list")
