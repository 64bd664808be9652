"""Tests for behaviour that all `dynakv-admin` commands share: endpoints, errors and startup."""

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from xml.etree import ElementTree as ET

import grpc
import pytest

from dynakv.cli.admin.commands.main import EXIT_CODES, app
from dynakv.cli.common import terminal
from dynakv.v1 import ring_pb2
from tests.support.stubs import ClientPortServicer, serve_client_port


class OneNode(ClientPortServicer):
    """A cluster of one node with one keyspace of two groups."""

    def GetRingState(
        self, request: ring_pb2.GetRingStateRequest, context: Any
    ) -> ring_pb2.GetRingStateResponse:
        groups = [ring_pb2.ShardGroup(replicas=[0])] * 2
        member = ring_pb2.Member(node_id="n1", address="h:1", weight=1, state="MEMBER_STATE_UP")
        return ring_pb2.GetRingStateResponse(
            answered_by="n1",
            epoch=1,
            members=[member],
            keyspaces=[
                ring_pb2.Keyspace(name="default", n=1, read_quorum=1, write_quorum=1, groups=groups)
            ],
        )


@pytest.fixture
def endpoint() -> Iterator[str]:
    server = grpc.server(ThreadPoolExecutor(max_workers=1))
    serve_client_port(OneNode(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(None).wait()


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, EXIT_CODES, list(args))


def test_ring_prints_uncolored_text_to_stdout_only(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("ring", "-e", endpoint) == 0
    output = capsys.readouterr()
    assert "UP     n1" in output.out
    assert "\x1b" not in output.out
    assert output.err == ""


def test_endpoints_may_come_from_the_environment(
    endpoint: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAKV_ENDPOINTS", f"127.0.0.1:1,{endpoint}")
    assert run("ring", "-o", "json", "--groups") == 0
    assert '"groups": [' in capsys.readouterr().out


@pytest.mark.parametrize(
    "args",
    [
        *("status", "key k", "tasks", "raft status", "what-if --down n1", "ring plan"),
        *("keyspace list", "doctor", "safe-to-stop n1"),
    ],
)
def test_every_command_exits_with_4_if_no_node_responds(args: str) -> None:
    assert run(*args.split(), "-e", "127.0.0.1:1") == 4


def test_the_unreachable_error_lists_the_endpoints_tried(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run("ring", "-e", "127.0.0.1:1,127.0.0.1:2") == 4
    assert capsys.readouterr() == (
        "",
        (
            "dynakv-admin: no endpoint could be reached; tried 127.0.0.1:1, 127.0.0.1:2 "
            "(name the gRPC ports of other nodes with --endpoints or DYNAKV_ENDPOINTS)\n"
        ),
    )


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["ring", "-o", "xml"], "'xml' is not one of 'table', 'json'"),
        (["ring", "-e", "nonsense"], "--endpoints: 'nonsense' must be host:port"),
        (["ring", "--bogus"], "No such option: --bogus"),
        (["rings"], "No such command 'rings'"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    args: list[str], text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(*args) == 64
    assert text in capsys.readouterr().err


def test_an_unknown_keyspace_is_a_usage_error(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("ring", "-e", endpoint, "-k", "x") == 64
    line = "dynakv-admin: keyspace 'x' does not exist; there are: default\n"
    assert capsys.readouterr().err == line


def test_ring_can_print_svg(endpoint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("ring", "-e", endpoint, "-o", "svg") == 0
    assert ET.fromstring(capsys.readouterr().out).tag == "{http://www.w3.org/2000/svg}svg"


@pytest.mark.parametrize("command", [[], ["status"], ["ring"], ["key"], ["what-if"]])
def test_help_imports_neither_grpc_nor_asyncio(command: list[str]) -> None:
    code = (
        "import sys\n"
        "from dynakv.cli.admin.commands.main import app\n"
        "from dynakv.cli.common import terminal\n"
        f"code = terminal.exit_code('dynakv-admin', app, {{}}, {[*command, '--help']!r})\n"
        "sys.exit(code or ('grpc' in sys.modules) or ('asyncio' in sys.modules))\n"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False)
    assert result.returncode == 0, result.stderr


def test_the_package_runs_with_python_m() -> None:
    args = [sys.executable, "-m", "dynakv.cli.admin", "what-if"]
    result = subprocess.run(args, capture_output=True, check=False, text=True)
    assert result.returncode == 64
    assert result.stderr.startswith("dynakv-admin: give either --down or a ring change")
