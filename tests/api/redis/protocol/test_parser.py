"""Tests of the request parser, with input that is split anywhere, malformed or hostile."""

import random
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.api.redis.protocol.parser import Request, RequestReader, split_inline
from tests.support.redis import encoded

requests = st.lists(st.lists(st.binary(max_size=40), min_size=1, max_size=4), max_size=8)
TOO_LONG = "invalid bulk length: an argument has at most 8388608 bytes"


def read(*chunks: bytes) -> tuple[list[Request], str | None]:
    reader = RequestReader()
    found: list[Request] = []
    for chunk in chunks:
        found += reader.feed(chunk)
        if reader.error is not None:
            break
    return found, reader.error


@given(requests, st.randoms(use_true_random=False))
def test_requests_are_parsed_correctly_however_the_stream_is_split(
    sent: list[Request], rng: random.Random
) -> None:
    stream = b"".join(map(encoded, sent))
    boundaries = sorted(rng.randrange(len(stream) + 1) for _ in range(rng.randrange(6)))
    chunks = [
        stream[a:b]
        for a, b in zip([0, *boundaries], [*boundaries, len(stream)], strict=True)
        if a < b
    ]
    assert read(*chunks) == (sent, None)


@given(requests)
def test_requests_can_arrive_one_byte_at_a_time(sent: list[Request]) -> None:
    stream = b"".join(map(encoded, sent))
    assert read(*(stream[i : i + 1] for i in range(len(stream)))) == (sent, None)


# Exclude the argument types that hiredis accepts and the strict parser rejects.
noises = st.binary(max_size=200).filter(lambda noise: not set(noise) & set(b"+(="))


@given(noises, st.integers(1, 50))
def test_random_bytes_never_raise_and_parse_the_same_however_they_are_split(
    noise: bytes, size: int
) -> None:
    chunks = [noise[i : i + size] for i in range(0, len(noise), size)]
    for prefix in (b"", b"*2\r\n$3\r\nGET\r\n", b"*1\r\n"):
        unsplit = read(prefix + noise)
        assert read(prefix, *chunks) == unsplit


def test_values_may_look_like_headers() -> None:
    sent = [[b"SET", b"k", b"\r\n*4000000000\r\n$99999999999\r\n"], [b"GET", b"k"]]
    assert read(b"".join(map(encoded, sent))) == (sent, None)


def test_the_sentinel_never_becomes_part_of_a_request() -> None:
    for cut in range(1, 40):
        unsplit = encoded([b"SET", b"key", b"x" * 20])
        assert read(unsplit[:cut], unsplit[cut:]) == ([[b"SET", b"key", b"x" * 20]], None)


def test_a_large_pipeline_is_parsed_across_chunks() -> None:
    sent = [[b"SET", b"key:%d" % i, b"v" * (i % 300)] for i in range(2_000)]
    stream = b"".join(map(encoded, sent))
    assert read(*(stream[i : i + 65_536] for i in range(0, len(stream), 65_536))) == (sent, None)


@pytest.mark.parametrize(
    "chunk",
    [
        b"*2\r\n$3\r\nGET\r\n$2\r\nkey\r\n",
        b"*2\r\n$3\r\nGET\r\n$4\r\nkey\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\nab\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$6\r\nab\r\ncd\r\n",
        b"*2\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\nab\r\n",
        b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*",
        b"*2\r\n$3\r\nGET\r\n$01\r\nk\r\n",
    ],
)
def test_the_single_request_shortcut_agrees_with_the_strict_parser(
    chunk: bytes,
) -> None:
    assert read(chunk) == read(*(chunk[i : i + 1] for i in range(len(chunk))))


def test_empty_requests_are_skipped() -> None:
    found, error = read(b"*0\r\n*-1\r\n\r\n  \r\n*1\r\n$4\r\nPING\r\n")
    assert ([r for r in found if r], error) == ([[b"PING"]], None)


def test_inline_and_arrays_mix_in_one_chunk() -> None:
    found, error = read(b"PING\r\n*1\r\n$4\r\nPING\r\nget  a\n*1\r\n$4\r\nECHO\r\n")
    assert (found, error) == ([[b"PING"], [b"PING"], [b"get", b"a"], [b"ECHO"]], None)


