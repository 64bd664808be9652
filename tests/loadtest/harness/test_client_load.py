"""Tests of the gRPC load generator's open and closed loops, with virtual time and a fake server."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar

import grpc
import pytest

from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from loadtest.harness.client_load import (
    CALL_TIMEOUT_S,
    LoadGenerator,
    LoadResult,
    LoadSpec,
    Schedule,
    _write_with_retries,
)
from loadtest.harness.workload import Distribution, ValueSizes

LOAD = LoadSpec(
    endpoints=("nowhere:1",),
    connections=1,
    workers=10,
    read_share=1.0,
    distribution=Distribution.UNIFORM,
    keys=100,
    sizes=ValueSizes(10, 10),
    batch=1,
    level=0,
    seconds=10.0,
    warmup_s=0.0,
    seed=1,
)
OPEN = replace(LOAD, interval_s=0.01)  # 100 messages per second

Reply = TypeVar("Reply")


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop with virtual time, which jumps to the next timer when the loop is idle."""

    seconds = 1_000.0

    def time(self) -> float:
        return self.seconds

    def _run_once(self) -> None:
        if not self._ready and self._scheduled:  # type: ignore[attr-defined]
            self.seconds = max(self.seconds, self._scheduled[0]._when)  # type: ignore[attr-defined]
        super()._run_once()  # type: ignore[misc]


class FakeStub:
    """A server that responds after `delay(t)` seconds, where t is the time since its creation."""

    def __init__(self, loop: VirtualTimeLoop, delay: Callable[[float], float]) -> None:
        self.requests: list[Any] = []
        self._loop, self._delay = loop, delay
        self._began = loop.time()

    async def _answer(self, request: Any, reply: Reply) -> Reply:
        self.requests.append(request)
        await asyncio.sleep(self._delay(self._loop.time() - self._began))
        return reply

    async def Get(self, request: pb.GetRequest, **_: object) -> pb.GetResponse:
        return await self._answer(request, pb.GetResponse(exists=True))

    async def Put(self, request: pb.PutRequest, **_: object) -> pb.PutResponse:
        return await self._answer(request, pb.PutResponse())

    async def Pipeline(self, request: pb.PipelineRequest, **_: object) -> pb.PipelineResponse:
        (step,) = request.steps
        result = pb.StepResult()
        if step.HasField("get"):  # the first key fails, and the second is not found
            count = len(step.get.keys)
            result.get.CopyFrom(pb.GetResults(exists=[False, False] + [True] * (count - 2)))
            result.errors.append(pb.EntryErrors(entries=[0], code=14, retry=pb.RETRY_SAFE))
        reply = pb.PipelineResponse(results=[result])
        return await self._answer(request, reply)


class DeadStub(FakeStub):
    async def Get(self, request: pb.GetRequest, **_: object) -> pb.GetResponse:
        self.requests.append(request)
        metadata = grpc.aio.Metadata()
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, metadata, metadata)


def run_load(
    load: LoadSpec, delay: Callable[[float], float], stub_class: type[FakeStub] = FakeStub
) -> tuple[LoadResult, FakeStub]:
    loop = VirtualTimeLoop()
    try:
        stub = stub_class(loop, delay)
        generator = LoadGenerator(load, loop.time)
        return loop.run_until_complete(generator.run([stub])), stub
    finally:
        loop.close()


def stall(moment: float) -> float:
    """Respond in 1 ms, but hold all responses from second 5 until second 7."""
    return 7.0 - moment if 5.0 <= moment < 7.0 else 0.001


def test_open_loop_percentiles_include_a_stall() -> None:
    result, _ = run_load(OPEN, stall)
    get = result.latencies["get"]
    assert get.count == 1000
    # A fifth of the requests were scheduled during the stall, and waited 1 s on average.
    assert get.percentile_ms(79) < 10
    assert get.percentile_ms(90) == pytest.approx(1_000, rel=0.05)
    assert get.max_ms == pytest.approx(2_000, rel=0.02)


def test_closed_loop_percentiles_hide_a_stall() -> None:
    result, _ = run_load(replace(LOAD, workers=1), stall)
    assert result.latencies["get"].percentile_ms(99.9) < 10


def test_open_loop_rate_does_not_depend_on_latency() -> None:
    fast, _ = run_load(OPEN, lambda _: 0.001)
    slow, _ = run_load(OPEN, lambda _: 0.09)
    assert fast.latencies["get"].count == slow.latencies["get"].count == 1000
    assert slow.send_delay.max_ms < 1


def test_closed_loop_rate_is_workers_divided_by_latency() -> None:
    result, _ = run_load(LOAD, lambda _: 0.1)
    assert result.done == pytest.approx(10 * 10 / 0.1, rel=0.02)
    assert result.latencies["get"].percentile_ms(50) == pytest.approx(100, rel=0.01)


