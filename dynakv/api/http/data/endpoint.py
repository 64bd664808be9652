"""The declaration of a data route, from which its Starlette route and its OpenAPI entry derive."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from inspect import getdoc
from typing import Any, Final

from msgspec import Struct, json
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, compile_path
from starlette.types import ASGIApp, Receive, Scope, Send

from dynakv import limits
from dynakv.api.http.data.models import Parameters
from dynakv.api.http.data.parsing import parse_query, parse_query_and_body
from dynakv.api.http.problems import EXPECTED_EXCEPTIONS, handle_exception
from dynakv.core.topology.layout import DEFAULT_KEYSPACE

JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"

Schema = dict[str, Any]

_REFERENCE: Final = "#/components/schemas/{name}"
_PATH_PARAMETERS: Final = {
    "keyspace": ("The name of the keyspace.", DEFAULT_KEYSPACE),
    "key": (f"1 to {limits.api.KEY_BYTES_MAX} percent-encoded bytes.", "user:1"),
}
_EXAMPLE_FIELDS: Final = {"key": "user:1", "value": "Ada"}
_HEADERS: Final = {
    "If-Match": "The ETag that the key must have, or `*` for any. A write needs a Raft keyspace.",
    "If-None-Match": "`*` if the key must have no value. A read also accepts ETags. A write needs"
    " a Raft keyspace.",
    "Idempotency-Key": "For Raft keyspaces: a unique text. A retry with the same text is applied"
    " only once.",
}


class _KeyConvertor(PathConvertor):
    """The rest of a path. Unlike Starlette's `path`, it also matches line breaks."""

    regex = "(?s:.*)"


