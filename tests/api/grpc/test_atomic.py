"""The gRPC methods of Raft keyspaces, tested against the real state machine."""

import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from dynakv.api.grpc.server import serve_clients
from dynakv.core.statemachine.commands import SessionExpired
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, ExecuteResponse
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc
from tests.support.raft_groups import WALL_MS, RaftGroups, keys_in_groups, raft_layout
from tests.support.rpc import FakeNodeHandle

Run = Callable[[Coroutine[Any, Any, None]], None]
CODES = grpc.StatusCode
TTL_MS = 600_000  # The keyspace's default TTL.
ABSENT = pb.Condition(present=False)


@pytest.fixture
def groups(node: FakeNodeHandle) -> RaftGroups:
    node.the_layout = raft_layout("r", default_ttl_ms=TTL_MS)
    raft_groups = RaftGroups(node.the_layout)
    node.client_reply = raft_groups.answer
    return raft_groups


@contextlib.asynccontextmanager
async def serving(node: Any) -> AsyncIterator[Any]:
    server = await serve_clients(node, node, "127.0.0.1:0", wall_ms=lambda: 123)
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            yield kvstore_pb2_grpc.KVStoreStub(channel)
    finally:
        await server.stop()


async def error_of(call: Any) -> tuple[grpc.StatusCode, str, dict[str, str]]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    error = caught.value
    trailing = error.trailing_metadata()
    assert trailing is not None
    info = ErrorInfo()
    Status.FromString(trailing["grpc-status-details-bin"]).details[0].Unpack(info)
    return error.code(), error.details() or "", dict(info.metadata)


def request_id(sequence: int, client: int = 5) -> pb.RequestId:
    return pb.RequestId(client=client, sequence=sequence, settled_below=1, issued_ms=WALL_MS)


