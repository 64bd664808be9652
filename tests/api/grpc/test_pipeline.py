"""Pipelines: decoding steps, ordering them, blocking them after failures, and encoding results."""

import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv import limits
from dynakv.api.grpc.overflow import ReadLimit
from dynakv.api.grpc.pipeline import _ConcurrentKeys, _FailedKeys, _select_entries
from dynakv.api.grpc.server import serve_clients
from dynakv.api.grpc.steps import decode_steps, keys_of
from dynakv.core.caller import Caller
from dynakv.core.record import make_record
from dynakv.core.statemachine.commands import Applied
from dynakv.core.statemachine.commands import Put as PutOperation
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc
from tests.support.rpc import FakeNodeHandle

Run = Callable[[Coroutine[Any, Any, None]], None]


@contextlib.asynccontextmanager
async def serving(node: Any, answer_bytes_max: int = 4 << 20) -> AsyncIterator[Any]:
    server = await serve_clients(node, node, "127.0.0.1:0")
    options = [("grpc.max_receive_message_length", answer_bytes_max)]
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", options) as channel:
            yield kvstore_pb2_grpc.KVStoreStub(channel)
    finally:
        await server.stop()


def respond_per_entry(message: ClientRequest) -> list[ClientResponse]:
    """Return one response part per entry, in reverse order."""
    assert isinstance(message, PutRequest | GetRequest | ExpireRequest)
    entries = reversed(range(len(message.keys)))
    match message:
        case PutRequest():
            return [PutResponse([i], [10 + i], [20 + i], None) for i in entries]
        case GetRequest():
            return [GetResponse([i], [None]) for i in entries]
        case ExpireRequest():
            return [ExpireResponse([i], [i == 0]) for i in entries]


def step(**kind: Any) -> pb.Step:
    return pb.Step(**kind)


def request(*steps: pb.Step, **fields: Any) -> pb.PipelineRequest:
    return pb.PipelineRequest(steps=steps, **fields)


GET = step(get=pb.GetStep(keys=[b"a", b"b"]))
PUT = step(put=pb.PutStep(keys=[b"a", b"c"], values=[b"1", b"2"]))


def test_each_step_becomes_one_request() -> None:
    pipeline = request(
        PUT,
        GET,
        step(delete=pb.DeleteStep(keys=[b"d"], previous=True)),
        step(expire=pb.ExpireStep(keys=[b"e", b"f"], ttls_ms=[5])),
        step(persist=pb.PersistStep(keys=[b"g"])),
        keyspace="ks",
        r=1,
        w=2,
    )
    assert decode_steps(FakeNodeHandle(), pipeline) == [
        PutRequest("ks", [b"a", b"c"], [b"1", b"2"], w=2),
        GetRequest("ks", [b"a", b"b"], r=1),
        PutRequest("ks", [b"d"], [None], w=2, previous=True),
        ExpireRequest("ks", [b"e", b"f"], [5, 5], w=2),
        ExpireRequest("ks", [b"g"], w=2),
    ]


def test_a_single_value_applies_to_all_keys() -> None:
    keys, values = [b"a", b"b"], [b"1", b"2"]
    put = pb.PutStep(keys=keys, values=values, ttls_ms=[7], times=[1, 2], writers=[9])
    (message,) = decode_steps(FakeNodeHandle(), request(step(put=put)))
    assert message == PutRequest("default", keys, [*values], [7, 7], None, [1, 2], [9, 9])


def test_keep_ttl_applies_to_all_keys() -> None:
    put = pb.PutStep(keys=[b"a", b"b"], values=[b"1", b"2"], keep_ttl=True)
    (message,) = decode_steps(FakeNodeHandle(), request(step(put=put)))
    assert isinstance(message, PutRequest)
    assert message.expiries_ms == [KEEP_EXPIRY] * 2


