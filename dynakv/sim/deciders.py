"""The meta group in runs whose load is on another keyspace: who leads it, what it must survive.

Fault budget: its rows are not damaged, and one of its members may forget at a time, as in Raft mode
(`wiping.py`): a group most of whose members forgot has no way back.
"""

from collections.abc import Sequence

from dynakv.core.statemachine.schema import hidden_keyspaces
from dynakv.core.topology.layout import Layout
from dynakv.node.multiraft.group import Group
from dynakv.sim.process import Process
from dynakv.sim.wiping import whole

_FORGETTING_MIN = 3  # members: of fewer none can be spared


def maker_of_layouts(processes: Sequence[Process]) -> Process:
    """Return the process that makes layouts, as far as anybody can tell."""
    led = {}
    for process in processes:
        group = _member(process)
        if group is not None and group.leads:
            led[group.raft.member.term] = process
    return led[max(led)] if led else processes[0]


def deciders_are_whole(processes: Sequence[Process]) -> bool:
    """Say whether every member of the meta group knows all that it ever did, if there is one."""
    running = [process for process in processes if process.node is not None]
    metas = [process.node.layout.meta for process in running if process.node is not None]
    if not metas or metas[0] is None:
        return not metas or all(meta is None for meta in metas)
    if len(metas[0].placement[0]) < _FORGETTING_MIN:
        return False
    keyspace_id = int(metas[0].keyspace_id)
    return all(whole(process, keyspace_id, processes) for process in processes)


def ids_with_rows(layout: Layout) -> dict[int, None]:
    """Return the ids of all keyspaces that have rows on disks, but for hints."""
    ids = dict.fromkeys(int(keyspace.keyspace_id) for keyspace in layout.all_placed)
    if layout.meta is not None:
        ids |= dict.fromkeys(hidden_keyspaces(int(layout.meta.keyspace_id)))
    return ids


def _member(process: Process) -> Group | None:
    meta = None if process.node is None else process.node.layout.meta
    if meta is None or process.node is None:
        return None
    return process.node.raft.consensus.groups.get((int(meta.keyspace_id), 0))
