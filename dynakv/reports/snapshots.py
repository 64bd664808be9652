"""The backup snapshots of the nodes."""

from typing import Final

from msgspec import Struct

from dynakv.v1 import snapshots_pb2 as pb

SNAPSHOT_STATES: Final = {
    pb.SNAPSHOT_STATE_RUNNING: "running",
    pb.SNAPSHOT_STATE_COMPLETE: "complete",
    pb.SNAPSHOT_STATE_FAILED: "failed",
}


class SnapshotReport(Struct, frozen=True):
    """One snapshot of a node's database. `path` is on that node's machine."""

    name: str
    path: str
    state: str  # "running", "complete" or "failed".
    bytes: int
    bytes_estimated: int
    started_ms: int
    age_ms: int
    duration_ms: int | None
    commit_sequence: int | None  # None unless it is complete.
    error: str


class NodeSnapshots(Struct, frozen=True):
    """The snapshots of one node, oldest first."""

    node: str
    snapshots: list[SnapshotReport]


def build_node_snapshots(response: pb.ListSnapshotsResponse) -> NodeSnapshots:
    """Convert a node's response to its report."""
    snapshots = [
        SnapshotReport(
            name=snapshot.name,
            path=snapshot.path,
            state=SNAPSHOT_STATES.get(snapshot.state, "unknown"),
            bytes=snapshot.bytes_done,
            bytes_estimated=snapshot.bytes_estimated,
            started_ms=snapshot.started_ms,
            age_ms=max(0, response.wall_ms - snapshot.started_ms),
            duration_ms=snapshot.duration_ms or None,
            commit_sequence=snapshot.commit_sequence or None,
            error=snapshot.error,
        )
        for snapshot in response.snapshots
    ]
    return NodeSnapshots(response.node_id, snapshots)
