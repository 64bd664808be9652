"""What a node works on beside its requests, repair and recovery on demand, on the wire.

The Raft groups of one node, and who leads them, on the wire.

GetNodeStatus and InspectKey: what one node knows of itself and holds itself, on the wire.

InspectKey asks the node's own replica exactly what a coordinator would ask it (`Load`), past all
quorums: it works while the clock is doubted and while the others are away. A node that is no
replica of the key says that it holds nothing.

CreateSnapshot, ListSnapshots and DeleteSnapshot: one node's snapshots, on the wire.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final

from dynakv import limits
from dynakv.api.grpc.handler import QUEUE_FULL, Context, Method, timeout_ms, unary
from dynakv.core.record import Record, is_expired
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    Keyspace,
    Layout,
    Mode,
    group_shift,
    token_of,
)
from dynakv.errors import ErrorKind, Failure, RefusedError, StorageError, UsageError
from dynakv.interfaces import NodeAdmin, NodeView, PeerHandler, SnapshotManager
from dynakv.node.messages.peer import Header, PeerFailure, PeerResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.state.tasks import TaskState, TaskStatus
from dynakv.node.status import RaftStatus, ServerStatus, SnapshotState, SnapshotStatus, StoreStats
from dynakv.v1 import maintenance_pb2, raft_pb2, snapshots_pb2, tasks_pb2
from dynakv.v1 import node_status_pb2 as pb
from dynakv.version import __version__

SERVICE: Final = maintenance_pb2.DESCRIPTOR.services_by_name["Maintenance"]


def handlers(
    inbox: PeerHandler,
    admin: NodeAdmin,
    wall_ms: Callable[[], int],
    snapshots: SnapshotManager | None = None,
) -> dict[str, Method]:
    """Return the gRPC handler of each method of the Maintenance service, by method name.

    Args:
        inbox: The node to serve.
        admin: The node's status and maintenance operations.
        wall_ms: Returns the wall-clock time in Unix milliseconds.
        snapshots: The node's snapshots. If None, the snapshot methods are not served.
    """
    status, tasks, raft = (
        StatusMethods(inbox, admin, wall_ms),
        TaskMethods(inbox, admin),
        RaftMethods(inbox, admin),
    )
    methods = {
        "GetNodeStatus": unary(status.get, pb.GetNodeStatusRequest),
        "InspectKey": unary(status.inspect, pb.InspectKeyRequest),
        "ListTasks": unary(tasks.list, tasks_pb2.ListTasksRequest),
        "StartRepair": unary(tasks.repair, tasks_pb2.StartRepairRequest),
        "PauseRepair": unary(tasks.pause, tasks_pb2.PauseRepairRequest),
        "AcceptDataLoss": unary(tasks.accept_data_loss, tasks_pb2.AcceptDataLossRequest),
        "ListRaftGroups": unary(raft.list, raft_pb2.ListRaftGroupsRequest),
        "TakeLeadership": unary(raft.take, raft_pb2.TakeLeadershipRequest),
        "RebalanceLeaders": unary(raft.rebalance, raft_pb2.RebalanceLeadersRequest),
    }
    if snapshots is not None:
        snapshot = SnapshotMethods(inbox, snapshots, wall_ms)
        methods |= {
            "CreateSnapshot": unary(snapshot.create, snapshots_pb2.CreateSnapshotRequest),
            "ListSnapshots": unary(snapshot.list, snapshots_pb2.ListSnapshotsRequest),
            "DeleteSnapshot": unary(snapshot.delete, snapshots_pb2.DeleteSnapshotRequest),
        }
    return methods


_TASK_STATES: Final = {
    TaskState.RUNNING.value: tasks_pb2.TASK_STATE_RUNNING,
    TaskState.DONE.value: tasks_pb2.TASK_STATE_DONE,
    TaskState.FAILED.value: tasks_pb2.TASK_STATE_FAILED,
}


class TaskMethods:
    """Answers for one node."""

    def __init__(self, inbox: NodeView, admin: NodeAdmin) -> None:
        """Serve `inbox`."""
        self._inbox = inbox
        self._admin = admin

    async def list(
        self, request: tasks_pb2.ListTasksRequest, context: object
    ) -> tasks_pb2.ListTasksResponse:
        """Return the tasks that run and the last ones that ended."""
        del request, context
        figures, paused = self._admin.tasks()
        return tasks_pb2.ListTasksResponse(
            node_id=self._inbox.header().node_id,
            tasks=list(map(_encode_task, figures)),
            repair_paused=paused,
        )

    async def repair(
        self, request: tasks_pb2.StartRepairRequest, context: object
    ) -> tasks_pb2.StartRepairResponse:
        """Begin to compare with every peer. Raises UsageError for what does not exist."""
        del context
        group = request.group if request.HasField("group") else None
        keyspace_id = resolve_keyspace_id(self._inbox.layout(), request.keyspace, group)
        ids = self._admin.start_repair(keyspace_id, group)
        return tasks_pb2.StartRepairResponse(node_id=self._inbox.header().node_id, task_ids=ids)

    async def pause(
        self, request: tasks_pb2.PauseRepairRequest, context: object
    ) -> tasks_pb2.PauseRepairResponse:
        """Stop or resume what runs in the background; sessions under way end."""
        del context
        self._admin.pause_repair(paused=request.paused)
        return tasks_pb2.PauseRepairResponse(node_id=self._inbox.header().node_id)

    async def accept_data_loss(
        self, request: tasks_pb2.AcceptDataLossRequest, context: object
    ) -> tasks_pb2.AcceptDataLossResponse:
        """Let groups that recover answer, and damaged rows be healed, with what there is."""
        del context
        groups, rows = self._admin.accept_data_loss(
            resolve_keyspace_id(self._inbox.layout(), request.keyspace, None)
        )
        node_id = self._inbox.header().node_id
        return tasks_pb2.AcceptDataLossResponse(node_id=node_id, groups=groups, corrupt_rows=rows)


def resolve_keyspace_id(layout: Layout, name: str, group: int | None) -> int | None:
    """Return the id of a keyspace, None for no name. Raises UsageError for what does not exist."""
    if not name:
        if group is not None:
            raise UsageError(f"group {group} of which keyspace? name it in `keyspace`")
        return None
    keyspace = layout.keyspace(name)
    if keyspace is None:
        known = ", ".join(sorted(k.settings.name for k in layout.keyspaces))
        raise UsageError(f"keyspace {name!r} does not exist; there are: {known}")
    if group is not None and group >= len(keyspace.placement):
        last = len(keyspace.placement) - 1
        raise UsageError(f"keyspace {name!r} has no group {group}: they are 0 to {last}")
    return int(keyspace.keyspace_id)


def _encode_task(figures: TaskStatus) -> tasks_pb2.Task:
    return tasks_pb2.Task(
        task_id=figures.task_id,
        kind=figures.kind,
        subject=figures.subject,
        state=_TASK_STATES[figures.state],
        done=figures.done,
        total=figures.total,
        bytes=figures.bytes,
        age_ms=figures.age_ms,
        duration_ms=figures.duration_ms,
        remaining_ms=figures.remaining_ms,
        reason=figures.reason,
    )


class RaftMethods:
    """Answers for one node."""

    def __init__(self, inbox: NodeView, admin: NodeAdmin) -> None:
        """Serve `inbox`."""
        self._inbox = inbox
        self._admin = admin

    async def list(
        self, request: raft_pb2.ListRaftGroupsRequest, context: object
    ) -> raft_pb2.ListRaftGroupsResponse:
        """Return what the node knows of its groups. Raises UsageError for what is no keyspace."""
        del context
        self._raft_keyspace(request.keyspace, None)
        groups = [
            _encode_raft_group(figures)
            for figures in self._admin.raft_status()
            if request.keyspace in ("", figures.keyspace)
        ]
        return raft_pb2.ListRaftGroupsResponse(node_id=self._node_id(), groups=groups)

    async def take(
        self, request: raft_pb2.TakeLeadershipRequest, context: object
    ) -> raft_pb2.TakeLeadershipResponse:
        """Ask the leader of a group to hand over. Raises UsageError, RefusedError."""
        del context
        if not request.keyspace:
            raise UsageError("keyspace: name the keyspace of the group")
        keyspace_id = self._raft_keyspace(request.keyspace, request.group)
        assert keyspace_id is not None
        why = self._admin.take_leadership(keyspace_id, request.group)
        if why:
            raise RefusedError(
                f"{self._node_id()} cannot lead group {request.group} of keyspace"
                f" {request.keyspace!r}: {why}"
            )
        return raft_pb2.TakeLeadershipResponse(node_id=self._node_id())

    async def rebalance(
        self, request: raft_pb2.RebalanceLeadersRequest, context: object
    ) -> raft_pb2.RebalanceLeadersResponse:
        """Hand over what others should lead. Raises UsageError for what is no Raft keyspace."""
        del context
        groups = self._admin.rebalance_leaders(self._raft_keyspace(request.keyspace, None))
        return raft_pb2.RebalanceLeadersResponse(node_id=self._node_id(), groups=groups)

    def _node_id(self) -> str:
        return self._inbox.header().node_id

    def _raft_keyspace(self, name: str, group: int | None) -> int | None:
        layout = self._inbox.layout()
        keyspace_id = resolve_keyspace_id(layout, name, group)
        keyspace = layout.keyspace(name) if name else None
        if keyspace is not None and keyspace.settings.mode is not Mode.RAFT:
            mode = keyspace.settings.mode.value
            raise UsageError(f"keyspace {name!r} is {mode}: only Raft keyspaces have leaders")
        return keyspace_id


def _encode_raft_group(figures: RaftStatus) -> raft_pb2.RaftGroup:
    followers = [
        raft_pb2.RaftFollower(node_id=f.node_id, match=f.match, state=f.state, learner=f.learner)
        for f in figures.followers
    ]
    fields: dict[str, Any] = {
        name: getattr(figures, name) for name in figures.__struct_fields__ if name != "followers"
    }
    return raft_pb2.RaftGroup(**fields, followers=followers)


_CORRUPT_STATUSES: Final = (KeyStatus.CORRUPT, KeyStatus.CORRUPT_REPAIRABLE)


class StatusMethods:
    """Answers for one node."""

    def __init__(
        self,
        inbox: PeerHandler,
        admin: NodeAdmin,
        wall_ms: Callable[[], int],
        disk_timeout_ms: int = limits.api.STATUS_DISK_TIMEOUT_MS,
    ) -> None:
        """Serve `inbox`; `wall_ms` is the wall clock, `disk_timeout_ms` how long to wait for the
        disk.
        """
        self._inbox = inbox
        self._admin = admin
        self._disk_timeout_ms = disk_timeout_ms
        self._wall_ms = wall_ms

    async def get(
        self, request: pb.GetNodeStatusRequest, context: object
    ) -> pb.GetNodeStatusResponse:
        """Return what the node knows of itself."""
        del request, context
        response = _encode_status(self._admin.status(), self._inbox.header(), self._wall_ms())
        # A node whose disk hangs or failed still tells the rest.
        with contextlib.suppress(TimeoutError, StorageError):
            async with asyncio.timeout(self._disk_timeout_ms / 1000):
                response.store.CopyFrom(_encode_store_stats(await self._admin.store_stats()))
        return response

    async def inspect(
        self, request: pb.InspectKeyRequest, context: Context
    ) -> pb.InspectKeyResponse | Failure:
        """Return what the node itself holds under a key."""
        keyspace = _find_keyspace(self._inbox.layout(), request.keyspace or DEFAULT_KEYSPACE)
        key = request.key
        if not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
            raise UsageError(
                f"key has {len(key)} bytes: 1 to {limits.api.KEY_BYTES_MAX} bytes are allowed"
            )
        header = self._inbox.header()
        reply = await self._read_local_replica(
            header, ReplicaReadRequest(keyspace.keyspace_id, keyspace.epoch, [key]), context
        )
        if isinstance(reply, Failure):
            return reply
        if reply.statuses is not None and reply.statuses[0] is KeyStatus.RETRY:
            why = f"node {header.node_id} cannot say now what it holds; try again"
            return Failure(ErrorKind.UNAVAILABLE, why)
        token = token_of(key, hash_tags=keyspace.settings.hash_tags)
        group = token >> group_shift(keyspace.settings.groups)
        response = pb.InspectKeyResponse(
            node_id=header.node_id,
            hlc=header.hlc,
            token=token,
            group=group,
            replica=header.node_id in keyspace.placement[group],
        )
        if reply.statuses is not None and reply.statuses[0] in _CORRUPT_STATUSES:
            response.state = pb.RECORD_STATE_CORRUPT
        else:
            _fill_record(response, reply.records[0], self._wall_ms())
        return response

    async def _read_local_replica(
        self, header: Header, load: ReplicaReadRequest, context: Context
    ) -> ReplicaReadResponse | Failure:
        """Return the answer of this node's own replica."""
        answered: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def take(reply: PeerResponse) -> None:
            if not answered.done():  # done: the caller has gone away
                answered.set_result(reply)

        if not self._inbox.submit_peer_request(header.node_id, load, take, timeout_ms(context)):
            return QUEUE_FULL
        reply = await answered
        # the layout changed since we looked, or it waited too long
        if isinstance(reply, PeerFailure):
            return Failure(
                ErrorKind.UNAVAILABLE, f"this node's replica refused: {reply.reason.name}"
            )
        assert isinstance(reply, ReplicaReadResponse)
        return reply


