"""Invalid requests to real nodes get the exact status and message, and change no data.

This file covers single-key calls, lists and raw bytes. `test_bad_pipelines.py` covers pipelines.
"""

import asyncio
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.bad_input import assert_unchanged, cluster_with_records, contents
from tests.support.processes import (
    ALL,
    Clients,
    Cluster,
    expect_error,
    format_error,
    retry_advice,
    stamp_of,
)

pytestmark = pytest.mark.slow

MIB = 1 << 20
CENTURY_MS = 3_162_240_000_000
EXPIRY_MS_MAX = (1 << 47) - 1
UNKNOWN: Any = 99  # A consistency level that does not exist.
K, V = b"known", b"value"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    yield from cluster_with_records(tmp_path_factory.mktemp("bad-input"))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def put_with_stamp(ahead_ms: int) -> pb.PutRequest:
    """Return a put whose client-supplied stamp is `ahead_ms` in the future."""
    stamp = pb.Stamp(time=(now_ms() + ahead_ms) << 16, writer=7)
    return pb.PutRequest(key=K, value=V, stamp=stamp)


@dataclass(frozen=True)
class InvalidCase:
    """An invalid request, and a regular expression that must match its whole error message."""

    name: str
    request: Any
    pattern: str
    method: str = ""

    def build_request(self) -> Any:
        """Return the request. Requests that depend on the current time are built on each call."""
        return self.request() if callable(self.request) else self.request


EMPTY = r"key is empty: 1 to 4096 bytes are allowed"
LONG = r"key has 4097 bytes: at most 4096 are allowed"
ONE_EXPIRY = r"at most one of ttl_ms, expires_at_ms and keep_ttl may be given"
TTL = rf"ttl_ms is {{}}: 1 to {CENTURY_MS} is allowed, 0 means none"
EXPIRES = rf"expires_at_ms is {{}}: 1 to {EXPIRY_MS_MAX} is allowed, 0 means none"
NO_KEYSPACE = r"keyspace 'nowhere' does not exist; there are: default"
LEVEL = r"level is 99, but the supported levels are 1 \(one\), 2 \(quorum\) and 3 \(all\)"
COUNT = r"{} is {}: 1 to 3 is allowed \(keyspace default has n=3\)"
AHEAD = r"stamp is {} ms ahead of this node's clock: at most 500 ms are allowed"
OLD = r"stamp is {} ms old: at most 60000 ms are allowed"
CURSOR = r"cursor is invalid \({} bytes\). Pass the next_cursor of the previous page."
LIMIT = r"limit is {}: 1 to 1000 is allowed, 0 means as many as fit in a page"
NEEDS = r"Expire needs a positive ttl_ms or expires_at_ms. Use Persist to remove an expiry."