K = [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("bad", "names"),
    [
        (step(put=pb.PutStep(keys=K, values=[b"1"])), "put.values has 1 entries for 3 keys"),
        (step(put=pb.PutStep(keys=K, values=K, ttls_ms=[1, 2])), "put.ttls_ms has 2 entries"),
        (step(put=pb.PutStep(keys=K, values=K, ttls_ms=[1, -2, 3])), "put.ttls_ms is -2"),
        (step(put=pb.PutStep(keys=K, values=K, expires_at_ms=[-1])), "put.expires_at_ms is -1"),
        (
            step(put=pb.PutStep(keys=K, values=K, ttls_ms=[1, 0, 1], expires_at_ms=[0, 1, 1])),
            "entry 2 has both",
        ),
        (step(put=pb.PutStep(keys=K, values=K, ttls_ms=[1], keep_ttl=True)), "keep_ttl"),
        (step(put=pb.PutStep(keys=K, values=K, times=[1])), "put.times has 1 entries"),
        (step(put=pb.PutStep(keys=K, values=K, times=[1, 2, 3])), "without"),
        (step(put=pb.PutStep(keys=K, values=K, writers=[1])), "put.times has 0 entries"),
        (step(delete=pb.DeleteStep(keys=K, times=[1])), "delete.times has 1 entries"),
        (step(expire=pb.ExpireStep(keys=K)), "entry 0 needs"),
        (step(expire=pb.ExpireStep(keys=K, ttls_ms=[1, 2, 0])), "entry 2 needs"),
        (step(), "empty or of an unknown kind"),
        (step(get=pb.GetStep(keys=[b"k"] * limits.api.REQUEST_KEYS_MAX)), "1002 keys"),
    ],
)
def test_an_invalid_step_rejects_the_pipeline_and_is_named(bad: pb.Step, names: str) -> None:
    with pytest.raises(UsageError, match=names):
        decode_steps(FakeNodeHandle(), request(GET, bad))


