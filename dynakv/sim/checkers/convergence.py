"""L4: a deleted or expired record is dropped only when all replicas of its key confirmed it.

Judged at the moment at which a drop becomes durable, against the durable state of all replicas: it
needs no reader to come by and notice that a value is back.

L11: who is no replica of a group any more removes a record only when a present replica has it.

Whether replicas are equal: their rows, and the hash trees that are to say so.

It is the only judge that looks into a node: at its trees, which nobody else shows, and at whether
all groups have recovered.
"""

from collections.abc import Sequence

from msgspec import msgpack

from dynakv.core.record import Record, RowKey, covers, is_intact, is_purgeable, keep_above
from dynakv.core.store import metadata
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.node.state.gc_watermarks import GCState
from dynakv.sim.checkers.history import Violation, expiry_stamp, record_text, value_stamp
from dynakv.sim.env.placement import Placing
from dynakv.sim.env.process import Process

_decoder = msgpack.Decoder(GCState)


class Drops:
    """Judges every drop of a keyspace's records."""

    def __init__(self, placing: Placing) -> None:
        """Watch the disks of all machines."""
        self._placing = placing
        self._processes = {process.name: process for process in placing.machines}
        self.count = 0
        self.given_away = 0  # by who was no replica any more
        for process in placing.machines:
            process.disk.on_drop = lambda rows, name=process.name: self._judge_all(name, rows)  # type: ignore[misc]

    def cut(self, name: str, group: int) -> GCState:
        """Return what is durable of a group's fence and floor at a process."""
        fact_name = metadata.group_key(metadata.GC_STATE, self._placing.keyspace_id, group)
        fact = self._processes[name].disk.facts.get(fact_name)
        return GCState(0, 0, 0) if fact is None else _decoder.decode(fact)

    def floor(self, group: int) -> int:
        """Return the highest floor under which a replica of the group stands."""
        return max(self.cut(name, group).watermark for name in self._placing.replicas(group))

    def _judge_all(self, name: str, rows: list[tuple[RowKey, Record]]) -> None:
        for where, record in rows:
            if where[0] == self._placing.keyspace_id:
                self._judge(name, where, record)

    def _judge(self, name: str, where: RowKey, record: Record) -> None:
        self.count += 1
        group = where[1]
        if self._processes[name].disk.recovers(where[0], group):
            return  # what others have forgotten is void here, also values; L1, L3, L7 judge that
        replicas = self._placing.replicas(group)
        if name not in replicas:
            self._judge_given(name, replicas, where, record)
            return
        if not is_purgeable(record, self.cut(name, group).watermark):
            raise Violation("L4", f"{name} drops what its floor does not: {record_text(record)}")
        for replica in replicas:
            if replica != name:
                self._judge_replica(name, replica, where, record)

    def _judge_given(
        self, name: str, replicas: Sequence[str], where: RowKey, record: Record
    ) -> None:
        """Judge what a former replica removes: a present one holds it, or refuses it as void."""
        self.given_away += 1
        damaged = not (record.value_time or record.expiry_time)  # and overwritten before it goes
        if damaged or is_purgeable(record, self.cut(name, where[1]).watermark):
            return
        for replica in replicas:
            row = self._processes[replica].disk.rows.get(where)
            needed = keep_above(record, self.cut(replica, where[1]).fence)
            if needed is None or (row is not None and covers(row, needed)):
                return
        raise Violation(
            "L11", f"{name} left group {where[1]} and removes {where[2]!r} {record_text(record)}"
        )

    def _judge_replica(self, name: str, replica: str, where: RowKey, record: Record) -> None:
        cut, disk = self.cut(replica, where[1]), self._processes[replica].disk
        if disk.recovers(where[0], where[1]):
            return  # it forgot, answers nothing, and will follow whom it merges
        why = ""
        # One that forgot after it had put up its fence has merged who holds what is dropped here.
        time = max(record.value_time, record.expiry_time)
        if (replica, where[1]) in self._placing.came:
            # It merged others when they had dropped this already.
            floor = self.cut(name, where[1]).watermark
            why = "" if disk.damaged(where) else _lacks(disk.rows.get(where), record, floor)
        elif not disk.set_back_times and cut.fence < time:
            why = "has no fence there"
        elif not disk.damaged(where):
            why = _lacks(disk.rows.get(where), record, cut.watermark)
        if why:
            raise Violation(
                "L4", f"{name} drops {where[2]!r} {record_text(record)}, and {replica} {why}"
            )


