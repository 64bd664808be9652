"""How a batch is cut into messages, and what becomes of each of its lines.

Lines of a batch: what they say, and what is wrong with them.
"""

import asyncio
import io
import json
from collections.abc import Iterator, Sequence

import grpc
import pytest

from dynakv.cli.common.connection import AdminConnection, Reach
from dynakv.cli.kv import batch
from dynakv.cli.kv.batch import (
    BatchEntry,
    BatchFormat,
    BatchOp,
    LineFailure,
    LineStatus,
    ParseError,
    Totals,
    detect_format,
    parse_lines,
)
from dynakv.errors import RefusedError, UsageError
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cli_store import CliStore, serving


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[CliStore]:
    monkeypatch.setattr(batch, "PAUSE_MS", 0)
    fake = CliStore()
    with serving(fake):
        yield fake


def put(line: int, key: str = "", value: bytes = b"v") -> BatchEntry:
    return BatchEntry(line, BatchOp.PUT, (key or f"k{line}").encode(), value)


def run(
    store: CliStore, lines: Sequence[BatchEntry | ParseError], *others: str
) -> tuple[Totals, list[LineFailure]]:
    totals = Totals()
    failed: list[LineFailure] = []

    async def written() -> None:
        async with AdminConnection([store.endpoint, *others]) as connection:
            await batch.run(connection, lines, Reach(), totals, failed.extend)

    asyncio.run(written())
    return totals, failed


def test_messages_hold_a_few_hundred_lines_and_no_key_twice() -> None:
    lines = [put(i) for i in range(450)]
    assert [len(m) for m in batch.split_into_chunks(lines)] == [200, 200, 50]
    again = [put(1, "a"), put(2, "b"), put(3, "a"), put(4, "a")]
    assert [[e.line for e in m] for m in batch.split_into_chunks(again)] == [[1, 2], [3], [4]]


def test_messages_are_bounded_in_bytes_and_one_large_line_goes_alone() -> None:
    lines = [put(1), put(2, value=bytes(2 << 20)), put(3), put(4, value=bytes(900_000)), put(5)]
    assert [[e.line for e in m] for m in batch.split_into_chunks(lines)] == [[1], [2], [3, 4, 5]]


def test_all_kinds_of_lines_are_done_in_one_message(store: CliStore) -> None:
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


