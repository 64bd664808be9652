"""`dynakv-cli list`: paging, failover and output formats."""

import json
from collections.abc import Iterator

import grpc
import pytest

from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_CODES
from dynakv.cli.kv import listing
from dynakv.cli.kv.main import app
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cli_store import FakeStore, serving

KEYS = [b"user:%d" % i for i in range(8)]
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStore]:
    monkeypatch.setattr(listing, "PAUSE_MS", 0)
    fake = FakeStore()
    fake.values = {key: b"v" + key[-1:] for key in KEYS}
    with serving(fake) as endpoint:
        monkeypatch.setenv("DYNAKV_ENDPOINTS", endpoint)
        yield fake


def run(*words: str) -> int:
    return terminal.exit_code("dynakv-cli", app, EXIT_CODES, ["list", *words])


def raw_keys(capfdbinary: pytest.CaptureFixture[bytes], *words: str) -> list[bytes]:
    assert run("--keys-only", "-o", "raw", *words) == 0
    return capfdbinary.readouterr().out.splitlines()


def test_all_pages_are_followed(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert raw_keys(capfdbinary) == KEYS
    cursors = [request.cursor for request in store.requests]
    assert cursors == [b"", b"user:2", b"user:5"]


@pytest.mark.parametrize("limit", [1, 3, 4, 8, 9, 2**31])
def test_a_limit_counts_keys_over_pages(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes], limit: int
) -> None:
    assert raw_keys(capfdbinary, "--limit", str(limit)) == KEYS[:limit]
    assert all(request.limit <= 1_000 for request in store.requests)


def test_prefix_start_and_end_reach_the_node(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    store.values[b"\xffx"] = b""
    assert raw_keys(capfdbinary, "\udcff") == [b"\xffx"]
    assert raw_keys(capfdbinary, "--start", "user:2", "--end", "user:4") == KEYS[2:4]
    assert run("-k", "ks", "--timeout", "3s") == 0
    assert store.requests[-1].keyspace == "ks"


def test_list_and_count_take_the_prefix_as_an_option_too(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert raw_keys(capfdbinary, "--prefix", "user:3") == [b"user:3"]
    assert terminal.exit_code("dynakv-cli", app, EXIT_CODES, ["count", "--prefix", "user:3"]) == 0
    assert capfdbinary.readouterr().out == b"1\n"
    assert run("user:", "--prefix", "user:3") == 64


def test_count_prints_a_number_and_fetches_no_keys(
    store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert terminal.exit_code("dynakv-cli", app, EXIT_CODES, ["count"]) == 0
    assert capsys.readouterr().out == "8\n"
    assert all(isinstance(request, pb.CountRequest) for request in store.requests)


def test_an_empty_listing_prints_nothing_and_succeeds(
    store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("missing") == 0
    assert capsys.readouterr().out == ""


def test_a_refused_page_is_retried(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    store.failures = [(UNAVAILABLE, "safe"), (UNAVAILABLE, "safe")]
    assert raw_keys(capfdbinary) == KEYS


def test_the_next_page_comes_from_another_node_after_a_failure(
    store: FakeStore, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    dying = FakeStore()
    dying.values = store.values

    def die_after_a_page(request: pb.ListRequest, context: object) -> pb.ListResponse:
        if dying.requests:
            dying.failures = [(UNAVAILABLE, None)]
        return FakeStore.List(dying, request, context)

    dying.List = die_after_a_page  # type: ignore[method-assign]
    with serving(dying) as endpoint:
        assert raw_keys(capfdbinary, "-e", f"{endpoint},{store.endpoint}") == KEYS
    assert [request.cursor for request in store.requests] == [b"user:2", b"user:5"]


def test_a_lasting_loss_of_quorum_exits_with_2(
    store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    store.failures = [(UNAVAILABLE, "safe")] * 10
    assert run() == 2
    assert capsys.readouterr().err == f"dynakv-cli: {store.endpoint}: injected failure\n"
    assert len(store.requests) == listing.TRIES


def test_a_table_has_one_header_and_truncates_long_values(
    store: FakeStore, capfd: pytest.CaptureFixture[str]
) -> None:
    store.values[b"user:1"] = b"x" * 100
    store.values[b"user:2"] = b"a\nb\x1b[2J\xff"
    store.expiries[b"user:0"] = 1_700_000_060_000
    assert run("-o", "table") == 0
    lines = capfd.readouterr().out.splitlines()
    assert lines[0] == "KEY     EXPIRES                   VALUE"
    assert lines[1] == "user:0  2023-11-14T22:14:20.000Z  v0"
    assert lines[2] == f"user:1  -                         {'x' * 59}…"
    assert lines[3] == "user:2  -                         a\\nb\\x1b[2J\\xff"
    assert len(lines) == 9


def test_json_output_has_one_object_per_line_and_preserves_binary_data(
    store: FakeStore, capfd: pytest.CaptureFixture[str]
) -> None:
    store.values = {b"k": "é\n".encode(), b"\xff": b"\x00\xff"}
    store.expiries[b"k"] = 5
    assert run("-o", "json") == 0
    first, second = map(json.loads, capfd.readouterr().out.splitlines())
    assert first == {
        "key": "k",
        "value": "é\n",
        "stamp": "2023-11-14T22:13:20.123Z+4@00000000000000ff",
        "expires_at_ms": 5,
    }
    assert (second["key_base64"], second["value_base64"]) == ("/w==", "AP8=")
    assert run("-o", "json", "--keys-only", "k") == 0
    assert "value" not in json.loads(capfd.readouterr().out)


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["a", "--start", "b"], "PREFIX excludes --start and --end"),
        (["--limit", "0"], "--limit = '0': must be a whole number of at least 1"),
        (["--limit", "-1"], "--limit = '-1': must be a whole number of at least 1"),
        (["--limit", "x"], "--limit = 'x': must be a whole number of at least 1"),
        (["--timeout", "61s"], "--timeout = '61s': must be between 1ms and 1m"),
        (["-o", "xml"], "'xml' is not one of 'table', 'json', 'raw'"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    words: list[str], text: str, store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(*words) == 64
    output = capsys.readouterr()
    assert (output.out, output.err.count("\n")) == ("", 1)
    assert text in output.err
    assert not store.requests