def _lacks(row: Record | None, record: Record, floor: int) -> str:
    """Say what a replica lacks of a record that another one drops; nothing: it needs no more."""
    if row is not None and covers(row, record):
        return ""
    if not is_purgeable(record, floor):
        return f"holds {record_text(row)} and has not dropped it"
    if row is None:
        return ""
    # Dropped here, too, and written anew since; what is older must not be among that.
    value_back = 0 < row.value_time <= floor and value_stamp(row) < value_stamp(record)
    expiry_back = 0 < row.expiry_time <= floor and expiry_stamp(row) < expiry_stamp(record)
    return f"has {record_text(row)} again" if value_back or expiry_back else ""


_SHOWN = 6  # differences in one message


class Equality:
    """Compares the disks and trees of all replicas."""

    def __init__(self, placing: Placing) -> None:
        """Judge all machines."""
        self._keyspace_id = placing.keyspace_id
        self._placing = placing
        self._groups = len(placing.keyspace.placement)
        self._processes = {process.name: process for process in placing.machines}

    def unequal(self) -> list[str]:
        """Return in words where replicas differ or do not know that they are equal."""
        on = {name: process for name, process in self._processes.items() if not process.off}
        rows = {name: self._rows(process) for name, process in on.items()}
        found: list[str] = []
        for group, replicas in enumerate(self._placing.keyspace.placement):
            first = rows[replicas[0]][group]
            for name in replicas:
                mine = rows[name][group]
                if mine != first:
                    keys = sorted({*mine.items()} ^ {*first.items()}, key=lambda item: item[0])
                    found.append(f"group {group} of {replicas[0]} and {name}: {keys[:2]}")
                damaged = [row.key for row in mine.values() if not is_intact(row)]
                if self._recovers(name, group):
                    found.append(f"group {group} of {name} still recovers")
                if damaged:
                    found.append(f"group {group} of {name}: damaged {damaged[:2]}")
            if self._roots_differ(group, replicas):
                found.append(f"group {group}: roots differ or are unknown")
            strangers = [name for name in rows if rows[name][group] and name not in replicas]
            if strangers:
                found.append(f"group {group} is left on {strangers}, its replicas are {replicas}")
            if len(found) >= _SHOWN:
                break
        return found

    def wrong_trees(self) -> list[str]:
        """Return in words which known trees do not stand for the rows on their disk."""
        found: list[str] = []
        for name, process in self._processes.items():
            node = process.node
            if node is None:
                continue
            trees = node.context.store.trees
            if trees.drifts:
                found.append(f"{name}: {trees.drifts} drifts")
            for group, rows in enumerate(self._rows(process)):
                leaves = trees.leaves(self._keyspace_id, group)
                if leaves is not None and leaves != _leaves_of(list(rows.values())):
                    found.append(f"{name}: the tree of group {group} is not that of its rows")
        return found

    def _roots_differ(self, group: int, replicas: Sequence[str]) -> bool:
        roots = []
        for name in replicas:
            node = self._processes[name].node
            roots.append(node and node.context.store.trees.root(self._keyspace_id, group))
        return None in roots or len(set(roots)) > 1

    def _recovers(self, name: str, group: int) -> bool:
        node = self._processes[name].node
        return node is not None and (self._keyspace_id, group) in node.context.store.recovering

    def _rows(self, process: Process) -> list[dict[bytes, Record]]:
        """Return the rows of each group by their keys. O(rows)."""
        groups: list[dict[bytes, Record]] = [{} for _ in range(self._groups)]
        for (keyspace, group, key), row in process.disk.rows.items():
            if keyspace == self._keyspace_id:
                groups[group][key] = row
        return groups


def _leaves_of(rows: list[Record]) -> list[int]:
    leaves = [0] * LEAVES
    for row in rows:
        leaves[leaf_of(row.key)] ^= row.checksum
    return leaves
