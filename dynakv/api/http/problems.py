"""Errors as problem documents (RFC 9457), and the handlers that make them from exceptions.

A route reports an error by raising `ProblemError` or one of the exceptions in `dynakv.errors`.
"""

from collections.abc import Mapping
from http import HTTPMethod, HTTPStatus
from typing import Annotated, Final, Literal

from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from msgspec import Meta, Struct, json
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match

from dynakv import limits
from dynakv.errors import (
    ErrorKind,
    Failure,
    RefusedError,
    StorageError,
    UnknownOutcomeError,
    UsageError,
)

MEDIA_TYPE: Final = "application/problem+json"

STATUSES: Final[dict[ErrorKind, HTTPStatus]] = {
    ErrorKind.INVALID: HTTPStatus.BAD_REQUEST,
    ErrorKind.PRECONDITION: HTTPStatus.CONFLICT,
    ErrorKind.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    ErrorKind.EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    ErrorKind.TIMEOUT: HTTPStatus.GATEWAY_TIMEOUT,
    ErrorKind.UNKNOWN: HTTPStatus.GATEWAY_TIMEOUT,
    ErrorKind.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
    ErrorKind.DENIED: HTTPStatus.FORBIDDEN,
}

# A validation error for these paths does not quote the invalid value, which may be the whole body.
_PATHS_WITH_PASSWORDS: Final = ("/v1/cluster/users", "/v1/cluster/password")
_KINDS: Final[dict[type[Exception], ErrorKind]] = {
    UsageError: ErrorKind.INVALID,
    RefusedError: ErrorKind.UNAVAILABLE,
    StorageError: ErrorKind.UNAVAILABLE,
    UnknownOutcomeError: ErrorKind.UNKNOWN,
}
_CODES: Final = [kind.name for kind in ErrorKind] + ["KEY_NOT_FOUND", "CONDITION_FAILED"]


class ProblemDocument(Struct, omit_defaults=True):
    """An error, in the format of RFC 9457."""

    type: str
    title: str
    status: int
    detail: str
    code: Annotated[str, Meta(extra_json_schema={"enum": _CODES})]
    retry: Annotated[
        Literal["never", "safe", "same-stamp"],
        Meta(
            description="`never`: change the request. `safe`: nothing was done. `same-stamp`: the"
            " write may have been applied, so retry only with the same stamp or Idempotency-Key."
        ),
    ]
    request_id: str = ""


class ProblemError(Exception):
    """A failure that ends a request. The default status and code depend on the failure's kind."""

    def __init__(self, failure: Failure, status: HTTPStatus | None = None, code: str = "") -> None:
        """Store the arguments in attributes of the same names."""
        super().__init__(failure.reason)
        self.failure = failure
        self.status = status
        self.code = code


EXPECTED_EXCEPTIONS: Final[tuple[type[Exception], ...]] = (
    ProblemError,
    HTTPException,
    RequestValidationError,
    *_KINDS,
)


def problem_document(
    failure: Failure, status: HTTPStatus | None = None, request_id: str = "", code: str = ""
) -> ProblemDocument:
    """Return the document that describes a failure. A very long reason is shortened."""
    status = status or STATUSES[failure.kind]
    detail = failure.reason.encode(errors="backslashreplace")
    if len(detail) > limits.api.STATUS_BYTES_MAX:
        half = limits.api.STATUS_BYTES_MAX // 2
        detail = detail[:half] + b" ... " + detail[-half:]
    return ProblemDocument(
        "about:blank",
        status.phrase,
        status.value,
        detail.decode(errors="ignore"),
        code or failure.kind.name,
        failure.kind.retry,
        request_id,
    )


def problem_response(
    failure: Failure,
    status: HTTPStatus | None = None,
    headers: Mapping[str, str] | None = None,
    request_id: str = "",
    code: str = "",
) -> Response:
    """Return the response that reports a failure. The default status depends on its kind."""
    document = problem_document(failure, status, request_id, code)
    if failure.kind.retry == "safe":
        headers = {"Retry-After": str(limits.http.RETRY_AFTER_S), **(headers or {})}
    return Response(json.encode(document) + b"\n", document.status, headers, MEDIA_TYPE)


def quote(value: object) -> str:
    """Return a value from a request in a form that is short enough for an error message."""
    size = limits.http.QUOTED_BYTES_MAX
    text = repr(value[:size] if isinstance(value, str | bytes) else value)
    return text if len(text) <= size else f"{text[:size]}..."


def add_exception_handlers(app: FastAPI) -> None:
    """Make the application answer every expected exception with a problem document."""
    for exception in EXPECTED_EXCEPTIONS:
        app.add_exception_handler(exception, handle_exception)


async def handle_exception(request: Request, error: Exception) -> Response:
    """Return the problem document for one of the `EXPECTED_EXCEPTIONS`."""
    request_id = request.scope.get("state", {}).get("request_id", "")
    if isinstance(error, ProblemError):
        return problem_response(error.failure, error.status, None, request_id, error.code)
    if isinstance(error, HTTPException):
        status = HTTPStatus(error.status_code)
        failure = Failure(ErrorKind.INVALID, _describe_http_error(request, error))
        headers = error.headers
        if status is HTTPStatus.METHOD_NOT_ALLOWED:
            headers = {"Allow": ", ".join(_allowed_methods(request))}
        return problem_response(failure, status, headers, request_id)
    if isinstance(error, RequestValidationError):
        failure = Failure(ErrorKind.INVALID, _describe_validation_error(request, error))
    else:
        kind = next(kind for type_, kind in _KINDS.items() if isinstance(error, type_))
        failure = Failure(kind, str(error))
    if failure.kind is ErrorKind.INVALID:
        # The node counts its own errors, which the routes raise as `ProblemError`.
        request.app.state.services.node.count_rejection(request.state.caller, failure.kind)
    return problem_response(failure, request_id=request_id)


def _allowed_methods(request: Request) -> list[str]:
    """Return the methods of all routes for a path. Starlette lists only the first route's."""
    return [
        method.value
        for method in HTTPMethod
        if any(
            route.matches({**request.scope, "method": method.value})[0] is Match.FULL
            for route in request.app.routes
        )
    ]


def _describe_http_error(request: Request, error: HTTPException) -> str:
    path = quote(request.scope["path"])
    if error.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
        return f"the method {request.method} is not allowed for {path}. See the header Allow."
    if error.detail == HTTPStatus.NOT_FOUND.phrase:
        return f"the path {path} does not exist. The page /docs lists all paths."
    return error.detail


def _describe_validation_error(request: Request, error: RequestValidationError) -> str:
    first = error.errors()[0]
    source, *path = first["loc"]
    field = ".".join(map(str, path)) or source
    if first["type"] == "missing":
        return f"{field} is missing from the request"
    if first["type"] == "json_invalid":
        return f"the body is not valid JSON (position {field})"
    if request.scope["path"].startswith(_PATHS_WITH_PASSWORDS):
        return f"{field} is invalid: {first['msg']}"
    return f"{field} is {quote(first.get('input'))}: {first['msg']}"
