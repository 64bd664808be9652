"""Tests for the timestamps, expiries and previous values of puts."""

from dynakv import limits
from dynakv.core.record import NO_EXPIRY, Record
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ErrorResponse,
    ExpireRequest,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
    ResponseBudget,
)
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from tests.support.cluster import START, failure_of, put_response_of, values, warm_cluster

# --- the previous value ----------------------------------------------------------------------


def test_previous_is_the_newest_value_before_the_put() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"1")
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.put(b"k", b"2")  # n3 still has the value 1.
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.held_requests.pop("n3")
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"3"], previous=True))
    cluster.run()
    previous = put_response_of(cluster.responses_to(call_id)).previous
    assert previous is not None
    assert previous[0] is not None
    assert previous[0].value == b"2"


def test_nothing_is_written_if_reading_the_previous_value_times_out() -> None:
    cluster = warm_cluster()
    for node in ("n2", "n3"):
        cluster.hold(node, ReplicaReadRequest)
    for write in (
        PutRequest("default", [b"k"], [b"v"], previous=True),
        ExpireRequest("default", [b"k"], ttls_ms=[50]),
    ):
        call_id = cluster.submit(write)
        cluster.pass_ms(3_000)
        failure = failure_of(cluster.responses_to(call_id))
        assert failure.kind is ErrorKind.UNAVAILABLE
        assert failure.reason.startswith("nothing was written: too few replicas answered in time")
    assert cluster.rows(b"k") == {}


def test_previous_omits_tombstones_and_expired_values() -> None:
    cluster = warm_cluster()
    assert put_response_of(cluster.put(b"k", b"1", previous=True)).previous == [None]
    cluster.put(b"k", None)
    assert put_response_of(cluster.put(b"k", b"2", previous=True, ttls_ms=[50])).previous == [None]
    cluster.pass_ms(100)
    assert put_response_of(cluster.put(b"k", b"3", previous=True)).previous == [None]
    assert put_response_of(cluster.put(b"k", b"4")).previous is None


def test_a_key_is_not_written_if_its_previous_value_does_not_fit_in_the_response() -> None:
    cluster = warm_cluster()
    keys = [b"%02d" % i for i in range(17)]
    for key in keys:
        cluster.put(key, key + bytes((1 << 20) - 2))
    deletion = PutRequest("default", keys, [None] * len(keys), previous=True)
    refused, stored = cluster.request(deletion)
    assert isinstance(refused, ErrorResponse)
    assert (refused.entries, refused.failure.kind) == ([16], ErrorKind.EXHAUSTED)
    before = put_response_of([stored]).previous
    assert before is not None
    assert [seen and seen.value and seen.value[:2] for seen in before] == keys[:16]
    assert [
        len(row.value or b"") for row in cluster.rows(b"16").values() if isinstance(row, Record)
    ] == [1 << 20] * 3


def test_each_caller_has_its_own_response_budget() -> None:
    cluster = warm_cluster()
    keys = [b"%02d" % i for i in range(17)]
    for key in keys:
        cluster.put(key, key + bytes((1 << 20) - 2))
    call_ids = [cluster.submit(PutRequest("default", [key], [None], previous=True)) for key in keys]
    cluster.run()
    for key, call_id in zip(keys, call_ids, strict=True):
        (before,) = put_response_of(cluster.responses_to(call_id)).previous or []
        assert before is not None
        assert (before.value or b"")[:2] == key


def test_requests_can_share_one_response_budget() -> None:
    cluster = warm_cluster()
    keys = [b"%02d" % i for i in range(18)]
    for key in keys:
        cluster.put(key, key + bytes((1 << 20) - 2))
    budget = ResponseBudget()
    gone = [
        PutRequest("default", keys[i::2], [None] * 9, previous=True, budget=budget)
        for i in range(2)
    ]
    call_ids = [cluster.submit(put) for put in gone]
    cluster.run()
    parts = [part for call_id in call_ids for part in cluster.responses_to(call_id)]
    assert sum(len(part.entries) for part in parts if isinstance(part, PutResponse)) == 16
    assert sum(len(part.entries) for part in parts if isinstance(part, ErrorResponse)) == 2


def test_an_existence_only_delete_does_not_transfer_previous_values() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", bytes(limits.defaults.DIGEST_THRESHOLD_BYTES + 1))
    responses: list[ReplicaWriteResponse] = []
    cluster.alter = lambda _, response: responses.append(response) or response  # type: ignore[func-returns-value, arg-type]
    for there in (True, False):
        counted = cluster.put(b"k", None, previous=True, existence_only=True)
        previous = put_response_of(counted).previous
        assert previous is not None
        assert (previous[0] is not None) is there
    before = [
        response.previous[0]
        for response in responses
        if isinstance(response, ReplicaWriteResponse) and response.previous
    ]
    assert [record.value for record in before if record is not None and record.value] == []


# --- expiry ----------------------------------------------------------------------------------


def test_all_replicas_store_the_same_absolute_expiry() -> None:
    cluster = warm_cluster()
    cluster.skew_ms["n2"] = 90
    wall_ms = put_response_of(cluster.put(b"k", b"v", ttls_ms=[5000])).times[0] >> 16
    rows = cluster.rows(b"k").values()
    assert [row.expiry_ms for row in rows if isinstance(row, Record)] == [wall_ms + 5000] * 3


