"""The keyspace settings that Redis commands depend on, cached from the cluster layout.

Handlers use them to find out whether a keyspace uses Raft, which default TTL it has, and whether
several keys belong to the same shard group.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dynakv.api.redis.protocol.replies import CommandError
from dynakv.core.topology.layout import (
    Layout,
    Mode,
    group_shift,
    token_of,
)
from dynakv.interfaces import ClientHandler


@dataclass(frozen=True, slots=True)
class KeyspaceInfo:
    """The settings of one keyspace that affect how commands behave."""

    name: str
    raft: bool
    hash_tags: bool
    shift: int  # a key's token, shifted right by this many bits, is its shard group
    # For commands that write a value without giving an expiry. 0 means no default TTL.
    default_ttl_ms: int

    def check_one_group(self, keys: Sequence[bytes]) -> None:
        """Raise CommandError (CROSSSLOT) unless all the keys belong to the same shard group."""
        if len(keys) < 2 or len({self._group(key) for key in keys}) == 1:
            return
        hint = (
            "give the keys a common {hash tag}"
            if self.hash_tags
            else "use a keyspace with hash tags to keep keys together"
        )
        raise CommandError(
            "CROSSSLOT Keys in request don't hash to the same slot: all keys of an atomic "
            f"command must be in one shard group of the Raft keyspace '{self.name}'; {hint}; "
            "nothing was done"
        )

    def _group(self, key: bytes) -> int:
        return token_of(key, hash_tags=self.hash_tags) >> self.shift


_UNKNOWN_KEYSPACE: Final = KeyspaceInfo("", raft=False, hash_tags=False, shift=63, default_ttl_ms=0)


class KeyspaceCache:
    """A cache of the settings of all keyspaces, rebuilt when the cluster metadata changes."""

    __slots__ = ("_keyspaces", "_layout", "_node")

    def __init__(self, node: ClientHandler) -> None:
        """Create an empty cache that reads the layout from `node`."""
        self._node = node
        self._layout: Layout | None = None
        self._keyspaces: dict[str, KeyspaceInfo] = {}

    def get(self, name: str) -> KeyspaceInfo:
        """Return a keyspace's settings. An unknown keyspace is treated as leaderless."""
        layout = self._node.layout()
        if layout is not self._layout:
            self._layout = layout
            self._keyspaces = {
                settings.name: KeyspaceInfo(
                    settings.name,
                    settings.mode is Mode.RAFT,
                    settings.hash_tags,
                    group_shift(settings.groups),
                    settings.default_ttl_ms,
                )
                for settings in (keyspace.settings for keyspace in layout.keyspaces)
            }
        return self._keyspaces.get(name, _UNKNOWN_KEYSPACE)
