"""The `dynakv unsafe-recover` command, for a cluster that has permanently lost its quorum.

On the first survivor, the command reports the possible data loss and creates a layout (the
cluster's members, keyspaces and replica placement) without the lost nodes. On the other survivors,
it applies that layout from a file.
`core/topology/unsafe_recovery.py` computes the layout and `storage/unsafe_recovery.py` stores it.
"""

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
from dynakv.security.encryption import MasterKeys
from dynakv.storage import unsafe_recovery
from dynakv.transport.join_client import fetch_identity
from dynakv.transport.tls import probe_node_id

PROBE_TIMEOUT_S: Final = 1.0  # Timeout of the check that no member is still running.


def run_unsafe_recovery(
    data_dir: Path,
    lost: str | None,
    layout: Path | None,
    master_keys: MasterKeys | None = None,
    *,
    accept_loss: bool,
) -> None:
    """Report the possible data loss and, with `accept_loss`, apply the recovery.

    Args:
        data_dir: Data directory of a stopped survivor.
        lost: Comma-separated IDs of the lost nodes; given on the first survivor only.
        layout: The file that the first survivor wrote; given on the other survivors only.
        master_keys: The master keys, if the directory or the file is encrypted.
        accept_loss: If False, nothing is changed.

    Raises:
        UsageError: The arguments are invalid, a member is running, or no recovery is needed.
        StorageError: The data directory cannot be read or written.
    """
    if (lost is None) == (layout is None):
        raise UsageError(
            "give exactly one of --lost and --layout: --lost n3,n4 on the first survivor, and"
            " --layout FILE, with the file that it wrote, on all other survivors"
        )
    if lost is not None:
        _recover_first_survivor(data_dir, lost, master_keys, accept_loss=accept_loss)
    elif layout is not None:
        _recover_other_survivor(data_dir, layout, master_keys, accept_loss=accept_loss)


def _recover_first_survivor(
    data_dir: Path, lost: str, master_keys: MasterKeys | None, *, accept_loss: bool
) -> None:
    """Plan the recovery on the first survivor, and apply it if the loss is accepted."""
    stored = unsafe_recovery.read_state(data_dir, master_keys)
    names = [NodeId(name.strip()) for name in lost.split(",") if name.strip()]
    if not names:
        raise UsageError("--lost must list at least one node")
    if stored.node_id in names:
        raise UsageError(
            f"data directory {data_dir} belongs to {stored.node_id!r}, so that node cannot be "
            "listed in --lost"
        )
    file = unsafe_recovery.plan_path(data_dir, stored.layout.cluster_id)
    _check_no_member_running(stored.layout)
    members = {member.node_id for member in stored.layout.members}
    saved_plan = (
        unsafe_recovery.read_plan(file, master_keys)
        if file.exists() and members.isdisjoint(names)
        else None
    )
    if saved_plan is not None and set(names) == set(saved_plan.lost):
        _print_result(
            unsafe_recovery.RecoveryResult(stored.node_id, already_applied=True), saved_plan
        )
        _print_next_steps(stored.node_id, saved_plan, file)
        return
    cluster_id = secrets.randbits(64) or 1
    meta_id = KeyspaceId(1 + secrets.randbits(63))
    lost_state = dict.fromkeys(stored.lost_raft_state, stored.node_id)
    plan = plan_unsafe_recovery(stored.layout, names, cluster_id, meta_id, lost_state)
    if isinstance(plan, PlanRejected):
        raise UsageError(plan.reason)
    _print_plan(stored, plan)
    if not accept_loss:
        terminal.print_stderr("This was a dry run; nothing was changed. Before you continue:")
        terminal.print_stderr(
            "  - Bring back a lost node or its disk if that is at all possible.\n"
            "  - Stop all survivors and repeat this dry run on each. Start the recovery on the one"
            " with the highest layout epoch.\n"
            "  - If another survivor has already started the recovery, use its file instead:"
            " --layout FILE.\n"
            "  - Then add --accept-loss. The lost nodes can never rejoin with their data."
        )
        return
    file = unsafe_recovery.save_plan(plan, data_dir, master_keys)
    try:
        recovered = unsafe_recovery.apply_plan(data_dir, plan, master_keys)
    except (StorageError, UsageError):
        # Other survivors must not apply a layout that this node failed to apply.
        file.unlink(missing_ok=True)
        raise
    _print_result(recovered, plan)
    _print_next_steps(stored.node_id, plan, file)


