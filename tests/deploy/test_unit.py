"""Tests of the systemd unit and of the example configuration file."""

import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.cli.common.terminal import EXIT_USAGE
from dynakv.errors import EXIT_SOFTWARE
from dynakv.server.config.load import load
from tests.deploy.files import DEPLOY, ROOT, assert_secure, unit

ANALYZE = shutil.which("systemd-analyze")
needs_systemd = pytest.mark.skipif(ANALYZE is None, reason="systemd-analyze is not installed")


def service(key: str) -> str:
    (value,) = unit()["Service"][key]
    return value


def start_arguments(instance: str) -> list[str]:
    args = shlex.split(service("ExecStart").replace("%i", instance))
    assert args[:2] == ["/opt/dynakv/bin/dynakv", "start"]
    return args[2:]


def test_start_command_works_with_the_example_configuration() -> None:
    args = start_arguments("n1")
    flags = dict(zip(args[::2], args[1::2], strict=True))
    assert flags.pop("--config") == "/etc/dynakv/n1.toml"
    named = {"--node-id": "node.id", "--data-dir": "node.data_dir"}
    config = load(DEPLOY / "dynakv.toml", {named[flag]: flags[flag] for flag in flags}).config
    assert config.node_id == "n1"
    assert str(config.node.data_dir) == "/var/lib/dynakv/n1"
    assert "dynakv/%i" in service("StateDirectory").split()
    assert_secure(config)
    assert str(config.audit.file).startswith(
        f"/var/log/{service('LogsDirectory')}/".replace("%i", "n1")
    )


def test_unit_waits_for_the_readiness_notification() -> None:
    assert service("Type") == "notify"
    assert service("NotifyAccess") == "main"


def test_reload_sends_sighup_with_only_a_shell() -> None:
    """A minimal Debian system has no /bin/kill, because that is part of the package procps."""
    command = shlex.split(service("ExecReload").replace("$$", "$"))
    assert command[0] == "/bin/sh"
    default_action = "import signal, sys; signal.signal(signal.SIGHUP, signal.SIG_DFL); print()"
    waiting = [sys.executable, "-uc", f"{default_action}; sys.stdin.read()"]
    with subprocess.Popen(waiting, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as main:
        assert main.stdout is not None
        main.stdout.readline()
        environment = {"MAINPID": str(main.pid), "PATH": "/nonexistent"}
        subprocess.run(command, env=environment, timeout=60, check=True)
        assert main.wait(60) == -signal.SIGHUP


def test_guide_waits_for_the_join_request_before_it_approves_the_node() -> None:
    guide = (ROOT / "docs/operations/systemd.md").read_text()
    assert guide.index("grep -q join_awaiting_approval") < guide.index("dynakv-admin join n4")


def test_node_is_not_restarted_after_a_permanent_error() -> None:
    prevented = {int(code) for code in service("RestartPreventExitStatus").split()}
    assert prevented == {EXIT_USAGE, EXIT_SOFTWARE}


def test_node_is_restarted_without_limit_after_other_failures() -> None:
    assert service("Restart") == "on-failure"
    assert unit()["Unit"]["StartLimitIntervalSec"] == ["0"]


def test_stop_timeout_and_file_limit_are_large_enough() -> None:
    assert int(service("TimeoutStopSec")) > limits.server.SHUTDOWN_DRAIN_MS / 1000
    assert int(service("LimitNOFILE")) > 2 * limits.api.CONCURRENT_CALLS_MAX


def local_copy(directory: Path) -> Path:
    """Write a copy of the unit that uses a local executable, and return its path."""
    copy = directory / "dynakv@n1.service"
    text = (DEPLOY / "dynakv@.service").read_text()
    copy.write_text(text.replace("/opt/dynakv/bin/dynakv", sys.executable))
    return copy


@needs_systemd
def test_systemd_analyze_accepts_the_unit(tmp_path: Path) -> None:
    assert ANALYZE is not None
    command = [ANALYZE, "verify", "--recursive-errors=no", str(local_copy(tmp_path))]
    completed = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert completed.returncode == 0, completed.stderr
    assert "dynakv@n1.service" not in completed.stderr


@needs_systemd
def test_unit_has_a_low_security_exposure_score(tmp_path: Path) -> None:
    assert ANALYZE is not None
    command = [ANALYZE, "security", "--offline=true", "--threshold=20", "--no-pager"]
    completed = subprocess.run(
        [*command, str(local_copy(tmp_path))],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout[-300:] + completed.stderr


def test_commented_values_in_the_example_are_the_defaults(tmp_path: Path) -> None:
    example = DEPLOY / "dynakv.toml"
    text, shown = re.subn(r"(?m)^# (\w+ = |\[\[)", r"\1", example.read_text())
    assert shown > 8
    copy = tmp_path / "dynakv.toml"
    copy.write_text(text)
    plain, uncommented = load(example).config, load(copy).config
    for section in ("storage", "limits", "timing", "tls", "audit"):
        assert getattr(uncommented, section) == getattr(plain, section)
    (keyspace,) = uncommented.keyspaces
    assert keyspace.replicas == 3
