"""Faults that corrupt a node's disk, and the salvage that follows when the node notices.

Corruption is latent: the node runs normally until a request, a commit, a scrub or a restart touches
a corrupt row. The storage engine also rewrites pages in the background, so the node notices after
some seconds at the latest. It then stops, its disk is salvaged with the functions of
`core/store/salvage.py`, and it starts again. The salvage loses the corrupt rows, and some other
rows of the same shard groups, as if they had shared a page with them.

The fault budget differs by the kind of damage:

* Rows of a leaderless group may be corrupted while enough other replicas of that group are intact.
  Several nodes can therefore be damaged at once, in different groups.
* Hints may always be corrupted, because no quorum counts them.
* The data, log, state or sessions of Raft groups, including the meta group, may be corrupted on one
  node at a time, while all members are voters.
* Damage to everything also loses all later commits and some metadata entries. It is allowed only
  if the node could also lose its whole disk.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from dynakv.core.record import RowKey
from dynakv.core.store import metadata
from dynakv.core.store.salvage import plan_restore, plan_salvage, stored_groups
from dynakv.core.topology.layout import Mode
from dynakv.sim.env.meta_group import can_lose_member
from dynakv.sim.env.placement import PlacementView, ids_with_hints
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue
from dynakv.sim.env.trace import Trace

_LATENT_US_MAX = 10 * SECOND
_SALVAGE_US_MAX = 200 * MS
_GROUPS_MAX = 3  # shard groups that one fault damages
_LOST_SHARES = (0.0, 0.3, 1.0)  # of the other rows in a damaged group
_LOST_METADATA_SHARE = 0.2
_REASON = "salvaged after corruption"


class Corruptions:
    """Corrupts disks within the fault budget, and salvages them when their nodes notice."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        placement: PlacementView,
        processes: Sequence[Process],
        restart: Callable[[Process], None],
    ) -> None:
        """Create the faults. `restart` is called some time after each salvage."""
        self._events = events
        self._random = random
        self._trace = trace
        self._placement = placement
        self._processes = processes
        self._restart = restart
        self._keyspaces = ids_with_hints(placement.keyspace_id, placement.machines)
        self.salvages = 0
        for process in placement.machines:
            process.store.on_corruption = partial(self.salvage, process)

    # --- damage ------------------------------------------------------------------------------

    def corrupt_leaderless(self, process: Process, row_keys: Sequence[RowKey]) -> bool:
        """Corrupt those of the given records and hints whose loss the cluster must survive."""
        allowed = [
            row_key
            for row_key in row_keys
            if row_key[0] in self._keyspaces
            and (row_key[0] != self._placement.keyspace_id or self._may_lose(process, row_key[1]))
        ]
        return self._corrupt(process, allowed)

    def corrupt_old_rows(self, process: Process, random: Random) -> bool:
        """Corrupt a few random records or hints of the leaderless keyspace."""
        rows = [row_key for row_key in process.disk.rows if row_key[0] in self._keyspaces]
        count = min(random.randint(1, _GROUPS_MAX), len(rows))
        return self.corrupt_leaderless(process, random.sample(rows, count))

    def corrupt_raft_groups(self, process: Process, random: Random) -> bool:
        """Corrupt a few rows of Raft groups. Each kind of row is equally likely."""
        layout = self._placement.layout_of(process)
        raft = [
            int(keyspace.keyspace_id)
            for keyspace in layout.all_keyspaces
            if keyspace.settings.mode is Mode.RAFT and can_lose_member(self._processes, keyspace)
        ]
        owners = stored_groups(layout)
        by_kind: dict[tuple[int, int], list[RowKey]] = {}
        for row_key in process.disk.rows:
            if row_key[:2] in owners and owners[row_key[:2]][0] in raft:
                by_kind.setdefault(row_key[:2], []).append(row_key)
        count = min(random.randint(1, _GROUPS_MAX), len(by_kind))
        chosen = random.sample(list(by_kind.values()), count)
        return self._corrupt(process, [random.choice(rows) for rows in chosen])

    def corrupt_everything(self, process: Process, random: Random) -> bool:
        """Corrupt some rows and the commit log. The caller has checked the fault budget."""
        disk = process.disk
        if not disk.rows or disk.last_intact_image is not None:
            return False
        disk.last_intact_image = disk.image()
        return self._corrupt(process, random.sample(list(disk.rows), 1 + len(disk.rows) // 20))

    def _may_lose(self, process: Process, group: int) -> bool:
        """Return true if enough intact replicas of a group would remain without this node."""
        placement = self._placement
        if any(other.off for other in self._processes):
            return False  # A machine was destroyed, and the ring change may still need this copy.
        replicas = placement.replicas(group)
        others = [p for p in self._processes if p is not process and p.name in replicas]
        lost = sum(_has_lost(other, placement.keyspace_id, group) for other in others)
        return lost < placement.corrupt_replicas_max(group)

    def _corrupt(self, process: Process, row_keys: Sequence[RowKey]) -> bool:
        if process.off or not row_keys:
            return False
        process.disk.corrupt_rows.update(dict.fromkeys(row_keys))
        self._trace.add(f"{process.name} corrupted {row_keys[:_GROUPS_MAX]}")
        self._events.after(self._random.randrange(_LATENT_US_MAX), self.salvage, process)
        return True

    # --- salvage -----------------------------------------------------------------------------

    def salvage(self, process: Process) -> None:
        """Stop the node, salvage its disk and schedule its restart, if the disk is corrupt."""
        disk, random = process.disk, self._random
        if process.off or not disk.corrupt_rows:
            return
        process.crash("corruption")
        layout = self._placement.layout_of(process)
        damaged = dict.fromkeys(row_key[:2] for row_key in disk.corrupt_rows)
        lost_commits = disk.last_intact_image is not None
        if lost_commits:
            # The top bit keeps the incarnation above all writer IDs of clients.
            disk.lose_commits(random.getrandbits(64) | 1 << 63)
            for name in list(disk.metadata):
                if name != metadata.LAYOUT and random.random() < _LOST_METADATA_SHARE:
                    del disk.metadata[name]
        share = random.choice(_LOST_SHARES)
        disk.drop_corrupt_rows(
            [row_key for row_key in disk.rows if row_key[:2] in damaged and random.random() < share]
        )
        if lost_commits:
            present = dict.fromkeys(row_key[:2] for row_key in disk.rows)
            changes = plan_restore(
                present, layout, process.name, disk.metadata, _REASON, damaged=stored_groups(layout)
            )
        else:
            changes = plan_salvage(damaged, layout, process.name, disk.metadata, _REASON)
        disk.change_metadata(changes)
        self.salvages += 1
        self._trace.add(f"{process.name} salvaged {'everything' if lost_commits else [*damaged]}")
        self._events.after(random.randrange(_SALVAGE_US_MAX), self._restart, process)


def _has_lost(process: Process, keyspace: int, group: int) -> bool:
    """Return true if a node has lost data of a leaderless group, whether it knows that or not."""
    disk, node = process.disk, process.node
    return (
        disk.is_recovering(keyspace, group)
        or (node is not None and (keyspace, group) in node.context.store.recovering)
        or disk.last_intact_image is not None
        or any(row_key[:2] == (keyspace, group) for row_key in disk.corrupt_rows)
    )
