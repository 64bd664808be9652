"""The validation, encoding and error handling that all administrative routes share.

A request body is a pydantic model. A response is a msgspec Struct, because `dynakv-admin` prints
the same Structs. The OpenAPI document gets a pydantic model that is derived from the Struct.
"""

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Sequence
from functools import cache, reduce
from http import HTTPStatus
from operator import or_
from types import UnionType
from typing import Annotated, Any, Final, TypeVar, get_args, get_origin

import msgspec
from fastapi import APIRouter
from fastapi.routing import APIRoute
from pydantic import BaseModel, ConfigDict, Field, create_model
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.common.submit import change_layout
from dynakv.api.http.problems import ProblemError
from dynakv.core.auth.model import Permission
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.failures import retryable_if_outdated, unknown_keyspace
from dynakv.core.topology.layout import Keyspace
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler, NodeView

T = TypeVar("T")

EPOCH_MAX: Final = (1 << 53) - 1  # The largest integer that every JSON parser reads exactly.
IF_EPOCH: Final = "If not 0, fail with 409 unless the layout has this epoch."

KeyspaceName = Annotated[
    str,
    Field(
        min_length=1,
        max_length=limits.topology.KEYSPACE_NAME_BYTES_MAX,
        description="The name of the keyspace.",
    ),
]
NodeName = Annotated[str, Field(min_length=1, max_length=limits.topology.NODE_ID_BYTES_MAX)]
IfEpoch = Annotated[int, Field(ge=0, le=EPOCH_MAX, description=IF_EPOCH)]


class LayoutChangeResult(msgspec.Struct, frozen=True):
    """The epoch of the first layout that includes a change."""

    epoch: int


class Body(BaseModel):
    """The base class of request bodies, which rejects unknown fields and converts no types."""

    model_config = ConfigDict(extra="forbid", strict=True)


class _CheckedRoute(APIRoute):
    """A route that rejects large bodies, and unknown parameters such as a misspelled `if_epoch`."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()
        known = [parameter.alias for parameter in self.dependant.query_params]

        async def check_and_handle(request: Request) -> Response:
            for name in request.query_params:
                if name not in known:
                    expected = ", ".join(known) or "none"
                    raise invalid(f"the parameter {name!r:.80} is unknown; there are: {expected}")
            size, size_max = len(await request.body()), limits.http.ADMIN_BODY_BYTES_MAX
            if size > size_max:
                reason = f"the body has {size} bytes, but the limit is {size_max}"
                raise invalid(reason, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
            return await handle(request)

        return check_and_handle


def create_router(prefix: str = "/v1/cluster") -> APIRouter:
    """Return an empty router for administrative routes."""
    return APIRouter(
        prefix=prefix,
        tags=["Cluster"],
        route_class=_CheckedRoute,
        generate_unique_id_function=lambda route: route.name,
    )


def invalid(reason: str, status: HTTPStatus | None = None) -> ProblemError:
    """Return the error for a request that the caller must change. The default status is 400."""
    return ProblemError(Failure(ErrorKind.INVALID, reason), status)


def require(result: T | Failure) -> T:
    """Return a result, or raise `ProblemError` if it is a failure."""
    if isinstance(result, Failure):
        raise ProblemError(result)
    return result


def authorize(
    node: ClientHandler,
    request: Request,
    permission: Permission,
    keyspace: str,
    keys: Sequence[bytes] = (b"",),
) -> None:
    """Raise `ProblemError` unless the user has a permission for the keys, by default for all."""
    if node.access is not None:
        operation = f"{request.method} {request.scope['path']}"
        require(node.access.authorize(request.state.caller, operation, permission, keyspace, keys))


def visible_keyspaces(node: ClientHandler, request: Request) -> Sequence[Keyspace]:
    """Return the keyspaces whose existence the user of a request may know of."""
    keyspaces = node.layout().keyspaces
    if node.access is None:
        return keyspaces
    rights = require(node.access.rights_of(request.state.caller))
    return [keyspace for keyspace in keyspaces if rights.can_see(keyspace.settings.name)]


def find_keyspace(node: NodeView, keyspaces: Sequence[Keyspace], name: str) -> Keyspace:
    """Return one of the keyspaces, or raise `ProblemError` with status 404.

    The status is 503 instead if the node's layout may be out of date.
    """
    keyspace = next((k for k in keyspaces if k.settings.name == name), None)
    if keyspace is None:
        failure = unknown_keyspace(name, (k.settings.name for k in keyspaces))
        if node.may_have_old_layout():
            raise ProblemError(retryable_if_outdated(failure, is_outdated=True))
        raise invalid(failure.reason, HTTPStatus.NOT_FOUND)
    return keyspace


async def submit_change(
    node: ClientHandler, request: Request, change: LayoutChange
) -> LayoutChangeResult:
    """Change the keyspaces or the members on behalf of a request, or raise `ProblemError`."""
    change = msgspec.structs.replace(change, timeout_ms=limits.topology.CHANGE_TIMEOUT_MS)
    response = require(await change_layout(node, change, request.state.caller))
    return LayoutChangeResult(response.epoch)


def respond(body: msgspec.Struct, status: HTTPStatus = HTTPStatus.OK) -> Response:
    """Return a response with a Struct as its JSON body, which ends in a newline for terminals."""
    return Response(msgspec.json.encode(body) + b"\n", status, media_type="application/json")


async def respond_from_thread(build: Callable[[], msgspec.Struct]) -> Response:
    """Build a report in a worker thread, because that takes long with many shard groups.

    `build` must use only values that the event loop does not modify.
    """
    return await asyncio.to_thread(lambda: respond(build()))


@cache
def model_of(struct: type[msgspec.Struct]) -> type[BaseModel]:
    """Return a pydantic model that describes the JSON form of a Struct."""
    omits_defaults = struct.__struct_config__.omit_defaults
    fields: dict[str, Any] = {
        field.name: (_convert(field.type), None if omits_defaults and not field.required else ...)
        for field in msgspec.structs.fields(struct)
    }
    return create_model(struct.__name__, __doc__=inspect.getdoc(struct), **fields)


def _convert(annotation: Any) -> Any:
    """Replace the Structs in a type annotation with their models."""
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return model_of(annotation)
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is UnionType or type(None) in arguments:
        return reduce(or_, map(_convert, arguments))
    if origin in (list, dict):
        return origin[tuple(map(_convert, arguments))]
    return annotation
