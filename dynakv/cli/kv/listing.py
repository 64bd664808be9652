"""Reading the results of a listing in chunks, retrying pages that the cluster refused."""

import time
from collections.abc import Iterator
from typing import Final

from dynakv import limits
from dynakv.client.results import Entry
from dynakv.errors import DynaKVError, RefusedError, UnreachableError

TIMEOUT_MS: Final = 10_000  # Default timeout of a page, which has to query every shard group.
TRIES: Final = 4  # Tries per page, so that a brief loss of quorum does not end a long listing.
PAUSE_MS: Final = 300  # Delay between those tries.
CHUNK_BYTES_MAX: Final = 1 << 20  # A chunk ends once its values have reached this size.


def read_in_chunks(entries: Iterator[Entry], limit: int | None) -> Iterator[list[Entry]]:
    """Yield up to `limit` entries in non-empty lists that are small enough to buffer.

    If the listing fails, the entries that were already read are yielded before the error is raised.
    """
    chunk: list[Entry] = []
    total = size_bytes = 0
    try:
        while total != limit and (entry := _next_entry(entries)) is not None:
            chunk.append(entry)
            total += 1
            size_bytes += len(entry.value or b"")
            if len(chunk) == limits.api.LIST_KEYS_MAX or size_bytes >= CHUNK_BYTES_MAX:
                yield chunk
                chunk, size_bytes = [], 0
    except DynaKVError:
        if chunk:
            yield chunk
        raise
    if chunk:
        yield chunk


def _next_entry(entries: Iterator[Entry]) -> Entry | None:
    """Return the next listed key, or None at the end. Try a refused page up to TRIES times."""
    for _ in range(TRIES - 1):
        try:
            return next(entries, None)
        except UnreachableError:
            raise
        except RefusedError:
            time.sleep(PAUSE_MS / 1000)
    return next(entries, None)
