"""Progress as lines in a file, and as a bar on a terminal."""

import io
import sys

import pytest

from dynakv.cli.common import terminal
from dynakv.cli.common.progress import ProgressDisplay


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_file_gets_a_line_with_an_estimate_per_interval(
    capsys: pytest.CaptureFixture[str],
) -> None:
    times = iter([0.0, 5.0, 10.0, 15.0, 20.0, 30.0])
    with ProgressDisplay(10, clock=times.__next__) as progress:
        for done in (5, 10, 15, 50, 50):
            progress.update(f"{done} keys", done, 100)
    assert capsys.readouterr() == ("", "10 keys, about 1m30s left\n50 keys, about 20s left\n")


def test_a_terminal_gets_a_bar_that_honors_no_color(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Screen()
    monkeypatch.setattr(sys, "stderr", screen)
    for name, value in {"TERM": "xterm", "NO_COLOR": "1", "COLUMNS": "100"}.items():
        monkeypatch.setenv(name, value)
    with ProgressDisplay() as progress:
        terminal.print_stderr("line 7: failed")
        progress.update("[red] 25 keys", 25, 100)
    assert sys.stderr is screen
    for text in ("line 7: failed\n", " 25%", "[red] 25 keys"):
        assert text in screen.getvalue()
    assert "\x1b[3" not in screen.getvalue()
