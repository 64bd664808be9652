"""Errors as problem documents (RFC 9457)."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

import orjson
from starlette.responses import Response

from dynakv.errors import ErrorKind, Failure

MEDIA_TYPE: Final = "application/problem+json"

STATUSES: Final[dict[ErrorKind, HTTPStatus]] = {
    ErrorKind.INVALID: HTTPStatus.BAD_REQUEST,
    ErrorKind.PRECONDITION: HTTPStatus.CONFLICT,
    ErrorKind.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    ErrorKind.EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    ErrorKind.TIMEOUT: HTTPStatus.GATEWAY_TIMEOUT,
    ErrorKind.UNKNOWN: HTTPStatus.GATEWAY_TIMEOUT,
}


def problem_response(
    failure: Failure, status: HTTPStatus | None = None, headers: Mapping[str, str] | None = None
) -> Response:
    """Return the response that reports a failure. The default status depends on its kind."""
    status = status or STATUSES[failure.kind]
    document = {
        "title": status.phrase,
        "status": status.value,
        "detail": failure.reason,
        "code": failure.kind.name,
    }
    return Response(orjson.dumps(document), status.value, headers, MEDIA_TYPE)
