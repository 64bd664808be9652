"""Fake nodes for the tests of `dynakv-admin`: canned responses, and gRPC servers that can hang."""

import contextlib
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from dynakv.core.recipient import NODE_ID_HEADER
from dynakv.reports.replies import ClusterReplies, NodeReply
from dynakv.v1 import (
    keyspaces_pb2,
    raft_pb2,
    ring_changes_pb2,
    ring_pb2,
    snapshots_pb2,
    tasks_pb2,
)
from dynakv.v1 import node_status_pb2 as pb
from tests.cli.admin.ring.test_report import member, state_of
from tests.support.stubs import ClientPortServicer, serve_client_port


def state(
    count: int = 3,
    responder: str = "n1",
    down: Sequence[str] = (),
    *,
    keyspaces: int = 1,
    **fields: Any,
) -> ring_pb2.GetRingStateResponse:
    """Return the ring state of a cluster of n1 to n<count>, as the node `responder` reports it."""
    ring = state_of([member(i) for i in range(1, count + 1)], down)
    del ring.keyspaces[keyspaces:]
    ring.answered_by = responder
    for ring_member in ring.members:
        ring_member.client_address = f"{ring_member.node_id}:1"
    for name, value in fields.items():
        setattr(ring, name, value)
    return ring


def status(node: str, **fields: Any) -> pb.GetNodeStatusResponse:
    """Return the status of a healthy node, with `fields` overriding the defaults."""
    offsets: dict[str, int] = fields.pop("offsets", {})
    response = pb.GetNodeStatusResponse(
        node_id=node,
        version="0.1.0",
        starts=1,
        uptime_ms=192_000,
        clock=pb.ClockStatus(in_sync=True),
        load=pb.LoadStatus(client_keys_max=20_000),
        cache=pb.CacheStatus(hits=3, misses=1),
        store=pb.StoreStatus(database_bytes=3 << 20, disk_free_share=0.5),
        peers=[pb.PeerStatus(node_id=n, clock_offset_ms=ms) for n, ms in offsets.items()],
        counters={"puts": 5},
    )
    for name, value in fields.items():
        if name == "store" and value is None:
            response.ClearField("store")
        elif name in ("clock", "load", "cache", "store"):
            getattr(response, name).CopyFrom(value)
        elif name == "problems":
            response.problems.extend(pb.Problem(kind=k, message=m) for k, m in value.items())
        elif name == "counters":
            response.counters.update(value)
        else:
            setattr(response, name, value)
    return response


def healthy(count: int = 3) -> dict[str, NodeReply]:
    """Return the replies of all nodes of a healthy cluster, by address."""
    names = [f"n{i}" for i in range(1, count + 1)]
    return {f"{name}:1": NodeReply(state(count, name), status(name), 1.25) for name in names}


def cluster_replies(replies: dict[str, NodeReply]) -> ClusterReplies:
    return ClusterReplies(["n1:1"], replies, 1_200)


