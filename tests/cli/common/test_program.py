"""The options that `dynakv-cli` and `dynakv-admin` accept before and after their commands."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
import typer

from dynakv.cli.admin.commands.main import app as admin
from dynakv.cli.common import formats, terminal
from dynakv.cli.kv.main import app as cli
from dynakv.cli.server.main import app as server
from tests.support.cli_store import FakeStore, serving


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStore]:
    monkeypatch.setenv("DYNAKV_ENDPOINTS", "127.0.0.1:1")
    fake = FakeStore()
    with serving(fake):
        yield fake


def run(app: typer.Typer, line: str) -> int:
    return terminal.exit_code("program", app, terminal.EXIT_CODES, line.split())


def commands_of(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    for name, inner in getattr(command, "commands", {}).items():
        if not hasattr(inner, "commands"):
            yield (*path, name), inner
        yield from commands_of(inner, (*path, name))


@pytest.mark.parametrize("app", [cli, admin])
def test_every_command_that_connects_takes_the_connection_options(app: typer.Typer) -> None:
    offline = [("backup", "list"), ("backup", "verify"), ("backup", "prune")]
    for path, command in commands_of(typer.main.get_group(app)):
        names = {name for parameter in command.params for name in parameter.opts}
        assert ({"--endpoints", "--timeout"} <= names) == (path not in offline), path


@pytest.mark.parametrize(
    "line",
    [
        "--endpoints {} -k ks -o json set a -5",
        "--endpoints={} --timeout 30s set a -5 -k ks -o json",
        "-e{} -kks --output=json put a -5",
        "-e 127.0.0.1:1 -k other -o json set -k ks a -5 -e {}",
    ],
)
def test_options_work_before_the_command(
    node: FakeStore, capsys: pytest.CaptureFixture[str], line: str
) -> None:
    assert run(cli, line.format(node.endpoint)) == 0
    assert (node.values, node.requests[-1].keyspace) == ({b"a": b"-5"}, "ks")
    assert "stamp" in json.loads(capsys.readouterr().out)


@pytest.mark.parametrize("line", ["-e {} -o json keyspace list", "keyspace -e {} list -o json"])
def test_options_work_before_a_nested_command(
    node: FakeStore, capsys: pytest.CaptureFixture[str], line: str
) -> None:
    assert run(admin, line.format(node.endpoint)) == 0
    assert json.loads(capsys.readouterr().out)["answered_by"] == "n1"


@pytest.mark.parametrize("line", ["-e", "-e a:1", "-e a:1 user", "-k x tasks", "-e a:1 nothing"])
def test_a_misplaced_option_is_a_usage_error(line: str) -> None:
    assert run(admin, line) == terminal.EXIT_USAGE


@pytest.mark.parametrize(
    ("line", "limit"),
    [("status", "0.25"), ("--timeout 100ms status", "0.1"), ("--timeout 100ms tasks", "0.1")],
)
def test_the_timeout_comes_from_the_option_or_the_environment(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], line: str, limit: str
) -> None:
    monkeypatch.setenv("DYNAKV_TIMEOUT", "250ms")
    assert run(admin, f"{line} -e 127.0.0.1:1") != 0
    assert f"within {limit} s" in "".join(capsys.readouterr())
    assert formats.request_timeout_ms(1) == 250  # The option ends with its command.


@pytest.mark.parametrize("line", ["user drop ann", "role drop app", "rotate-token-key --revoke"])
def test_destructive_commands_need_yes(capsys: pytest.CaptureFixture[str], line: str) -> None:
    assert run(admin, line) == terminal.EXIT_USAGE
    assert "add --yes" in capsys.readouterr().err


def test_a_command_of_another_program_names_that_program(
    capsys: pytest.CaptureFixture[str],
) -> None:
    apps = {"dynakv": server, "dynakv-cli": cli, "dynakv-admin": admin}
    for program, commands in terminal.COMMON_COMMANDS.items():
        group = typer.main.get_group(apps[program])
        assert all(group.get_command(typer.Context(group), command) for command in commands)
        for other in apps.keys() - {program}:
            assert run(apps[other], commands[0]) == terminal.EXIT_USAGE
            assert f"Did you mean '{program} {commands[0]}'?" in capsys.readouterr().err
