"""Tests for the readiness and shutdown notifications to systemd."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from dynakv.cli.demo import cluster
from dynakv.server import systemd


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[socket.socket]:
    """Yield a socket that stands in for the service manager."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.settimeout(30)
        sock.bind(str(tmp_path / "notify"))
        yield sock


def test_ready_and_stopping_are_sent_to_the_socket(
    manager: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", manager.getsockname())
    systemd.notify_ready()
    systemd.notify_stopping()
    assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"STOPPING=1"]


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets exist only on Linux")
def test_an_abstract_socket_is_reached_too(monkeypatch: pytest.MonkeyPatch) -> None:
    name = f"dynakv-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.settimeout(30)
        sock.bind("\0" + name)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + name)
        systemd.notify_ready()
        assert sock.recv(100) == b"READY=1"


@pytest.mark.parametrize("value", [None, ""])
def test_without_a_manager_nothing_is_sent(
    value: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    if value is not None:
        monkeypatch.setenv("NOTIFY_SOCKET", value)
    with capture_logs() as logs:
        systemd.notify_ready()
    assert not logs


def test_a_failed_notification_is_logged_and_not_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    with capture_logs() as logs:
        systemd.notify_ready()
    assert [entry["event"] for entry in logs] == ["notify_failed"]


@pytest.mark.slow
def test_a_node_sends_ready_when_it_serves_and_stopping_when_it_drains(
    manager: socket.socket, tmp_path: Path
) -> None:
    node = cluster.make_plan(1, 0, None).nodes[0]
    command = [sys.executable, "-m", "dynakv", "start", "--data-dir", str(tmp_path / "n1")]
    command += ["--listen-client", node.client, "--listen-peer", node.peer]
    running = subprocess.Popen(
        command, env={**os.environ, "NOTIFY_SOCKET": manager.getsockname()}, stderr=subprocess.PIPE
    )
    try:
        assert manager.recv(100) == b"READY=1"
        with socket.create_connection(("127.0.0.1", node.client_port), timeout=5):
            pass
        running.send_signal(signal.SIGTERM)
        assert manager.recv(100) == b"STOPPING=1"
        assert running.wait(30) == 0
    finally:
        running.kill()
        running.communicate()