def test_wrong_lines_and_missing_keys_fail_alone(store: CliStore) -> None:
    lines = [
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


def test_one_value_that_a_node_refuses_does_not_fail_its_neighbours(store: CliStore) -> None:
    # As a node does it: a step with one wrong value is refused with all of its entries.
    original = store._step

    def step(step: pb.Step) -> pb.StepResult:
        if b"bad" not in step.put.values:
            return original(step)
        result = pb.StepResult()
        count = len(step.put.keys)
        result.errors.add(entries=range(count), message="too large", retry=pb.RETRY_NEVER)
        return result

    store._step = step  # type: ignore[method-assign]
    lines = [put(i, value=b"bad" if i in (37, 38, 150) else b"v") for i in range(200)]
    totals, failed = run(store, lines)
    assert failed == [LineFailure(i, LineStatus.INVALID, "too large") for i in (37, 38, 150)]
    assert len(store.values) == totals.counts[LineStatus.DONE] == 197
    assert len(store.pipelines()) < 50


def test_what_was_refused_is_sent_again_and_nothing_else(store: CliStore) -> None:
    refusals = {b"k2": 2}

    def judge(key: bytes, value: bytes) -> tuple[int, str] | None:
        left = refusals.get(key, 0)
        refusals[key] = left - 1
        return (pb.RETRY_SAFE, "busy") if left > 0 else None

    store.judge = judge
    totals, failed = run(store, [put(1), put(2), put(3)])
    assert failed == []
    assert totals.counts[LineStatus.DONE] == 3
    sent = [[k for s in r.steps for k in s.put.keys] for r in store.pipelines()]
    assert sent == [[b"k1", b"k2", b"k3"], [b"k2"], [b"k2"]]


def test_an_unknown_outcome_is_never_sent_again(store: CliStore) -> None:
    store.judge = lambda key, value: (pb.RETRY_SAME_STAMP, "late") if key == b"k2" else None
    totals, failed = run(store, [put(1), put(2)])
    assert failed == [LineFailure(2, LineStatus.UNKNOWN, "late")]
    assert totals.worst is LineStatus.UNKNOWN
    assert len(store.pipelines()) == 1


def test_a_message_whose_answer_was_lost_is_unknown_as_a_whole(store: CliStore) -> None:
    store.failures = [(grpc.StatusCode.UNAVAILABLE, None)]
    totals, failed = run(store, [put(1), put(2)])
    assert [o.status for o in failed] == [LineStatus.UNKNOWN, LineStatus.UNKNOWN]
    assert len(store.pipelines()) == 1
    assert totals.lines == 2


def test_a_cluster_that_is_away_stops_the_batch(store: CliStore) -> None:
    store.judge = lambda key, value: (pb.RETRY_SAFE, "too few replicas")
    totals = Totals()
    failed: list[LineFailure] = []

    async def written() -> None:
        async with AdminConnection([store.endpoint]) as connection:
            lines = (put(i) for i in range(1, 1_000))
            await batch.run(connection, lines, Reach(), totals, failed.extend)

    with pytest.raises(RefusedError, match="stopped behind line 200"):
        asyncio.run(written())
    assert totals.counts[LineStatus.REFUSED] == len(failed) == 200
    assert len(store.pipelines()) == batch.TRIES


def test_what_one_node_refuses_is_sent_to_another(store: CliStore) -> None:
    store.judge = lambda key, value: (pb.RETRY_SAFE, "too few replicas")
    with serving(CliStore()) as other:
        totals, failed = run(store, [put(1), put(2)], other)
    assert (totals.counts[LineStatus.DONE], failed) == (2, [])
    assert len(store.pipelines()) == 1


def json_entries(*lines: str) -> list[BatchEntry | ParseError]:
    return list(parse_lines([f"{line}\n" for line in lines], BatchFormat.JSON))


def csv_entries(text: str) -> list[BatchEntry | ParseError]:
    return list(parse_lines(io.StringIO(text, newline=""), BatchFormat.CSV))


def test_each_kind_of_line_becomes_an_entry() -> None:
    assert json_entries(
        '{"op": "put", "key": "k", "value": "v", "ttl": "30s"}',
        '{"key": "k", "value": ""}',
        "",
        '{"op": "delete", "key": "k"}',
        '{"op": "expire", "key": "k", "ttl_ms": 5}',
        '{"op": "expire", "key": "k", "expires_at_ms": 6}',
        '{"op": "persist", "key": "k"}',
        '{"key": "k", "value": "v", "keep_ttl": true}',
    ) == [
        BatchEntry(1, BatchOp.PUT, b"k", b"v", ttl_ms=30_000),
        BatchEntry(2, BatchOp.PUT, b"k", b""),
        BatchEntry(4, BatchOp.DELETE, b"k"),
        BatchEntry(5, BatchOp.EXPIRE, b"k", ttl_ms=5),
        BatchEntry(6, BatchOp.EXPIRE, b"k", expires_at_ms=6),
        BatchEntry(7, BatchOp.PERSIST, b"k"),
        BatchEntry(8, BatchOp.PUT, b"k", b"v", keep_ttl=True),
    ]


def test_bytes_that_are_no_text_come_as_base64_or_raw() -> None:
    assert json_entries('{"key_base64": "/wA=", "value_base64": "AAE="}') == [
        BatchEntry(1, BatchOp.PUT, b"\xff\x00", b"\x00\x01")
    ]
    raw = '{"key": "\udcff", "value": "\udc80"}'  # as surrogateescape reads them from a file
    assert json_entries(raw) == [BatchEntry(1, BatchOp.PUT, b"\xff", b"\x80")]


def test_a_stamp_is_passed_over_so_that_a_list_is_a_batch() -> None:
    line = json.dumps({"key": "k", "value": "v", "stamp": "x", "expires_at_ms": 1_900_000_000_000})
    assert json_entries(line) == [
        BatchEntry(1, BatchOp.PUT, b"k", b"v", expires_at_ms=1_900_000_000_000)
    ]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("key,value", "no JSON (CSV needs --format csv): "),
        ("[" * 100_000, "no JSON (CSV needs"),
        ("[1]", "must be an object"),
        ('{"op": "incr", "key": "k"}', "op = 'incr': must be one of put, delete, expire, persist"),
        ('{"op": 7, "key": "k"}', "op = 7: must be one of"),
        ('{"value": "v"}', "key is missing: must have 1 to 4096"),
        ('{"key": "", "value": "v"}', "key has 0 bytes: must have 1 to 4096"),
        ('{"key": 5, "value": "v"}', "key = 5: must be a text, in quotes"),
        ('{"key": null, "value": "v"}', "key = null: must be a text"),
        ('{"key": "k"}', "value is missing"),
        ('{"key": "k", "value": 7}', "value = 7: must be a text, in quotes"),
        ('{"key": "k", "key_base64": "a"}', "key and key_base64 exclude each other"),
        ('{"key_base64": "a", "value": ""}', "key_base64 = 'a': must be base64"),
        ('{"key_base64": "é", "value": ""}', "key_base64 = 'é': must be base64"),
        ('{"key": "\\ud800", "value": ""}', "key: holds half of a surrogate pair"),
        ('{"key": "k", "value": "", "ttl": 30}', "ttl = 30: must be a text such as '30s'"),
        ('{"key": "k", "value": "", "ttl": "0s"}', "ttl = '0s': must be between 1ms and 36600d"),
        ('{"key": "k", "value": "", "ttl": "1s", "ttl_ms": 5}', "ttl and ttl_ms exclude"),
        ('{"key": "k", "value": "", "ttl_ms": 0}', "ttl_ms = 0: must be a whole number, 1 to"),
        ('{"key": "k", "value": "", "ttl_ms": true}', "ttl_ms = True: must be a whole number"),
        ('{"key": "k", "value": "", "ttl_ms": 1.5}', "ttl_ms = 1.5: must be a whole number"),
        ('{"key": "k", "value": "", "ttl_ms": 1, "keep_ttl": true}', "exclude each other"),
        ('{"key": "k", "value": "", "keep_ttl": 1}', "keep_ttl = 1: must be true or false"),
        ('{"op": "expire", "key": "k"}', "expire needs ttl, ttl_ms or expires_at_ms"),
        ('{"op": "delete", "key": "k", "value": "v"}', "value is no field of delete"),
        ('{"key": "k", "value": "", "tll": "5s"}', "tll is no field of put; known are op, "),
    ],
)
def test_a_wrong_line_says_which_field_and_what_it_must_be(line: str, text: str) -> None:
    (wrong,) = json_entries(line)
    assert isinstance(wrong, ParseError)
    assert text in wrong.text


