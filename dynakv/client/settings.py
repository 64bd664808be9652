"""The client's settings, its internal limits and timeouts, and the default endpoints.

This module does not import gRPC, so the command-line programs can use it at startup.
"""

import os
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.client.security.credentials import Credentials
from dynakv.core import address
from dynakv.core.caller import REQUEST_ID_HEADER, is_request_id
from dynakv.errors import UsageError

ENDPOINTS_VARIABLE: Final = "DYNAKV_ENDPOINTS"
REQUEST_ID_VARIABLE: Final = "DYNAKV_REQUEST_ID"
DEFAULT_ENDPOINT: Final = "127.0.0.1:50051"


def endpoints(given: str | None) -> list[str]:
    """Parse the value of `--endpoints`, falling back to DYNAKV_ENDPOINTS and then the default.

    The order is kept and duplicates are removed.

    Raises:
        UsageError: The list is empty or contains an invalid address.
    """
    text, origin = (
        (given, "--endpoints")
        if given is not None
        else (os.environ.get(ENDPOINTS_VARIABLE), ENDPOINTS_VARIABLE)
    )
    if text is None:
        return [DEFAULT_ENDPOINT]
    unique: dict[str, None] = {}
    for part in (p.strip() for p in text.split(",")):
        if part:
            unique[_parse_endpoint(part, origin)] = None
    if not unique:
        raise UsageError(f"{origin} = {text!r}: must name at least one host:port")
    return list(unique)


def request_metadata(request_id: str | None = None) -> tuple[tuple[str, str], ...]:
    """Return the gRPC metadata that passes a request ID, which defaults to DYNAKV_REQUEST_ID.

    Raises:
        UsageError: The ID is not empty and not valid.
    """
    origin = "request_id"
    if request_id is None:
        request_id, origin = os.environ.get(REQUEST_ID_VARIABLE, ""), REQUEST_ID_VARIABLE
    if request_id == "":
        return ()
    if not isinstance(request_id, str) or not is_request_id(request_id.encode(errors="replace")):
        raise UsageError(
            f"{origin} = {request_id!r:.200}: must have at most {limits.api.REQUEST_ID_BYTES_MAX}"
            " characters, which are ASCII letters, digits or any of _.:/+=@-"
        )
    return ((REQUEST_ID_HEADER, request_id),)


def describe_transport_error(endpoint: str, code: str, text: str) -> str:
    """Describe a gRPC error that came from the transport or from a server other than DynaKV."""
    hint = " (this may be a node's peer port; use its client port)"
    return f"{endpoint}: {code}: {text}{hint if code == 'UNIMPLEMENTED' else ''}"


def _parse_endpoint(text: str, origin: str) -> str:
    try:
        host, port = address.parse_address(text)
    except ValueError as error:
        raise UsageError(f"{origin}: {address.redact_url(text)!r} {error}") from None
    if port == 0:
        raise UsageError(f"{origin}: {text!r} must have a port between 1 and 65535")
    return address.format_address(host, port)


# --- time ------------------------------------------------------------------------------------
DEADLINE_MS: Final = 10_000  # Default timeout of a call, including its retries.
GRACE_MS: Final = 250  # Wait this long past an attempt's timeout before treating the node as hung.
# The grace period with `fail_fast`. It is longer, because the node will not get a second attempt.
FAIL_FAST_GRACE_MS: Final = 5_000
FAIL_FAST_CONNECT_ROUNDS: Final = 2  # Rounds of handshakes before a `fail_fast` client gives up.
CONNECT_MS: Final = 1_000  # Timeout for connecting, and for one handshake.
REFRESH_MS: Final = 10_000  # Interval between refreshes of the clock and the layout epoch.
PROBE_MS: Final = 500  # Interval between handshakes with a node that is down.
# Avoid a node for this long after a refusal. It is short, because the cause may be another node.
AVOID_MS: Final = 200
# After a node has rejected a password or token, requests with it fail in the client for this long.
LOGIN_PAUSE_MS: Final = 1_000
# A call that has not ended this long after its deadline fails, whatever it is waiting for.
OVERRUN_MS: Final = 1_000
# After its timeout, a blocking call gives up if the background thread does not respond within this.
LOOP_STALL_MS: Final = 3_000
FORK_DRAIN_MS: Final = 2_000  # A fork waits this long for requests in flight, then cancels them.
FORK_SHUTDOWN_MS: Final = 2_000  # A fork waits this long for gRPC to stop its threads.
BACKOFF_MS: Final = 25  # Base of the exponential backoff between retries.
BACKOFF_MS_MAX: Final = 1_000  # Upper limit of the backoff.
# Shortened attempt timeouts are rounded to this, so that they can share a batch.
BUCKET_MS: Final = 100

# --- messages --------------------------------------------------------------------------------
BATCH_KEYS_MAX: Final = 512  # A node processes at most this many keys in one internal batch.
# A node would have to forward a larger batch over its slower connections for bulk transfers.
BATCH_BYTES_MAX: Final = limits.transport.FRAME_BYTES_MAX
# Target response size. Recent value sizes determine how many keys fit.
RESPONSE_BYTES_MAX: Final = 4 << 20
# Initial batch size for writes that return previous values. An overwritten value cannot be read
# again, so the response must fit the node's response budget even if many clients start at once.
PREVIOUS_VALUES_FIRST_BATCH: Final = limits.api.REQUEST_BYTES_MAX // limits.defaults.VALUE_BYTES_MAX
IN_FLIGHT_MAX: Final = 8  # Requests in flight per batch queue.
PARTIAL_IN_FLIGHT_MAX: Final = 1  # A partial batch waits while this many requests are in flight.
# Longest wait of a partial batch, so that one slow key does not delay others.
LINGER_MS: Final = 20
QUEUES_MAX: Final = 1_024  # Above this number of batch queues, idle ones are discarded.

# --- calls -----------------------------------------------------------------------------------
# Unfinished operations per client: about 100 MiB with small values.
OPERATIONS_MAX: Final = 100_000
PIPELINE_KEYS_MAX: Final = limits.api.REQUEST_KEYS_MAX
PIPELINE_BYTES_MAX: Final = limits.api.REQUEST_BYTES_MAX
BULK_CHUNK_KEYS: Final = 8_192  # Keys of a bulk call that are in flight at the same time.
ENDPOINTS_MAX: Final = limits.topology.MEMBERS_MAX


class ClientSettings(Struct, frozen=True):
    """The settings of one client, already validated by `client/arguments.py`."""

    endpoints: tuple[str, ...]  # Distinct `host:port` addresses.
    keyspace: str
    level: int  # Protobuf number of the consistency level. 0 means the keyspace's default.
    timeout_ms: int = DEADLINE_MS
    attempt_timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS
    coalesce: bool = True
    refresh_ms: int = REFRESH_MS
    probe_ms: int = PROBE_MS
    learn_endpoints: bool = True
    fail_fast: bool = False
    metadata: tuple[tuple[str, str], ...] = ()  # The gRPC metadata of every request.
    credentials: Credentials | None = None  # None means those in the environment.
