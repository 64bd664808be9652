"""The demo prompt's input loop, which reads commands from a terminal or a pipe.

On a terminal, readline provides editing, history, and completion of commands and node IDs. Piped
lines are echoed before their results, so that the output of a script is easy to follow.

These functions block. The demo runs them in a thread next to its event loop, and an attached prompt
has nothing else to do.
"""

import contextlib
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from dynakv.cli.common import terminal
from dynakv.cli.demo.commands import LINE_BYTES_MAX, VERBS
from dynakv.cli.demo.control import Reply

PROMPT: Final = "dynakv> "
_READ_BYTES: Final = 65_536


def is_interactive() -> bool:
    """Return True if both stdin and stdout are terminals, so that line editing can be used."""
    return _is_terminal(0) and _is_terminal(1)


def stdin_is_terminal() -> bool:
    """Return True if stdin is a terminal."""
    return _is_terminal(0)


def input_lines(nodes: Sequence[str]) -> Iterator[str]:
    """Return the input lines. On a terminal, `nodes` are the IDs offered for completion."""
    return _readline_lines(nodes) if is_interactive() else read_lines(0)


def run_prompt(run: Callable[[str], Reply], lines: Iterable[str]) -> bool:
    """Execute each line with `run` and print the result, until `quit` or the end of the input.

    Results go to stdout and errors to stderr. Return True if all commands succeeded.
    """
    all_ok = True
    for line in lines:
        reply = run(line)
        if reply.quits:
            break
        all_ok = all_ok and reply.ok
        if reply.ok and reply.text:
            print(reply.text, flush=True)
        elif reply.text:
            terminal.print_stderr(reply.text)
    return all_ok


@contextlib.contextmanager
def restored_terminal() -> Iterator[None]:
    """Restore the terminal settings on exit, even if a thread is still blocked in readline."""
    if not _is_terminal(0):
        yield
        return
    import termios

    before = termios.tcgetattr(0)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # The terminal was closed.
            termios.tcsetattr(0, termios.TCSADRAIN, before)


def _readline_lines(nodes: Sequence[str]) -> Iterator[str]:
    with contextlib.suppress(ImportError):  # Without readline there is no history or editing.
        import readline

        readline.set_completer(make_completer(nodes, readline.get_begidx))
        readline.set_completer_delims(" ,|>")
        readline.parse_and_bind("tab: complete")
        # If the demo exits while this thread is in readline, the mode would stay on in the
        # terminal.
        readline.parse_and_bind("set enable-bracketed-paste off")
    while True:
        try:
            yield input(PROMPT)
        except EOFError:
            print()
            return
        except UnicodeDecodeError:
            terminal.print_stderr("the input is not valid UTF-8")


def read_lines(fd: int) -> Iterator[str]:
    """Yield the lines read from a file descriptor, including a last line without a newline.

    This bypasses `sys.stdin`, because a blocked thread must not hold its lock when the process
    exits.
    """
    rest = b""
    is_terminal = _is_terminal(fd)
    while True:
        if is_terminal:
            print(PROMPT, end="", file=sys.stderr, flush=True)
        while b"\n" not in rest:
            chunk = os.read(fd, _READ_BYTES)
            if not chunk:
                break
            rest += chunk
            if len(rest) > 2 * LINE_BYTES_MAX and b"\n" not in rest:
                # Keep just enough for the parser to reject the line as too long.
                rest = rest[: LINE_BYTES_MAX + 1]
        if not rest:
            return
        raw, _, rest = rest.partition(b"\n")
        line = os.fsdecode(raw.removesuffix(b"\r"))
        if not is_terminal:
            terminal.print_stderr(f"{PROMPT}{line[:200]}".encode(errors="replace").decode())
        yield line


def make_completer(
    nodes: Sequence[str], word_start: Callable[[], int]
) -> Callable[[str, int], str | None]:
    """Return a readline completer for commands at the start of a line and node IDs after that."""

    def complete(text: str, index: int) -> str | None:
        words = nodes if word_start() else VERBS
        matches = [f"{word} " for word in words if word.startswith(text)]
        return matches[index] if index < len(matches) else None

    return complete


def _is_terminal(fd: int) -> bool:
    try:
        return os.isatty(fd)
    except OSError:
        return False