CASES = [
    InvalidCase("put-empty-key", pb.PutRequest(value=V), EMPTY),
    InvalidCase("get-empty-key", pb.GetRequest(), EMPTY),
    InvalidCase("delete-empty-key", pb.DeleteRequest(), EMPTY),
    InvalidCase("expire-empty-key", pb.ExpireRequest(ttl_ms=1000), EMPTY),
    InvalidCase("persist-empty-key", pb.PersistRequest(), EMPTY),
    InvalidCase("put-long-key", pb.PutRequest(key=bytes(4097), value=V), LONG),
    InvalidCase("get-long-key", pb.GetRequest(key=bytes(4097)), LONG),
    InvalidCase("delete-long-key", pb.DeleteRequest(key=bytes(4097)), LONG),
    InvalidCase("expire-long-key", pb.ExpireRequest(key=bytes(4097), ttl_ms=1), LONG),
    InvalidCase("persist-long-key", pb.PersistRequest(key=bytes(4097)), LONG),
    InvalidCase(
        "put-large-value",
        pb.PutRequest(key=K, value=bytes(MIB + 1)),
        r"value has 1048577 bytes: at most 1048576 are allowed \(limits.value_bytes_max\)",
    ),
    InvalidCase(
        "put-negative-ttl", pb.PutRequest(key=K, ttl_ms=-1), "ttl_ms is -1; it must not be negative"
    ),
    InvalidCase(
        "put-huge-ttl", pb.PutRequest(key=K, ttl_ms=(1 << 63) - 1), TTL.format((1 << 63) - 1)
    ),
    InvalidCase(
        "put-century", pb.PutRequest(key=K, ttl_ms=CENTURY_MS + 1), TTL.format(CENTURY_MS + 1)
    ),
    InvalidCase(
        "put-negative-expiry",
        pb.PutRequest(key=K, expires_at_ms=-2),
        "expires_at_ms is -2; it must not be negative",
    ),
    InvalidCase(
        "put-keep-expiry", pb.PutRequest(key=K, expires_at_ms=-1), "expires_at_ms is -1; .*negative"
    ),
    InvalidCase(
        "put-huge-expiry",
        pb.PutRequest(key=K, expires_at_ms=EXPIRY_MS_MAX + 1),
        EXPIRES.format(EXPIRY_MS_MAX + 1),
    ),
    InvalidCase("put-two-expiries", pb.PutRequest(key=K, ttl_ms=5, expires_at_ms=5), ONE_EXPIRY),
    InvalidCase("put-ttl-and-keep", pb.PutRequest(key=K, ttl_ms=5, keep_ttl=True), ONE_EXPIRY),
    InvalidCase("expire-nothing", pb.ExpireRequest(key=K), NEEDS),
    InvalidCase("expire-both", pb.ExpireRequest(key=K, ttl_ms=5, expires_at_ms=5), ONE_EXPIRY),
    InvalidCase(
        "expire-negative-ttl", pb.ExpireRequest(key=K, ttl_ms=-5), "ttl_ms is -5; .*negative"
    ),
    InvalidCase("expire-huge-ttl", pb.ExpireRequest(key=K, ttl_ms=1 << 62), TTL.format(1 << 62)),
    InvalidCase(
        "expire-huge", pb.ExpireRequest(key=K, expires_at_ms=1 << 62), EXPIRES.format(1 << 62)
    ),
    InvalidCase("put-w-4", pb.PutRequest(key=K, value=V, w=4), COUNT.format("w", 4)),
    InvalidCase("delete-w-4", pb.DeleteRequest(key=K, w=4), COUNT.format("w", 4)),
    InvalidCase("expire-w-4", pb.ExpireRequest(key=K, ttl_ms=1, w=4), COUNT.format("w", 4)),
    InvalidCase(
        "persist-w-max", pb.PersistRequest(key=K, w=(1 << 32) - 1), COUNT.format("w", "4294967295")
    ),
    InvalidCase("get-r-2^31", pb.GetRequest(key=K, r=1 << 31), COUNT.format("r", 1 << 31)),
    InvalidCase("put-keyspace", pb.PutRequest(key=K, value=V, keyspace="nowhere"), NO_KEYSPACE),
    InvalidCase("get-keyspace", pb.GetRequest(key=K, keyspace="nowhere"), NO_KEYSPACE),
    InvalidCase("delete-keyspace", pb.DeleteRequest(key=K, keyspace="nowhere"), NO_KEYSPACE),
    InvalidCase(
        "expire-keyspace", pb.ExpireRequest(key=K, ttl_ms=1, keyspace="nowhere"), NO_KEYSPACE
    ),
    InvalidCase("persist-keyspace", pb.PersistRequest(key=K, keyspace="nowhere"), NO_KEYSPACE),
    InvalidCase("list-keyspace", pb.ListRequest(keyspace="nowhere"), NO_KEYSPACE),
    InvalidCase(
        "put-nul-keyspace",
        pb.PutRequest(key=K, keyspace="a\0b"),
        r"keyspace 'a\\x00b' does not exist; there are: default",
    ),
    InvalidCase("put-level", pb.PutRequest(key=K, value=V, level=UNKNOWN), LEVEL),
    InvalidCase("get-level", pb.GetRequest(key=K, level=UNKNOWN), LEVEL),
    InvalidCase("delete-level", pb.DeleteRequest(key=K, level=UNKNOWN), LEVEL),
    InvalidCase("expire-level", pb.ExpireRequest(key=K, ttl_ms=1, level=UNKNOWN), LEVEL),
    InvalidCase("persist-level", pb.PersistRequest(key=K, level=UNKNOWN), LEVEL),
    # The error reports the offset when the request arrives, which is some milliseconds later.
    InvalidCase(
        "stamp-hour-ahead", lambda: put_with_stamp(3_600_000), AHEAD.format(r"3(600000|59\d{4})")
    ),
    InvalidCase("stamp-2s-ahead", lambda: put_with_stamp(2_500), AHEAD.format(r"\d{3,4}")),
    InvalidCase(
        "stamp-max", pb.PutRequest(key=K, stamp=pb.Stamp(time=2**64 - 1)), AHEAD.format(r"\d{15}")
    ),
    InvalidCase("stamp-old", lambda: put_with_stamp(-61_000), OLD.format(r"6\d{4}")),
    InvalidCase("stamp-zero", pb.PutRequest(key=K, stamp=pb.Stamp()), OLD.format(r"\d{13}")),
    InvalidCase(
        "delete-stamp-zero",
        pb.DeleteRequest(key=K, stamp=pb.Stamp(writer=1)),
        OLD.format(r"\d{13}"),
    ),
    InvalidCase("list-limit", pb.ListRequest(limit=(1 << 31) - 1), LIMIT.format((1 << 31) - 1)),
    InvalidCase("list-limit-1001", pb.ListRequest(limit=1001), LIMIT.format(1001)),
    InvalidCase(
        "list-limit-uint32", pb.ListRequest(limit=(1 << 32) - 1), LIMIT.format((1 << 32) - 1)
    ),
    InvalidCase("list-forged-cursor", pb.ListRequest(cursor=b"forged"), CURSOR.format(6)),
    InvalidCase(
        "list-long-cursor", pb.ListRequest(cursor=b"\x01" + bytes(4097)), CURSOR.format(4098)
    ),
    InvalidCase(
        "list-prefix-and-start",
        pb.ListRequest(prefix=b"a", start=b"b"),
        "prefix cannot be combined with start or end",
    ),
    InvalidCase(
        "list-prefix",
        pb.ListRequest(prefix=bytes(4097)),
        "prefix has 4097 bytes, .* 4096 .*",
    ),
    InvalidCase(
        "list-start", pb.ListRequest(start=bytes(4097)), "start has 4097 bytes: .* 4096 .*"
    ),
    InvalidCase("list-end", pb.ListRequest(end=bytes(4097)), "end has 4097 bytes: .* 4096 .*"),
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_an_invalid_request_is_rejected_with_its_reason_and_changes_nothing(
    cluster: Cluster, case: InvalidCase
) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            before = await contents(clients)
            for index in range(len(clients)):
                request = case.build_request()
                method = type(request).__name__.removesuffix("Request")
                error = await expect_error(getattr(clients[index], method)(request, timeout=10))
                assert error.code().name == "INVALID_ARGUMENT", format_error(error)
                assert re.fullmatch(case.pattern, error.details() or ""), format_error(error)
                assert retry_advice(error) == "never"
            await assert_unchanged(clients, before)

    with cluster.logs_on_failure():
        asyncio.run(scenario())


@pytest.mark.parametrize(
    ("method", "raw", "name"),
    [
        ("Put", b"\xff\xff\xff\xff", "PutRequest"),
        ("Put", b"\x0a\x01k\x22\x02\xff\xfe", "PutRequest"),  # The keyspace is not valid UTF-8.
        ("List", b"\x0a\x02\xff\xfe", "ListRequest"),
        ("Pipeline", b"\x2a\x7f", "PipelineRequest"),  # A truncated step.
    ],
)
def test_malformed_request_bytes_are_rejected(
    cluster: Cluster, method: str, raw: bytes, name: str
) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            before = await contents(clients)
            error = await expect_error(clients.call_raw(0, method, raw))
            assert error.code().name == "INVALID_ARGUMENT", format_error(error)
            expected = f"the {len(raw)} bytes of the request are not a valid dynakv.v1.{name}"
            assert error.details() == expected
            assert retry_advice(error) == "never"
            await assert_unchanged(clients, before)

    with cluster.logs_on_failure():
        asyncio.run(scenario())


def test_oversized_messages_and_unknown_methods_get_standard_grpc_errors(cluster: Cluster) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            before = await contents(clients)
            huge = pb.PutRequest(key=K, value=bytes(33 * MIB))
            error = await expect_error(clients[0].Put(huge, timeout=30))
            assert error.code().name == "RESOURCE_EXHAUSTED", format_error(error)
            assert "33554432" in (error.details() or ""), format_error(error)  # The size limit.
            error = await expect_error(clients.call_raw(0, "Levitate", b""))
            assert error.code().name == "UNIMPLEMENTED", format_error(error)
            await assert_unchanged(clients, before)

    with cluster.logs_on_failure():
        asyncio.run(scenario())


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"k" * 4096, b"x"),
        (b"largest", bytes(range(256)) * 4096),  # 1 MiB
        (b"K" * 4096, b"v" * MIB),
        (b"\x00", b"\x00"),
        (b"a\x00b\x00", b"\x00\x00"),
        (b"\xff\xfe\x80", b"\xc3\x28"),  # Not valid UTF-8.
        (b"\xff" * 4096, b""),
        (b"'; DROP TABLE records; --", b"%s"),
    ],
    ids=["key", "value", "both", "nul", "nuls", "no-utf8", "ff", "sql"],
)
def test_maximal_and_binary_keys_and_values_are_stored_unchanged(
    cluster: Cluster, key: bytes, value: bytes
) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            written = await clients[0].Put(pb.PutRequest(key=key, value=value, level=ALL))
            for index in range(len(clients)):
                found = await clients[index].Get(pb.GetRequest(key=key, level=ALL))
                assert (found.exists, found.value) == (True, value)
                assert stamp_of(found) == written.stamp
                page = await clients[index].List(pb.ListRequest(prefix=key))
                assert [(e.key, e.value) for e in page.entries][:1] == [(key, value)]
            await clients[0].Delete(pb.DeleteRequest(key=key, level=ALL))

    with cluster.logs_on_failure():
        asyncio.run(scenario())


