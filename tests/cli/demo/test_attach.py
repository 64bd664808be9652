"""Tests for attached prompts, using demos that have no node processes."""

import asyncio
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from dynakv.cli.demo import attach, cluster, commands
from dynakv.cli.demo.attach import DemoEndedError, DemoSession
from dynakv.cli.demo.cluster import DemoPlan
from dynakv.cli.demo.control import DemoController
from dynakv.cli.demo.process import SupervisedNode
from dynakv.errors import RefusedError, UsageError
from dynakv.testing import Cluster

WITHIN_S = 10


@pytest.fixture(autouse=True)
def _own_directory(
    monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    tmp_path_factory.getbasetemp()  # Create pytest's base directory before tempdir is redirected.
    # Use a short path, because Unix socket paths are limited to about 100 bytes.
    with tempfile.TemporaryDirectory(prefix="d", dir="/tmp") as directory:
        monkeypatch.setattr(tempfile, "tempdir", directory)
        yield


def planned(base: int, nodes: int = 2) -> DemoPlan:
    return cluster.make_plan(nodes, base, None)


@contextmanager
def listening(*plans: DemoPlan) -> Iterator[None]:
    """Run demos without node processes in a separate thread."""
    started, stop = threading.Event(), asyncio.Event()
    loops: list[asyncio.AbstractEventLoop] = []

    async def serve() -> None:
        loops.append(asyncio.get_running_loop())
        async with asyncio.timeout(WITHIN_S):
            await nested(list(plans))

    async def nested(rest: list[DemoPlan]) -> None:
        if not rest:
            started.set()
            await stop.wait()
            return
        plan = rest[0]
        nodes = Cluster(plan.nodes, directory=Path("/nowhere"))
        children = [SupervisedNode(node, nodes, AsyncMock()) for node in nodes]
        async with attach.listening(DemoController(children, None), plan):
            await nested(rest[1:])

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        assert started.wait(WITHIN_S)
        yield
    finally:
        loops[0].call_soon_threadsafe(stop.set)
        thread.join(WITHIN_S)


def path_of(plan: DemoPlan) -> Path:
    return attach.socket_directory() / f"{plan.name}.sock"


def with_session(plan: DemoPlan, use: Callable[[DemoSession], None]) -> None:
    session = DemoSession(path_of(plan))
    try:
        use(session)
    finally:
        session.close()


def test_a_session_gets_the_answer_to_each_line() -> None:
    plan = planned(41_000)

    def use(session: DemoSession) -> None:
        assert session.hello.nodes == ["n1", "n2"]
        assert session.hello.pid == os.getpid()
        assert session.run("help").text == commands.HELP
        assert session.run("kill 1").text == "n1 is killed, not running or paused"
        refused = session.run("bogus")
        assert (refused.ok, refused.text) == (
            False,
            "no such command: 'bogus'; type 'help' for a list",
        )
        assert session.run("get \udcff").text.startswith("no running node can be reached")
        assert session.run("x" * 70_000).text == "the line is too long: at most 65536 bytes"
        assert session.run("quit").quits

    with listening(plan):
        with_session(plan, use)
    assert not path_of(plan).exists()


def test_several_sessions_are_served_at_once() -> None:
    plan = planned(41_000)

    def use(first: DemoSession) -> None:
        def also(second: DemoSession) -> None:
            assert second.run("help") == first.run("help")

        with_session(plan, also)
        assert first.run("heal").text.startswith("partition, slow and heal are unavailable")

    with listening(plan):
        with_session(plan, use)


def test_a_session_learns_that_its_demo_has_ended() -> None:
    plan = planned(41_000)
    with listening(plan):
        session = DemoSession(path_of(plan))
    with pytest.raises(DemoEndedError, match="the demo has ended"):
        session.run("status")
    session.close()


def test_a_malformed_request_only_closes_its_connection() -> None:
    plan = planned(41_000)
    with listening(plan):
        with socket.socket(socket.AF_UNIX) as raw:
            raw.settimeout(WITHIN_S)
            raw.connect(os.fspath(path_of(plan)))
            raw.sendall(b"nonsense\n")
            while raw.recv(4096):
                pass
        with_session(plan, lambda session: None)


def test_a_demo_is_selected_by_default_by_port_or_by_directory(tmp_path: Path) -> None:
    plan = planned(41_000)
    cluster.save_plan(plan, tmp_path)
    with listening(plan):
        running = attach._connect_to_all()
        assert attach._select_demo(running, None, None) == "41000"
        assert attach._select_demo(running, 41_000, None) == "41000"
        assert attach._select_demo(running, None, tmp_path) == "41000"
        with pytest.raises(
            RefusedError, match="no such demo is running; running demos: --base-port 41"
        ):
            attach._select_demo(running, 42_000, None)
        running["41000"].close()


@pytest.mark.parametrize(
    ("typed", "code"), [("help\n", 0), ("", 0), ("bogus\nhelp\n", 1), ("bogus\nquit\n", 1)]
)
def test_the_exit_code_of_piped_commands_says_whether_one_failed(typed: str, code: int) -> None:
    script = (
        "import sys, tempfile; tempfile.tempdir = sys.argv[1]\n"
        "from dynakv.cli.demo.attach import attach; sys.exit(attach(None, None))"
    )
    with listening(planned(41_000)):
        done = subprocess.run(
            [sys.executable, "-c", script, tempfile.gettempdir()],
            input=typed.encode(),
            capture_output=True,
            timeout=WITHIN_S,
            check=False,
        )
    assert done.returncode == code


def test_one_of_several_demos_must_be_selected() -> None:
    with listening(planned(41_000), planned(42_000, 1)), pytest.raises(UsageError) as refusal:
        attach.attach(None, None)
    assert str(refusal.value) == (
        "several demos are running, choose one: "
        "--base-port 41000 (2 nodes, 127.0.0.1:41001,127.0.0.1:41002); "
        "--base-port 42000 (1 nodes, 127.0.0.1:42001)"
    )


def test_without_a_demo_there_is_nothing_to_attach_to(tmp_path: Path) -> None:
    with pytest.raises(RefusedError, match="no demo is running for this user"):
        attach.attach(None, None)
    with pytest.raises(UsageError, match=r"is not the directory of a demo: it has no demo\.json"):
        attach.attach(None, tmp_path)


def test_the_socket_of_a_killed_demo_is_removed() -> None:
    plan = planned(41_000)
    with listening(plan):
        pass
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(os.fspath(path_of(plan)))
    assert path_of(plan).exists()
    with pytest.raises(RefusedError, match="no demo is running"):
        attach.attach(None, None)
    assert not path_of(plan).exists()


def test_a_new_demo_replaces_the_socket_of_a_killed_one() -> None:
    plan = planned(41_000)
    with listening(plan):
        pass
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(os.fspath(path_of(plan)))
    with listening(plan):
        with_session(plan, lambda session: None)


def test_a_directory_open_to_others_is_not_used(capsys: pytest.CaptureFixture[str]) -> None:
    attach.socket_directory().mkdir(mode=0o755)
    attach.socket_directory().chmod(0o755)
    plan = planned(41_000)
    with listening(plan):
        assert not path_of(plan).exists()
    assert "'dynakv demo attach' will not find this demo" in capsys.readouterr().err