def _find_keyspace(layout: Layout, name: str) -> Keyspace:
    keyspace = layout.keyspace(name)
    if keyspace is None:
        known = ", ".join(sorted(k.settings.name for k in layout.keyspaces))
        raise UsageError(f"keyspace {name!r} does not exist; there are: {known}")
    return keyspace


def _fill_record(response: pb.InspectKeyResponse, record: Record | None, now_ms: int) -> None:
    if record is None:
        response.state = pb.RECORD_STATE_ABSENT
        return
    if record.value is None:
        response.state = pb.RECORD_STATE_TOMBSTONE
    else:
        response.state = (
            pb.RECORD_STATE_EXPIRED if is_expired(record, now_ms) else pb.RECORD_STATE_VALUE
        )
        response.value_bytes = len(record.value)
    response.value_time = record.value_time
    response.value_writer = record.value_writer
    response.expires_at_ms = record.expiry_ms
    response.expiry_time = record.expiry_time
    response.expiry_writer = record.expiry_writer
    response.checksum = record.checksum


def _encode_status(figures: ServerStatus, header: Header, wall_ms: int) -> pb.GetNodeStatusResponse:
    node, queues = figures.node, figures.queues
    return pb.GetNodeStatusResponse(
        node_id=header.node_id,
        version=__version__,
        cluster_id=header.cluster_id,
        epoch=header.epoch,
        layout_digest=node.layout_digest,
        hlc=header.hlc,
        wall_ms=wall_ms,
        incarnation=header.incarnation,
        starts=node.starts,
        uptime_ms=figures.uptime_ms,
        commit_sequence=node.commit_sequence,
        clock=pb.ClockStatus(in_sync=node.clock_in_sync, jumps=node.clock_jumps),
        peers=[
            pb.PeerStatus(
                node_id=p.node_id,
                up=p.up,
                clock_offset_ms=p.clock_offset_ms,
                silent_ms=p.silent_ms,
            )
            for p in node.peers
        ],
        load=pb.LoadStatus(
            client_keys=queues.client_keys,
            peer_keys=queues.peer_keys,
            client_keys_max=queues.client_keys_max,
        ),
        cache=pb.CacheStatus(
            bytes=node.cache_bytes,
            bytes_max=node.cache_bytes_max,
            entries=node.cache_entries,
            hits=node.cache_hits,
            misses=node.cache_misses,
        ),
        counters=node.counters,
        disk_full=node.disk_full,
        recovering_groups=node.recovering_groups,
        corrupt_rows=node.corrupt_rows,
        shared_settings={"protocol version": header.version, **node.shared_settings},
        hints=[
            pb.HintStatus(node_id=h.node_id, rows=h.rows, bytes=h.bytes, age_ms=h.age_ms)
            for h in node.hints
        ],
        exchanges=[
            pb.ExchangeStatus(
                keyspace=r.keyspace, node_id=r.node_id, age_ms=r.age_ms, duration_ms=r.duration_ms
            )
            for r in node.exchanges
        ],
        tree_drifts=node.tree_drifts,
        downtime_ms_max=node.downtime_ms_max,
        gc=pb.GCStatus(tombstones_waiting=node.tombstones_waiting, waits_for=node.gc_waits_for),
    )