def test_an_oversized_key_or_value_is_wrong_before_it_is_sent() -> None:
    key = json.dumps({"key": "k" * 4097, "value": ""})
    value = json.dumps({"key": "k", "value": "v" * (8_388_608 + 1)})
    texts = [line.text for line in json_entries(key, value) if isinstance(line, ParseError)]
    assert texts == [
        "key has 4097 bytes: must have 1 to 4096",
        "value has 8388609 bytes: at most 8388608 are allowed",
    ]


def test_csv_has_the_same_fields_by_column() -> None:
    text = 'key,value,op,ttl,keep_ttl\r\na,"x\ny",put,5s,\r\nb,,,,TRUE\r\nc,,delete,,\r\n\r\n'
    assert csv_entries(text) == [
        BatchEntry(2, BatchOp.PUT, b"a", b"x\ny", ttl_ms=5_000),
        BatchEntry(4, BatchOp.PUT, b"b", b"", keep_ttl=True),
        BatchEntry(5, BatchOp.DELETE, b"c"),
    ]


def test_csv_rows_are_wrong_alone() -> None:
    found = csv_entries('key,value,ttl_ms\na,b\nc,d,x\n"e"f,g,\nh,i,7\n')
    assert [line.line for line in found] == [2, 3, 4, 5]
    assert [isinstance(line, ParseError) for line in found] == [True, True, True, False]
    assert found[0] == ParseError(2, "has 2 cells where the first row names 3")
    assert found[3] == BatchEntry(5, BatchOp.PUT, b"h", b"i", ttl_ms=7)


@pytest.mark.parametrize("head", ["", "value\n", "key,key\n", "key,color\n", "k1,v1\n"])
def test_csv_without_a_row_of_known_columns_is_refused_as_a_whole(head: str) -> None:
    with pytest.raises(UsageError, match="line 1: the first row of CSV must name its columns"):
        csv_entries(head)


def test_the_format_is_what_was_given_or_the_name_says() -> None:
    assert detect_format("x.CSV", None) is BatchFormat.CSV
    assert detect_format("x.jsonl", None) is BatchFormat.JSON
    assert detect_format("-", None) is BatchFormat.JSON
    assert detect_format("x.csv", BatchFormat.JSON) is BatchFormat.JSON
