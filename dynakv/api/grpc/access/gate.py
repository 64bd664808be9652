"""Authentication of each gRPC call, and enforcement of the table in `permissions.py`.

Every call carries its own credentials: the `authorization` metadata, or else the connection's
client certificate. A call that passes reaches its method with the user's identity in its `Caller`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from hmac import compare_digest
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

import grpc
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.grpc.access.permissions import PERMISSIONS, Requirement
from dynakv.api.grpc.engine.call import Call, EngineMethod, UnaryRequestMethod
from dynakv.api.grpc.handler import Context, Method, caller_of
from dynakv.api.grpc.status import status_of
from dynakv.core.auth.model import AuthState, Identity, Permission
from dynakv.core.caller import GRPC_CALLER, Api, Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import isolate
from dynakv.interfaces import AccessControl, ClientHandler
from dynakv.security.credentials import AUTHORIZATION_HEADER, LoginResult
from dynakv.security.tls import certificate_of_grpc_call

_AUTHORIZATION: Final = AUTHORIZATION_HEADER.encode()
_NO_HEADER: Final = b"\0"  # HTTP/2 does not allow this value.
_CLUSTER_PERMISSIONS: Final = {
    Requirement.MONITOR: Permission.MONITOR,
    Requirement.ADMIN: Permission.ADMIN,
}
_UNDECLARED: Final = Failure(ErrorKind.DENIED, "this method has no declared permission")

# A method's name in the audit log, such as "KVStore/Put", and its requirement, if it has one.
_Rule = tuple[str, Requirement | None]


class _RecentLogin(NamedTuple):
    """The latest login on a connection, which later calls with the same credentials reuse.

    Only methods whose requests are authorized later reuse it, and that step checks its expiry.
    """

    header: bytes
    caller: Caller  # It has no request ID and no trace context.
    users: AuthState | None  # The login is not reused once these have changed.
    until_s: float


class CallGate(grpc.aio.ServerInterceptor):
    """Decides whether a call reaches its method.

    The engine `nghttp2` calls `admit`, and the engine `grpcio` uses this object as an interceptor.
    """

    def __init__(self, node: ClientHandler, access: AccessControl) -> None:
        """Create the gate of a client port. `node` counts the rejected calls."""
        self._node = node
        self._access = access
        self._rules: dict[bytes, _Rule] = {
            f"/{service}/{name}".encode(): (f"{service.rpartition('.')[2]}/{name}", requirement)
            for service, methods in PERMISSIONS.items()
            for name, requirement in methods.items()
        }

    def _find_rule(self, path: bytes) -> _Rule:
        return self._rules.get(path) or (path.decode(errors="replace"), None)

    def _authorize(self, rule: _Rule, caller: Caller, login: LoginResult) -> Caller | Failure:
        """Return the caller with its identity, or count the call as rejected and return why."""
        operation, requirement = rule
        failure = None
        if type(login) is Identity:
            caller = replace(caller, identity=login)
            if requirement is Requirement.REQUEST:
                return caller
            if requirement is None:
                failure = _UNDECLARED
                self._access.audit_denial(caller, operation, failure)
            else:
                permission = _CLUSTER_PERMISSIONS.get(requirement)
                failure = self._access.authorize(caller, operation, permission)
        else:
            assert isinstance(login, Failure)
            failure = login
        if failure is None:
            return caller
        self._node.count_rejection(caller, failure.kind)
        return failure

    # --- The engine nghttp2 ------------------------------------------------------------------

    def admit(self, call: Call, method: EngineMethod) -> None:
        """Accept or fail a call whose headers have arrived, now or when its login has finished."""
        headers, connection = call.headers, call.connection
        rule = self._find_rule(headers[b":path"])
        caller, recent = call.caller, connection.gate_state
        if (
            type(recent) is _RecentLogin
            and rule[1] is Requirement.REQUEST
            and compare_digest(headers.get(_AUTHORIZATION, _NO_HEADER), recent.header)
            and recent.users is self._node.layout().auth
            and connection.now_s() < recent.until_s
        ):
            call.caller = (
                recent.caller
                if caller is GRPC_CALLER
                else replace(caller, identity=recent.caller.identity, source=connection.source)
            )
            call.accept(method)
            return
        caller = call.caller = Caller(
            Api.GRPC, caller.request_id, caller.traceparent, None, connection.source
        )
        if rule[1] is Requirement.PUBLIC:
            call.held_bytes_max = limits.security.PUBLIC_CALL_BYTES_MAX
            call.accept(method)
            return
        login = self._access.authenticate_request(
            headers.get(_AUTHORIZATION), connection.certificate, caller
        )
        if isinstance(login, asyncio.Future):
            call.pause()
            finish = partial(self._resume, call, method, rule)
            login.add_done_callback(isolate("admitting a gRPC call", finish, call.close))
            return
        if isinstance(login, Identity):
            connection.gate_state = _RecentLogin(
                headers.get(_AUTHORIZATION, _NO_HEADER),
                Caller(Api.GRPC, identity=login, source=connection.source),
                self._node.layout().auth,
                connection.now_s() + limits.security.LOGIN_REUSE_MS / 1000,
            )
        self._accept_or_fail(call, method, rule, login)

    def _resume(
        self, call: Call, method: EngineMethod, rule: _Rule, login: asyncio.Future[LoginResult]
    ) -> None:
        if not call.finished and not login.cancelled():
            self._accept_or_fail(call, method, rule, login.result())
            call.resume()

    def _accept_or_fail(
        self, call: Call, method: EngineMethod, rule: _Rule, login: LoginResult
    ) -> None:
        result = self._authorize(rule, call.caller, login)
        if isinstance(login, Identity):
            call.connection.record_login()
        if isinstance(result, Failure):
            call.fail(result)
            return
        call.caller = result
        if rule[1] is not Requirement.REQUEST and type(method) is UnaryRequestMethod:
            method = UnaryRequestMethod(partial(self._start_if_permitted, method, rule, login))
        call.accept(method)

    def _start_if_permitted(
        self, method: UnaryRequestMethod, rule: _Rule, login: LoginResult, raw: bytes, call: Call
    ) -> None:
        """Check the rights again, because a client can send its request long after the headers."""
        result = self._authorize(rule, call.caller, login)
        if isinstance(result, Failure):
            call.fail(result)
        else:
            method.start(raw, call)

    # --- The engine grpcio -------------------------------------------------------------------

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Return a handler that checks a call before it runs the method's own handler."""
        handler: Method | None = await continuation(handler_call_details)
        rule = self._find_rule(handler_call_details.method.encode())
        if handler is None:
            return None
        kind = "_".join(
            "stream" if is_streaming else "unary"
            for is_streaming in (handler.request_streaming, handler.response_streaming)
        )
        behavior = getattr(handler, kind)

        async def serve(request: object, context: Context) -> object:
            caller = await self._check_grpcio_call(rule, context)
            return await behavior(request, _CheckedContext(context, caller))

        create_handler = getattr(grpc, f"{kind}_rpc_method_handler")
        return create_handler(serve, handler.request_deserializer, handler.response_serializer)

    async def _check_grpcio_call(self, rule: _Rule, context: Context) -> Caller:
        """Return the caller of a call with its identity, or abort the call."""
        # The peer has the form "ipv4:HOST:PORT" or "ipv6:%5BHOST%5D:PORT".
        caller = replace(caller_of(context), source=unquote(context.peer().partition(":")[2]))
        if rule[1] is Requirement.PUBLIC:
            return caller
        header = dict(list(context.invocation_metadata() or ())).get(AUTHORIZATION_HEADER)
        login = self._access.authenticate_request(
            header.encode(errors="replace") if isinstance(header, str) else header,
            certificate_of_grpc_call(context.auth_context()),
            caller,
        )
        result = self._authorize(
            rule, caller, await login if isinstance(login, asyncio.Future) else login
        )
        if isinstance(result, Failure):
            await context.abort(*status_of(result, request_id=caller.request_id))
        return result


class _CheckedContext:
    """A grpcio context with the attribute `caller`, which cannot be set on the original."""

    def __init__(self, context: Context, caller: Caller) -> None:
        self._context = context
        self.caller = caller

    def __getattr__(self, name: str) -> object:
        return getattr(self._context, name)
