"""The execution of `dynakv-cli export`: write the keys of a range as JSON lines, page by page.

`dynakv-cli import` reads the result through `batch.py`.
"""

import contextlib
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from dynakv import Client
from dynakv.cli.common import terminal
from dynakv.cli.common.progress import ProgressDisplay
from dynakv.cli.kv import listing, output
from dynakv.cli.kv.options import KeyRange, OutputFormat
from dynakv.errors import RefusedError, UsageError
from dynakv.reports.text import format_duration, format_size


def export_keys(client: Client, keys: KeyRange, file: str, *, overwrite: bool) -> None:
    """Write the keys to a file (`-` is stdout), and print the progress to stderr.

    Raises:
        UsageError: The file cannot be created, or it exists and `overwrite` is false.
        RefusedError: A page could not be read. A regular file is then left as it was.
    """
    formatter = output.ListFormatter(OutputFormat.JSON, keys_only=False)
    started_s = time.monotonic()
    total = count = size_bytes = 0
    with (
        _open_target(file, overwrite=overwrite) as target,
        ProgressDisplay(allow_bars=not target.isatty()) as progress,
    ):
        if progress.has_bars:  # Only a bar needs the total, which costs the nodes another scan.
            progress.update("counting the keys")
            with contextlib.suppress(RefusedError):
                total = client.count(**keys)
        for chunk in listing.read_in_chunks(client.list(**keys), None):
            size_bytes += target.write(formatter.format(chunk))
            count += len(chunk)
            progress.update(f"{count:,} keys, {format_size(size_bytes)}", count, total)
        target.flush()
    duration = format_duration(round((time.monotonic() - started_s) * 1000))
    noun = "key" if count == 1 else "keys"
    terminal.print_stderr(f"exported {count:,} {noun} ({format_size(size_bytes)}) in {duration}")


@contextlib.contextmanager
def _open_target(file: str, *, overwrite: bool) -> Iterator[IO[bytes]]:
    """Open the output. A regular file is private, and gets its name only when it is complete."""
    if file == "-":
        yield sys.stdout.buffer
        return
    path = Path(file)
    with contextlib.ExitStack() as stack:
        try:
            is_special = path.exists() and not path.is_file()  # Such as a pipe or /dev/null.
            if is_special:
                target: IO[bytes] = stack.enter_context(path.open("wb"))
            elif path.exists() and not overwrite:
                raise UsageError(f"FILE = {file!r}: exists; add --overwrite to replace it")
            else:
                path = path.resolve()
                handle, partial = tempfile.mkstemp(".partial", f"{path.name}.", path.parent)
                stack.callback(Path(partial).unlink, missing_ok=True)
                target = stack.enter_context(os.fdopen(handle, "wb"))
        except OSError as error:
            raise UsageError(f"FILE = {file!r}: cannot be written: {error.strerror}") from None
        yield target
        if not is_special:
            os.fsync(target.fileno())
            Path(partial).replace(path)
