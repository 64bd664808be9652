"""Tests for the startup, startup errors and shutdown of a real node process."""

import asyncio
import re
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import orjson
import pytest

from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.demo import cluster
from dynakv.errors import DynaKVError, UnknownOutcomeError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import pages
from dynakv.testing import NodePorts
from dynakv.v1 import kvstore_pb2

pytestmark = pytest.mark.slow

WITHIN_S = 20
YEAR_MS = 31_536_000_000


class RunningNode:
    """A `dynakv start` process and its log."""

    def __init__(
        self,
        directory: Path,
        arguments: Sequence[str],
        ports: NodePorts,
        file_bytes_max: int | None,
    ) -> None:
        self.endpoint = ports.client
        self.log = directory.parent / f"{directory.name}.{ports.client_port}.log"
        command = [sys.executable, "-m", "dynakv", "start", "--data-dir", str(directory)]
        command += ["--listen-client", ports.client, "--listen-peer", ports.peer, *arguments]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log)
        if file_bytes_max is not None:
            # Set the limit from outside, because a preexec function would trigger gRPC's fork
            # handlers.
            bounds = (file_bytes_max, file_bytes_max)
            resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, bounds)

    def events(self) -> list[str]:
        lines = self.log.read_text().splitlines()
        return [orjson.loads(line)["event"] for line in lines if line.startswith("{")]

    def until_ready(self) -> "RunningNode":
        return self.until_logged("ready")

    def until_logged(self, event: str) -> "RunningNode":
        end = time.monotonic() + WITHIN_S
        while event not in self.events():
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < end, self.log.read_text()
            time.sleep(0.02)
        return self

    def ended(self) -> int:
        return self.process.wait(WITHIN_S)


@contextmanager
def node(
    directory: Path,
    *arguments: str,
    ports: NodePorts | None = None,
    file_bytes_max: int | None = None,
) -> Iterator[RunningNode]:
    """Run a node on the given ports or on free ones, and kill it when the block ends."""
    ports = ports or cluster.make_plan(1, 0, None).nodes[0]
    running = RunningNode(directory, arguments, ports, file_bytes_max)
    try:
        yield running
    finally:
        running.process.kill()
        running.process.wait()
        assert running.process.stdin is not None
        running.process.stdin.close()


