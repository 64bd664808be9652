"""The splitting of a batch into chunks, and the status of each line after failures."""

from collections.abc import Iterator, Sequence

import grpc
import pytest

from dynakv import Client
from dynakv.cli.kv import batch
from dynakv.cli.kv.batch import LineFailure, LineStatus, Totals
from dynakv.cli.kv.batch_file import BatchEntry, BatchOp, ParseError
from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cli_store import FakeStore, serving


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStore]:
    monkeypatch.setattr(batch, "PAUSE_MS", 0)
    fake = FakeStore()
    with serving(fake):
        yield fake


def put(line: int, key: str = "", value: bytes = b"v") -> BatchEntry:
    return BatchEntry(line, BatchOp.PUT, (key or f"k{line}").encode(), value)


def run(
    store: FakeStore, lines: Sequence[BatchEntry | ParseError], *others: str
) -> tuple[Totals, list[LineFailure]]:
    totals = Totals()
    failed: list[LineFailure] = []

    with Client([store.endpoint, *others], fail_fast=True) as client:
        batch.run(client, lines, None, totals, failed.extend)
    return totals, failed


def test_chunks_have_at_most_200_lines_and_no_repeated_key() -> None:
    lines = [put(i) for i in range(450)]
    assert [len(m) for m in batch.split_into_chunks(lines)] == [200, 200, 50]
    again = [put(1, "a"), put(2, "b"), put(3, "a"), put(4, "a")]
    assert [[e.line for e in m] for m in batch.split_into_chunks(again)] == [[1, 2], [3], [4]]


def test_chunks_are_limited_in_bytes_and_a_large_line_is_sent_alone() -> None:
    lines = [put(1), put(2, value=bytes(2 << 20)), put(3), put(4, value=bytes(900_000)), put(5)]
    assert [[e.line for e in m] for m in batch.split_into_chunks(lines)] == [[1], [2], [3, 4, 5]]


def test_all_operations_are_sent_in_one_request(store: FakeStore) -> None:
    store.values = {b"d": b"1", b"e": b"1", b"p": b"1"}
    lines = [
        BatchEntry(1, BatchOp.PUT, b"a", b"x", ttl_ms=5),
        BatchEntry(2, BatchOp.PUT, b"b", b"y", keep_ttl=True),
        BatchEntry(3, BatchOp.DELETE, b"d"),
        BatchEntry(4, BatchOp.EXPIRE, b"e", ttl_ms=7),
        BatchEntry(5, BatchOp.PERSIST, b"p"),
    ]
    totals, failed = run(store, lines)
    assert failed == []
    assert totals.counts[LineStatus.DONE] == 5
    assert totals.worst is LineStatus.DONE
    (request,) = store.pipelines()
    puts = [step.put for step in request.steps if step.HasField("put")]
    assert [(list(s.keys), list(s.ttls_ms), s.keep_ttl) for s in puts] == [
        ([b"a"], [5], False),
        ([b"b"], [], True),
    ]
    assert store.values == {b"a": b"x", b"b": b"y", b"e": b"1", b"p": b"1"}


def test_invalid_lines_and_missing_keys_do_not_affect_other_lines(store: FakeStore) -> None:
    lines: list[BatchEntry | ParseError] = [
        put(1),
        ParseError(2, "no JSON"),
        BatchEntry(3, BatchOp.EXPIRE, b"x", ttl_ms=1),
        put(4),
    ]
    totals, failed = run(store, lines)
    assert failed == [
        LineFailure(2, LineStatus.INVALID, "no JSON"),
        LineFailure(3, LineStatus.INVALID, "the key has no value"),
    ]
    assert (totals.counts[LineStatus.DONE], totals.worst) == (2, LineStatus.INVALID)
    assert set(store.values) == {b"k1", b"k4"}


def test_one_value_that_a_node_refuses_does_not_fail_its_neighbours(store: FakeStore) -> None:
    # Like a real node, reject all entries of a step that contains one invalid value.
    original = store.run_step

    def step(step: pb.Step) -> pb.StepResult:
        if b"bad" not in step.put.values:
            return original(step)
        result = pb.StepResult()
        count = len(step.put.keys)
        result.errors.add(entries=range(count), message="too large", retry=pb.RETRY_NEVER)
        return result

    store.run_step = step  # type: ignore[method-assign]
    lines = [put(i, value=b"bad" if i in (37, 38, 150) else b"v") for i in range(200)]
    totals, failed = run(store, lines)
    assert failed == [LineFailure(i, LineStatus.INVALID, "too large") for i in (37, 38, 150)]
    assert len(store.values) == totals.counts[LineStatus.DONE] == 197
    assert len(store.pipelines()) < 50


def test_only_refused_lines_are_resent(store: FakeStore) -> None:
    refusals = {b"k2": 2}

    def write_error(key: bytes, value: bytes) -> tuple[int, str] | None:
        left = refusals.get(key, 0)
        refusals[key] = left - 1
        return (pb.RETRY_SAFE, "busy") if left > 0 else None

    store.write_error = write_error
    totals, failed = run(store, [put(1), put(2), put(3)])
    assert failed == []
    assert totals.counts[LineStatus.DONE] == 3
    sent = [[k for s in r.steps for k in s.put.keys] for r in store.pipelines()]
    assert sent == [[b"k1", b"k2", b"k3"], [b"k2"], [b"k2"]]


def test_an_unknown_outcome_is_never_sent_again(store: FakeStore) -> None:
    store.write_error = lambda key, value: (pb.RETRY_SAME_STAMP, "late") if key == b"k2" else None
    totals, failed = run(store, [put(1), put(2)])
    assert failed == [LineFailure(2, LineStatus.UNKNOWN, "late")]
    assert totals.worst is LineStatus.UNKNOWN
    assert len(store.pipelines()) == 1


def test_all_lines_of_a_request_without_a_response_have_an_unknown_outcome(
    store: FakeStore,
) -> None:
    store.failures = [(grpc.StatusCode.UNAVAILABLE, None)]
    totals, failed = run(store, [put(1), put(2)])
    assert [o.status for o in failed] == [LineStatus.UNKNOWN, LineStatus.UNKNOWN]
    assert len(store.pipelines()) == 1
    assert totals.lines == 2


def test_an_unavailable_cluster_stops_the_batch(store: FakeStore) -> None:
    store.write_error = lambda key, value: (pb.RETRY_SAFE, "too few replicas")
    totals = Totals()
    failed: list[LineFailure] = []

    lines = (put(i) for i in range(1, 1_000))
    with (
        Client(store.endpoint, fail_fast=True) as client,
        pytest.raises(RefusedError, match="stopped after line 200"),
    ):
        batch.run(client, lines, None, totals, failed.extend)
    assert totals.counts[LineStatus.REFUSED] == len(failed) == 200
    assert len(store.pipelines()) == batch.TRIES


def test_lines_that_one_node_refuses_are_sent_to_another(store: FakeStore) -> None:
    store.write_error = lambda key, value: (pb.RETRY_SAFE, "too few replicas")
    with serving(FakeStore()) as other:
        totals, failed = run(store, [put(1), put(2)], other)
    assert (totals.counts[LineStatus.DONE], failed) == (2, [])
    assert len(store.pipelines()) == 1
