"""A `dynakv demo` process that a test controls through its prompt."""

import contextlib
import os
import queue
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

WITHIN_S = 60


class Prompt:
    """A `dynakv demo` process that reads commands from a pipe."""

    def __init__(self, *arguments: str, tmp: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "dynakv", "demo", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={**os.environ, "TMPDIR": tmp},
        )
        self.output: list[str] = []
        self._lines: queue.Queue[str | None] = queue.Queue()
        self._markers = 0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def until(self, pattern: str) -> list[str]:
        """Read up to the first line that matches, and return the lines before it."""
        found: list[str] = []
        end = time.monotonic() + WITHIN_S
        while True:
            line = self._lines.get(timeout=max(end - time.monotonic(), 0.001))
            assert line is not None, f"ended before {pattern!r}: {self.output}"
            if re.match(pattern, line):
                return found
            found.append(line)

    def run(self, line: str) -> str:
        """Run a command and return its output. A comment line sent after it marks the end."""
        self._markers += 1
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n# {self._markers}\n")
        self.process.stdin.flush()
        lines = self.until(f"dynakv> # {self._markers}$")
        return "\n".join(x for x in lines if not x.startswith(("dynakv> ", "load ")))

    def run_until(self, line: str, condition: Callable[[str], bool]) -> str:
        """Repeat a command until its output satisfies `condition`."""
        end = time.monotonic() + WITHIN_S
        while not condition(answer := self.run(line)):
            assert time.monotonic() < end, answer
        return answer

    def end(self) -> int:
        """Close stdin and return the exit code."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        return self.process.wait(WITHIN_S)

    def close(self) -> None:
        """Stop the process and release its resources."""
        self.process.terminate()
        try:
            self.process.wait(WITHIN_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self._reader.join()
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.close()

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as lines:
            for line in lines:
                self.output.append(line.rstrip("\n"))
                self._lines.put(self.output[-1])
        self._lines.put(None)


@contextmanager
def running_demo(tmp: str, *arguments: str) -> Iterator[Prompt]:
    """Yield the prompt of a running demo, and stop the demo when the block ends."""
    with closing(Prompt("--prompt", "--base-port", "0", *arguments, tmp=tmp)) as prompt:
        prompt.until("Type 'help'")
        yield prompt