def _encode_store_stats(store: StoreStats) -> pb.StoreStatus:
    return pb.StoreStatus(
        rows_written=store.rows_written,
        database_bytes=store.database_bytes,
        wal_bytes=store.wal_bytes,
        disk_free_share=store.disk_free_share,
    )


_SNAPSHOT_STATES: Final = {
    SnapshotState.RUNNING: snapshots_pb2.SNAPSHOT_STATE_RUNNING,
    SnapshotState.COMPLETE: snapshots_pb2.SNAPSHOT_STATE_COMPLETE,
    SnapshotState.FAILED: snapshots_pb2.SNAPSHOT_STATE_FAILED,
}


class SnapshotMethods:
    """Answers for one node."""

    def __init__(
        self, inbox: NodeView, keeper: SnapshotManager, wall_ms: Callable[[], int]
    ) -> None:
        """Serve the snapshots of `keeper`; `wall_ms` is the wall clock."""
        self._inbox = inbox
        self._keeper = keeper
        self._wall_ms = wall_ms

    async def create(
        self, request: snapshots_pb2.CreateSnapshotRequest, context: object
    ) -> snapshots_pb2.CreateSnapshotResponse | Failure:
        """Begin a snapshot."""
        del context
        try:
            begun = self._keeper.begin(request.name)
        except RefusedError as error:
            return Failure(ErrorKind.UNAVAILABLE, str(error))
        except StorageError as error:
            return Failure(ErrorKind.PRECONDITION, str(error))
        return snapshots_pb2.CreateSnapshotResponse(snapshot=_encode_snapshot(begun))

    async def list(
        self, request: snapshots_pb2.ListSnapshotsRequest, context: object
    ) -> snapshots_pb2.ListSnapshotsResponse | Failure:
        """Return all snapshots."""
        del request, context
        try:
            found = await self._keeper.list_snapshots()
        except StorageError as error:
            return Failure(ErrorKind.PRECONDITION, str(error))
        return snapshots_pb2.ListSnapshotsResponse(
            node_id=self._inbox.header().node_id,
            wall_ms=self._wall_ms(),
            snapshots=map(_encode_snapshot, found),
        )

    async def delete(
        self, request: snapshots_pb2.DeleteSnapshotRequest, context: object
    ) -> snapshots_pb2.DeleteSnapshotResponse | Failure:
        """Remove a snapshot."""
        del context
        try:
            await self._keeper.delete(request.name)
        except StorageError as error:
            return Failure(ErrorKind.PRECONDITION, str(error))
        return snapshots_pb2.DeleteSnapshotResponse()


def _encode_snapshot(figures: SnapshotStatus) -> snapshots_pb2.Snapshot:
    return snapshots_pb2.Snapshot(
        name=figures.name,
        path=figures.path,
        state=_SNAPSHOT_STATES[figures.state],
        bytes_done=figures.bytes_done,
        bytes_estimated=figures.bytes_estimated,
        started_ms=figures.started_ms,
        duration_ms=figures.duration_ms,
        commit_sequence=figures.commit_sequence,
        error=figures.error,
    )
