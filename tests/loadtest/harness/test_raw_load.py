"""Tests of the raw load generator's scheduling and counting, with fake clients."""

import asyncio
from array import array
from collections.abc import Callable
from typing import Any

import pytest

from loadtest.harness import raw_load
from loadtest.harness.raw_clients import GET, PUT, RawClient, Requests, clock
from loadtest.harness.raw_load import RawLoadResult, RequestSource, Workload, percentile_ms
from loadtest.harness.workload import Distribution
from loadtest.report import results


class FakeClient(RawClient):
    """A client that answers in the next loop iteration, with the result of `outcome(kind, key)`."""

    def __init__(self, outcome: Callable[[str, bytes], str] = lambda kind, key: "") -> None:
        super().__init__()
        self.open = True
        self.sent: list[tuple[str, bytes, bytes]] = []
        self.batches: list[int] = []
        self._outcome = outcome

    def send(self, requests: Requests, tag: Any) -> None:
        self.sent += requests
        self.batches.append(len(requests))
        asyncio.get_running_loop().call_soon(self._answer, list(requests), tag)

    def _answer(self, requests: Requests, tag: Any) -> None:
        for kind, key, _ in requests:
            self.on_reply(tag, self._outcome(kind, key), clock())

    def _take_pending_tags(self) -> list[Any]:
        return []


@pytest.mark.parametrize(("share", "gets"), [(0.0, 0), (1.0, 1_000), (0.8, 800), (0.5, 500)])
def test_fraction_of_gets_matches_read_share(share: float, gets: int) -> None:
    requests = RequestSource(Workload(share, value_bytes=10, keys=100)).take(1_000)
    assert abs(sum(kind == GET for kind, _, _ in requests) - gets) <= 1
    assert all(len(value) == (0 if kind == GET else 10) for kind, _, value in requests)


def test_zipfian_workload_is_more_skewed_than_uniform() -> None:
    def highest_count(distribution: Distribution) -> int:
        keys = [
            key for _, key, _ in RequestSource(Workload(0.0, distribution, keys=1_000)).take(10_000)
        ]
        return max(keys.count(key) for key in set(keys))

    assert highest_count(Distribution.ZIPFIAN) > 5 * highest_count(Distribution.UNIFORM)


def test_percentiles_are_not_interpolated() -> None:
    times = array("I", range(1_000, 101_000, 1_000))  # 1 to 100 ms
    assert percentile_ms(times, 50) == 50
    assert percentile_ms(times, 99) == 99
    assert percentile_ms(times, 100) == 100
    assert percentile_ms(array("I"), 50) == 0


def test_responses_are_counted_by_outcome() -> None:
    result = RawLoadResult(seconds=1.0)
    for outcome in ("", "missing", "OVERLOADED", "OVERLOADED"):
        result.record(outcome, 0.002)
    assert (result.done, result.missing, result.errors) == (2, 1, {"OVERLOADED": 2})
    assert list(result.latencies) == [2_000, 2_000]


def test_closed_loop_sends_batches_of_the_pipeline_depth() -> None:
    clients = [FakeClient(), FakeClient()]
    edges = iter((1, 2))
    result, seen = asyncio.run(
        raw_load.run_closed_loop(
            clients, Workload(0.0, keys=100, pipeline=4), 0.05, 0.01, lambda: next(edges)
        )
    )
    assert all(set(client.batches) == {4} for client in clients)
    # the warm-up is not recorded
    assert 0 < result.done < sum(len(client.sent) for client in clients)
    assert (seen, result.unanswered) == ([1, 2], 0)


def test_closed_loop_times_out_on_a_silent_connection() -> None:
    class Silent(FakeClient):
        def _answer(self, requests: Requests, tag: Any) -> None:
            pass

    clients = [Silent(), FakeClient()]
    result, _ = asyncio.run(
        raw_load.run_closed_loop(
            clients, Workload(0.0, pipeline=4), 0.05, 0.0, drain_timeout_s=0.05
        )
    )
    assert result.unanswered == 4
    assert result.done


@pytest.mark.slow
def test_open_loop_sends_the_scheduled_number_in_each_second() -> None:
    client = FakeClient(lambda kind, key: "")
    started_seconds: list[int] = []
    seconds, _ = asyncio.run(
        raw_load.run_open_loop([client], Workload(0.0), [100, 50], started_seconds.append)
    )
    assert [second.sent for second in seconds] == [100, 50]
    assert [len(second.latencies) for second in seconds] == [100, 50]
    assert started_seconds == [0, 1]
    assert set(client.batches) == {1}


def test_open_loop_latency_is_measured_from_the_scheduled_time() -> None:
    async def run() -> None:
        state = raw_load._OpenLoop([], RequestSource(Workload(0.0)), 2)
        state.started = 100.0
        state._on_reply(1.5, "", 101.75)
        assert not state.seconds[0].latencies
        assert list(state.seconds[1].latencies) == [250_000]

    asyncio.run(run())


def test_completion_rate_counts_responses_when_they_arrive() -> None:
    async def run() -> None:
        state = raw_load._OpenLoop([], RequestSource(Workload(0.0)), 3)
        state.started = 100.0
        for number in range(6_000):  # 3,000/s are scheduled for 2 s, and 1,000/s are answered
            state._on_reply(number / 3_000, "", 100.0 + (number + 0.5) / 1_000)
        assert [len(second.latencies) for second in state.seconds] == [3_000, 3_000, 0]
        assert results.done_per_second(state.seconds[:2]) == 1_000
        assert results.done_per_second(state.seconds) == 1_000

    asyncio.run(run())


@pytest.mark.slow
def test_open_loop_counts_failed_and_unanswered_requests() -> None:
    class AnswersEveryOther(FakeClient):
        def _answer(self, requests: Requests, tag: Any) -> None:
            if len(self.sent) % 2:
                super()._answer(requests, tag)

    closed = FakeClient()
    closed.open = False
    clients = [AnswersEveryOther(lambda kind, key: "OVERLOADED"), closed]
    (second,), _ = asyncio.run(
        raw_load.run_open_loop(clients, Workload(0.0), [100], drain_timeout_s=0.05)
    )
    assert second.errors["CLOSED"] == 50
    assert second.errors["OVERLOADED"] + second.errors["UNANSWERED"] == 50
    assert not second.latencies


def test_preload_writes_every_key_and_retries_rejected_ones() -> None:
    refused: list[bytes] = []

    def outcome(kind: str, key: bytes) -> str:
        assert kind == PUT
        if key.endswith(b"7") and key not in refused:
            refused.append(key)
            return "UNAVAILABLE"
        return ""

    client = FakeClient(outcome)
    asyncio.run(raw_load.preload_keys([client], Workload(0.0, keys=100)))
    assert len({key for _, key, _ in client.sent}) == 100
    assert len(refused) == 10
    sent = [key for _, key, _ in client.sent]
    assert all(sent.count(key) > 1 for key in refused)


@pytest.mark.parametrize("read_share", [0.0, 0.5, 1.0])
def test_preload_writes_full_size_values_regardless_of_read_share(read_share: float) -> None:
    client = FakeClient()
    asyncio.run(raw_load.preload_keys([client], Workload(read_share, value_bytes=10, keys=100)))
    assert [len(value) for _, _, value in client.sent] == [10] * 100