register_url_convertor("key", _KeyConvertor())


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One method of one path.

    Attributes:
        method: The HTTP method.
        path: The path in Starlette's syntax.
        name: The unique ID of the operation in the OpenAPI document.
        handler: Takes the request and the decoded `query`. Its docstring is the description.
        query: The model of the query string.
        result: The model of the response body, or `bytes` for a raw value.
        body: The model of the request body, or `bytes`. If it is the same as `query`, each
            parameter may be in either place.
        headers: The request headers that the handler reads.
        statuses: The descriptions of the responses without a body, by status.
    """

    method: str
    path: str
    name: str
    handler: Callable[[Request, Any], Awaitable[Response]]
    query: type[Parameters]
    result: type
    body: type | None = None
    headers: Sequence[str] = ()
    statuses: Mapping[int, str] = field(default_factory=dict)


def json_response(result: Struct, headers: Mapping[str, str] | None = None) -> Response:
    """Return a successful response with a JSON body, which ends in a newline for terminals."""
    return Response(json.encode(result) + b"\n", 200, headers, JSON)


def build_routes(endpoints: Sequence[Endpoint]) -> list[Route]:
    """Return one route for each path, so that a 405 response lists all methods of the path."""
    paths: dict[str, dict[str, Endpoint]] = {}
    for endpoint in endpoints:
        paths.setdefault(endpoint.path, {})[endpoint.method] = endpoint
    return [
        Route(path, partial(_serve, methods), methods=list(methods), name=path)
        for path, methods in paths.items()
    ]


async def _serve(methods: Mapping[str, Endpoint], request: Request) -> Response:
    endpoint = methods.get(request.method) or methods["GET"]  # Starlette adds HEAD to GET.
    return await _serve_endpoint(endpoint, request)


async def _serve_endpoint(endpoint: Endpoint, request: Request) -> Response:
    query = request.scope["query_string"]
    if endpoint.body is endpoint.query:
        parameters = parse_query_and_body(query, await request.body(), endpoint.query)
    else:
        parameters = parse_query(query, endpoint.query)
    return await endpoint.handler(request, parameters)


class DataRouter:
    """Serves the data routes in front of the FastAPI application.

    FastAPI's middleware and routing would take about as long as the rest of a read. Middleware that
    is added to the application therefore does not see these requests. The routes are also in the
    application, which answers HEAD and the methods that are not allowed.
    """

    def __init__(self, app: ASGIApp, endpoints: Sequence[Endpoint]) -> None:
        """Serve `endpoints`, and pass all other requests to `app`."""
        self._app = app
        self._fixed = {(e.method, e.path): e for e in endpoints if "{" not in e.path}
        self._patterns = [(e, compile_path(e.path)[0]) for e in endpoints if "{" in e.path]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        endpoint = self._find(scope)
        if endpoint is None:
            await self._app(scope, receive, send)
            return
        scope["app"] = self._app
        request = Request(scope, receive)
        try:
            response = await _serve_endpoint(endpoint, request)
        except EXPECTED_EXCEPTIONS as error:
            response = await handle_exception(request, error)
        await response(scope, receive, send)

    def _find(self, scope: Scope) -> Endpoint | None:
        method, path = scope["method"], scope["path"]
        if fixed := self._fixed.get((method, path)):
            return fixed
        for endpoint, pattern in self._patterns:
            if endpoint.method == method and (match := pattern.match(path)):
                scope["path_params"] = match.groupdict()
                return endpoint
        return None


def add_to_openapi(document: Schema, endpoints: Sequence[Endpoint]) -> None:
    """Add the endpoints and their models to an OpenAPI document, before its other paths."""
    schemas = document.setdefault("components", {}).setdefault("schemas", {})
    paths: Schema = {}
    for endpoint in endpoints:
        operations = paths.setdefault(endpoint.path.replace(":key}", "}"), {})
        operations[endpoint.method.lower()] = _describe(endpoint, schemas)
    document["paths"] = paths | document.get("paths", {})


def _describe(endpoint: Endpoint, schemas: Schema) -> Schema:
    summary, _, description = (getdoc(endpoint.handler) or "").partition("\n\n")
    responses: Schema = {"200": {"description": "Success", **_content(endpoint.result, schemas)}}
    responses |= {str(status): {"description": text} for status, text in endpoint.statuses.items()}
    operation: Schema = {
        "operationId": endpoint.name,
        "tags": ["Keys" if endpoint.path.startswith("/v1/") else "Simple API"],
        "summary": summary.removesuffix("."),
        "description": description,
        "parameters": _describe_parameters(endpoint, schemas),
        "responses": responses,
    }
    if endpoint.body is not None:
        is_required = endpoint.body not in (bytes, endpoint.query)
        operation["requestBody"] = {"required": is_required, **_content(endpoint.body, schemas)}
    if endpoint.body is endpoint.query:
        # Swagger UI's own example would have every field, although some exclude each other.
        fields = endpoint.query.__struct_fields__
        example = {name: text for name, text in _EXAMPLE_FIELDS.items() if name in fields}
        operation["requestBody"]["content"][JSON]["example"] = example
    return operation


def _describe_parameters(endpoint: Endpoint, schemas: Schema) -> list[Schema]:
    parameters: list[Schema] = [
        {
            "name": name,
            "in": "path",
            "required": True,
            "description": description,
            "schema": {"type": "string", "minLength": 1, "examples": [example]},
        }
        for name, (description, example) in _PATH_PARAMETERS.items()
        if f"{{{name}}}" in endpoint.path.replace(":key}", "}")
    ]
    _, models = json.schema_components([endpoint.query], ref_template=_REFERENCE)
    properties = models.pop(endpoint.query.__name__)["properties"]
    schemas.update(models)
    for name, declared in properties.items():
        schema = declared.get("anyOf", [declared])[0]  # A query string cannot express null.
        description = schema.pop("description", "")
        schema.pop("contentEncoding", None)  # Swagger UI would ask for a file instead of a text.
        parameters.append(
            {"name": name, "in": "query", "description": description, "schema": schema}
        )
    parameters += [
        {"name": name, "in": "header", "description": _HEADERS[name], "schema": {"type": "string"}}
        for name in endpoint.headers
    ]
    return parameters


def _content(model: type, schemas: Schema) -> Schema:
    if model is bytes:
        return {"content": {BYTES: {"schema": {"type": "string", "format": "binary"}}}}
    (schema,), models = json.schema_components([model], ref_template=_REFERENCE)
    schemas.update(models)
    return {"content": {JSON: {"schema": schema}}}
