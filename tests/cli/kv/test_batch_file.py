"""Parsing and validation of the lines of a batch file."""

import io
import json

import pytest

from dynakv.cli.kv import batch_file
from dynakv.cli.kv.batch_file import BatchEntry, BatchOp, ParseError, detect_format, parse_lines
from dynakv.cli.kv.options import BatchFormat
from dynakv.errors import UsageError


def json_entries(*lines: str) -> list[BatchEntry | ParseError]:
    return list(parse_lines(io.StringIO("\n".join(lines)), BatchFormat.JSON))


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


def test_binary_data_is_accepted_as_base64_or_raw_bytes() -> None:
    assert json_entries('{"key_base64": "/wA=", "value_base64": "AAE="}') == [
        BatchEntry(1, BatchOp.PUT, b"\xff\x00", b"\x00\x01")
    ]
    raw = '{"key": "\udcff", "value": "\udc80"}'  # As read from a file with surrogateescape.
    assert json_entries(raw) == [BatchEntry(1, BatchOp.PUT, b"\xff", b"\x80")]


def test_the_stamp_field_is_ignored_so_that_list_output_is_a_valid_batch() -> None:
    line = json.dumps({"key": "k", "value": "v", "stamp": "x", "expires_at_ms": 1_900_000_000_000})
    assert json_entries(line) == [
        BatchEntry(1, BatchOp.PUT, b"k", b"v", expires_at_ms=1_900_000_000_000)
    ]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("key,value", "invalid JSON (CSV needs batch --format csv): "),
        ("[" * 100_000, "invalid JSON (CSV needs"),
        ("[1]", "must be an object"),
        ('{"op": "incr", "key": "k"}', "op = 'incr': must be one of put, delete, expire, persist"),
        ('{"op": 7, "key": "k"}', "op = 7: must be one of"),
        ('{"value": "v"}', "key is missing: must have 1 to 4096"),
        ('{"key": "", "value": "v"}', "key has 0 bytes: must have 1 to 4096"),
        ('{"key": 5, "value": "v"}', "key = 5: must be a string"),
        ('{"key": null, "value": "v"}', "key = null: must be a string"),
        ('{"key": "k"}', "value is missing"),
        ('{"key": "k", "value": 7}', "value = 7: must be a string"),
        ('{"key": "k", "key_base64": "a"}', "key and key_base64 exclude each other"),
        ('{"key_base64": "a", "value": ""}', "key_base64 = 'a': must be base64"),
        ('{"key_base64": "é", "value": ""}', "key_base64 = 'é': must be base64"),
        ('{"key": "\\ud800", "value": ""}', "key: contains an unpaired Unicode surrogate"),
        ('{"key": "k", "value": "", "ttl": 30}', "ttl = 30: must be a string such as '30s'"),
        ('{"key": "k", "value": "", "ttl": "0s"}', "ttl = '0s': must be between 1ms and 36600d"),
        ('{"key": "k", "value": "", "ttl": "1s", "ttl_ms": 5}', "ttl and ttl_ms exclude"),
        ('{"key": "k", "value": "", "ttl_ms": 0}', "ttl_ms = 0: must be a whole number, 1 to"),
        ('{"key": "k", "value": "", "ttl_ms": true}', "ttl_ms = True: must be a whole number"),
        ('{"key": "k", "value": "", "ttl_ms": 1.5}', "ttl_ms = 1.5: must be a whole number"),
        ('{"key": "k", "value": "", "ttl_ms": 1, "keep_ttl": true}', "exclude each other"),
        ('{"key": "k", "value": "", "keep_ttl": 1}', "keep_ttl = 1: must be true or false"),
        ('{"op": "expire", "key": "k"}', "expire needs ttl, ttl_ms or expires_at_ms"),
        ('{"op": "delete", "key": "k", "value": "v"}', "value is not a field of delete"),
        (
            '{"key": "k", "value": "", "tll": "5s"}',
            "tll is not a field of put; its fields are op, ",
        ),
    ],
)
def test_an_invalid_line_error_names_the_field_and_the_rule(line: str, text: str) -> None:
    (wrong,) = json_entries(line)
    assert isinstance(wrong, ParseError)
    assert text in wrong.text


def test_an_oversized_key_or_value_is_a_parse_error() -> None:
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


def test_an_invalid_csv_row_does_not_affect_other_rows() -> None:
    found = csv_entries('key,value,ttl_ms\na,b\nc,d,x\n"e"f,g,\nh,i,7\n')
    assert [line.line for line in found] == [2, 3, 4, 5]
    assert [isinstance(line, ParseError) for line in found] == [True, True, True, False]
    assert found[0] == ParseError(2, "has 2 cells, but the header has 3")
    assert found[3] == BatchEntry(5, BatchOp.PUT, b"h", b"i", ttl_ms=7)


@pytest.mark.parametrize("head", ["", "value\n", "key,key\n", "key,color\n", "k1,v1\n"])
def test_a_csv_file_without_a_valid_header_is_rejected(head: str) -> None:
    with pytest.raises(UsageError, match="line 1: the first row of CSV must name its columns"):
        csv_entries(head)


def test_the_format_comes_from_the_option_or_the_file_name() -> None:
    assert detect_format("x.CSV", None) is BatchFormat.CSV
    assert detect_format("x.jsonl", None) is BatchFormat.JSON
    assert detect_format("-", None) is BatchFormat.JSON
    assert detect_format("x.csv", BatchFormat.JSON) is BatchFormat.JSON


def test_parsing_stops_at_an_overlong_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch_file, "_LINE_CHARACTERS_MAX", 40)
    line = '{"key": "k", "value": "v"}'
    assert json_entries(line, "x" * 41, line) == [
        BatchEntry(1, BatchOp.PUT, b"k", b"v"),
        ParseError(2, "has more than 40 characters; later lines were not read"),
    ]


def test_a_header_that_is_not_valid_csv_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="line 1: invalid CSV"):
        csv_entries('"key"x,value\n')
