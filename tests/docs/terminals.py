"""Terminals that run the blocks of a page: a shell, a Python interpreter and the demo's prompt.

Each terminal stays open between blocks, like a reader's terminal. Every wait has a timeout, and a
terminal's processes are stopped when its `with` block ends.
"""

import contextlib
import fcntl
import os
import pty
import re
import select
import shlex
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tests.docs.pages import Block, matches

STEP_TIMEOUT_S: Final = 120.0  # For one block. A busy machine can be slow.
EXIT_TIMEOUT_S: Final = 20.0  # For a program to exit after SIGTERM.
PROMPT: Final = "dynakv> "
_ROWS_COLUMNS: Final = (50, 200)  # Wide enough that no line wraps.
# A separator that never occurs in output, and an exit code.
_DONE: Final = re.compile("\x1e(\\d+)\n")
_PYTHON: Final = """
import sys, traceback
space = {"__name__": "__main__"}
for line in sys.stdin:
    path, code = line.rstrip(), 0
    try:
        exec(compile(open(path).read(), path, "exec"), space)
    except BaseException:
        traceback.print_exc()
        code = 1
    sys.stderr.flush()
    print(f"\\x1e{code}", flush=True)
"""


class Terminal:
    """A running program whose stdout and stderr are read as one stream."""

    def __init__(self, process: "subprocess.Popen[bytes]", read_fd: int, write_fd: int) -> None:
        """Wrap a running process, given the file descriptors of its output and its input."""
        self.process = process
        self._read_fd = read_fd
        self._write_fd = write_fd

    def __enter__(self) -> Self:
        """Return the terminal."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop the program, with SIGTERM first so that the demo removes its directory."""
        if self.process.poll() is None:
            self.process.terminate()
        try:
            self.process.wait(EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        with contextlib.suppress(ProcessLookupError):  # Normally no process is left.
            os.killpg(self.process.pid, signal.SIGKILL)
        for descriptor in {self._read_fd, self._write_fd}:
            os.close(descriptor)

    def send(self, text: str) -> None:
        """Write text to the program's input."""
        os.write(self._write_fd, text.encode())

    def read(self, ends: Sequence[str | re.Pattern[str]], within_s: float) -> str:
        """Read output until it ends with a string or matches a pattern in `ends`, or until EOF."""
        end = time.monotonic() + within_s
        raw = b""
        while True:
            text = raw.decode(errors="replace").replace("\r\n", "\n")
            for one in ends:
                if text.endswith(one) if isinstance(one, str) else one.search(text):
                    return text
            remaining_s = end - time.monotonic()
            if remaining_s <= 0 or not select.select([self._read_fd], [], [], remaining_s)[0]:
                raise AssertionError(f"timed out after {within_s:.0f} s; output so far:\n{text}")
            try:
                chunk = os.read(self._read_fd, 65_536)
            except OSError:  # A pseudo-terminal raises this when its other end is closed.
                chunk = b""
            if not chunk:
                return text
            raw += chunk


class Runner(Terminal):
    """A shell or Python interpreter that runs files one by one and prints each exit code."""

    def __init__(
        self, words: Sequence[str], run_template: str, cwd: Path, env: Mapping[str, str]
    ) -> None:
        """Start the interpreter. `run_template` is the input that makes it run the file `{}`."""
        process = subprocess.Popen(
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=cwd,
            env=dict(env),
            start_new_session=True,
        )
        assert process.stdout is not None
        assert process.stdin is not None
        # Duplicate the descriptors, because the Popen object closes its own.
        super().__init__(process, os.dup(process.stdout.fileno()), os.dup(process.stdin.fileno()))
        process.stdout.close()
        process.stdin.close()
        self._run_template = run_template
        self._cwd = cwd

    def run(self, block: Block, within_s: float) -> tuple[str, int]:
        """Run a block, and return its output and its exit code."""
        file = self._cwd / f".block-{block.line}"
        file.write_text(block.text)
        self.send(self._run_template.format(shlex.quote(str(file))))
        text = self.read([_DONE], within_s)
        done = _DONE.search(text)
        assert done is not None, f"the program ended:\n{text}"
        return text[: done.start()], int(done[1])


def shell(cwd: Path, env: Mapping[str, str]) -> Runner:
    """Start a bash shell."""
    run_template = ". {} < /dev/null; printf '\\036%s\\n' $?\n"
    return Runner(["bash", "--noprofile", "--norc"], run_template, cwd, env)


def python(cwd: Path, env: Mapping[str, str]) -> Runner:
    """Start a Python interpreter in which all blocks share their global variables."""
    return Runner([sys.executable, "-u", "-c", _PYTHON], "{}\n", cwd, env)


class Demo(Terminal):
    """`dynakv demo`, running in its own pseudo-terminal."""

    def __init__(self, command: str, base_port: int, cwd: Path, env: Mapping[str, str]) -> None:
        """Run the page's demo command with a different base port."""
        ours, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", *_ROWS_COLUMNS, 0, 0))
        words = [*shlex.split(command), "--base-port", str(base_port)]
        bin_directory = env["PATH"].partition(os.pathsep)[0]
        process = subprocess.Popen(
            [str(Path(bin_directory) / words[0]), *words[1:]],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            cwd=cwd,
            env={**env, "TERM": "dumb"},
            start_new_session=True,
        )
        os.close(theirs)
        super().__init__(process, ours, ours)

    def wait_for_prompt(self, within_s: float) -> str:
        """Wait for the first prompt, and return the output so far."""
        text = self.read([PROMPT], within_s)
        assert text.endswith(PROMPT), f"the demo ended:\n{text}"
        return text

    def type_commands(self, block: Block, within_s: float) -> str:
        """Type the commands of a `console` block, and return the transcript."""
        transcript = PROMPT
        for line in block.text.splitlines():
            command = line.removeprefix(PROMPT.rstrip()).strip()
            if line.startswith(PROMPT) and command:
                self.send(f"{command}\n")
                transcript += self.read([PROMPT], within_s)
        return transcript


def assert_prints(block: Block, printed: str, expected: str) -> None:
    """Assert that a block's output matches the page. Show both texts if it does not."""
    if not matches(printed, expected):
        raise AssertionError(
            f"line {block.line}, {block.language}:\n{block.text}\n"
            f"--- expected output\n{expected}\n--- actual output\n{printed}"
        )