def test_a_conditional_write_is_applied_only_if_its_condition_holds(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            put = pb.PutRequest(keyspace="r", key=b"k", value=b"1", condition=ABSENT)
            first = await stub.Put(put)
            assert (first.condition_failed, first.leader, first.had_old_value) == (
                False,
                "n2",
                False,
            )
            second = await stub.Put(put)
            assert (second.condition_failed, second.HasField("stamp")) == (True, False)
            assert (second.old_value, second.old_stamp) == (b"1", first.stamp)
            put.condition.stamp.CopyFrom(first.stamp)
            put.value = b"2"
            third = await stub.Put(put)
            assert (third.condition_failed, third.old_value) == (False, b"1")
            swap = pb.Condition(value=b"1")
            failed = await stub.Delete(
                pb.DeleteRequest(keyspace="r", key=b"k", condition=swap, skip_old_value=True)
            )
            assert (failed.condition_failed, failed.had_old_value) == (True, False)
            swap = pb.Condition(value=b"2")
            done = await stub.Delete(pb.DeleteRequest(keyspace="r", key=b"k", condition=swap))
            assert (done.condition_failed, done.old_value) == (False, b"2")
            assert not groups.rows

    run(scenario())


def test_append_and_increment_return_the_new_length_and_value(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            append = pb.AppendRequest(keyspace="r", key=b"a", suffix=b"xyz")
            assert (await stub.Append(append)).length == 3
            response = await stub.Append(append)
            assert (response.length, response.leader) == (6, "n2")
            assert response.stamp.writer == groups.rows["r", b"a"].value_writer
            increment = pb.IncrementRequest(keyspace="r", key=b"n", amount=-4)
            assert (await stub.Increment(increment)).number == -4
            assert (await stub.Increment(increment)).number == -8
            for key in (b"a", b"n"):
                assert groups.rows["r", key].expiry_ms == WALL_MS + TTL_MS
            increment.key = b"a"
            code, text, metadata = await error_of(stub.Increment(increment))
            assert (code, text) == (
                CODES.FAILED_PRECONDITION,
                "value is not an integer or out of range",
            )
            assert metadata == {"retry": "never", "leader": "n2"}

    run(scenario())


def test_a_retry_with_the_same_request_id_returns_the_original_result(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            call = pb.IncrementRequest(keyspace="r", key=b"n", amount=1, request_id=request_id(1))
            first, again = await stub.Increment(call), await stub.Increment(call)
            assert (first.number, again.number) == (1, 1)
            assert first.stamp == again.stamp
            call.request_id.sequence = 2
            assert (await stub.Increment(call)).number == 2
            put = pb.PutRequest(keyspace="r", key=b"n", value=b"9", request_id=request_id(3))
            assert (await stub.Put(put)).stamp == (await stub.Put(put)).stamp
            expire = pb.ExpireRequest(keyspace="r", key=b"n", ttl_ms=5, request_id=request_id(4))
            assert (await stub.Expire(expire)).applied
            persist = pb.PersistRequest(keyspace="r", key=b"n", request_id=request_id(5))
            assert (await stub.Persist(persist)).applied
            assert (await stub.Persist(persist)).applied  # The original result.
            persist.request_id.sequence = 6
            assert not (await stub.Persist(persist)).applied
            delete = pb.DeleteRequest(keyspace="r", key=b"n", request_id=request_id(7))
            assert (await stub.Delete(delete)).stamp == (await stub.Delete(delete)).stamp

    run(scenario())


def test_a_request_id_whose_result_belongs_to_another_request_is_rejected(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            swap = pb.Condition(value=b"other")
            put = pb.PutRequest(keyspace="r", key=b"k", condition=swap, request_id=request_id(1))
            assert (await stub.Put(put)).condition_failed
            append = pb.AppendRequest(keyspace="r", key=b"k", request_id=request_id(1))
            code, text, _ = await error_of(stub.Append(append))
            assert code == CODES.INVALID_ARGUMENT
            assert "sequence 1" in text
            decrement = pb.IncrementRequest(
                keyspace="r", key=b"k", amount=-5, request_id=request_id(2)
            )
            assert (await stub.Increment(decrement)).number == -5
            append = pb.AppendRequest(keyspace="r", key=b"k", request_id=request_id(2))
            assert (await error_of(stub.Append(append)))[0] == CODES.INVALID_ARGUMENT

    run(scenario())


def test_an_expiry_changes_only_if_its_condition_holds(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            await stub.Put(pb.PutRequest(keyspace="r", key=b"k", value=b"v"))
            expire = pb.ExpireRequest(
                keyspace="r", key=b"k", ttl_ms=50, when=pb.EXPIRE_CONDITION_IF_NO_EXPIRY
            )
            assert (await stub.Expire(expire)).applied
            assert not (await stub.Expire(expire)).applied
            expire.when = pb.EXPIRE_CONDITION_IF_LATER
            expire.ttl_ms = 60
            assert (await stub.Expire(expire)).applied
            assert groups.rows["r", b"k"].expiry_ms == WALL_MS + 60

    run(scenario())


def test_a_batch_is_atomic(node: FakeNodeHandle, groups: RaftGroups, run: Run) -> None:
    operations = [
        pb.Operation(key=b"{t}a", read=pb.ReadOperation(), condition=ABSENT),
        pb.Operation(key=b"{t}a", put=pb.PutOperation(value=b"1")),
        pb.Operation(key=b"{t}b", increment=5),
    ]

    async def scenario() -> None:
        async with serving(node) as stub:
            call = pb.ExecuteRequest(
                keyspace="r", batch=pb.Batch(operations=operations), previous=True
            )
            response = await stub.Execute(call)
            kinds = [result.kind for result in response.result.results]
            assert kinds == [pb.OperationResult.KIND_APPLIED] * 3
            assert (response.result.results[2].number, response.leader) == (5, "n2")
            response = await stub.Execute(call)
            kinds = [result.kind for result in response.result.results]
            failed, skipped = (
                pb.OperationResult.KIND_CONDITION_FAILED,
                pb.OperationResult.KIND_SKIPPED,
            )
            assert kinds == [failed, skipped, skipped]
            assert response.result.results[0].previous.value == b"1"
            one, other = keys_in_groups(groups, "r", 2)
            spanning = [pb.Operation(key=key, increment=1) for key in (one, other)]
            call.batch.CopyFrom(pb.Batch(operations=spanning))
            code, text, metadata = await error_of(stub.Execute(call))
            assert (code, metadata["leader"]) == (CODES.INVALID_ARGUMENT, "n2")
            assert "spans shard groups" in text

    run(scenario())


def test_a_pipeline_runs_batches_in_order_with_reads(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    def increments(*keys: bytes) -> pb.Step:
        batches = [pb.Batch(operations=[pb.Operation(key=key, increment=1)]) for key in keys]
        return pb.Step(execute=pb.ExecuteStep(batches=batches))

    async def scenario() -> None:
        async with serving(node) as stub:
            read = pb.Step(get=pb.GetStep(keys=[b"a"]))
            call = pb.PipelineRequest(
                keyspace="r", steps=[increments(b"a", b"b"), read, increments(b"a"), read]
            )
            results = (await stub.Pipeline(call)).results
            numbers = [[b.results[0].number for b in r.execute.batches] for r in results[::2]]
            assert numbers == [[1, 1], [2]]
            assert [list(r.get.values) for r in results[1::2]] == [[b"1"], [b"2"]]
            leaders = [(list(x.entries), x.leader) for r in results for x in r.leaders]
            assert leaders == [([0], "n2"), ([1], "n2"), ([0], "n2"), ([0], "n2"), ([0], "n2")]

    run(scenario())


def test_an_error_names_the_leader(node: FakeNodeHandle, run: Run) -> None:
    failure = Failure(ErrorKind.UNAVAILABLE, "no leader here")
    node.client_reply = lambda message: [ErrorResponse([0], failure, "n3")]

    async def scenario() -> None:
        async with serving(node) as stub:
            step = pb.Step(get=pb.GetStep(keys=[b"a"]))
            (result,) = (await stub.Pipeline(pb.PipelineRequest(steps=[step]))).results
            assert (result.errors[0].leader, result.errors[0].retry) == ("n3", pb.RETRY_SAFE)
            code, _, metadata = await error_of(stub.Get(pb.GetRequest(key=b"a")))
            assert (code, metadata) == (CODES.UNAVAILABLE, {"retry": "safe", "leader": "n3"})

    run(scenario())


def test_a_stale_read_passes_its_maximum_age_to_the_node(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            response = await stub.Get(pb.GetRequest(keyspace="r", key=b"a", max_age_ms=0))
            assert (response.exists, response.leader) == (False, "n2")
            await stub.Get(pb.GetRequest(keyspace="r", key=b"a"))
            step = pb.Step(get=pb.GetStep(keys=[b"a"]))
            await stub.Pipeline(pb.PipelineRequest(keyspace="r", steps=[step], max_age_ms=70))
            ages = [message.max_age_ms for message in node.requests]  # type: ignore[union-attr]
            assert ages == [0, None, 70]

    run(scenario())


def test_levels_and_stamps_cannot_be_combined_with_conditions(
    node: FakeNodeHandle, groups: RaftGroups, run: Run
) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            put = pb.PutRequest(keyspace="r", key=b"k", condition=ABSENT, w=1)
            put.stamp.time = 4
            code, text, _ = await error_of(stub.Put(put))
            assert code is CODES.INVALID_ARGUMENT
            assert text.startswith("put: w and stamp cannot be combined with a condition")
            step = pb.Step(execute=pb.ExecuteStep())
            code, text, _ = await error_of(stub.Pipeline(pb.PipelineRequest(w=1, steps=[step])))
            assert text.startswith(
                "steps[0].execute: a keyspace in Raft mode does not accept level"
            )
            assert not node.requests

    run(scenario())


def test_an_expired_session_is_an_unknown_outcome_and_a_full_queue_is_safe_to_retry(
    node: FakeNodeHandle, run: Run
) -> None:
    node.client_reply = lambda message: [ExecuteResponse([0], [(SessionExpired(),)], "n1")]

    async def scenario() -> None:
        async with serving(node) as stub:
            code, _, metadata = await error_of(stub.Append(pb.AppendRequest(key=b"k")))
            assert (code, metadata["retry"]) == (CODES.UNKNOWN, "same-stamp")
            node.full = True
            code, _, metadata = await error_of(stub.Append(pb.AppendRequest(key=b"k")))
            assert (code, metadata["retry"]) == (CODES.RESOURCE_EXHAUSTED, "safe")

    run(scenario())
