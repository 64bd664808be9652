"""x"""

import asyncio
import secrets
from pathlib import Path
from typing import Final

from dynakv.cli.common import terminal
from dynakv.core.topology.layout import KeyspaceId, Layout, NodeId
from dynakv.core.topology.planner import PlanRejected
from dynakv.core.topology.unsafe_recovery import (
    DataLossLevel,
    DataLossReport,
    UnsafeRecovery,
    assess_data_loss,
    plan_unsafe_recovery,
)
from dynakv.errors import StorageError, UsageError
from dynakv.storage import unsafe_recovery
from dynakv.transport.join_client import fetch_identity

LOOK_S: Final = 1.0  # for a member that should be gone


def run_recover(
    data_dir: Path, lost: str | None, layout: Path | None, *, accept_loss: bool
) -> None:
    """Say what may be lost, or go on without it. Raises UsageError, StorageError."""
    if (lost is None) == (layout is None):
        raise UsageError(
            "say which nodes will never return (--lost n3,n4) on the first survivor, and on all"
            " others which layout the first one made (--layout FILE)"
        )
    if lost is not None:
        _begin(data_dir, lost, accept_loss=accept_loss)
    elif layout is not None:
        _follow(data_dir, layout, accept_loss=accept_loss)


def _begin(data_dir: Path, lost: str, *, accept_loss: bool) -> None:
    """Make the layout of the survivors on the first of them."""
    stored = unsafe_recovery.read_state(data_dir)
    names = [NodeId(name.strip()) for name in lost.split(",") if name.strip()]
    if not names:
        raise UsageError("--lost names no node")
    if stored.node_id in names:
        raise UsageError(f"data directory {data_dir} is that of {stored.node_id!r}: it is not lost")
    file = unsafe_recovery.plan_path(data_dir, stored.layout.cluster_id)
    _refuse_living(stored.layout)
    members = {member.node_id for member in stored.layout.members}
    done = unsafe_recovery.read_plan(file) if file.exists() and members.isdisjoint(names) else None
    if done is not None and set(names) == set(done.lost):
        _say_done(unsafe_recovery.RecoveryResult(stored.node_id, already_applied=True), done)
        _say_next(stored.node_id, done, file)
        return
    cluster_id = secrets.randbits(64) or 1
    meta_id = KeyspaceId(1 + secrets.randbits(63))
    forgot = dict.fromkeys(stored.lost_raft_state, stored.node_id)
    made = plan_unsafe_recovery(stored.layout, names, cluster_id, meta_id, forgot)
    if isinstance(made, PlanRejected):
        raise UsageError(made.reason)
    terminal.print_stderr(
        f"node {stored.node_id} knows layout {stored.layout.epoch} of cluster"
        f" {stored.layout.cluster_id:016x}; without {', '.join(made.lost)} there are left:"
        f" {', '.join(member.node_id for member in made.layout.members)}"
    )
    for line in map(told, assess_data_loss(stored.layout, made.lost)):
        terminal.print_stderr(line)
    left = _left_to_others(stored, made)
    if left:
        terminal.print_stderr(
            f"in {left:,} shard groups in Raft mode {stored.node_id} had forgotten what it held."
            " Its copy there is given up for that of another survivor: run this command on that one"
            " first, without --accept-loss. If it has forgotten too, begin on the node whose copy"
            " you can do without"
        )
    if stored.layout.change is not None or stored.layout.staged:
        terminal.print_stderr("the change of the ring that was under way or staged is dropped")
    if not accept_loss:
        terminal.print_stderr("nothing was changed. Before you go on:")
        terminal.print_stderr(
            "  - bring back any of the lost nodes, or its disk, if that can be done at all;\n"
            "  - stop all survivors, and look at each like this: begin with the one that knows the"
            " highest layout;\n"
            "  - if another survivor has begun already take its layout instead: --layout FILE;\n"
            "  - then say --accept-loss. The lost nodes can never come back with their data."
        )
        return
    file = unsafe_recovery.save_plan(made, data_dir)
    try:
        recovered = unsafe_recovery.apply_plan(data_dir, made)
    except (StorageError, UsageError):
        file.unlink(missing_ok=True)  # nobody may take what this node has not
        raise
    _say_done(recovered, made)
    _say_next(stored.node_id, made, file)


def _left_to_others(stored: unsafe_recovery.DirectoryState, made: UnsafeRecovery) -> int:
    """Return how many Raft groups this node leaves to another survivor, having forgotten."""
    placed = {int(keyspace.keyspace_id): keyspace.placement for keyspace in made.layout.keyspaces}
    return sum(stored.node_id not in placed[where[0]][where[1]] for where in stored.lost_raft_state)


def _refuse_living(layout: Layout) -> None:
    """Raise UsageError where a member answers: it is not lost, or has to be stopped."""

    async def ask() -> list[tuple[str, int]]:
        return await asyncio.gather(*(fetch_identity(m.address, LOOK_S) for m in layout.members))

    living = [node for node, cluster in asyncio.run(ask()) if cluster == layout.cluster_id]
    if living:
        raise UsageError(
            f"{', '.join(living)} answered: who runs is not lost, and survivors have to be stopped"
            " first"
        )


def _follow(data_dir: Path, layout: Path, *, accept_loss: bool) -> None:
    """Take the layout that the first survivor made."""
    made = unsafe_recovery.read_plan(layout)
    if not accept_loss:
        raise UsageError(
            f"{layout} lets the node go on without {', '.join(made.lost)}, which can never come"
            " back with their data then: say --accept-loss to do it"
        )
    _say_done(unsafe_recovery.apply_plan(data_dir, made), made)


def _say_next(node_id: NodeId, made: UnsafeRecovery, file: Path) -> None:
    others = [member.node_id for member in made.layout.members if member.node_id != node_id]
    if others:
        terminal.print_stderr(
            f"now copy {file} to {', '.join(others)}, and run there, before any node is started:\n"
            f"  dynakv unsafe-recover --data-dir DIR --layout {file.name} --accept-loss"
        )
    terminal.print_stderr("then start them all as ever")


def _say_done(done: unsafe_recovery.RecoveryResult, made: UnsafeRecovery) -> None:
    cluster = f"cluster {made.layout.cluster_id:016x}"
    if done.already_applied:
        terminal.print_stderr(
            f"node {done.node_id} belongs to {cluster} already: nothing was changed"
        )
        return
    terminal.print_stderr(
        f"node {done.node_id} belongs to {cluster} now, without {', '.join(made.lost)}"
    )
    if done.abandoned_recoveries:
        terminal.print_stderr(
            f"{done.abandoned_recoveries:,} of its shard groups were recovering from something "
            "forgotten, and answer with what they hold now: deleted values may be back"
        )


def told(found: DataLossReport) -> str:
    """Return what may be lost of a keyspace, in words."""
    mode = "in Raft mode" if found.raft else "leaderless"
    what = "committed entries" if found.raft else "acknowledged writes"
    words = {
        DataLossLevel.NONE: "nothing is lost that was acknowledged at quorum",
        DataLossLevel.PARTIAL: f"{what} are lost that only the lost nodes had",
        DataLossLevel.TOTAL: "everything is lost: no replica is left",
    }
    lines = [
        f"keyspace {found.keyspace} ({mode}), {sum(found.group_counts.values()):,} shard groups"
    ]
    lines += [
        f"  in {found.group_counts[fate]:,}: {words[fate]}"
        for fate in DataLossLevel
        if found.group_counts[fate]
    ]
    return "\n".join(lines)
