"""The Maintenance service: the tasks, Raft groups, status and snapshots of a single node.

Each of these four topics has one class, and `handlers` combines them into the service. No method
needs a quorum, so all of them work while other nodes are down or the node's clock is out of sync.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from msgspec.structs import asdict

from dynakv import limits
from dynakv.api.common.submit import QUEUE_FULL
from dynakv.api.grpc.handler import (
    Context,
    ErrorResult,
    Method,
    Request,
    Serve,
    caller_of,
    failure_of,
    timeout_ms,
    unary,
)
from dynakv.core.auth.model import Permission
from dynakv.core.record import Record, is_expired
from dynakv.core.topology.failures import retryable_if_outdated, unknown_keyspace
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    Keyspace,
    Mode,
    group_shift,
    token_of,
)
from dynakv.errors import ErrorKind, Failure, RefusedError, StorageError, UsageError
from dynakv.interfaces import AccessControl, NodeAdmin, NodeView, PeerHandler, SnapshotManager
from dynakv.node.messages.peer import Header, PeerFailure, PeerResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.state.tasks import TaskState, TaskStatus
from dynakv.node.status import (
    PeerStatus,
    RaftStatus,
    ServerStatus,
    SnapshotState,
    SnapshotStatus,
    StoreStats,
)
from dynakv.v1 import maintenance_pb2, raft_pb2, snapshots_pb2, tasks_pb2
from dynakv.v1 import node_status_pb2 as pb
from dynakv.version import __version__

SERVICE: Final = maintenance_pb2.DESCRIPTOR.services_by_name["Maintenance"]

_CANCELLED: Final = Failure(ErrorKind.UNKNOWN, "the outcome is unknown: the call was cancelled")


def handlers(
    node: PeerHandler,
    admin: NodeAdmin,
    wall_ms: Callable[[], int],
    snapshots: SnapshotManager | None = None,
    access: AccessControl | None = None,
) -> dict[str, Method]:
    """Return the gRPC handler of each method of the Maintenance service, by method name.

    Args:
        node: The node to serve.
        admin: The node's status and maintenance operations.
        wall_ms: Returns the wall-clock time in Unix milliseconds.
        snapshots: The node's snapshots. If None, the snapshot methods are not served.
        access: Authorizes key inspection and audits changes. It is None on the peer port.
    """

    def change(method: Serve[Request], request_type: type[Request]) -> Method:
        return unary(method if access is None else _audited(access, method), request_type)

    status, tasks, raft = (
        StatusMethods(node, admin, wall_ms, access),
        TaskMethods(node, admin),
        RaftMethods(node, admin),
    )
    methods = {
        "GetNodeStatus": unary(status.get, pb.GetNodeStatusRequest),
        "InspectKey": unary(status.inspect, pb.InspectKeyRequest),
        "ListTasks": unary(tasks.list, tasks_pb2.ListTasksRequest),
        "StartRepair": change(tasks.repair, tasks_pb2.StartRepairRequest),
        "PauseRepair": change(tasks.pause, tasks_pb2.PauseRepairRequest),
        "AcceptDataLoss": change(tasks.accept_data_loss, tasks_pb2.AcceptDataLossRequest),
        "ListRaftGroups": unary(raft.list, raft_pb2.ListRaftGroupsRequest),
        "TakeLeadership": change(raft.take, raft_pb2.TakeLeadershipRequest),
        "RebalanceLeaders": change(raft.rebalance, raft_pb2.RebalanceLeadersRequest),
    }
    if snapshots is not None:
        snapshot = SnapshotMethods(node, snapshots, wall_ms)
        methods |= {
            "CreateSnapshot": change(snapshot.create, snapshots_pb2.CreateSnapshotRequest),
            "ListSnapshots": unary(snapshot.list, snapshots_pb2.ListSnapshotsRequest),
            "DeleteSnapshot": change(snapshot.delete, snapshots_pb2.DeleteSnapshotRequest),
        }
    return methods


def _audited(access: AccessControl, method: Serve[Request]) -> Serve[Request]:
    """Wrap a method so that its request and its outcome are written to the audit log."""

    async def serve(request: Request, context: Context) -> Message | ErrorResult:
        caller = caller_of(context)
        result: Message | ErrorResult = _CANCELLED
        try:
            result = await method(request, context)
        except Exception as error:  # noqa: BLE001
            result = failure_of(error, caller)
        finally:
            access.audit_change(
                caller,
                f"Maintenance/{request.DESCRIPTOR.name.removesuffix('Request')}",
                MessageToDict(request, preserving_proto_field_name=True),
                result if isinstance(result, Failure) else None,
            )
        return result

    return serve


_TASK_STATES: Final = {
    TaskState.RUNNING.value: tasks_pb2.TASK_STATE_RUNNING,
    TaskState.DONE.value: tasks_pb2.TASK_STATE_DONE,
    TaskState.FAILED.value: tasks_pb2.TASK_STATE_FAILED,
}


class TaskMethods:
    """The Maintenance methods that list background tasks and control repair."""

    def __init__(self, node: NodeView, admin: NodeAdmin) -> None:
        """Create the methods for one node."""
        self._node = node
        self._admin = admin

    async def list(
        self, request: tasks_pb2.ListTasksRequest, context: object
    ) -> tasks_pb2.ListTasksResponse:
        """Return the running tasks and the most recently finished ones."""
        del request, context
        tasks, paused = self._admin.tasks()
        return tasks_pb2.ListTasksResponse(
            node_id=self._node.header().node_id,
            tasks=list(map(_encode_task, tasks)),
            repair_paused=paused,
        )

    async def repair(
        self, request: tasks_pb2.StartRepairRequest, context: object
    ) -> tasks_pb2.StartRepairResponse:
        """Start a repair with every peer, of one shard group, one keyspace or all keyspaces.

        An unknown keyspace or shard group raises `UsageError`.
        """
        del context
        group = request.group if request.HasField("group") else None
        keyspace_id = resolve_keyspace_id(self._node, request.keyspace, group)
        ids = self._admin.start_repair(keyspace_id, group)
        return tasks_pb2.StartRepairResponse(node_id=self._node.header().node_id, task_ids=ids)

    async def pause(
        self, request: tasks_pb2.PauseRepairRequest, context: object
    ) -> tasks_pb2.PauseRepairResponse:
        """Pause or resume background repair. Pausing also stops the running repair sessions."""
        del context
        self._admin.pause_repair(paused=request.paused)
        return tasks_pb2.PauseRepairResponse(node_id=self._node.header().node_id)

    async def accept_data_loss(
        self, request: tasks_pb2.AcceptDataLossRequest, context: object
    ) -> tasks_pb2.AcceptDataLossResponse:
        """Stop waiting for other replicas to restore this node's lost data.

        The affected shard groups (token ranges) then serve reads again from the data that is left.
        """
        del context
        keyspace_id = resolve_keyspace_id(self._node, request.keyspace, None)
        groups = self._admin.accept_data_loss(keyspace_id)
        raft_task_id = self._admin.accept_raft_data_loss(keyspace_id)
        node_id = self._node.header().node_id
        return tasks_pb2.AcceptDataLossResponse(
            node_id=node_id, groups=groups, raft_task_id=raft_task_id
        )


def resolve_keyspace_id(node: NodeView, name: str, group: int | None) -> int | None:
    """Return the ID of the named keyspace, or None if the name is empty, which means all keyspaces.

    Raises:
        UsageError: The keyspace or the group does not exist, or a group is given without a
            keyspace.
        RefusedError: The node does not know the keyspace, but its layout may be out of date.
    """
    if not name:
        if group is not None:
            raise UsageError(f"group {group} was given without a keyspace. Set `keyspace` too.")
        return None
    keyspace = _find_keyspace(node, name)
    if group is not None and group >= len(keyspace.placement):
        last = len(keyspace.placement) - 1
        raise UsageError(f"keyspace {name!r} has no group {group}. Its groups are 0 to {last}.")
    return int(keyspace.keyspace_id)


def _encode_task(task: TaskStatus) -> tasks_pb2.Task:
    return tasks_pb2.Task(
        task_id=task.task_id,
        kind=task.kind,
        subject=task.subject,
        state=_TASK_STATES[task.state],
        done=task.done,
        total=task.total,
        bytes=task.bytes,
        age_ms=task.age_ms,
        duration_ms=task.duration_ms,
        remaining_ms=task.remaining_ms,
        reason=task.reason,
    )


class RaftMethods:
    """The Maintenance methods that list Raft groups and transfer their leadership."""

    def __init__(self, node: NodeView, admin: NodeAdmin) -> None:
        """Create the methods for one node."""
        self._node = node
        self._admin = admin

    async def list(
        self, request: raft_pb2.ListRaftGroupsRequest, context: object
    ) -> raft_pb2.ListRaftGroupsResponse:
        """Return the status of the node's Raft groups, in one Raft keyspace or in all of them."""
        del context
        self._raft_keyspace(request.keyspace, None)
        groups = [
            _encode_raft_group(status)
            for status in self._admin.raft_status()
            if request.keyspace in ("", status.keyspace)
        ]
        return raft_pb2.ListRaftGroupsResponse(node_id=self._node_id(), groups=groups)

    async def take(
        self, request: raft_pb2.TakeLeadershipRequest, context: object
    ) -> raft_pb2.TakeLeadershipResponse:
        """Request that the leader of a Raft group transfers its leadership to this node.

        Raises:
            UsageError: The group does not exist, or its keyspace is not in Raft mode.
            RefusedError: This node cannot become the leader at the moment.
        """
        del context
        if not request.keyspace:
            raise UsageError("keyspace is empty. Set it to the keyspace of the Raft group.")
        keyspace_id = self._raft_keyspace(request.keyspace, request.group)
        assert keyspace_id is not None
        reason = self._admin.take_leadership(keyspace_id, request.group)
        if reason:
            raise RefusedError(
                f"{self._node_id()} cannot lead group {request.group} of keyspace"
                f" {request.keyspace!r}: {reason}"
            )
        return raft_pb2.TakeLeadershipResponse(node_id=self._node_id())

    async def rebalance(
        self, request: raft_pb2.RebalanceLeadersRequest, context: object
    ) -> raft_pb2.RebalanceLeadersResponse:
        """Start to transfer the Raft groups that this node leads to their preferred leaders."""
        del context
        groups = self._admin.rebalance_leaders(self._raft_keyspace(request.keyspace, None))
        return raft_pb2.RebalanceLeadersResponse(node_id=self._node_id(), groups=groups)

    def _node_id(self) -> str:
        return self._node.header().node_id

    def _raft_keyspace(self, name: str, group: int | None) -> int | None:
        layout = self._node.layout()
        keyspace_id = resolve_keyspace_id(self._node, name, group)
        keyspace = layout.keyspace(name) if name else None
        if keyspace is not None and keyspace.settings.mode is not Mode.RAFT:
            mode = keyspace.settings.mode.value
            reason = f"keyspace {name!r} is in {mode} mode, and only Raft keyspaces have leaders"
            raise _for_client(self._node, Failure(ErrorKind.INVALID, reason)).to_exception()
        return keyspace_id


