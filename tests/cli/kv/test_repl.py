"""The prompt with commands piped in."""

import io
import os
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import grpc
import pytest

from dynakv.cli.admin.commands.ring import ring_app
from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_CODES
from dynakv.cli.kv import repl
from dynakv.cli.kv.main import app
from tests.support.cli_store import FakeStore, serving

STAMP = "2023-11-14T22:13:20.123Z+4@00000000000000ff"


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStore]:
    fake = FakeStore()
    with serving(fake) as endpoint:
        monkeypatch.setenv("DYNAKV_ENDPOINTS", endpoint)
        yield fake


def run(monkeypatch: pytest.MonkeyPatch, text: str | bytes, *words: str) -> int:
    raw = text.encode() if isinstance(text, str) else text
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(raw), encoding="utf-8"))
    return terminal.exit_code("dynakv-cli", app, EXIT_CODES, list(words))


def test_commands_run_one_by_one_without_any_argument(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    text = """
        # a comment, that isn't a command
        put a "x y" --ttl 30s
        get a
        expire a 1h
        persist a
        put 'b c' ''
        list
        delete a 'b c'
    """
    assert run(monkeypatch, text) == 0
    output = capfd.readouterr()
    assert output.err == ""
    assert output.out.splitlines() == [
        f"OK {STAMP}",
        "x y",
        "OK",
        "OK",
        f"OK {STAMP}",
        "KEY  EXPIRES                   VALUE",
        "a    -                         x y",
        "b c  -",
        f"OK {STAMP}",
        f"OK {STAMP}",
    ]
    assert store.requests[0].steps[0].put.ttls_ms == [30_000]
    assert store.values == {}


def test_a_number_sign_in_a_key_or_value_is_data(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.values = {b"user": b"kept", b"user#7": b""}
    assert run(monkeypatch, "delete user#7\nput color #ff0000\nput c a#b\n") == 0
    assert store.values == {b"user": b"kept", b"color": b"#ff0000", b"c": b"a#b"}


def test_the_commands_take_the_options_of_the_command_line(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    store.values = {b"a": b"1", b"b": b"2", b"--level": b"", b"all": b""}
    assert run(monkeypatch, "delete a --level all\nlist --keys-only\ncount\n") == 0
    assert capfd.readouterr().out == f"OK {STAMP}\n--level\nall\nb\n3\n"


def test_a_command_does_not_read_the_following_lines_as_its_value(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(monkeypatch, "put a\nput b 1\n") == 64
    assert store.values == {b"b": b"1"}


def test_a_failed_command_sets_the_exit_code_but_does_not_stop_the_prompt(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(monkeypatch, "bogus\nget missing\nput a 1\n", "shell") == 64
    output = capfd.readouterr()
    assert output.out == f"OK {STAMP}\n"
    assert output.err == (
        "dynakv-cli: no such command 'bogus'; help lists them all\n"
        "dynakv-cli: 'missing' has no value\n"
    )


@pytest.mark.parametrize("word", ["exit", "quit"])
def test_exit_ends_the_prompt(store: FakeStore, monkeypatch: pytest.MonkeyPatch, word: str) -> None:
    assert run(monkeypatch, f"{word}\nput a 1\n") == 0
    assert store.requests == []


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("put a", "VALUE is missing"),
        ("get", "dynakv-cli get: Missing argument 'KEY'"),
        ("put a b 30s", "dynakv-cli put: Got unexpected extra argument(s) (30s)"),
        ("put a b --tll 30s", "dynakv-cli put: No such option: --tll"),
        ("put a b --ttl 30", "--ttl = '30': must be a number and a unit"),
        ("put '' b", "KEY has 0 bytes: must have 1 to 4096"),
        ("list a --limit 0", "--limit = '0': must be a whole number of at least 1"),
        ("put 'a b", "No closing quotation; quote arguments that contain spaces"),
        ("batch -", "FILE is -, but nothing is piped in"),
        ("shell", "no such command 'shell'"),
        ("use nowhere", "keyspace 'nowhere' does not exist; there are: default, ks"),
    ],
)
def test_an_invalid_line_prints_a_one_line_error(
    store: FakeStore,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    line: str,
    text: str,
) -> None:
    assert run(monkeypatch, f"{line}\n") == 64
    error = capfd.readouterr().err
    assert text in error
    assert error.count("\n") == 1


class InterruptingStore(FakeStore):
    """Sends SIGINT instead of responding to two pipelines, and then to layout requests."""

    def Pipeline(self, request: Any, context: Any) -> Any:
        self.requests.append(request)
        self._interrupt(context)

    def GetRingState(self, request: Any, context: Any) -> Any:
        if len(self.requests) == 2:
            self._interrupt(context)
        return super().GetRingState(request, context)

    def _interrupt(self, context: Any) -> None:
        cancelled = threading.Event()
        context.add_callback(cancelled.set)
        os.kill(os.getpid(), signal.SIGINT)
        cancelled.wait(10)


def test_an_interrupt_ends_one_command_and_warns_only_for_writes(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    with serving(InterruptingStore()) as endpoint:
        assert run(monkeypatch, "get a\nput a 1\nuse b\n", "shell", "-e", endpoint) == 130
    assert capfd.readouterr().err.splitlines() == [
        "interrupted",
        "interrupted; a write may have happened",
        "interrupted",
    ]


def test_use_changes_the_keyspace(store: FakeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(monkeypatch, "use ks\nput a 1\n") == 0
    assert store.requests[-1].keyspace == "ks"
    assert run(monkeypatch, "get a\n", "shell", "-k", "ks") == 0
    assert store.requests[-1].keyspace == "ks"


def test_keys_and_values_may_be_invalid_utf8(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(monkeypatch, b"put \xff \xfe\n") == 0
    assert store.values == {b"\xff": b"\xfe"}


def test_help_names_every_command(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(monkeypatch, "help\n") == 0
    text = capfd.readouterr().out
    known = repl.Prompt(app, ["127.0.0.1:1"], "default").commands
    assert {"put", "list", "ring", "status", "exit"} <= set(known)
    assert all(word in text for word in known if word != "quit")


def test_a_read_fails_over_to_another_endpoint(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    store.values[b"a"] = b"here"
    dying = FakeStore()
    dying.failures = [(grpc.StatusCode.UNAVAILABLE, None)]
    with serving(dying) as endpoint:
        assert run(monkeypatch, "get a\n", "shell", "-e", f"{endpoint},{store.endpoint}") == 0
    assert capfd.readouterr().out == "here\n"


def test_the_next_command_starts_with_the_endpoint_that_responded(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusing = FakeStore()
    refusing.failures = [(grpc.StatusCode.UNAVAILABLE, "safe")]
    with serving(refusing) as endpoint:
        both = f"{endpoint},{store.endpoint}"
        assert run(monkeypatch, "put a 1\nput b 2\n", "shell", "-e", both) == 0
    assert (len(refusing.requests), store.values) == (1, {b"a": b"1", b"b": b"2"})


def test_ring_is_the_admin_command_at_the_same_endpoints(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DYNAKV_ENDPOINTS", "127.0.0.1:1")
    assert run(monkeypatch, "ring\n", "shell", "-e", store.endpoint, "-k", "nowhere") == 64
    line = "dynakv-admin: keyspace 'nowhere' does not exist; there are: default, ks\n"
    assert capfd.readouterr().err == line


def test_ring_subcommands_are_passed_to_dynakv_admin(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(monkeypatch, "ring plan\n", "shell", "-e", "127.0.0.1:1") == 4  # No node responded.
    names = {
        command.name or cast(Any, command.callback).__name__
        for command in ring_app.registered_commands
    }
    assert names == repl._CLUSTER_WIDE_RING_COMMANDS


def test_the_history_file_is_readable_only_by_its_owner(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with repl._history(["put"]):
        pass
    path = tmp_path / "dynakv" / "history"
    assert path.stat().st_mode & 0o777 == 0o600
