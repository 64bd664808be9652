import contextlib
import fcntl
import os
import pty
import struct
import termios
from collections.abc import Callable

import pytest

from dynakv.cli.demo.status_line import ROWS_MIN, StatusLine


def written_to_terminal(rows: int, show: Callable[[], None]) -> str:
    """Return the output of `show` when stderr is a terminal with 30 columns."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", rows, 30, 0, 0))
    with os.fdopen(theirs, "w", encoding="utf-8") as stream, contextlib.redirect_stderr(stream):
        show()
    written = b""
    # A pseudo-terminal raises OSError once its other end is closed.
    with contextlib.suppress(OSError):
        while more := os.read(ours, 65_536):
            written += more
    os.close(ours)
    return written.decode().replace("\r\n", "\n")


def two_texts(*, beside_prompt: bool) -> Callable[[], None]:
    def show() -> None:
        with StatusLine(beside_prompt=beside_prompt) as screen:
            screen.show("one")
            screen.show("2" * 50)

    return show


def test_without_a_terminal_each_update_is_a_new_line(capsys: pytest.CaptureFixture[str]) -> None:
    two_texts(beside_prompt=True)()
    assert capsys.readouterr().err == "one\n" + 50 * "2" + "\n"


def test_without_a_prompt_the_line_is_overwritten() -> None:
    written = written_to_terminal(24, two_texts(beside_prompt=False))
    assert written == "\rone\x1b[K\r" + 29 * "2" + "\x1b[K\n"


def test_with_a_prompt_the_last_row_is_reserved_and_released() -> None:
    written = written_to_terminal(24, two_texts(beside_prompt=True))
    taken, _, rest = written.partition("\x1b8\x1b[1A")
    assert taken.endswith("\x1b[1;23r")
    # The initial empty text, both updates, and the final clearing.
    assert rest.count("\x1b[24;1H") == 4
    assert rest.count("\x1b7") == rest.count("\x1b8")
    assert rest.endswith("\x1b7\x1b[r\x1b[24;1H\x1b[K\x1b8")


def test_a_small_terminal_keeps_all_its_rows() -> None:
    written = written_to_terminal(ROWS_MIN - 1, two_texts(beside_prompt=True))
    assert "r\x1b8" not in written