def _encode_raft_group(status: RaftStatus) -> raft_pb2.RaftGroup:
    followers = [
        raft_pb2.RaftFollower(node_id=f.node_id, match=f.match, state=f.state, learner=f.learner)
        for f in status.followers
    ]
    fields: dict[str, Any] = {
        name: getattr(status, name) for name in status.__struct_fields__ if name != "followers"
    }
    return raft_pb2.RaftGroup(**fields, followers=followers)


class StatusMethods:
    """The Maintenance methods that report the node's status and its own copy of a key."""

    def __init__(
        self,
        node: PeerHandler,
        admin: NodeAdmin,
        wall_ms: Callable[[], int],
        access: AccessControl | None = None,
    ) -> None:
        """Create the methods for one node. `wall_ms` returns the Unix time in ms."""
        self._node = node
        self._admin = admin
        self._wall_ms = wall_ms
        self._access = access

    async def get(
        self, request: pb.GetNodeStatusRequest, context: object
    ) -> pb.GetNodeStatusResponse:
        """Return the node's status and statistics."""
        del request, context
        response = _encode_status(self._admin.status(), self._node.header(), self._wall_ms())
        with contextlib.suppress(StorageError):  # The node still reports everything else.
            response.store.CopyFrom(_encode_store_stats(self._admin.store_stats()))
        return response

    async def inspect(
        self, request: pb.InspectKeyRequest, context: Context
    ) -> pb.InspectKeyResponse | Failure:
        """Describe the record that this node stores under a key, without contacting other nodes.

        It sends the local replica the same read that a coordinator would send. A node that is not a
        replica of the key reports that the record is absent.
        """
        name, key = request.keyspace or DEFAULT_KEYSPACE, request.key
        if (failure := self._authorize_inspection(context, name, key)) is not None:
            return failure
        keyspace = _find_keyspace(self._node, name)
        if not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
            raise UsageError(
                f"key has {len(key)} bytes, but must have 1 to {limits.api.KEY_BYTES_MAX} bytes"
            )
        header = self._node.header()
        result = await self._read_local_replica(
            header, ReplicaReadRequest(keyspace.keyspace_id, keyspace.epoch, [key]), context
        )
        if isinstance(result, Failure):
            return result
        if result.statuses is not None and result.statuses[0] is KeyStatus.RETRY:
            reason = f"node {header.node_id} cannot read the key at the moment. Retry later."
            return Failure(ErrorKind.UNAVAILABLE, reason)
        token = token_of(key, hash_tags=keyspace.settings.hash_tags)
        group = token >> group_shift(keyspace.settings.groups)
        response = pb.InspectKeyResponse(
            node_id=header.node_id,
            hlc=header.hlc,
            token=token,
            group=group,
            replica=header.node_id in keyspace.placement[group],
        )
        _fill_record(response, result.records[0], self._wall_ms())
        return response

    def _authorize_inspection(self, context: Context, keyspace: str, key: bytes) -> Failure | None:
        """Return a failure unless the user may read the key and its keyspace exists."""
        access = self._access
        if access is None:
            return None
        caller, operation = caller_of(context), "Maintenance/InspectKey"
        failure = access.authorize(caller, operation, Permission.READ, keyspace, [key])
        if failure is not None:
            return failure
        if self._node.layout().keyspace(keyspace) is None:  # The usual error names all keyspaces.
            reason = f"keyspace {keyspace!r} does not exist"
            return _for_client(self._node, Failure(ErrorKind.INVALID, reason))
        if keyspace in access.audited_keyspaces:
            access.audit_data(caller, operation, keyspace, [key])
        return None

    async def _read_local_replica(
        self, header: Header, request: ReplicaReadRequest, context: Context
    ) -> ReplicaReadResponse | Failure:
        """Send a read to this node's own replica and wait for the response."""
        future: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def respond(response: PeerResponse) -> None:
            if not future.done():  # It is done already if the call was cancelled.
                future.set_result(response)

        if not self._node.submit_peer_request(
            header.node_id, request, respond, timeout_ms(context)
        ):
            return QUEUE_FULL
        response = await future
        # The read fails if the layout has changed in the meantime, or if it was queued for too
        # long.
        if isinstance(response, PeerFailure):
            return Failure(
                ErrorKind.UNAVAILABLE,
                f"this node's replica rejected the read: {response.reason.name}",
            )
        assert isinstance(response, ReplicaReadResponse)
        if response.statuses == [KeyStatus.RECOVERING]:
            return Failure(
                ErrorKind.UNAVAILABLE, "this node's replica is recovering and serves no reads yet"
            )
        return response


