"""The counts, errors and latencies of client requests, and the log of slow and failed ones.

The driver reports every request that an API submits. A request usually combines the keys of many
calls, so the cost is per batch and not per key. The unit of all counts is one entry: a key, an
atomic batch or a page of a listing.

The labels are bounded. The APIs and operations are fixed, and a keyspace is a label only while it
exists. Neither a key nor an error message, which can quote a key, is ever recorded.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import structlog
from msgspec import Struct

from dynakv import limits
from dynakv.core.caller import Caller
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    RESPONSE_FULL,
    ClientRequest,
    ClientResponse,
    CountRequest,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
    count_entries,
)
from dynakv.node.status import RequestLoad
from dynakv.observability.histogram import Histogram

log = structlog.get_logger()

UNKNOWN_OPERATION: Final = "unknown"
NO_KEYSPACE: Final = "(none)"  # The request names no keyspace, or one that does not exist.

_LAYOUT_CHANGE: Final = "change_layout"
_OPERATIONS: Final[dict[type, str]] = {
    GetRequest: "get",
    PutRequest: "put",
    ExpireRequest: "expire",
    ListRequest: "list",
    CountRequest: "count",
    ExportRequest: "export",
    ExecuteRequest: "execute",
    ReplicateRequest: "replicate",
    RestoreRequest: "restore",
}
_READS: Final = ("get", "list", "count")
# These operations are slow by design. They are left out of the latency in the node's status and of
# the log of slow requests.
_BULK: Final = ("export", "restore")

Labels = tuple[str, str, str]  # The API, the operation and the keyspace.


class RequestSeries(Struct, gc=False):
    """The totals of the requests that have the same labels.

    Attributes:
        labels: The API, the operation and the keyspace.
        latency: The time from submission to the response, for each entry that the node accepted.
        errors: The number of failed entries by the value of their `ErrorKind`.
        count: The number of entries that were answered or rejected, including the failed ones.
    """

    labels: Labels
    latency: Histogram
    errors: dict[str, int] = {}
    count: int = 0


class TrackedRequest(Struct, gc=False):
    """A request that has been submitted and is not answered completely."""

    caller: Caller
    series: RequestSeries
    started_s: float
    entries: int
    # For a request with both puts and deletes: the series and the indexes of the deletes.
    deletes: tuple[RequestSeries, set[int]] | None = None
    error: ErrorKind | None = None  # The latest error that was not the caller's fault.


class _Second:
    """The requests that ended in one second of the monotonic clock."""

    __slots__ = ("errors", "number", "reads", "writes")

    def __init__(self, number: int) -> None:
        self.number = number
        self.reads, self.writes = Histogram(), Histogram()
        self.errors = 0


class _LogLimit:
    """The rate limit of one log event."""

    def __init__(self) -> None:
        self._interval_end_s = 0.0
        self._lines = 0
        self._suppressed = 0

    def admit(self, now_s: float) -> int | None:
        """Return the number of lines suppressed since the last one, or None to suppress this."""
        if now_s >= self._interval_end_s:
            self._interval_end_s = now_s + limits.server.REQUEST_LOG_INTERVAL_MS / 1000
            self._lines = 0
        if self._lines == limits.server.REQUEST_LOG_LINES_MAX:
            self._suppressed += 1
            return None
        self._lines += 1
        suppressed, self._suppressed = self._suppressed, 0
        return suppressed


class RequestStats:
    """The statistics of one node's client requests. All times are monotonic seconds."""

    def __init__(
        self,
        has_keyspace: Callable[[str], bool],
        slow_request_ms: int = limits.defaults.SLOW_REQUEST_MS,
    ) -> None:
        """Start without any series. With `slow_request_ms=0`, no request counts as slow."""
        self._has_keyspace = has_keyspace
        self._slow_s = slow_request_ms / 1000 or float("inf")
        self._series: dict[Labels, RequestSeries] = {}
        # The last element is the second that is being filled.
        self._seconds = deque([_Second(-1)], maxlen=limits.server.LOAD_WINDOW_S + 1)
        self._log_limits = {"slow_request": _LogLimit(), "request_failed": _LogLimit()}

    def start(self, message: ClientRequest, caller: Caller, now_s: float) -> TrackedRequest:
        """Start timing a request. Pass the result to `record_response` or `record_refusal`."""
        operation = _OPERATIONS.get(type(message), _LAYOUT_CHANGE)
        keyspace = NO_KEYSPACE if operation is _LAYOUT_CHANGE else message.keyspace  # type: ignore[union-attr]
        deletes = None
        if type(message) is PutRequest and None in message.values:
            if message.values.count(None) == len(message.values):
                operation = "delete"
            else:
                indexes = {i for i, value in enumerate(message.values) if value is None}
                deletes = self._find_series((caller.api, "delete", keyspace)), indexes
        series = self._find_series((caller.api, operation, keyspace))
        return TrackedRequest(caller, series, now_s, count_entries(message), deletes)

    def record_response(
        self, request: TrackedRequest, response: ClientResponse, now_s: float, *, is_last: bool
    ) -> None:
        """Count the entries of a full or partial response. `is_last` completes the request."""
        error = None
        if type(response) is ErrorResponse:
            if _will_be_resubmitted(request, response):
                return
            error = response.failure.kind
        elapsed_s = now_s - request.started_s
        self._record(request, response.entries, error, int(elapsed_s * 1e6), now_s)
        is_slow = elapsed_s >= self._slow_s and request.series.labels[1] not in _BULK
        if is_last and (request.error is not None or is_slow):
            self._log(request, now_s)

    def record_refusal(self, request: TrackedRequest, error: ErrorKind, now_s: float) -> None:
        """Count a request that the node did not accept, because it is overloaded or stopping."""
        self._record(request, range(request.entries), error, None, now_s)
        self._log(request, now_s)

    def record_rejection(self, caller: Caller, error: ErrorKind, now_s: float) -> None:
        """Count a call that an API rejected without submitting a request."""
        series = self._find_series((caller.api, UNKNOWN_OPERATION, NO_KEYSPACE))
        _add(series, 1, error, None)
        self._second_at(now_s).errors += 1

    def snapshot(self) -> list[RequestSeries]:
        """Return a copy of all series, sorted by their labels."""
        self._remove_dropped_keyspaces()
        return [
            RequestSeries(labels, series.latency.copy(), series.errors.copy(), series.count)
            for labels, series in sorted(self._series.items())
        ]

    def load(self, now_s: float) -> RequestLoad:
        """Return the rates and latencies of the last `LOAD_WINDOW_S` complete seconds."""
        window_s = limits.server.LOAD_WINDOW_S
        reads, writes, errors = Histogram(), Histogram(), 0
        for second in self._seconds:
            if 0 < int(now_s) - second.number <= window_s:
                reads.merge(second.reads)
                writes.merge(second.writes)
                errors += second.errors
        return RequestLoad(
            reads_per_s=sum(reads.counts) / window_s,
            writes_per_s=sum(writes.counts) / window_s,
            errors_per_s=errors / window_s,
            read_p50_us=reads.quantile_us(0.5),
            read_p99_us=reads.quantile_us(0.99),
            write_p50_us=writes.quantile_us(0.5),
            write_p99_us=writes.quantile_us(0.99),
        )

    def _find_series(self, labels: Labels) -> RequestSeries:
        series = self._series.get(labels)
        if series is not None:
            return series
        api, operation, keyspace = labels
        if keyspace != NO_KEYSPACE and not self._has_keyspace(keyspace):
            return self._find_series((api, operation, NO_KEYSPACE))
        if len(self._series) >= limits.server.REQUEST_SERIES_PRUNE_MIN:
            self._remove_dropped_keyspaces()
        labels = (str(api), operation, keyspace)
        series = self._series[labels] = RequestSeries(labels, Histogram())
        return series

    def _remove_dropped_keyspaces(self) -> None:
        names = {keyspace for _, _, keyspace in self._series} - {NO_KEYSPACE}
        if dropped := {name for name in names if not self._has_keyspace(name)}:
            self._series = {k: series for k, series in self._series.items() if k[2] not in dropped}

    def _record(
        self,
        request: TrackedRequest,
        entries: Sequence[int],
        error: ErrorKind | None,
        elapsed_us: int | None,
        now_s: float,
    ) -> None:
        count, deleted = len(entries), 0
        if request.deletes is not None:
            series, indexes = request.deletes
            deleted = len(indexes.intersection(entries))
            _add(series, deleted, error, elapsed_us)
        _add(request.series, count - deleted, error, elapsed_us)
        second = self._second_at(now_s)
        if error is not None:
            second.errors += count
            if error.retry != "never":
                request.error = error
        elif elapsed_us is not None and request.series.labels[1] not in _BULK:
            is_read = request.series.labels[1] in _READS
            (second.reads if is_read else second.writes).observe(elapsed_us, count)

    def _second_at(self, now_s: float) -> _Second:
        if self._seconds[-1].number != int(now_s):
            self._seconds.append(_Second(int(now_s)))
        return self._seconds[-1]

    def _log(self, request: TrackedRequest, now_s: float) -> None:
        event = "slow_request" if request.error is None else "request_failed"
        suppressed = self._log_limits[event].admit(now_s)
        if suppressed is None:
            return
        api, operation, keyspace = request.series.labels
        caller = request.caller
        optional = {
            "code": "" if request.error is None else request.error.value,
            "request_id": caller.request_id,
            "trace_id": caller.trace_id,
        }
        log.info(
            event,
            api=api,
            operation=operation,
            keyspace=keyspace,
            entries=request.entries,
            duration_ms=round((now_s - request.started_s) * 1000),
            **{name: value for name, value in optional.items() if value},
            suppressed=suppressed,
        )


def _add(
    series: RequestSeries, count: int, error: ErrorKind | None, elapsed_us: int | None
) -> None:
    series.count += count
    if elapsed_us is not None:
        series.latency.observe(elapsed_us, count)
    if error is not None and count:
        series.errors[error.value] = series.errors.get(error.value, 0) + count


def _will_be_resubmitted(request: TrackedRequest, response: ErrorResponse) -> bool:
    """Return True if no client sees the error, because the API submits the calls again in parts."""
    return request.caller.is_combined and (
        response.failure.kind in (ErrorKind.INVALID, ErrorKind.DENIED)
        or (response.failure == RESPONSE_FULL and len(response.entries) < request.entries)
    )