class FakeNode(ClientPortServicer):
    """A fake node that records requests. While `hangs` is set, it does not respond in time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.address = ""
        self.hangs = False
        self.hangs_after = ""  # The node starts to hang after it has responded to this method.
        self.delay_s = 0.0  # Added to every response.
        self.ring = ring_pb2.GetRingStateResponse()
        self.records: dict[bytes, pb.InspectKeyResponse] = {}
        self.released = threading.Event()
        # The results of successive ListTasks calls. The last one is repeated.
        self.task_lists: list[list[tasks_pb2.Task]] = [[]]
        self.repairs: list[tasks_pb2.StartRepairRequest] = []
        self.repair_ids = [7]  # One task ID for each peer to repair with.
        self.paused: list[bool] = []  # The values of the PauseRepair requests, in order.
        self.snapshots: list[snapshots_pb2.Snapshot] = []
        self.recovering_groups = 0
        self.recovering_raft_groups = 0  # If there are any, task 7 restarts them.
        self.accepted: list[str] = []  # The keyspaces of the AcceptDataLoss requests.
        self.keyspaces = keyspaces_pb2.ListKeyspacesResponse(answered_by=name, epoch=1)
        self.changes: list[Any] = []  # The keyspace and ring change requests that it has received.
        self.raft_groups: list[raft_pb2.RaftGroup] = []
        self.accepts_leadership = True  # If False, TakeLeadership has no effect.
        self.leadership_requests: list[tuple[str, int]] = []
        self.groups_to_hand_off = 0
        # If set, changes fail with this status.
        self.refusal: tuple[grpc.StatusCode, str] | None = None

    def GetRingState(self, request: Any, context: Any) -> ring_pb2.GetRingStateResponse:
        self._wait("GetRingState")
        return self.ring

    def GetNodeStatus(self, request: Any, context: Any) -> pb.GetNodeStatusResponse:
        self._wait()
        return status(
            self.name,
            recovering_groups=self.recovering_groups,
            recovering_raft_groups=self.recovering_raft_groups,
        )

    def InspectKey(self, request: Any, context: Any) -> pb.InspectKeyResponse:
        self._wait()
        absent = pb.InspectKeyResponse(node_id=self.name, state=pb.RECORD_STATE_ABSENT)
        return self.records.get(request.key, absent)

    def ListTasks(self, request: Any, context: Any) -> tasks_pb2.ListTasksResponse:
        self._wait()
        tasks = self.task_lists.pop(0) if len(self.task_lists) > 1 else self.task_lists[0]
        return tasks_pb2.ListTasksResponse(node_id=self.name, tasks=tasks)

    def StartRepair(self, request: Any, context: Any) -> tasks_pb2.StartRepairResponse:
        self._wait("StartRepair")
        self.repairs.append(request)
        return tasks_pb2.StartRepairResponse(node_id=self.name, task_ids=self.repair_ids)

    def AcceptDataLoss(self, request: Any, context: Any) -> tasks_pb2.AcceptDataLossResponse:
        self._wait()
        self.accepted.append(request.keyspace)
        return tasks_pb2.AcceptDataLossResponse(
            node_id=self.name,
            groups=self.recovering_groups,
            raft_task_id=7 if self.recovering_raft_groups else 0,
        )

    def PauseRepair(self, request: Any, context: Any) -> tasks_pb2.PauseRepairResponse:
        self._wait()
        self.paused.append(request.paused)
        return tasks_pb2.PauseRepairResponse(node_id=self.name)

    def ListRaftGroups(self, request: Any, context: Any) -> raft_pb2.ListRaftGroupsResponse:
        self._wait()
        return raft_pb2.ListRaftGroupsResponse(node_id=self.name, groups=self.raft_groups)

    def TakeLeadership(self, request: Any, context: Any) -> raft_pb2.TakeLeadershipResponse:
        self._wait()
        self.leadership_requests.append((request.keyspace, request.group))
        for group in self.raft_groups:
            if self.accepts_leadership and group.group == request.group:
                group.role = "leader"
        return raft_pb2.TakeLeadershipResponse(node_id=self.name)

    def RebalanceLeaders(self, request: Any, context: Any) -> raft_pb2.RebalanceLeadersResponse:
        self._wait()
        return raft_pb2.RebalanceLeadersResponse(node_id=self.name, groups=self.groups_to_hand_off)

    def CreateSnapshot(self, request: Any, context: Any) -> snapshots_pb2.CreateSnapshotResponse:
        self._wait()
        running = snapshots_pb2.SNAPSHOT_STATE_RUNNING
        started = snapshots_pb2.Snapshot(name=request.name or "given", path="/p", state=running)
        self.snapshots.append(started)
        return snapshots_pb2.CreateSnapshotResponse(snapshot=started)

    def ListSnapshots(self, request: Any, context: Any) -> snapshots_pb2.ListSnapshotsResponse:
        """Return the snapshots, and mark the running ones as complete for the next call."""
        self._wait()
        response = snapshots_pb2.ListSnapshotsResponse(
            node_id=self.name, wall_ms=10_000, snapshots=self.snapshots
        )
        for snapshot in self.snapshots:
            if snapshot.state == snapshots_pb2.SNAPSHOT_STATE_RUNNING:
                snapshot.state = snapshots_pb2.SNAPSHOT_STATE_COMPLETE
        return response

    def DeleteSnapshot(self, request: Any, context: Any) -> snapshots_pb2.DeleteSnapshotResponse:
        self._wait()
        if request.name not in [snapshot.name for snapshot in self.snapshots]:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"snapshot {request.name!r} is not")
        self.snapshots = [s for s in self.snapshots if s.name != request.name]
        return snapshots_pb2.DeleteSnapshotResponse()

    def ListKeyspaces(self, request: Any, context: Any) -> keyspaces_pb2.ListKeyspacesResponse:
        self._wait()
        return self.keyspaces

    def CreateKeyspace(self, request: Any, context: Any) -> keyspaces_pb2.CreateKeyspaceResponse:
        return keyspaces_pb2.CreateKeyspaceResponse(**self._record_change(request, context))

    def AlterKeyspace(self, request: Any, context: Any) -> keyspaces_pb2.AlterKeyspaceResponse:
        return keyspaces_pb2.AlterKeyspaceResponse(**self._record_change(request, context))

    def DropKeyspace(self, request: Any, context: Any) -> keyspaces_pb2.DropKeyspaceResponse:
        return keyspaces_pb2.DropKeyspaceResponse(**self._record_change(request, context))

    def ChangeRing(self, request: Any, context: Any) -> ring_changes_pb2.ChangeRingResponse:
        epoch = self._record_change(request, context)["epoch"]
        self.ring.staged.extend(request.changes)
        return ring_changes_pb2.ChangeRingResponse(epoch=epoch)

    def RevertRing(self, request: Any, context: Any) -> ring_changes_pb2.RevertRingResponse:
        epoch = self._record_change(request, context)["epoch"]
        return ring_changes_pb2.RevertRingResponse(epoch=epoch)

    def _record_change(self, request: Any, context: Any) -> dict[str, int]:
        self._wait()
        self.changes.append(request)
        if self.refusal is not None:
            context.abort(*self.refusal)
        return {"epoch": 5, "keyspace_id": 0xAB}

    def _wait(self, method: str = "") -> None:
        self.released.wait(10 if self.hangs else self.delay_s)
        self.hangs = self.hangs or (method != "" and method == self.hangs_after)


class _RecipientCheck(grpc.ServerInterceptor):
    """Rejects the calls that name another node, as a real node does."""

    def __init__(self, name: str) -> None:
        self._name = name

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        wanted = dict(handler_call_details.invocation_metadata).get(NODE_ID_HEADER, self._name)
        if wanted == self._name:
            return continuation(handler_call_details)

        def reject(request: Any, context: Any) -> None:
            context.set_trailing_metadata([(NODE_ID_HEADER, self._name)])
            context.abort(grpc.StatusCode.UNAVAILABLE, f"it reached node {self._name}")

        return grpc.unary_unary_rpc_method_handler(reject)


@contextlib.contextmanager
def cluster(count: int = 3) -> Iterator[list[FakeNode]]:
    """Run `count` fake nodes whose ring states contain each other's real client addresses."""
    nodes = [FakeNode(f"n{i}") for i in range(1, count + 1)]
    with contextlib.ExitStack() as stack:
        for node in nodes:
            server = grpc.server(
                ThreadPoolExecutor(max_workers=4), interceptors=[_RecipientCheck(node.name)]
            )
            serve_client_port(node, server)
            node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
            server.start()
            stack.callback(server.stop, None)
            stack.callback(node.released.set)
        for node in nodes:
            node.ring = state(count, node.name)
            for ring_member, other in zip(node.ring.members, nodes, strict=True):
                ring_member.client_address = other.address
        yield nodes
