"""Detect that a file of a running node was removed or replaced.

SQLite goes on writing to an open file after its name is gone. The node would then acknowledge
writes that no longer exist after a restart. A file that is overwritten in place keeps its inode and
is not detected here; the checksums, the scrub and the checks at startup cover that case.
"""

import os
from pathlib import Path

from dynakv.errors import CorruptionError


class FileWatch:
    """The inodes of an open database and its WAL. An open file's inode number cannot be reused."""

    __slots__ = ("_inodes",)

    def __init__(self, database: Path) -> None:
        """Record the files that SQLite has just opened. Raises OSError."""
        paths = (os.fspath(database), f"{database}-wal")
        self._inodes = [(path, os.stat(path).st_ino) for path in paths]  # noqa: PTH116

    def check(self) -> None:
        """Check that each name still refers to the open file. Takes about 3 us.

        Raises:
            CorruptionError: A file was removed or replaced.
            OSError: The directory cannot be read.
        """
        for path, inode in self._inodes:
            try:
                current = os.stat(path).st_ino  # noqa: PTH116 - this runs after every commit
            except (FileNotFoundError, NotADirectoryError):
                raise CorruptionError(f"{path} was removed while the node was running") from None
            if current != inode:
                raise CorruptionError(f"{path} was replaced while the node was running")