def test_waiting_for_a_free_worker_counts_as_latency() -> None:
    # serves half of the offered rate
    result, _ = run_load(replace(OPEN, workers=1, seconds=2.0), lambda _: 0.02)
    assert result.latencies["get"].max_ms == pytest.approx(2_000, rel=0.05)
    assert result.done == pytest.approx(100, abs=2)
    assert result.unsent == 0


def test_requests_that_were_never_sent_are_counted() -> None:
    result, _ = run_load(replace(OPEN, workers=1), lambda _: 1.0)
    assert result.latencies["get"].count == pytest.approx(10 + CALL_TIMEOUT_S, abs=1)
    assert result.latencies["get"].count + result.unsent == 1000


def test_warm_up_is_not_recorded() -> None:
    result, stub = run_load(replace(OPEN, warmup_s=5.0), lambda now: 1.0 if now < 3 else 0.001)
    assert len(stub.requests) == pytest.approx(1500, abs=1)
    assert result.latencies["get"].count == pytest.approx(1000, abs=1)
    assert result.latencies["get"].max_ms < 10


def test_failures_are_counted_by_category_and_have_no_latency() -> None:
    result, stub = run_load(OPEN, lambda _: 0.0, DeadStub)
    assert result.failed == {("get", "refused UNAVAILABLE (transport)"): 1000}
    assert result.latencies["get"].count == result.done == 0
    assert len(stub.requests) == 1000


def test_failed_and_missing_entries_are_counted_individually() -> None:
    result, stub = run_load(replace(OPEN, batch=10, interval_s=0.1), lambda _: 0.001)
    assert {len(request.steps[0].get.keys) for request in stub.requests} == {10}
    assert result.failed == {("get", "refused UNAVAILABLE"): 100}
    assert result.missing == 100
    assert result.done == 900


class RefusingStub(FakeStub):
    """A server that fails every entry of every pipeline, like a node without a quorum."""

    async def Pipeline(self, request: pb.PipelineRequest, **_: object) -> pb.PipelineResponse:
        entries = range(len(request.steps[0].get.keys))
        errors = pb.EntryErrors(entries=entries, code=14, retry=pb.RETRY_SAFE)
        result = pb.StepResult(get=pb.GetResults(exists=[False] * 10), errors=[errors])
        return await self._answer(request, pb.PipelineResponse(results=[result]))


def test_completely_failed_message_has_no_latency_and_causes_a_pause() -> None:
    result, stub = run_load(replace(LOAD, batch=10, workers=1), lambda _: 0.001, RefusingStub)
    assert result.latencies["get"].count == result.done == result.missing == 0
    assert len(stub.requests) == pytest.approx(10 / 0.011, abs=1)  # 10 ms pause after each response
    assert result.failed == {("get", "refused UNAVAILABLE"): 10 * len(stub.requests)}


class StartingStub(FakeStub):
    """A server that rejects the first two messages, like a node that has just started."""

    async def Pipeline(self, request: pb.PipelineRequest, **_: object) -> pb.PipelineResponse:
        await self._answer(request, None)
        result = pb.StepResult()
        if len(self.requests) <= 2:
            result.errors.append(pb.EntryErrors(entries=[0], code=14, message="clock not in sync"))
        return pb.PipelineResponse(results=[result])


@pytest.mark.parametrize("always_rejects", [False, True])
def test_preload_retries_rejected_writes_until_its_timeout(always_rejects: bool) -> None:
    loop = VirtualTimeLoop()
    stub = StartingStub(loop, lambda _: 0.001)
    request = pb.PipelineRequest(steps=[pb.Step(put=pb.PutStep(keys=[b"k"], values=[b"v"]))])
    try:
        if always_rejects:
            stub.requests = AlwaysEmptyList()
            with pytest.raises(RefusedError, match="clock not in sync"):
                loop.run_until_complete(_write_with_retries(stub, request))
        else:
            loop.run_until_complete(_write_with_retries(stub, request))
            assert stub.requests == [request] * 3
    finally:
        loop.close()


class AlwaysEmptyList(list[Any]):
    """A list that ignores appends, so that `StartingStub` rejects every message."""

    def append(self, item: Any) -> None:
        pass


def test_fraction_of_gets_matches_read_share() -> None:
    result, stub = run_load(replace(OPEN, read_share=0.8, interval_s=0.002), lambda _: 0.001)
    gets = sum(isinstance(request, pb.GetRequest) for request in stub.requests)
    assert gets / len(stub.requests) == pytest.approx(0.8, abs=0.02)
    assert result.latencies["get"].count == gets
    puts = [request for request in stub.requests if isinstance(request, pb.PutRequest)]
    assert {len(request.value) for request in puts} == {10}


def test_offset_shifts_the_schedule() -> None:
    schedule = Schedule(replace(OPEN, offset_s=0.005), 0.0)
    assert [schedule.next(0.0) for _ in range(3)] == pytest.approx([0.005, 0.015, 0.025])