def _print_plan(stored: unsafe_recovery.DirectoryState, plan: UnsafeRecovery) -> None:
    """Print which nodes the recovery gives up, and which data may be lost with them."""
    terminal.print_stderr(
        f"Node {stored.node_id} has layout epoch {stored.layout.epoch} of cluster"
        f" {stored.layout.cluster_id:016x}. Lost nodes: {', '.join(plan.lost)}. Survivors:"
        f" {', '.join(member.node_id for member in plan.layout.members)}."
    )
    for line in map(format_data_loss, assess_data_loss(stored.layout, plan.lost)):
        terminal.print_stderr(line)
    given_up = _count_groups_given_up(stored, plan)
    if given_up:
        terminal.print_stderr(
            f"Node {stored.node_id} has lost its Raft state in {given_up:,} shard groups, so "
            "another survivor's copy of those groups will be used. First run this command on "
            "that survivor without --accept-loss. If it has lost its state too, start the "
            "recovery on the node whose copy you can afford to discard."
        )
    if stored.layout.change is not None or stored.layout.staged:
        terminal.print_stderr("The staged or unfinished ring change is discarded by this recovery.")


def _count_groups_given_up(stored: unsafe_recovery.DirectoryState, plan: UnsafeRecovery) -> int:
    """Count the Raft groups that this node stops replicating because it lost their Raft state."""
    placements = {
        int(keyspace.keyspace_id): keyspace.placement for keyspace in plan.layout.keyspaces
    }
    return sum(
        stored.node_id not in placements[group_id[0]][group_id[1]]
        for group_id in stored.lost_raft_state
    )


def _check_no_member_running(layout: Layout) -> None:
    """Raise UsageError if a member responds, because it is either not lost or not yet stopped."""

    async def probe(address: str) -> str:
        (node_id, cluster_id), certified = await asyncio.gather(
            fetch_identity(address, PROBE_TIMEOUT_S), probe_node_id(address, PROBE_TIMEOUT_S)
        )
        # This command has no certificate, so a node with TLS reveals only its node ID.
        if any(member.node_id == certified for member in layout.members):
            return certified
        return node_id if cluster_id == layout.cluster_id else ""

    async def probe_members() -> list[str]:
        return await asyncio.gather(*(probe(member.address) for member in layout.members))

    running = [node_id for node_id in asyncio.run(probe_members()) if node_id]
    if running:
        raise UsageError(
            f"these nodes are still running: {', '.join(running)}. A running node is not lost, and"
            " all survivors must be stopped first"
        )


def _recover_other_survivor(
    data_dir: Path, layout: Path, master_keys: MasterKeys | None, *, accept_loss: bool
) -> None:
    """Apply the new cluster metadata that the first surviving node wrote to the file `layout`."""
    plan = unsafe_recovery.read_plan(layout, master_keys)
    if not accept_loss:
        raise UsageError(
            f"{layout} removes {', '.join(plan.lost)} from the cluster, and they can never rejoin"
            " with their data; add --accept-loss to confirm"
        )
    _print_result(unsafe_recovery.apply_plan(data_dir, plan, master_keys), plan)


def _print_next_steps(node_id: NodeId, plan: UnsafeRecovery, file: Path) -> None:
    others = [member.node_id for member in plan.layout.members if member.node_id != node_id]
    if others:
        terminal.print_stderr(
            f"Now copy {file} to {', '.join(others)}, and run this there before you start any "
            "node:\n"
            f"  dynakv unsafe-recover --data-dir DIR --layout {file.name} --accept-loss"
        )
    terminal.print_stderr("Then start all survivors as usual.")


def _print_result(result: unsafe_recovery.RecoveryResult, plan: UnsafeRecovery) -> None:
    cluster = f"cluster {plan.layout.cluster_id:016x}"
    if result.already_applied:
        terminal.print_stderr(
            f"Node {result.node_id} already belongs to {cluster}; nothing was changed."
        )
        return
    terminal.print_stderr(
        f"Node {result.node_id} now belongs to {cluster}, without {', '.join(plan.lost)}."
    )
    if result.abandoned_recoveries:
        terminal.print_stderr(
            f"{result.abandoned_recoveries:,} of its shard groups were still recovering from an "
            "earlier data loss. They now serve the data that they have, so deleted values may "
            "reappear."
        )


def format_data_loss(report: DataLossReport) -> str:
    """Describe the possible data loss in one keyspace for the operator."""
    mode = "in Raft mode" if report.raft else "leaderless"
    unit = "committed entries" if report.raft else "acknowledged writes"
    descriptions = {
        DataLossLevel.NONE: "no write that was acknowledged by a quorum is lost",
        DataLossLevel.PARTIAL: f"{unit} that only the lost nodes had are lost",
        DataLossLevel.TOTAL: "all data is lost, because no replica is left",
    }
    lines = [
        f"keyspace {report.keyspace} ({mode}), {sum(report.group_counts.values()):,} shard groups"
    ]
    lines += [
        f"  {count:,} {'group' if count == 1 else 'groups'}: {descriptions[level]}"
        for level in DataLossLevel
        if (count := report.group_counts[level])
    ]
    return "\n".join(lines)