def test_an_absolute_expiry_takes_precedence_over_a_ttl() -> None:
    cluster = warm_cluster()
    deadline_ms = START.wall_ms + 60_000
    cluster.put(b"k", b"v", ttls_ms=[5000], expiries_ms=[deadline_ms])
    record = cluster.get(b"k")
    assert record is not None
    assert record.expiry_ms == deadline_ms


def test_a_put_with_an_expiry_in_the_past_is_a_delete() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"old")
    cluster.put(b"k", b"v", expiries_ms=[START.wall_ms])
    record = cluster.get(b"k")
    assert record is not None
    assert (record.value, record.expiry_ms) == (None, NO_EXPIRY)


def test_an_expiry_one_ms_after_the_timestamp_is_kept() -> None:
    cluster = warm_cluster()
    time = (START.wall_ms + 20) << 16
    cluster.put(b"a", b"v", expiries_ms=[START.wall_ms + 21], times=[time], writers=[7])
    cluster.put(b"b", b"v", expiries_ms=[START.wall_ms + 20], times=[time], writers=[7])
    assert set(values(cluster, b"a").values()) == {b"v"}
    assert set(values(cluster, b"b").values()) == {None}


def test_keep_expiry_preserves_the_expiry_register() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"1", ttls_ms=[5000])
    before = cluster.get(b"k")
    cluster.put(b"k", b"2", expiries_ms=[KEEP_EXPIRY])
    after = cluster.get(b"k")
    assert before is not None
    assert after is not None
    assert after.value == b"2"
    assert (after.expiry_ms, after.expiry_time) == (before.expiry_ms, before.expiry_time)


def test_a_value_written_after_an_old_expiry_stays_visible() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"1", ttls_ms=[50])
    cluster.pass_ms(100)
    gone = cluster.get(b"k")
    assert gone is not None
    assert gone.value is None
    cluster.put(b"k", b"2", expiries_ms=[KEEP_EXPIRY])
    cluster.pass_ms(1000)
    back = cluster.get(b"k")
    assert back is not None
    assert back.value == b"2"


def test_the_keyspace_default_ttl_applies_to_puts_without_one() -> None:
    cluster = warm_cluster(default_ttl_ms=9000)
    wall_ms = put_response_of(cluster.put(b"k", b"v")).times[0] >> 16
    record = cluster.get(b"k")
    assert record is not None
    assert record.expiry_ms == wall_ms + 9000
    cluster.put(b"k", b"v", ttls_ms=[100])
    record = cluster.get(b"k")
    assert record is not None
    assert record.expiry_ms < wall_ms + 9000
    cluster.put(b"k", None)
    assert {row.expiry_ms for row in cluster.rows(b"k").values() if isinstance(row, Record)} == {0}


# --- client-supplied stamps ------------------------------------------------------------------


def test_a_retry_with_the_same_stamp_is_idempotent() -> None:
    cluster = warm_cluster()
    times, writers = [(START.wall_ms + 5) << 16], [77]
    cluster.put(b"k", b"v", ttls_ms=[9000], times=times, writers=writers)
    first = cluster.rows(b"k")
    cluster.pass_ms(500)
    stored = put_response_of(
        cluster.put(b"k", b"v", at="n2", ttls_ms=[9000], times=times, writers=writers)
    )
    assert (stored.times, stored.writers) == (times, writers)
    assert cluster.rows(b"k") == first


def test_a_retry_with_an_old_stamp_does_not_undo_a_later_write() -> None:
    cluster = warm_cluster()
    times, writers = [(START.wall_ms + 5) << 16], [77]
    cluster.put(b"k", b"first", times=times, writers=writers)
    cluster.pass_ms(100)
    cluster.put(b"k", b"second", at="n3")
    cluster.put(b"k", b"first", at="n2", times=times, writers=writers)
    assert set(values(cluster, b"k").values()) == {b"second"}


def test_a_write_after_a_client_stamp_gets_a_higher_timestamp() -> None:
    cluster = warm_cluster()
    time = (START.wall_ms + 250) << 16
    cluster.put(b"k", b"client", times=[time], writers=[77])
    stored = put_response_of(cluster.put(b"k", b"node"))
    assert stored.times[0] > time
    found = cluster.request(GetRequest("default", [b"k"]))[0]
    assert isinstance(found, GetResponse)
    assert found.records[0] is not None
    assert found.records[0].value == b"node"


def test_a_client_stamp_rejected_by_a_lagging_replica_reaches_the_others() -> None:
    cluster = warm_cluster()
    for skew_ms in (-200, -400):  # A single step would count as a clock jump.
        cluster.skew_ms["n3"] = skew_ms
        cluster.run()
    time = (START.wall_ms + 250) << 16
    put_response_of(cluster.put(b"k", b"v", times=[time], writers=[77]))
    assert set(values(cluster, b"k")) == {"n1", "n2"}
    assert cluster.nodes["n3"].context.metrics.rejected_timestamps > 0