def test_parts_in_any_order_make_one_result_per_step(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = respond_per_entry
        async with serving(node) as stub:
            reply = await stub.Pipeline(
                request(PUT, step(expire=pb.ExpireStep(keys=[b"x", b"y"], ttls_ms=[1])))
            )
        assert reply == pb.PipelineResponse(
            hlc=1_000 << 16,
            results=[
                pb.StepResult(put=pb.PutResults(times=[10, 11], writers=[20, 21])),
                pb.StepResult(expire=pb.ExpireResults(applied=[True, False])),
            ],
        )

    run(scenario())


def test_get_results_are_in_key_order(node: Any, run: Run) -> None:
    rows = [None, make_record(b"b", b"", 9, 1, 2), make_record(b"c", None, 0, 3, 4)]

    async def scenario() -> None:
        node.client_reply = lambda message: [
            GetResponse([0, 2], rows[::2]),
            GetResponse([1], rows[1:2]),
        ]
        async with serving(node) as stub:
            reply = await stub.Pipeline(request(step(get=pb.GetStep(keys=K))))
        assert reply.results[0].get == pb.GetResults(
            exists=[False, True, False],
            values=[b"", b"", b""],
            times=[0, 1, 3],
            writers=[0, 2, 4],
            expires_at_ms=[0, 9, 0],
        )

    run(scenario())


def test_a_step_reports_failed_and_successful_entries_together(node: Any, run: Run) -> None:
    async def scenario() -> None:
        failure = Failure(ErrorKind.UNKNOWN, "1 of 2 replicas answered")
        node.client_reply = lambda message: [
            ErrorResponse([1], failure),
            PutResponse([0], [5], [6], None),
        ]
        async with serving(node) as stub:
            reply = await stub.Pipeline(request(PUT))
        assert reply.results[0] == pb.StepResult(
            put=pb.PutResults(times=[5, 0], writers=[6, 0]),
            errors=[
                pb.EntryErrors(
                    entries=[1],
                    code=grpc.StatusCode.UNKNOWN.value[0],
                    reason="UNKNOWN",
                    message="1 of 2 replicas answered",
                    retry=pb.RETRY_SAME_STAMP,
                )
            ],
        )

    run(scenario())


def test_previous_values_are_returned_on_request(node: Any, run: Run) -> None:
    async def scenario() -> None:
        old = make_record(b"a", b"old", 0, 1, 2)
        node.client_reply = lambda message: [PutResponse([0, 1], [5, 6], [7, 8], [old, None])]
        async with serving(node) as stub:
            put = pb.PutStep(keys=[b"a", b"c"], values=[b"1", b"2"], previous=True)
            reply = await stub.Pipeline(request(step(put=put)))
        assert list(reply.results[0].put.previous) == [
            pb.PreviousValue(exists=True, value=b"old", stamp=pb.Stamp(time=1, writer=2)),
            pb.PreviousValue(),
        ]

    run(scenario())


def test_the_steps_of_a_pipeline_share_one_response_budget(node: Any, run: Run) -> None:
    """gRPC would discard an oversize response, and the replaced values would be lost."""

    async def scenario() -> None:
        node.client_reply = respond_per_entry
        steps = [step(delete=pb.DeleteStep(keys=[key], previous=True)) for key in K]
        async with serving(node) as stub:
            await stub.Pipeline(request(*steps))
            await stub.Pipeline(request(*steps))
        budgets = [message.budget for message in node.requests]
        assert None not in budgets
        assert [budget is budgets[0] for budget in budgets] == [True] * 3 + [False] * 3

    run(scenario())


@pytest.mark.parametrize(
    ("second", "waits"),
    [
        (step(get=pb.GetStep(keys=[b"c"])), True),
        (step(get=pb.GetStep(keys=[b"z"])), False),
        (step(delete=pb.DeleteStep(keys=[b"a"])), True),
        (step(persist=pb.PersistStep(keys=[b"z"])), False),
    ],
)
def test_a_step_waits_for_writes_of_its_keys(
    node: Any, run: Run, second: pb.Step, waits: bool
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            call = stub.Pipeline(request(PUT, second))
            await node.until(lambda: node.requests)
            assert len(node.requests) == (1 if waits else 2)
            node.client_reply = respond_per_entry
            for message, answer in zip(list(node.requests), list(node.callbacks), strict=True):
                for part in respond_per_entry(message):
                    answer(part)
            await call
        assert len(node.requests) == 2

    run(scenario())


def test_a_write_waits_for_reads_of_its_keys_and_reads_do_not(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            call = stub.Pipeline(request(GET, GET, PUT))
            await node.until(lambda: node.requests)
            assert [type(message) for message in node.requests] == [GetRequest, GetRequest]
            node.client_reply = respond_per_entry
            for answer in list(node.callbacks):
                answer(GetResponse([0, 1], [None, None]))
            await call
        assert [type(message) for message in node.requests] == [GetRequest, GetRequest, PutRequest]

    run(scenario())


def test_a_step_without_keys_is_answered_without_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            reply = await stub.Pipeline(request(step(get=pb.GetStep())))
        assert list(reply.results) == [pb.StepResult(get=pb.GetResults())]

    run(scenario())
    assert node.requests == []


def test_a_full_queue_rejects_the_whole_call_if_no_step_has_run(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.full = True
        async with serving(node) as stub:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Pipeline(request(GET, PUT))
        assert caught.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED

    run(scenario())


def test_a_queue_that_fills_up_fails_only_the_later_steps(node: Any, run: Run) -> None:
    def answer_and_fill(message: ClientRequest) -> list[ClientResponse]:
        node.full = True
        return respond_per_entry(message)

    async def scenario() -> None:
        node.client_reply = answer_and_fill
        async with serving(node) as stub:
            reply = await stub.Pipeline(request(GET, PUT))
        assert not reply.results[0].errors
        (errors,) = reply.results[1].errors
        assert list(errors.entries) == [0, 1]
        assert errors.retry == pb.RETRY_SAFE

    run(scenario())


def execute_step(*writes: tuple[bytes, int]) -> pb.Step:
    """Return a step of Raft puts, each given as a key and the sequence of its request ID."""
    batches = [
        pb.Batch(
            operations=[pb.Operation(key=key, put=pb.PutOperation(value=b"%d" % sequence))],
            request_id=pb.RequestId(client=7, sequence=sequence, issued_ms=1),
        )
        for key, sequence in writes
    ]
    return step(execute=pb.ExecuteStep(batches=batches))


@pytest.mark.parametrize("kind", [ErrorKind.UNAVAILABLE, ErrorKind.UNKNOWN])
def test_a_batch_is_blocked_by_an_earlier_failure_on_its_key(
    node: Any, run: Run, kind: ErrorKind
) -> None:
    def answer(message: ClientRequest) -> list[ClientResponse]:
        assert isinstance(message, ExecuteRequest)
        assert message.sequences is not None
        done = [i for i, sequence in enumerate(message.sequences) if sequence != 1]
        results = [(Applied(True, message.sequences[i], 9, None),) for i in done]
        failed = (
            [ErrorResponse([0], Failure(kind, "no leader"))] if message.sequences[0] == 1 else []
        )
        return [*failed, ExecuteResponse(done, [*results])]

    async def scenario() -> None:
        node.client_reply = answer
        async with serving(node) as stub:
            first, later = execute_step((b"k", 1), (b"z", 2)), execute_step((b"k", 3), (b"z", 4))
            reply = await stub.Pipeline(request(first, later, execute_step((b"k", 5))))
        assert [message.sequences for message in node.requests] == [[1, 2], [4]]
        (errors,) = reply.results[1].errors
        assert (list(errors.entries), errors.retry) == ([0], pb.RETRY_SAFE)
        blocked, done = reply.results[1].execute.batches
        assert not blocked.results
        assert done.results[0].stamp.time == 4
        assert reply.results[2].errors[0].retry == pb.RETRY_SAFE

    run(scenario())


def test_a_batch_rejected_by_a_full_queue_blocks_later_batches(
    node: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    take: Callable[..., bool] = node.submit

    def submit(message: Any, answer: Callable[[ClientResponse], None], caller: Caller) -> bool:
        return message.sequences != [2] and take(message, answer, caller)

    async def scenario() -> None:
        monkeypatch.setattr(node, "submit", submit)
        node.client_reply = lambda message: [
            ExecuteResponse([0], [(Applied(True, message.sequences[0], 9, None),)])
        ]
        async with serving(node) as stub:
            steps = [execute_step((b"k", sequence)) for sequence in (1, 2, 3)]
            reply = await stub.Pipeline(request(*steps))
        assert [message.sequences for message in node.requests] == [[1]]
        assert [len(result.errors) for result in reply.results] == [0, 1, 1]

    run(scenario())


def execute(*batches: bytes) -> ExecuteRequest:
    """Return a request with one batch per argument. Each byte of an argument is a key to write."""
    operations = [tuple(PutOperation(b"%c" % key, b"") for key in batch) for batch in batches]
    return ExecuteRequest("r", [*operations], sequences=[*range(len(batches))])


def test_steps_on_the_same_key_run_concurrently_only_if_both_read() -> None:
    seen = _ConcurrentKeys()
    seen.add(GetRequest("ks", [b"r"]), [b"r"])
    seen.add(PutRequest("ks", [b"w"], [b""]), [b"w"])
    assert not seen.conflicts(GetRequest("ks", [b"r"]), [b"r"])
    assert seen.conflicts(PutRequest("ks", [b"r"], [b""]), [b"r"])
    assert seen.conflicts(GetRequest("ks", [b"w"]), [b"w"])
    assert not seen.conflicts(execute(b"z"), [b"z"])


def test_a_blocked_batch_also_blocks_batches_on_its_other_keys() -> None:
    failed = _FailedKeys()
    assert failed.blocked_entries(execute(b"a")) == []
    failed.record(execute(b"a", b"b"), [ErrorResponse([0], Failure(ErrorKind.UNKNOWN, ""))])
    assert failed.blocked_entries(execute(b"b", b"ac", b"d", b"c")) == [1, 3]
    assert failed.blocked_entries(execute(b"c")) == [0]


def test_a_failed_read_blocks_a_later_batch() -> None:
    failed = _FailedKeys()
    failed.record(
        GetRequest("r", [b"a", b"b"]), [ErrorResponse([1], Failure(ErrorKind.TIMEOUT, ""))]
    )
    assert failed.blocked_entries(execute(b"a", b"b")) == [1]


def test_leaderless_writes_and_reads_are_never_blocked() -> None:
    failed = _FailedKeys()
    put = PutRequest("ks", [b"a"], [b""])
    failed.record(put, [ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, ""))])
    assert failed.blocked_entries(put) == failed.blocked_entries(GetRequest("ks", [b"a"])) == []


@pytest.mark.parametrize("kind", [ErrorKind.INVALID, ErrorKind.PRECONDITION])
def test_a_usage_error_blocks_nothing(kind: ErrorKind) -> None:
    failed = _FailedKeys()
    failed.record(execute(b"a"), [ErrorResponse([0], Failure(kind, ""))])
    failed.record(PutRequest("r", [b"b"], [b""]), [PutResponse([0], [1], [1], None)])
    assert failed.blocked_entries(execute(b"a", b"b")) == []


def test_selecting_entries_keeps_the_columns_parallel() -> None:
    part = _select_entries(execute(b"a", b"b", b"c"), [0, 2])
    assert isinstance(part, ExecuteRequest)
    assert (keys_of(part), part.sequences, part.clients) == ([b"a", b"c"], [0, 2], None)


def test_reads_beyond_the_size_of_a_response_are_rejected_as_they_arrive() -> None:
    large, limit = make_record(b"a", bytes(8 << 20), 0, 1, 1), ReadLimit()
    first = GetResponse([0, 1], [large, large])
    assert limit.fit(first) == [first]
    kept, rejected = limit.fit(GetResponse([2, 3, 4], [large, large, None]))
    assert kept == GetResponse([2, 4], [large, None])
    assert isinstance(rejected, ErrorResponse)
    assert (rejected.entries, rejected.failure.kind) == ([3], ErrorKind.EXHAUSTED)
