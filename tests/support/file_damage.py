"""Find the pages of a node's database, and damage its files."""

import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.pages import PAGE_BYTES
from dynakv.storage.sqlite.wal_check import FRAME_BYTES

WAL_HEADER_BYTES = 32


class Page(NamedTuple):
    """A page that belongs to a table or an index."""

    number: int  # the first page is 1
    tree: str  # the name of the table or index
    kind: str  # "internal", "leaf" or "overflow"

    @property
    def offset(self) -> int:
        """The position of the page in the database file."""
        return (self.number - 1) * PAGE_BYTES


def live_pages(database: Path) -> list[Page]:
    """Return the pages in use that SQLite reads from the main file, and not from the WAL.

    This works on a copy, so the database may belong to a paused process.
    """
    wal = Path(f"{database}-wal")
    in_wal = set(wal_frames(wal)) if wal.exists() else set()
    with tempfile.TemporaryDirectory() as directory:
        for file in (database, wal):
            if file.exists():
                shutil.copy(file, directory)
        with closing(
            pages.connect(Path(directory, database.name), "write", PUBLIC_KEY)
        ) as connection:
            rows = connection.execute("SELECT pageno, name, pagetype FROM dbstat").fetchall()
    return [page for row in rows if (page := Page._make(row)).number not in in_wal]


def wal_frames(wal: Path) -> list[int]:
    """Return the page number of each frame that has been written since the WAL was restarted."""
    content = wal.read_bytes()
    starts = range(WAL_HEADER_BYTES, len(content) - FRAME_BYTES + 1, FRAME_BYTES)
    return [
        int.from_bytes(content[start : start + 4], "big")
        for start in starts
        if content[start + 8 : start + 16] == content[16:24]  # the salts
    ]


def flip_bit(path: Path, offset: int, random: Random | None = None) -> None:
    """Flip one bit of the byte at `offset`."""
    with path.open("r+b") as file:
        (byte,) = os.pread(file.fileno(), 1, offset)
        os.pwrite(
            file.fileno(), bytes([byte ^ 1 << (random.randrange(8) if random else 0)]), offset
        )


def overwrite(path: Path, offset: int, content: bytes = bytes(PAGE_BYTES)) -> None:
    """Overwrite a part of a file, by default with one page of zeros."""
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), content, offset)
