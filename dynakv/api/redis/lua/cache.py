"""The scripts that a node has loaded for EVALSHA."""

from collections import OrderedDict
from hashlib import sha1

from dynakv import limits


def script_sha(source: bytes) -> bytes:
    """Return the name of a script, which is its SHA-1 in lower-case hexadecimal."""
    return sha1(source, usedforsecurity=False).hexdigest().encode()


class ScriptCache:
    """The source of scripts by their SHA-1. A full cache evicts the least recently used script."""

    def __init__(self) -> None:
        """Create an empty cache."""
        self._sources: OrderedDict[bytes, bytes] = OrderedDict()
        self._size_bytes = 0

    def get(self, sha: bytes) -> bytes | None:
        """Return the source of a script, or None if it is not loaded."""
        source = self._sources.get(sha)
        if source is not None:
            self._sources.move_to_end(sha)
        return source

    def add(self, sha: bytes, source: bytes) -> None:
        """Store a script."""
        if self.get(sha) is not None:
            return
        self._sources[sha] = source
        self._size_bytes += len(source)
        while (
            len(self._sources) > limits.redis.CACHED_SCRIPTS_MAX
            or self._size_bytes > limits.redis.CACHED_SCRIPTS_BYTES_MAX
        ):
            self._size_bytes -= len(self._sources.popitem(last=False)[1])

    def clear(self) -> None:
        """Remove all scripts."""
        self._sources.clear()
        self._size_bytes = 0
