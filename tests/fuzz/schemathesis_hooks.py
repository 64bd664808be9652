"""The hooks with which `test_http.py` runs schemathesis."""

import re
from http import HTTPStatus
from typing import Any

import schemathesis
from schemathesis.core.failures import Failure, ServerError

# Matches a `timeout_ms` from 1 to 999, in a query string or in a JSON body.
SHORT_TIMEOUT = re.compile(r'timeout_ms(=|": ?)[1-9]\d{0,2}(?!\d)')
# A write that runs out of time before it has reached any disk gets 503 instead of 504.
TIMEOUT_STATUSES = (HTTPStatus.GATEWAY_TIMEOUT, HTTPStatus.SERVICE_UNAVAILABLE)


@schemathesis.hook
def filter_failure(
    context: schemathesis.HookContext,
    failure: Failure,
    case: "schemathesis.Case[Any]",
    response: schemathesis.Response,
) -> bool:
    """Keep every failure, except a timeout of a request that allowed less than one second."""
    is_timeout = response.status_code in TIMEOUT_STATUSES
    request = f"{response.request.url} {response.request.body!r}"
    return not (isinstance(failure, ServerError) and is_timeout and SHORT_TIMEOUT.search(request))
