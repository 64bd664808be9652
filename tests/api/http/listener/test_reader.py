"""The reader finds the same requests however the bytes are split, and rejects everything else."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.api.http.listener.reader import HttpRequest, RejectedRequestError, RequestReader

HOST = b" HTTP/1.1\r\nHost: localhost\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n2;ext=1\r\nab\r\n1\r\nc\r\n0\r\nTrailer: x\r\n\r\n"
PIPELINE = (
    (b"GET /a%2Fb?c=d" + HOST + b"\r\n")
    + (b"PUT /b" + HOST + b"Content-Length: 04\r\n\r\n\r\n\r\n")
    + (b"\r\nPUT /c" + HOST + UPGRADE + b"Content-Length: 2\r\n\r\nhi")
    + (b"GET /d" + HOST + UPGRADE + b"\r\n")
    + (b"POST /e" + HOST + CHUNKED)
)


def read_all(*parts: bytes) -> list[HttpRequest]:
    reader, requests = RequestReader(), []
    for part in parts:
        data = part
        while data:
            data = data[reader.feed(data) :]
            if reader.request.is_complete:
                requests.append(reader.take())
    return requests


@given(st.sets(st.integers(1, len(PIPELINE) - 1)))
def test_the_requests_do_not_depend_on_where_the_bytes_are_split(cuts: set[int]) -> None:
    ends = [*sorted(cuts), len(PIPELINE)]
    parts = [PIPELINE[start:end] for start, end in zip([0, *ends], ends, strict=False)]
    assert [(r.method, r.path, r.query, bytes(r.body), r.keep_alive) for r in read_all(*parts)] == [
        ("GET", "/a/b", b"c=d", b"", True),
        ("PUT", "/b", b"", b"\r\n\r\n", True),
        ("PUT", "/c", b"", b"hi", True),
        ("GET", "/d", b"", b"", True),
        ("POST", "/e", b"", b"abc", True),
    ]


@given(st.integers(0, len(PIPELINE)), st.integers(0, 8), st.binary(max_size=8))
def test_damaged_requests_cause_no_other_exception(start: int, size: int, damage: bytes) -> None:
    status = None
    try:
        read_all(PIPELINE[:start] + damage + PIPELINE[start + size :])
    except RejectedRequestError as error:
        status = error.status
    assert status in (None, 400, 413)


def test_a_request_that_directly_follows_a_chunked_body_ends_the_connection() -> None:
    (request,) = read_all(b"POST /" + HOST + CHUNKED + b"GET /" + HOST + b"\r\n")
    assert (request.path, bytes(request.body), request.keep_alive) == ("/", b"abc", False)
    assert b"trailer" not in dict(request.headers)


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"\x16\x03\x01\x02\x00", 400),
        (b"*1\r\n$4\r\nPING\r\n", 400),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
        (b"GET /\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"CONNECT a:1" + HOST + b"\r\n", 400),
        (b"PUT /keys/a#b" + HOST + b"\r\n", 400),
        (b"GET /\xff" + HOST + b"\r\n", 400),
        (b"GET /" + HOST + b"Host: other\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Content-Length: -1\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Content-Length: 1\r\n" + CHUNKED, 400),
        (b"PUT /" + HOST + UPGRADE + b"Content-Length: 1\r\n" + CHUNKED, 400),
        (b"PUT /" + HOST + b"Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Transfer-Encoding: chunked\r\n" + CHUNKED, 400),
        (b"PUT /" + HOST + b"Transfer-Encoding : chunked\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Transfer-Encoding: identity\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Transfer-Encoding: chunked\r\n\r\n1;a\nb\r\n", 400),
        (b"PUT /" + HOST + b"Transfer-Encoding:\r\nContent-Length: 1\r\n\r\n", 400),
        (b"PUT / HTTP/1.0\r\n" + CHUNKED, 400),
        (b"PUT /" + HOST + b"A: b\r\n Content-Length: 1\r\n\r\n", 400),
        (b"PUT /" + HOST + b"A: b\nContent-Length: 1\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Transfer-Encoding: gzip, chunked\r\n\r\n", 400),
        (b"PUT /" + HOST + b"Content-Length: %d\r\n\r\n" % (limits.http.BODY_BYTES_MAX + 1), 413),
        (b"GET /" + b"a" * limits.http.HEAD_BYTES_MAX, 414),
        (b"GET /" + HOST + b"A: " + b"a" * limits.http.HEAD_BYTES_MAX, 431),
        (b"GET /" + HOST + b"A: b\r\n" * limits.http.HEADERS_MAX + b"\r\n", 431),
        (b"\r\n" * limits.http.HEAD_BYTES_MAX, 431),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_a_malformed_or_oversized_request_is_rejected(data: bytes, status: int) -> None:
    with pytest.raises(RejectedRequestError) as caught:
        read_all(data)
    assert caught.value.status == status


def test_empty_lines_before_a_request_are_parsed_in_one_step() -> None:
    reader, data = RequestReader(), b"\r\n" * 10_000 + b"GET /" + HOST + b"\r\n"
    assert reader.feed(data + b"GET") == len(data)
    assert reader.request.is_complete


def test_endless_trailers_count_towards_the_body_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.http, "BODY_BYTES_MAX", 1_000)
    with pytest.raises(RejectedRequestError) as caught:
        read_all(b"PUT /" + HOST + b"Transfer-Encoding: chunked\r\n\r\n0\r\nA: " + b"a" * 1_000)
    assert caught.value.status == 413
