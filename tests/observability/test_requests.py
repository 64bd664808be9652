"""Request statistics have bounded labels, and the log of slow and failed requests is limited."""

import pytest
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.core.caller import GRPC_CALLER, Api, Caller, merge_callers
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    ClientResponse,
    ErrorResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.status import RequestLoad
from dynakv.observability.requests import RequestStats

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
CALLER = Caller(Api.HTTP, "order-7", f"00-{TRACE_ID}-00f067aa0ba902b7-01")
FOUND = GetResponse([0], [None])


def failed(kind: ErrorKind, *entries: int) -> ErrorResponse:
    return ErrorResponse(list(entries), Failure(kind, "the key b'secret' failed"))


def read(
    stats: RequestStats,
    response: ClientResponse = FOUND,
    *,
    at_s: float = 100.0,
    took_s: float = 0.002,
    keyspace: str = "a",
    caller: Caller = CALLER,
) -> None:
    message = GetRequest(keyspace, [b"secret"] * len(response.entries))
    stats.record_response(stats.start(message, caller, at_s), response, at_s + took_s, is_last=True)


def totals(stats: RequestStats) -> dict[str, tuple[int, dict[str, int], int]]:
    return {
        " ".join(series.labels): (series.count, series.errors, sum(series.latency.counts))
        for series in stats.snapshot()
    }


@pytest.fixture
def stats() -> RequestStats:
    return RequestStats(lambda name: name == "a")


def test_each_key_of_a_mixed_batch_counts_under_its_own_operation(stats: RequestStats) -> None:
    request = stats.start(PutRequest("a", [b"k"] * 4, [b"", None, b"v", None]), GRPC_CALLER, 0)
    stats.record_response(request, PutResponse([0, 1, 2], [], [], None), 0.1, is_last=False)
    stats.record_response(request, failed(ErrorKind.UNKNOWN, 3), 0.2, is_last=True)
    assert totals(stats) == {"grpc put a": (2, {}, 2), "grpc delete a": (2, {"unknown": 1}, 2)}


def test_refusals_and_rejections_count_without_a_duration(stats: RequestStats) -> None:
    request = stats.start(PutRequest("a", [b"k", b"l"], [None, None]), GRPC_CALLER, 0)
    stats.record_refusal(request, ErrorKind.EXHAUSTED, 0)
    stats.record_rejection(CALLER, ErrorKind.INVALID, 0)
    assert totals(stats) == {
        "grpc delete a": (2, {"exhausted": 2}, 0),
        "http unknown (none)": (1, {"invalid": 1}, 0),
    }


def test_one_invalid_call_in_a_combined_request_is_one_error(stats: RequestStats) -> None:
    read(stats, failed(ErrorKind.INVALID, 0, 1), caller=merge_callers([CALLER, CALLER]))
    read(stats, failed(ErrorKind.INVALID, 0))
    read(stats)
    assert totals(stats) == {"http get a": (2, {"invalid": 1}, 2)}


def test_only_existing_keyspaces_are_labels() -> None:
    keyspaces = {"a"}
    stats = RequestStats(keyspaces.__contains__)
    for name in ("a", "b", "c"):
        read(stats, keyspace=name)
    assert totals(stats) == {"http get a": (1, {}, 1), "http get (none)": (2, {}, 2)}
    for number in range(3 * limits.server.REQUEST_SERIES_PRUNE_MIN):
        keyspaces.clear()
        keyspaces.add(str(number))
        read(stats, keyspace=str(number))
    assert len(stats._series) <= limits.server.REQUEST_SERIES_PRUNE_MIN
    assert len(totals(stats)) == 2


def test_the_load_covers_the_last_complete_seconds(stats: RequestStats) -> None:
    read(stats, at_s=97.0)
    read(stats, GetResponse(list(range(96)), []), at_s=100.0)
    read(stats, GetResponse(list(range(4)), []), at_s=101.0, took_s=0.07)
    read(stats, failed(ErrorKind.TIMEOUT, 0), at_s=101.0, took_s=0.9)
    read(stats, at_s=102.0)
    assert stats.load(102.5) == RequestLoad(50, 0, 0.5, read_p50_us=1_781, read_p99_us=87_500)
    assert stats.load(110.0) == RequestLoad()


def test_slow_and_failed_requests_are_logged_with_their_ids(stats: RequestStats) -> None:
    with capture_logs() as logs:
        read(stats)
        read(stats, failed(ErrorKind.INVALID, 0))
        read(stats, took_s=0.75)
        read(stats, failed(ErrorKind.UNAVAILABLE, 0))
        read(RequestStats(bool, slow_request_ms=0), took_s=9)
    assert [(line["event"], line["duration_ms"], line.get("code")) for line in logs] == [
        ("slow_request", 750, None),
        ("request_failed", 2, "unavailable"),
    ]
    assert {(line["request_id"], line["trace_id"]) for line in logs} == {("order-7", TRACE_ID)}
    assert "secret" not in str(logs)


def test_the_log_is_limited_and_reports_the_suppressed_lines(stats: RequestStats) -> None:
    lines_max = limits.server.REQUEST_LOG_LINES_MAX
    with capture_logs() as logs:
        for _ in range(lines_max + 90):
            read(stats, took_s=1)
        read(stats, took_s=1, at_s=100 + limits.server.REQUEST_LOG_INTERVAL_MS / 1000)
    assert [line["suppressed"] for line in logs] == [0] * lines_max + [90]
