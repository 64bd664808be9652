"""Enforcement of the table in `permissions.py`, in front of all routes.

The gate exists only if authentication is on. A request that passes has its user's identity in
`request.state.caller`, unless its route is public.
"""

from collections.abc import Iterator
from re import Pattern
from typing import Final, NamedTuple

from fastapi import FastAPI
from fastapi.routing import iter_route_contexts
from starlette.routing import compile_path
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
    pattern: Pattern[str] | None


# The application answers with 404 or 405. Only users may learn which of the two applies.
_NO_ROUTE: Final = RouteRule("unknown route", Requirement.LOGIN, "", None)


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
        self._node = node
        self._access = access
        self._rules: dict[str, list[RouteRule]] = {}
        for rule in list_rules(routes):
            self._rules.setdefault(rule.method, []).append(rule)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request. Its state must have the listener's `login`."""
        rule, state = self._find_rule(scope["method"], scope["path"]), scope["state"]
        if rule.requirement is not Requirement.PUBLIC:
            failure = await state["login"].authenticate()
            caller = state["caller"] = state["login"].caller
            if failure is None:
                failure = self._authorize(rule, caller)
            if failure is not None:
                self._node.count_rejection(caller, failure.kind)
                await problem_response(failure, request_id=caller.request_id)(scope, receive, send)
                return
        await self._inner(scope, receive, send)

    def _find_rule(self, method: str, path: str) -> RouteRule:
        for rule in self._rules.get(method, ()):
            if rule.pattern is not None and rule.pattern.match(path):
                return rule
        return _NO_ROUTE

    def _authorize(self, rule: RouteRule, caller: Caller) -> Failure | None:
        if rule.requirement is None:
            self._access.audit_denial(caller, rule.name, _UNDECLARED)
            return _UNDECLARED
        return self._access.authorize(caller, rule.name, _CLUSTER_PERMISSIONS.get(rule.requirement))
