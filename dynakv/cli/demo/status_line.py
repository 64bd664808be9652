"""A status line that is updated in place while the terminal is also used for other things.

Without a prompt, the line is simply overwritten. With a prompt, the terminal's last row is excluded
from the scrolling region (DECSTBM, as in the progress bars of package managers), so that the line
being edited is not disturbed. If stderr is not a terminal, each update is printed as a new line.
"""

import os
import sys
from types import TracebackType
from typing import Final, Self

ROWS_MIN: Final = 5  # A smaller terminal cannot spare a row.


class StatusLine:
    """The status line on stderr. As a context manager, it restores the terminal on exit."""

    def __init__(self, *, beside_prompt: bool) -> None:
        """Prepare the line without writing anything. Set `beside_prompt` if a prompt is in use."""
        self._is_terminal = sys.stderr.isatty()
        self._beside_prompt = beside_prompt
        self._reserved: os.terminal_size | None = None
        self._is_dirty = False  # True if the screen shows a line without a newline.

    def __enter__(self) -> Self:
        """Reserve the last row before a prompt can use it."""
        if self._beside_prompt and self._is_terminal:
            self.show("")
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Release the reserved row, or finish the line."""
        if self._reserved is not None:
            _write(f"\x1b7\x1b[r\x1b[{self._reserved.lines};1H\x1b[K\x1b8")
        elif self._is_dirty:
            _write("\n")

    def show(self, text: str) -> None:
        """Replace the text of the status line."""
        if not self._is_terminal:
            _write(f"{text}\n")
            return
        size = os.get_terminal_size(sys.stderr.fileno())
        text = text[: size.columns - 1]
        if not self._beside_prompt or size.lines < ROWS_MIN:
            self._is_dirty = True
            _write(f"\r{text}\x1b[K")
            return
        if size != self._reserved:
            if self._reserved is not None and self._reserved.lines < size.lines:
                # Clear the previously reserved row.
                _write(f"\x1b7\x1b[{self._reserved.lines};1H\x1b[K\x1b8")
            self._reserved = size
            # First move down one row in the same column (IND), because the cursor may be in the row
            # being reserved. Setting the region moves the cursor, so its position is saved and
            # restored.
            _write(f"\x1bD\x1b7\x1b[1;{size.lines - 1}r\x1b8\x1b[1A")
        _write(f"\x1b7\x1b[{size.lines};1H\x1b[7m{text}\x1b[0m\x1b[K\x1b8")


def _write(text: str) -> None:
    """Write the text in one piece, so that the echo of a keystroke cannot split it."""
    sys.stderr.write(text)
    sys.stderr.flush()
