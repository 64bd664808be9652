"""Mutants of creating and dropping keyspaces. `leaderless.py` explains the conventions."""

from collections.abc import Callable
from typing import Any

from xxhash import xxh3_64_intdigest

from dynakv.core.topology.keyspace_changes import name_of
from dynakv.node.topology import changes, cleanup, sync
from tests.sim.mutants.patching import patched


def keyspace_id_reused() -> Any:
    """A recreated keyspace gets the ID of its predecessor."""
    original = changes.LayoutChanges._start_change

    def begin(self: Any, pending: Any) -> Any:
        self._new_keyspace_id = lambda: xxh3_64_intdigest(name_of(pending.change).encode())
        return original(self, pending)

    return patched((changes.LayoutChanges, "_start_change", begin))


def layout_not_persisted() -> Any:
    """A node applies and forwards a layout without storing it."""

    def keep(self: sync.LayoutSync, layout: Any, kept: Callable[[], None]) -> None:
        if layout.epoch > self.epoch:
            self._apply(layout, [], kept)

    return patched((sync.LayoutSync, "install", keep))


def change_acked_by_meta_leader_alone() -> Any:
    """The meta leader acknowledges a change before the other nodes have the new layout."""
    return patched((sync.LayoutSync, "peer_has_epoch", lambda *_: True))


def dropped_keyspace_not_cleaned_up() -> Any:
    """The rows of a dropped keyspace are never removed."""
    return patched(
        (cleanup.KeyspaceCleanup, "remove_keyspace", lambda *_: None),
        (cleanup.KeyspaceCleanup, "_start_scan", lambda _: None),
    )


MUTANTS: dict[str, Callable[[], Any]] = {
    mutant.__name__: mutant
    for mutant in (
        keyspace_id_reused,
        layout_not_persisted,
        change_acked_by_meta_leader_alone,
        dropped_keyspace_not_cleaned_up,
    )
}
