"""The liveness and readiness probes, for Kubernetes and load balancers.

Both depend only on this node. If readiness depended on a quorum, the failure of some nodes would
also take the others out of service, although they can still serve some keys and report the outage.
"""

from typing import Final, Literal

from fastapi import APIRouter
from msgspec import Struct
from starlette.responses import Response

from dynakv.api.http.cluster.routing import create_router, model_of, respond
from dynakv.api.http.problems import ProblemError
from dynakv.api.http.services import Services
from dynakv.errors import ErrorKind, Failure
from dynakv.node.state.problems import ProblemKind

# With any other problem, such as a full disk, the node still coordinates through other replicas.
_NOT_READY: Final = frozenset(
    {
        ProblemKind.CLOCK_OUT_OF_SYNC,
        ProblemKind.CLOCK_BEHIND,
        ProblemKind.RESTORED_ALONE,
        ProblemKind.SHUTTING_DOWN,
    }
)


class ProbeResult(Struct, frozen=True):
    """The result of a probe that has succeeded."""

    status: Literal["ok"] = "ok"


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes = create_router(prefix="")

    @routes.get("/livez", response_model=model_of(ProbeResult))
    async def check_liveness() -> Response:
        """Succeed as long as the node's event loop runs. A node exits after a fatal error."""
        return respond(ProbeResult())

    @routes.get("/readyz", response_model=model_of(ProbeResult))
    async def check_readiness() -> Response:
        """Fail with 503 while the node is stopping, or rejects requests because of its state."""
        for problem in services.admin.status().node.problems:
            if problem.kind in _NOT_READY:
                reason = f"{services.node.header().node_id} {problem.message}"
                if services.node.access is not None:  # The probe needs no login.
                    reason = "this node is not ready. The cluster's status shows the reason."
                raise ProblemError(Failure(ErrorKind.UNAVAILABLE, reason))
        return respond(ProbeResult())

    return routes
