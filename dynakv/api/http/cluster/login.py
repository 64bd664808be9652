"""The route that exchanges a password or a client certificate for a token."""

from fastapi import APIRouter
from msgspec import Struct
from starlette.requests import Request
from starlette.responses import Response

from dynakv.api.common.accounts import Accounts
from dynakv.api.http.cluster.routing import create_router, model_of, require, respond
from dynakv.api.http.services import Services


class LoginResult(Struct, frozen=True):
    """A token for the header `Authorization: Bearer`, and the Unix time at which it expires."""

    user: str
    token: str
    expires_at_ms: int


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes = create_router()

    @routes.post("/login", response_model=model_of(LoginResult))
    async def log_in(request: Request) -> Response:
        """Return a token for the user of this request, which every node of the cluster accepts."""
        caller = request.state.caller
        issued = require(Accounts(services.node, caller).issue_token())
        return respond(LoginResult(caller.identity.user, issued.token, issued.expires_ms))

    return routes
