"""TTLs, expiries and tombstone GC work after 2038 and 2106, when 32-bit seconds overflow.

In CASSANDRA-14092, a TTL whose end overflowed made data disappear immediately.
"""

import pytest

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record
from dynakv.node.messages.client import ExpireRequest, ExpireResponse, GetRequest
from dynakv.node.messages.effects import Now
from tests.support.cluster import Cluster, get_response_of, put_response_of

YEAR_2038_MS = 2**31 * 1000
YEAR_2106_MS = 2**32 * 1000
YEAR_6000_MS = 127_174_492_800_000
STARTS = [YEAR_2038_MS - 5_000, YEAR_2106_MS - 5_000, YEAR_6000_MS]
CONFIG: dict[str, object] = {
    "gc_grace_ms": 2_000,
    "gc_interval_ms": 500,
    "gc_pause_ms": 0,
}


def cluster_at(wall_ms: int) -> Cluster:
    return Cluster(config=CONFIG, start=Now(wall_ms, 5_000))


def record_of(cluster: Cluster, key: bytes) -> Record:
    rows = cluster.rows(key)
    assert len(rows) == 3
    row = rows["n1"]
    assert isinstance(row, Record)
    return row


@pytest.mark.parametrize("start_ms", STARTS)
def test_a_ttl_that_crosses_a_32_bit_overflow_expires_on_time(start_ms: int) -> None:
    cluster = cluster_at(start_ms)
    put_response_of(cluster.put(b"k", b"v", ttls_ms=[10_000]))
    stamp_ms = record_of(cluster, b"k").value_time >> 16
    assert start_ms <= stamp_ms < start_ms + 1_000
    assert record_of(cluster, b"k").expiry_ms == stamp_ms + 10_000
    cluster.pass_ms(9_000)
    (found,) = get_response_of(cluster.request(GetRequest("default", [b"k"]))).records
    assert found is not None
    assert found.value == b"v"
    cluster.pass_ms(2_000)
    (found,) = get_response_of(cluster.request(GetRequest("default", [b"k"]))).records
    assert found is None or found.value is None


@pytest.mark.parametrize("expiry_ms", [YEAR_2038_MS, YEAR_2106_MS, limits.api.EXPIRY_MS_MAX])
def test_a_distant_expiry_is_stored_exactly_and_the_key_stays_readable(expiry_ms: int) -> None:
    cluster = Cluster(config=CONFIG)
    put_response_of(cluster.put(b"k", b"v", expiries_ms=[expiry_ms]))
    assert cluster.request(ExpireRequest("default", [b"k"], expiries_ms=[expiry_ms - 1])) == [
        ExpireResponse([0], [True])
    ]
    cluster.pass_ms(6_000)
    assert record_of(cluster, b"k").expiry_ms == expiry_ms - 1
    (found,) = get_response_of(cluster.request(GetRequest("default", [b"k"]))).records
    assert found is not None
    assert found.value == b"v"


def test_the_longest_ttl_does_not_overflow() -> None:
    for start_ms in STARTS:
        cluster = cluster_at(start_ms)
        put_response_of(cluster.put(b"k", b"v", ttls_ms=[limits.api.TTL_MS_MAX]))
        cluster.pass_ms(4_000)
        assert record_of(cluster, b"k").expiry_ms > start_ms + limits.api.TTL_MS_MAX - 1


@pytest.mark.parametrize("start_ms", STARTS)
def test_deleted_and_expired_records_are_purged_in_every_year(start_ms: int) -> None:
    cluster = cluster_at(start_ms)
    put_response_of(cluster.put(b"deleted", b"v"))
    put_response_of(cluster.put(b"deleted", None))
    put_response_of(cluster.put(b"short", b"v", ttls_ms=[500]))
    put_response_of(cluster.put(b"long", b"v", ttls_ms=[limits.api.TTL_MS_MAX]))
    cluster.pass_ms(8_000)
    assert cluster.rows(b"deleted") == cluster.rows(b"short") == {}
    assert len(cluster.rows(b"long")) == 3
    watermarks = list(cluster.nodes["n1"].context.store.gc_watermarks.watermarks.values())
    assert watermarks
    assert all(
        make_timestamp(start_ms) < watermark < make_timestamp(start_ms + 8_000)
        for watermark in watermarks
    )
    cluster.restart("n1")
    assert list(cluster.nodes["n1"].context.store.gc_watermarks.watermarks.values()) == watermarks