@pytest.mark.parametrize(
    ("stream", "message"),
    [
        (b"*99999999\r\n", "invalid multibulk length"),
        (b"*4000000000\r\n", "invalid multibulk length"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n$-1\r\n", TOO_LONG),
        (b"*1\r\n$x\r\n", TOO_LONG),
        (b"*1\r\n$8388609\r\n", TOO_LONG),
        (b"*1\r\n$9999999999\r\n", TOO_LONG),
        (b"*1\r\n:5\r\n", "expected '$', got ':'"),
        (b"*1\r\n*4000000000\r\n", "expected '$', got '*'"),
        (b"*1\r\n_\r\n", "expected '$', got '_'"),
        (b"*1\r\n\x00\r\n", "expected '$', got '\\x00'"),
        (b"*" + b"1" * 40, "too big mbulk count string"),
        (b"*1\r\n$" + b"1" * 40, "too big bulk count string"),
        (b"a" * (limits.redis.INLINE_BYTES_MAX + 1), "too big inline request"),
        (b'SET a "b\r\n', "unbalanced quotes in request"),
        (b'SET a "b"c\r\n', "unbalanced quotes in request"),
        (b"POST / HTTP/1.1\r\n", "got an HTTP request on the Redis port"),
        (b"host: localhost:6401\r\n", "got an HTTP request on the Redis port"),
    ],
)
def test_a_protocol_error_is_reported_after_the_valid_requests_before_it(
    stream: bytes, message: str
) -> None:
    before = encoded("PING")
    assert read(stream) == ([], message)
    assert read(before + stream) == ([[b"PING"]], message)
    assert read(before, *(stream[i : i + 1] for i in range(len(stream)))) == (
        [[b"PING"]],
        message,
    )


def test_the_total_size_of_a_request_is_limited() -> None:
    part = b"$%d\r\n%b\r\n" % (limits.redis.BULK_BYTES_MAX, bytes(limits.redis.BULK_BYTES_MAX))
    reader = RequestReader()
    reader.feed(b"*9\r\n")
    for _ in range(limits.redis.REQUEST_BYTES_MAX // limits.redis.BULK_BYTES_MAX):
        reader.feed(part)
        assert reader.error is None
    reader.feed(b"$1\r\n")
    assert reader.error == f"request is larger than {limits.redis.REQUEST_BYTES_MAX} bytes"


def test_arguments_that_are_not_strings_are_rejected() -> None:
    for odd in (b":1\r\n", b",1.5\r\n", b"#t\r\n", b"_\r\n", b">1\r\n$1\r\na\r\n", b"-ERR\r\n"):
        found, error = read(encoded("PING") + b"*1\r\n" + odd + encoded("PING"))
        assert (found, error) == ([[b"PING"]], f"expected '$', got '{odd[:1].decode()}'")


@pytest.mark.parametrize("kind", [b">", b"~", b"%", b"|"])
def test_headers_of_other_aggregates_are_inline_commands_and_allocate_nothing(kind: bytes) -> None:
    tracemalloc.start()
    try:
        found = read(encoded("PING") + kind + b"99999999\r\n")
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert found == ([[b"PING"], [kind + b"99999999"]], None)  # parsed as an inline command
    assert peak_bytes < 1 << 20
    small = kind + b"1\r\n+a\r\n+b\r\n"
    typed = [[kind + b"1"], [b"+a"], [b"+b"]]
    assert read(encoded("PING") + small + encoded("PING")) == ([[b"PING"], *typed, [b"PING"]], None)


def test_the_number_of_arguments_is_limited() -> None:
    request = [b"x"] * limits.redis.ARGUMENTS_MAX
    assert read(encoded(request)) == ([request], None)
    assert read(encoded([*request, b"x"]))[1] == "invalid multibulk length"


@pytest.mark.parametrize(
    ("line", "arguments"),
    [
        (b"", []),
        (b"  set\ta  b ", [b"set", b"a", b"b"]),
        (b'a "b c" d', [b"a", b"b c", b"d"]),
        (rb'"\x41\n\t\r\a\b\"\\\q"', [b'A\n\t\r\a\b"\\q']),
        (rb'"\xzz"', [b"xzz"]),
        (rb"'it\'s' '\n'", [b"it's", b"\\n"]),
        (b'""', [b""]),
        (b'a"b"', [b"ab"]),
        (b'"a', None),
        (b"'a\\'", None),
        (b'"a"b', None),
    ],
)
def test_inline_commands_are_split_as_in_redis(line: bytes, arguments: list[bytes] | None) -> None:
    assert split_inline(line) == arguments