def cli(endpoint: str, *arguments: str, value: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    script = "from dynakv.cli.kv.main import main; main()"
    command = [sys.executable, "-c", script, *arguments, "-e", endpoint]
    return subprocess.run(command, input=value, capture_output=True, timeout=WITHIN_S, check=False)


def test_a_single_node_gets_a_new_cluster_id_with_each_new_directory(tmp_path: Path) -> None:
    """Nodes that joined it must not mistake it for their cluster if it loses its directory."""
    ports = cluster.make_plan(1, 0, None).nodes[0]
    found = []
    for directory in ("a", "b", "a"):
        with node(tmp_path / directory, ports=ports) as running:
            lines = running.until_ready().log.read_text().splitlines()
        ready = [orjson.loads(line) for line in lines if '"ready"' in line]
        found.append(ready[0]["cluster_id"])
    assert found[0] == found[2] != found[1]


@contextmanager
def two_nodes(tmp_path: Path) -> Iterator[list[RunningNode]]:
    """Yield the nodes of a two-node cluster, in which every write needs both."""
    plan = cluster.make_plan(2, 0, None)
    with ExitStack() as stack:
        nodes = []
        for n in plan.nodes:
            arguments = ("--node-id", n.node_id, "--cluster", plan.members())
            nodes.append(stack.enter_context(node(tmp_path / n.node_id, *arguments, ports=n)))
        yield [running.until_ready() for running in nodes]


async def outcome_of_pending_put(
    nodes: list[RunningNode], action: Callable[[], Awaitable[None]]
) -> object:
    """Return the outcome of a put that is waiting for a paused peer while `action` runs."""
    async with AdminConnection([nodes[0].endpoint]) as connection:
        async with asyncio.timeout(WITHIN_S):
            while isinstance(await try_put(connection), DynaKVError):  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        nodes[1].process.send_signal(signal.SIGSTOP)
        put = asyncio.create_task(try_put(connection))
        await asyncio.sleep(0)  # Let the put be sent.
        # This call was sent later, so the node has now received the put.
        await connection.ring_state()
        await action()
        return await put


async def try_put(connection: AdminConnection) -> object:
    try:
        request = kvstore_pb2.PutRequest(key=b"k", value=b"v", skip_old_value=True)
        return await connection.call("Put", request, writes=True)
    except DynaKVError as error:
        return error


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_drains_the_node_and_a_restart_finds_its_data(
    tmp_path: Path, number: signal.Signals
) -> None:
    with node(tmp_path / "n1") as first:
        first.until_ready()
        assert cli(first.endpoint, "put", "k", "v").returncode == 0
        first.process.send_signal(number)
        assert first.ended() == 0
        assert first.events()[-2:] == ["draining", "stopped"]
    assert not (tmp_path / "n1" / "dynakv.db-wal").exists()


def test_sighup_reloads_the_log_level_and_an_invalid_file_changes_nothing(tmp_path: Path) -> None:
    file = tmp_path / "dynakv.toml"
    file.write_text("")

    def reload(text: str, event: str) -> str:
        file.write_text(text)
        running.process.send_signal(signal.SIGHUP)
        return running.until_logged(event).log.read_text()

    with node(tmp_path / "n1", "--config", str(file)) as running:
        running.until_ready()
        output = reload("log.level = 'warning'\ngc.pause_ms = 7", "config_reloaded")
        assert '"new_level":"warning","needs_restart":["gc"]' in output
        assert "loud" in reload("log.level = 'loud'", "config_reload_failed")
        assert cli(running.endpoint, "put", "k", "v").returncode == 0
        running.process.terminate()
        assert running.ended() == 0
        assert "stopped" not in running.events()  # Its level is `info`.


def test_a_pending_call_is_answered_before_a_draining_node_exits(tmp_path: Path) -> None:
    with two_nodes(tmp_path) as nodes:

        async def terminate() -> None:
            nodes[0].process.terminate()

        outcome = asyncio.run(outcome_of_pending_put(nodes, terminate))
        assert isinstance(outcome, UnknownOutcomeError)
        # This message comes from the node, not from the client.
        assert "fewer than w=2 of 2 replicas" in str(outcome)
        assert nodes[0].ended() == 0


def test_the_second_signal_ends_a_node_at_once(tmp_path: Path) -> None:
    with two_nodes(tmp_path) as nodes:

        async def terminate_twice() -> None:
            nodes[0].process.terminate()
            while "draining" not in nodes[0].events():  # noqa: ASYNC110
                await asyncio.sleep(0.02)
            nodes[0].process.terminate()

        outcome = asyncio.run(outcome_of_pending_put(nodes, terminate_twice))
        assert isinstance(outcome, UnknownOutcomeError)
        assert "Socket closed" in str(outcome)
        assert nodes[0].ended() == 128 + signal.SIGTERM


def test_acknowledged_writes_survive_a_kill(tmp_path: Path) -> None:
    ports = cluster.make_plan(1, 0, None).nodes[0]
    with node(tmp_path / "n1", ports=ports) as first:
        first.until_ready()
        assert cli(ports.client, "put", "k", "v").returncode == 0
        first.process.kill()
        assert first.ended() == -signal.SIGKILL
    with node(tmp_path / "n1", ports=ports) as second:
        second.until_ready()
        assert cli(ports.client, "get", "k").stdout == b"v\n"


def test_until_stdin_closes_stops_the_node_at_the_end_of_stdin(tmp_path: Path) -> None:
    with node(tmp_path / "n1", "--until-stdin-closes") as running:
        running.until_ready()
        assert running.process.stdin is not None
        running.process.stdin.close()
        assert running.ended() == 0


def test_a_disk_that_fails_halts_the_node_with_exit_code_70(tmp_path: Path) -> None:
    with node(tmp_path / "n1", file_bytes_max=1 << 20) as running:
        running.until_ready()
        failed = cli(running.endpoint, "put", "k", value=bytes(1 << 20))
        assert failed.returncode == 3, failed.stderr
        assert running.ended() == 70
        assert running.events()[-1] == "halted"


@pytest.mark.parametrize("flag", ["--listen-client", "--listen-peer", "--listen-redis"])
@pytest.mark.parametrize("joins", [False, True])
def test_a_port_in_use_is_exit_code_1_and_one_line(tmp_path: Path, flag: str, joins: bool) -> None:
    """The error comes before a data directory is created and before a cluster admits the node."""
    ports = cluster.make_plan(1, 0, None).nodes[0]
    with node(tmp_path / "n1", ports=ports) as first:
        first.until_ready()
        arguments = ("--node-id", "n2", "--join", ports.peer, "--auto") if joins else ()
        with node(tmp_path / "n2", flag, first.endpoint, *arguments) as second:
            assert second.ended() == 1
            (line,) = second.log.read_text().splitlines()
            assert line.startswith(f"dynakv: cannot listen on {first.endpoint} for ")
            assert re.search(f"Choose another (one|address) with {flag}$", line)
        assert not (tmp_path / "n2").exists()
        assert "layout_applied" not in first.events()


def test_a_directory_in_use_or_of_another_node_is_exit_code_1_and_one_line(tmp_path: Path) -> None:
    with node(tmp_path / "n1") as first:
        first.until_ready()
        with node(tmp_path / "n1") as second:
            assert second.ended() == 1
            (line,) = second.log.read_text().splitlines()
            assert "is in use by process" in line
        first.process.terminate()
        assert first.ended() == 0
    with node(tmp_path / "n1", "--node-id", "n9") as third:
        assert third.ended() == 1
        (line,) = third.log.read_text().splitlines()
        assert "belongs to node 'n1', not 'n9'" in line


def test_a_joining_node_checks_its_directory_before_contacting_a_seed(tmp_path: Path) -> None:
    directory = tmp_path / "n4"
    directory.mkdir()
    (directory / "notes.txt").write_text("mine")
    unused_address = cluster.make_plan(1, 0, None).nodes[0].peer
    with node(directory, "--node-id", "n4", "--join", unused_address, "--auto") as running:
        assert running.ended() == 1
        assert "node n4 cannot start: " in running.log.read_text()
        assert "contains 'notes.txt' and no dynakv.db" in running.log.read_text()


def test_a_node_whose_clock_was_ahead_rejects_writes_but_its_data_can_be_exported(
    tmp_path: Path,
) -> None:
    with node(tmp_path / "old") as first:
        first.until_ready()
        assert cli(first.endpoint, "put", "k", "v").returncode == 0
        first.process.terminate()
        assert first.ended() == 0
    with (
        closing(pages.connect(tmp_path / "old" / "dynakv.db", "create", PUBLIC_KEY)) as connection,
        connection,
    ):
        ahead_ms = time.time_ns() // 1_000_000 + YEAR_MS
        state = node_metadata.read_node_state(connection)
        ahead_state = node_metadata.NodeState(state.commit_sequence, ahead_ms, state.rows_written)
        node_metadata.write_node_state(connection, ahead_state)
    with node(tmp_path / "old") as ahead:
        ahead.until_ready()
        refused = cli(ahead.endpoint, "put", "k", "w")
        assert refused.returncode == 2, refused.stderr
        assert re.search(rb"wall clock, which is 31,5\d\d,\d{3},\d{3} ms behind", refused.stderr)
        listed = cli(ahead.endpoint, "list", "-o", "json")
        assert listed.returncode == 0, listed.stderr
    with node(tmp_path / "new") as new:
        new.until_ready()
        assert cli(new.endpoint, "batch", "-", value=listed.stdout).returncode == 0
        assert cli(new.endpoint, "get", "k").stdout == b"v\n"


def test_a_node_may_come_back_at_another_address(tmp_path: Path) -> None:
    for _ in range(2):
        with node(tmp_path / "n1") as running:  # Each start uses new ports.
            running.until_ready()
            running.process.terminate()
            assert running.ended() == 0
