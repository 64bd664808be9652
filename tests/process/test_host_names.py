"""Nodes that keep their host names and come back at other IP addresses, as containers do."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import orjson
import pytest

pytestmark = pytest.mark.nightly

WITHIN_S = 60
NODES = ("n1", "n2", "n3")
# All nodes use the same ports, which are free because the network namespace is new.
MEMBERS = ",".join(f"{node}={node}.test:50151" for node in NODES)
LOOPBACK_UP = (
    "import fcntl, socket, struct; "
    "fcntl.ioctl(socket.socket(), 0x8914, struct.pack('16sH22x', b'lo', 0x41))"  # SIOCSIFFLAGS
)
FETCH = (
    "import sys, urllib.request as r; "
    "print(r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).read().decode())"
)


@contextmanager
def private_network(hosts: Path) -> Iterator[list[str]]:
    """Create namespaces in which `hosts` is /etc/hosts. Yield a command prefix that enters them."""
    script = 'mount --bind "$0" /etc/hosts && "$1" -c "$2" && echo ready && exec cat'
    command = ["unshare", "-rmn", "sh", "-c", script, str(hosts), sys.executable, LOOPBACK_UP]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"ready\n":
            pytest.skip("user, mount and network namespaces are not permitted here")
        yield ["nsenter", "-U", "-m", "-n", "-w", "--preserve-credentials", "-t", str(holder.pid)]


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


@pytest.mark.timeout(4 * WITHIN_S)
def test_nodes_are_found_by_name_after_one_has_taken_the_address_of_another(tmp_path: Path) -> None:
    hosts = tmp_path / "hosts"

    def assign(**numbers: int) -> None:
        lines = (f"127.0.1.{number} {node}.test\n" for node, number in numbers.items())
        hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))

    assign(n1=1, n2=2, n3=3)
    with private_network(hosts) as enter, ExitStack() as stack:

        def start(node: str) -> subprocess.Popen[bytes]:
            command = [*enter, sys.executable, "-m", "dynakv", "start", "--insecure"]
            command += ["--node-id", node, "--cluster", MEMBERS, "--data-dir", str(tmp_path / node)]
            command += ["--listen-client", f"{node}.test:50051"]
            command += ["--listen-http", f"{node}.test:8081", "--advertise-http", f"{node}.nat:80"]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            return process

        def run(*arguments: str) -> subprocess.CompletedProcess[bytes]:
            command = [*enter, sys.executable, *arguments]
            return subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=WITHIN_S)

        def admin(*arguments: str) -> int:
            return run("-m", "dynakv.cli.admin", *arguments, "-e", "n1.test:50051").returncode

        def n1_reaches_all_nodes() -> bool:
            body = run("-c", FETCH, "http://n1.test:8081/v1/cluster/status").stdout
            reports = orjson.loads(body)["nodes"] if body else []
            reached = [report["advertised"].get("http") for report in reports]
            return reached == [f"{node}.nat:80" for node in NODES] and admin("status") == 0

        processes = {node: start(node) for node in NODES}
        wait_until(n1_reaches_all_nodes)
        for node in ("n2", "n3"):
            processes[node].terminate()
            processes[node].wait(WITHIN_S)
        assign(n1=1, n2=4, n3=2)
        start("n2")
        start("n3")
        wait_until(n1_reaches_all_nodes)
        assert admin("snapshot", "create", "--node", "n2", "--name", "moved", "--wait") == 0
        assert [path.parts[-3] for path in tmp_path.glob("*/snapshots/moved.db")] == ["n2"]
