"""Enforcement of the table in `permissions.py`, in front of all routes.

The gate exists only if authentication is on. A request that passes has its user's identity in
`request.state.caller`, unless its route is public.
"""

from collections.abc import Iterator
from re import Pattern
from typing import Final, NamedTuple

from fastapi import FastAPI
from fastapi.routing import iter_route_contexts
from starlette.routing import Match, compile_path
from starlette.types import ASGIApp, Receive, Scope, Send

from dynakv.api.http.permissions import ROUTE_PERMISSIONS, Requirement, route_name
from dynakv.api.http.problems import problem_response
from dynakv.core.auth.model import Permission
from dynakv.core.caller import Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl, ClientHandler

_CLUSTER_PERMISSIONS: Final = {
    Requirement.MONITOR: Permission.MONITOR,
    Requirement.ADMIN: Permission.ADMIN,
}
_UNDECLARED: Final = Failure(
    ErrorKind.DENIED, "this route declares no permission, which is a bug in DynaKV"
)


class RouteRule(NamedTuple):
    """One method of one route. `requirement` is None if the table has no entry for it."""

    name: str
    requirement: Requirement | None
    method: str
    pattern: Pattern[str]


def list_rules(app: FastAPI) -> Iterator[RouteRule]:
    """Yield a rule for each method of each route, in the order in which `app` tries them."""
    for route in iter_route_contexts(app.routes):
        assert route.path and route.methods, "the gate cannot protect a mounted application"  # noqa: PT018
        pattern, path, _ = compile_path(route.path)
        for method in sorted(route.methods):
            name = route_name(method, path)
            yield RouteRule(name, ROUTE_PERMISSIONS.get(name), method, pattern)


class RouteGate:
    """An ASGI application that passes only the permitted requests on to another one."""

    def __init__(
        self, inner: ASGIApp, routes: FastAPI, node: ClientHandler, access: AccessControl
    ) -> None:
        """Protect `inner`, which must serve the same routes as `routes`."""
        self._inner = inner
        self._routes = routes.routes
        self._node = node
        self._access = access
        self._rules: dict[str, list[RouteRule]] = {}
        for rule in list_rules(routes):
            self._rules.setdefault(rule.method, []).append(rule)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request. Its state must have the listener's `login`."""
        (name, requirement), state = self._find_requirement(scope), scope["state"]
        if requirement is not Requirement.PUBLIC:
            failure = await state["login"].authenticate()
            caller = state["caller"] = state["login"].caller
            if failure is None:
                failure = self._authorize(caller, name, requirement)
            if failure is not None:
                self._node.count_rejection(caller, failure.kind)
                await problem_response(failure, request_id=caller.request_id)(scope, receive, send)
                return
        await self._inner(scope, receive, send)

    def _find_requirement(self, scope: Scope) -> tuple[str, Requirement | None]:
        """Return the name of a request's route and its requirement, if it declares one."""
        path = scope["path"]
        for rule in self._rules.get(scope["method"], ()):
            if rule.pattern.match(path):
                return rule.name, rule.requirement
        # Any user may get the application's 404 or 405. A handler must never run without a rule,
        # even if the application matches paths more loosely than the patterns do.
        has_handler = any(route.matches({**scope})[0] is Match.FULL for route in self._routes)
        return "unknown route", None if has_handler else Requirement.LOGIN

    def _authorize(
        self, caller: Caller, name: str, requirement: Requirement | None
    ) -> Failure | None:
        if requirement is None:
            self._access.audit_denial(caller, name, _UNDECLARED)
            return _UNDECLARED
        return self._access.authorize(caller, name, _CLUSTER_PERMISSIONS.get(requirement))
