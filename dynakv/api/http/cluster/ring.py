"""The routes that show the ring, and that stage, plan, apply and revert changes of its members."""

from typing import Annotated, Literal

from fastapi import APIRouter
from msgspec import Struct
from pydantic import Field
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.http.cluster.members import Members
from dynakv.api.http.cluster.routing import (
    Body,
    IfEpoch,
    LayoutChangeResult,
    NodeName,
    create_router,
    find_keyspace,
    model_of,
    respond,
    respond_from_thread,
    submit_change,
)
from dynakv.api.http.services import Services
from dynakv.codec.layout import decode_member_changes
from dynakv.core.topology import layout
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, Member, NodeId
from dynakv.reports.plan import ChangePlan, add_estimates, build_plan
from dynakv.reports.progress import describe_change
from dynakv.reports.ring import RingReport, build_report
from dynakv.v1.node_status_pb2 import GetNodeStatusRequest
from dynakv.v1.ring_pb2 import GetRingStateResponse

_Zone = Annotated[str, Field(max_length=limits.topology.ZONE_BYTES_MAX)]
_Weight = Annotated[int, Field(ge=0, le=limits.topology.WEIGHT_MAX)]


class _NewMember(Body):
    node: NodeName
    address: str = Field(min_length=1, description="The host:port of the new node's peer port.")
    zone: _Zone = ""
    region: _Zone = ""
    weight: _Weight = 1

    def to_member(self) -> Member:
        return Member(NodeId(self.node), self.address, self.zone, self.region, self.weight)


class JoinChange(_NewMember):
    """The addition of a node."""

    action: Literal["join"]


class ReplaceChange(_NewMember):
    """The addition of a node that takes over the shard groups of the member `replaces`."""

    action: Literal["replace"]
    replaces: NodeName


class LeaveChange(Body):
    """The removal of a member. If it is up, it hands off its data and then stops."""

    action: Literal["leave"]
    node: NodeName


class WeightChange(Body):
    """A change of a member's share of the data."""

    action: Literal["set_weight"]
    node: NodeName
    weight: _Weight


class ZoneChange(Body):
    """The move of a member to another zone."""

    action: Literal["set_zone"]
    node: NodeName
    zone: _Zone


_Change = JoinChange | ReplaceChange | LeaveChange | WeightChange | ZoneChange


class RingChanges(Body):
    """Membership changes to stage."""

    changes: list[Annotated[_Change, Field(discriminator="action")]] = Field(
        min_length=1, max_length=limits.topology.MEMBERS_MAX
    )
    if_epoch: IfEpoch = 0


class RingApproval(Body):
    """The approval of the staged changes. Take `if_epoch` from the plan that was reviewed."""

    force: bool = Field(
        default=False, description="Do not wait for replicas that are down. Reads may be stale."
    )
    if_epoch: IfEpoch = 0


class RingReversal(Body):
    """The condition for discarding or reverting a ring change."""

    if_epoch: IfEpoch = 0


class StagedPlan(Struct, frozen=True):
    """The staged changes and the data that they would move. `plan` is null if there are none."""

    epoch: int
    staged: list[str]
    plan: ChangePlan | None


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes, node = create_router("/v1/cluster/ring"), services.node
    members, changed = Members(node, services.admin_client), model_of(LayoutChangeResult)

    @routes.get("", response_model=model_of(RingReport))
    async def get_ring(keyspace: str = DEFAULT_KEYSPACE) -> Response:
        """Show the members and the replicas of each shard group, as this node sees them."""
        state = await members.ring_state()
        find_keyspace(node, node.layout().keyspaces, keyspace)
        return await respond_from_thread(lambda: build_report(state, keyspace, groups=True))

    @routes.post("/changes", response_model=changed)
    async def stage_ring_changes(request: Request, body: RingChanges) -> Response:
        """Stage membership changes. No data moves until they are applied."""
        change = ChangeRing(tuple(map(_decode_change, body.changes)), if_epoch=body.if_epoch)
        return respond(await submit_change(node, request, change))

    @routes.get("/plan", response_model=model_of(StagedPlan))
    async def get_ring_plan() -> Response:
        """Show the staged changes, and estimate the data that they would move."""
        state = await members.ring_state()
        statuses = (await members.query("GetNodeStatus", GetNodeStatusRequest())).responses
        sizes = {n: s.store.database_bytes for n, s in statuses.items() if s.HasField("store")}
        return await respond_from_thread(lambda: _build_staged_plan(state, sizes))

    @routes.post("/apply", response_model=changed)
    async def apply_ring_changes(request: Request, body: RingApproval) -> Response:
        """Apply all staged changes. The data moves afterwards, and the ring shows the progress."""
        change = ChangeRing(apply=True, force=body.force, if_epoch=body.if_epoch)
        return respond(await submit_change(node, request, change))

    @routes.post("/revert", response_model=changed)
    async def revert_ring_changes(request: Request, body: RingReversal) -> Response:
        """Discard the staged changes or, if there are none, revert the running change."""
        return respond(await submit_change(node, request, RevertRing(body.if_epoch)))

    return routes


def _decode_change(change: _Change) -> layout.MemberChange:
    match change:
        case JoinChange():
            return layout.Join(change.to_member())
        case ReplaceChange():
            return layout.Replace(NodeId(change.replaces), change.to_member())
        case LeaveChange():
            return layout.Leave(NodeId(change.node))
        case WeightChange():
            return layout.SetWeight(NodeId(change.node), change.weight)
        case ZoneChange():
            return layout.SetZone(NodeId(change.node), change.zone)


def _build_staged_plan(state: GetRingStateResponse, sizes: dict[str, int]) -> StagedPlan:
    staged = decode_member_changes(state.staged)
    plan = add_estimates(build_plan(state, staged), sizes) if staged else None
    return StagedPlan(state.epoch, list(map(describe_change, staged)), plan)
