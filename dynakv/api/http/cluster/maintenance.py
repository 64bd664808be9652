"""The routes for background tasks, repair, Raft groups and snapshots.

Each route calls the Maintenance service of the selected members. If only some of them fail, the
request succeeds, and `errors` in the response has the message of each by node ID.
"""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Query
from msgspec import Struct
from pydantic import Field
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.http.cluster.members import MemberResults, Members
from dynakv.api.http.cluster.routing import (
    Body,
    KeyspaceName,
    NodeName,
    create_router,
    find_keyspace,
    model_of,
    respond,
    respond_from_thread,
)
from dynakv.api.http.services import Services
from dynakv.interfaces import NodeView
from dynakv.reports.raft import RaftGroupReport, build_reports, summarize_group
from dynakv.reports.snapshots import NodeSnapshots, build_node_snapshots
from dynakv.reports.tasks import NodeTasks, build_node_tasks
from dynakv.v1 import raft_pb2, snapshots_pb2, tasks_pb2

_Group = Annotated[int, Field(ge=0, lt=limits.topology.GROUPS_MAX)]


class _NodeSelection(Body):
    nodes: list[NodeName] = Field(
        [], max_length=limits.topology.MEMBERS_MAX, description="The default is all members."
    )


class RepairScope(_NodeSelection):
    """The data to repair. The default is all keyspaces, and `group` requires `keyspace`."""

    keyspace: KeyspaceName | None = None
    group: _Group | None = None


class RepairSchedule(_NodeSelection):
    """The state of scheduled repair. A restart of a node resumes it there."""

    paused: bool


class LeaderTransfer(Body):
    """A Raft group, and the member that should become its leader."""

    keyspace: KeyspaceName
    group: _Group
    node: NodeName


class LeaderRebalance(Body):
    """The Raft keyspace whose leaders to rebalance. The default is all of them."""

    keyspace: KeyspaceName | None = None


class NewSnapshot(_NodeSelection):
    """A snapshot to create on each selected node."""

    name: str = Field(min_length=1, description="Letters, digits, '.', '_' and '-'.")


class CommandResult(Struct, frozen=True):
    """The members that carried out a request, and the error of each of the others."""

    nodes: list[str]
    errors: dict[str, str]


class StartedRepair(Struct, frozen=True):
    """The IDs of the new tasks by node ID, and the error of each member that started none."""

    task_ids: dict[str, list[int]]
    errors: dict[str, str]


class TaskListing(Struct, frozen=True):
    """The tasks of the members that responded, and the error of each of the others."""

    nodes: list[NodeTasks]
    errors: dict[str, str]


class RaftListing(Struct, frozen=True):
    """The Raft groups, and the error of each member that did not respond."""

    groups: list[RaftGroupReport]
    errors: dict[str, str]


class SnapshotListing(Struct, frozen=True):
    """The snapshots of the members that responded, and the error of each of the others."""

    nodes: list[NodeSnapshots]
    errors: dict[str, str]


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes, members = create_router(), Members(services.node, services.admin_client)
    _add_repair_routes(routes, services.node, members)
    _add_raft_routes(routes, services.node, members)
    _add_snapshot_routes(routes, members)
    return routes


def _add_repair_routes(routes: APIRouter, node: NodeView, members: Members) -> None:
    @routes.get("/tasks", response_model=model_of(TaskListing))
    async def list_tasks() -> Response:
        """List the running and the recently finished background tasks of every member."""
        results = await members.query("ListTasks", tasks_pb2.ListTasksRequest())
        nodes = list(map(build_node_tasks, results.responses.values()))
        return respond(TaskListing(nodes, results.errors))

    @routes.post("/repair", response_model=model_of(StartedRepair), status_code=HTTPStatus.ACCEPTED)
    async def start_repair(request: Request, body: RepairScope) -> Response:
        """Start an anti-entropy repair. The list of tasks shows its progress and its result."""
        keyspace = _check_keyspace(node, body.keyspace)
        message = tasks_pb2.StartRepairRequest(keyspace=keyspace, group=body.group)
        results = await members.command(request.state.caller, "StartRepair", message, body.nodes)
        task_ids = {name: list(response.task_ids) for name, response in results.responses.items()}
        return respond(StartedRepair(task_ids, results.errors), HTTPStatus.ACCEPTED)

    @routes.put("/repair/schedule", response_model=model_of(CommandResult))
    async def set_repair_schedule(request: Request, body: RepairSchedule) -> Response:
        """Pause or resume scheduled repair."""
        message = tasks_pb2.PauseRepairRequest(paused=body.paused)
        return _report(
            await members.command(request.state.caller, "PauseRepair", message, body.nodes)
        )