def _for_client(node: NodeView, failure: Failure) -> Failure:
    return retryable_if_outdated(failure, is_outdated=node.may_have_old_layout())


def _find_keyspace(node: NodeView, name: str) -> Keyspace:
    layout = node.layout()
    keyspace = layout.keyspace(name)
    if keyspace is None:
        failure = unknown_keyspace(name, (k.settings.name for k in layout.keyspaces))
        raise _for_client(node, failure).to_exception()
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


def _encode_load(status: ServerStatus) -> pb.LoadStatus:
    queues = status.queues
    return pb.LoadStatus(
        client_keys=queues.client_keys,
        peer_keys=queues.peer_keys,
        client_keys_max=queues.client_keys_max,
        clients=pb.ConnectionStatus(**asdict(status.clients)),
        peers=pb.ConnectionStatus(**asdict(status.peers)),
        requests=pb.RequestLoad(**asdict(status.load)),
    )


def _encode_peer(peer: PeerStatus) -> pb.PeerStatus:
    return pb.PeerStatus(
        node_id=peer.node_id,
        up=peer.up,
        clock_offset_ms=peer.clock_offset_ms,
        silent_ms=peer.silent_ms,
    )


def _encode_status(status: ServerStatus, header: Header, wall_ms: int) -> pb.GetNodeStatusResponse:
    node = status.node
    backup = node.last_backup
    return pb.GetNodeStatusResponse(
        last_backup_started_ms=backup.started_ms if backup else 0,
        last_backup_name=backup.name if backup else "",
        node_id=header.node_id,
        version=__version__,
        cluster_version=header.version,
        newest_protocol_version=header.newest_version,
        advertised=status.advertised,
        host=pb.HostStatus(**asdict(status.host)),
        cluster_id=header.cluster_id,
        epoch=header.epoch,
        layout_digest=node.layout_digest,
        hlc=header.hlc,
        wall_ms=wall_ms,
        incarnation=header.incarnation,
        starts=node.starts,
        uptime_ms=status.uptime_ms,
        commit_sequence=node.commit_sequence,
        clock=pb.ClockStatus(in_sync=node.clock_in_sync, jumps=node.clock_jumps),
        peers=map(_encode_peer, node.peers),
        load=_encode_load(status),
        cache=pb.CacheStatus(
            bytes=node.cache_bytes,
            bytes_max=node.cache_bytes_max,
            entries=node.cache_entries,
            hits=node.cache_hits,
            misses=node.cache_misses,
        ),
        memory=pb.MemoryStatus(**asdict(status.memory)),
        tls=pb.TlsStatus(**asdict(status.tls)) if status.tls else None,
        counters=node.counters,
        disk_full=node.disk_full,
        recovering_groups=node.recovering_groups,
        recovering_raft_groups=node.recovering_raft_groups,
        differing_raft_groups=node.differing_raft_groups,
        shared_settings=node.shared_settings,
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
        problems=[pb.Problem(kind=p.kind.value, message=p.message) for p in node.problems],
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
    """The Maintenance methods that create, list and delete snapshots of the node's database."""

    def __init__(
        self, node: NodeView, snapshots: SnapshotManager, wall_ms: Callable[[], int]
    ) -> None:
        """Create the methods for one node. `wall_ms` returns the Unix time in ms."""
        self._node = node
        self._snapshots = snapshots
        self._wall_ms = wall_ms

    async def create(
        self, request: snapshots_pb2.CreateSnapshotRequest, context: object
    ) -> snapshots_pb2.CreateSnapshotResponse | Failure:
        """Start writing a snapshot in the background, and return its initial status."""
        del context
        try:
            started = self._snapshots.begin(request.name)
        except RefusedError as error:
            # The node is available, but it is writing another snapshot or lacks the disk space.
            return Failure(ErrorKind.EXHAUSTED, str(error))
        except StorageError as error:
            return Failure(ErrorKind.UNAVAILABLE, str(error))
        return snapshots_pb2.CreateSnapshotResponse(snapshot=_encode_snapshot(started))

    async def list(
        self, request: snapshots_pb2.ListSnapshotsRequest, context: object
    ) -> snapshots_pb2.ListSnapshotsResponse | Failure:
        """Return the status of all of the node's snapshots."""
        del request, context
        try:
            snapshots = await self._snapshots.list_snapshots()
        except StorageError as error:
            return Failure(ErrorKind.UNAVAILABLE, str(error))
        return snapshots_pb2.ListSnapshotsResponse(
            node_id=self._node.header().node_id,
            wall_ms=self._wall_ms(),
            snapshots=map(_encode_snapshot, snapshots),
        )

    async def delete(
        self, request: snapshots_pb2.DeleteSnapshotRequest, context: object
    ) -> snapshots_pb2.DeleteSnapshotResponse | Failure:
        """Delete the named snapshot from the node's disk."""
        del context
        try:
            await self._snapshots.delete(request.name)
        except StorageError as error:
            return Failure(ErrorKind.UNAVAILABLE, str(error))
        return snapshots_pb2.DeleteSnapshotResponse()


def _encode_snapshot(snapshot: SnapshotStatus) -> snapshots_pb2.Snapshot:
    return snapshots_pb2.Snapshot(
        name=snapshot.name,
        path=snapshot.path,
        state=_SNAPSHOT_STATES[snapshot.state],
        bytes_done=snapshot.bytes_done,
        bytes_estimated=snapshot.bytes_estimated,
        started_ms=snapshot.started_ms,
        duration_ms=snapshot.duration_ms,
        commit_sequence=snapshot.commit_sequence,
        error=snapshot.error,
    )
