"""The progress of a long command on stderr: a bar on a terminal, and periodic lines elsewhere."""

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Self

from dynakv.cli.common import terminal
from dynakv.reports.text import format_duration

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

LINE_INTERVAL_S: Final = 10.0


class ProgressDisplay:
    """The progress of one or more jobs. Use it as a context manager, which removes the bars.

    Other messages to stderr appear above the bars.
    """

    def __init__(
        self,
        line_interval_s: float = LINE_INTERVAL_S,
        *,
        allow_bars: bool = True,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a display that draws bars if stderr is a terminal, and prints lines otherwise.

        Args:
            line_interval_s: The minimum time between two lines of one job. A line is never
                repeated. With 0, every new text is printed, without an estimated time.
            allow_bars: False prints lines even on a terminal.
            clock: Returns a monotonic time in seconds.
        """
        self._interval_s = line_interval_s
        self._clock = clock
        self._started_s = clock()
        self._last_lines: dict[str, tuple[float, str]] = {}  # By job: its time and its text.
        self._bars = _create_bars() if allow_bars and sys.stderr.isatty() else None
        self._tasks: dict[str, TaskID] = {}

    def __enter__(self) -> Self:
        """Start drawing."""
        if self._bars is not None:
            self._bars.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        """Remove the bars."""
        if self._bars is not None:
            self._bars.stop()

    @property
    def has_bars(self) -> bool:
        """True if the progress is drawn as bars."""
        return self._bars is not None

    def update(self, text: str, done: int = 0, total: int = 0, job: str = "") -> None:
        """Show the state of a job. `done` and `total` have any unit; a total of 0 is unknown."""
        if self._bars is not None:
            if job not in self._tasks:
                self._tasks[job] = self._bars.add_task(text, total=None)
            self._bars.update(
                self._tasks[job], description=text, completed=done, total=total or None
            )
            return
        now_s = self._clock()
        last_s, last_text = self._last_lines.get(job, (self._started_s, ""))
        if text == last_text or now_s - last_s < self._interval_s:
            return
        self._last_lines[job] = (now_s, text)
        if self._interval_s and 0 < done < total:
            remaining_ms = round((now_s - self._started_s) * 1000 * (total - done) / done)
            text += f", about {format_duration(remaining_ms)} left"
        terminal.print_stderr(text)


def _create_bars() -> "Progress | None":
    """Return an empty set of bars, or None if the terminal cannot redraw a line."""
    from rich import progress
    from rich.console import Console
    from rich.table import Column

    console = Console(stderr=True, soft_wrap=True)
    if not console.is_interactive:
        return None
    return progress.Progress(
        progress.BarColumn(20),
        progress.TaskProgressColumn(),
        progress.TimeRemainingColumn(),
        progress.TextColumn("{task.description}", markup=False, table_column=Column()),
        console=console,
        transient=True,
        redirect_stdout=False,
    )