def _add_raft_routes(routes: APIRouter, node: NodeView, members: Members) -> None:
    accepted, result = HTTPStatus.ACCEPTED, model_of(CommandResult)

    @routes.get("/raft", response_model=model_of(RaftListing))
    async def list_raft_groups(keyspace: str = "") -> Response:
        """Show the leader and the followers of each group, in one Raft keyspace or in all."""
        message = raft_pb2.ListRaftGroupsRequest(keyspace=_check_keyspace(node, keyspace))
        results = await members.query("ListRaftGroups", message)
        return await respond_from_thread(
            lambda: RaftListing(
                list(map(summarize_group, build_reports(results.responses))), results.errors
            )
        )

    @routes.post("/raft/transfer", response_model=result, status_code=accepted)
    async def transfer_leadership(request: Request, body: LeaderTransfer) -> Response:
        """Start a leadership transfer. The list of Raft groups shows whether it succeeded."""
        keyspace = _check_keyspace(node, body.keyspace)
        message = raft_pb2.TakeLeadershipRequest(keyspace=keyspace, group=body.group)
        return _report(
            await members.command(request.state.caller, "TakeLeadership", message, [body.node]),
            accepted,
        )

    @routes.post("/raft/rebalance", response_model=result, status_code=accepted)
    async def rebalance_leaders(request: Request, body: LeaderRebalance) -> Response:
        """Start to transfer every Raft group to its preferred leader."""
        message = raft_pb2.RebalanceLeadersRequest(keyspace=_check_keyspace(node, body.keyspace))
        return _report(
            await members.command(request.state.caller, "RebalanceLeaders", message), accepted
        )


def _add_snapshot_routes(routes: APIRouter, members: Members) -> None:
    accepted, result = HTTPStatus.ACCEPTED, model_of(CommandResult)

    @routes.get("/snapshots", response_model=model_of(SnapshotListing))
    async def list_snapshots() -> Response:
        """List the snapshots of every member."""
        results = await members.query("ListSnapshots", snapshots_pb2.ListSnapshotsRequest())
        nodes = list(map(build_node_snapshots, results.responses.values()))
        return respond(SnapshotListing(nodes, results.errors))

    @routes.post("/snapshots", response_model=result, status_code=accepted)
    async def create_snapshot(request: Request, body: NewSnapshot) -> Response:
        """Start a snapshot on each member's own disk. The list of snapshots shows the progress."""
        message = snapshots_pb2.CreateSnapshotRequest(name=body.name)
        return _report(
            await members.command(request.state.caller, "CreateSnapshot", message, body.nodes),
            accepted,
        )

    @routes.delete("/snapshots/{name}", response_model=result)
    async def delete_snapshot(
        request: Request,
        name: str,
        node: Annotated[list[str], Query(default_factory=list, description="Default: all.")],
    ) -> Response:
        """Delete a snapshot on the given members."""
        message = snapshots_pb2.DeleteSnapshotRequest(name=name)
        return _report(await members.command(request.state.caller, "DeleteSnapshot", message, node))


def _check_keyspace(node: NodeView, name: str | None) -> str:
    """Return the name of an existing keyspace, or "" for all. Raise `ProblemError` otherwise."""
    return find_keyspace(node, node.layout().keyspaces, name).settings.name if name else ""


def _report(results: MemberResults, status: HTTPStatus = HTTPStatus.OK) -> Response:
    return respond(CommandResult(list(results.responses), results.errors), status)
