"""Run the examples of the tutorial, the client guides and the README against a real cluster."""

import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from dynakv.cli.demo import cluster
from dynakv.server.ports import hold_port
from tests.docs.pages import ROOT, Block, parse_blocks, shift_ports
from tests.docs.terminals import STEP_TIMEOUT_S, Demo, assert_prints, python, shell
from tests.support.programs import needs

pytestmark = pytest.mark.slow

PAGE_TIMEOUT_S = 540.0
# These are below the kernel's ephemeral port range.
BASES = range(18_000, 32_000)
NEEDS_GRPCURL = needs("grpcurl")
NEEDS_CURL = needs("curl")


@pytest.mark.parametrize(
    ("name", "section"),
    [
        ("docs/getting-started/tutorial.md", None),
        ("docs/how-to/clients.md", None),
        pytest.param("docs/how-to/grpc.md", None, marks=NEEDS_GRPCURL),
        pytest.param("docs/how-to/http.md", None, marks=NEEDS_CURL),
        ("README.md", "A short tour"),
    ],
)
def test_the_examples_print_the_documented_output(name: str, section: str | None) -> None:
    base = free_base()
    blocks = parse_blocks(shift_ports((ROOT / name).read_text(), base))
    chosen = [block for block in blocks if block.runs and section in (None, block.section)]
    assert any(block.expected_output for block in chosen)
    with reader(base, demo_runs=not any(map(starts_demo, chosen))) as page:
        for block in chosen:
            page.run(block)
        assert page.demo_runs == (not any(map(starts_demo, chosen)))


class Reader:
    """Follows a page like a reader, with terminals for the demo, shell commands and Python."""

    def __init__(self, base: int, directory: Path, cleanup: ExitStack) -> None:
        """Open the terminals, with `directory` as their working directory."""
        self._base = base
        self._directory = directory
        self._cleanup = cleanup
        self._deadline = time.monotonic() + PAGE_TIMEOUT_S
        bin_directory = Path(sys.prefix) / "bin"
        assert (bin_directory / "dynakv").exists(), f"dynakv is not installed in {sys.prefix}"
        (directory / ".venv").symlink_to(sys.prefix)
        names = ("LANG", "HOME", "PYTHONPATH")
        inherited = {name: os.environ[name] for name in names if name in os.environ}
        self._env = {
            **inherited,
            "PATH": f"{bin_directory}{os.pathsep}{os.environ['PATH']}",
            "TMPDIR": str(directory),  # `dynakv demo attach` then finds only this test's demo.
            "DYNAKV_ENDPOINTS": ",".join(f"127.0.0.1:{base + i}" for i in (1, 2, 3)),
            "NO_COLOR": "1",
            "COLUMNS": "200",
        }
        self._shell = cleanup.enter_context(shell(directory, self._env))
        self._python = cleanup.enter_context(python(directory, self._env))
        self._demo: Demo | None = None

    def run(self, block: Block) -> None:
        """Run a block and check its output. A block without expected output must print nothing."""
        if starts_demo(block):
            assert_prints(
                block, self.start_demo(block.text.strip()), block.expected_output or "..."
            )
        elif block.language == "console":
            self._run_console_block(block)
        else:
            terminal = self._python if block.language == "python" else self._shell
            printed, code = terminal.run(block, self._step_timeout_s())
            assert_prints(block, printed, block.expected_output or "")
            assert code == 0, f"line {block.line}: exit code {code} of\n{block.text}\n{printed}"

    @property
    def demo_runs(self) -> bool:
        """True if the demo is running. A page that starts the demo must also stop it."""
        return self._demo is not None and self._demo.process.poll() is None

    def start_demo(self, command: str) -> str:
        """Start the demo in its own terminal, and return its output up to the first prompt."""
        demo = Demo(command, self._base, self._directory, self._env)
        self._demo = self._cleanup.enter_context(demo)
        return demo.wait_for_prompt(self._step_timeout_s())

    def _run_console_block(self, block: Block) -> None:
        assert self._demo is not None, f"line {block.line}: no demo was started"
        transcript = self._demo.type_commands(block, self._step_timeout_s())
        assert_prints(block, transcript, block.text)
        if not transcript.rstrip().endswith("dynakv>"):  # The block has quit the demo.
            assert self._demo.process.wait(self._step_timeout_s()) == 0

    def _step_timeout_s(self) -> float:
        remaining_s = self._deadline - time.monotonic()
        assert remaining_s > 0, f"the page takes longer than {PAGE_TIMEOUT_S:.0f} s"
        return min(STEP_TIMEOUT_S, remaining_s)


@contextmanager
def reader(base: int, *, demo_runs: bool) -> Iterator[Reader]:
    """Yield a Reader. If `demo_runs` is true, the page assumes a running demo, so start one."""
    # The path of pytest's temporary directory is too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="dk-") as directory, ExitStack() as cleanup:
        page = Reader(base, Path(directory), cleanup)
        if demo_runs:
            page.start_demo("dynakv demo")
        yield page


def starts_demo(block: Block) -> bool:
    return block.language == "sh" and block.text == "dynakv demo\n"


def free_base() -> int:
    """Return a base port, and reserve the ports of the demo's nodes and its spare nodes."""
    for _ in range(100):
        plan = cluster.make_plan(3, random.choice(BASES), None)
        if all(
            hold_port(port)
            for node in (*plan.nodes, *plan.spares)
            for port in (node.client_port, node.peer_port, node.redis_port, node.http_port)
        ):
            return plan.base_port
    raise AssertionError("no free ports")