def test_zero_means_unset_and_an_expiry_in_the_past_deletes_the_key(cluster: Cluster) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            key = b"zero"
            zeros = pb.PutRequest(key=key, value=V, ttl_ms=0, expires_at_ms=0, w=0)
            await clients[0].Put(zeros)
            found = await clients[1].Get(pb.GetRequest(key=key, r=0))
            assert (found.value, found.expires_at_ms) == (V, 0)
            for longest in (
                pb.PutRequest(key=key, value=V, ttl_ms=CENTURY_MS),
                pb.PutRequest(key=key, value=V, expires_at_ms=EXPIRY_MS_MAX),
            ):
                await clients[1].Put(longest)
                found = await clients[2].Get(pb.GetRequest(key=key))
                assert found.value == V
                assert found.expires_at_ms >= now_ms() + CENTURY_MS - 60_000
            for past in (1, now_ms() - 1):
                await clients[0].Put(pb.PutRequest(key=key, value=V))
                deleted = await clients[2].Put(pb.PutRequest(key=key, value=V, expires_at_ms=past))
                found = await clients[1].Get(pb.GetRequest(key=key))
                assert (found.exists, found.value, stamp_of(found)) == (False, b"", deleted.stamp)
            await clients[0].Put(pb.PutRequest(key=key, value=V))
            applied = await clients[1].Expire(pb.ExpireRequest(key=key, expires_at_ms=1))
            assert applied.applied
            assert not (await clients[2].Get(pb.GetRequest(key=key))).exists
            late = await clients[2].Expire(pb.ExpireRequest(key=key, ttl_ms=1000))
            assert not late.applied

    with cluster.logs_on_failure():
        asyncio.run(scenario())


def test_a_cursor_of_another_range_returns_no_keys_outside_the_requested_range(
    cluster: Cluster,
) -> None:
    async def scenario() -> None:
        async with Clients(cluster) as clients:
            for cursor in (b"\x01", b"\x01a", b"\x01" + bytes(4096), b"\x01known"):
                page = await clients[0].List(pb.ListRequest(start=b"kz", end=b"l", cursor=cursor))
                assert not page.entries
                assert not page.next_cursor
            page = await clients[0].List(pb.ListRequest(start=K, end=K + b"\0", cursor=b"\x01a"))
            assert [e.key for e in page.entries] == [K]

    with cluster.logs_on_failure():
        asyncio.run(scenario())
