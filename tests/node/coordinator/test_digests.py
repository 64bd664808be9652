"""Tests for digest reads, which transfer only one copy of a large value."""

from collections.abc import Mapping

from msgspec.structs import replace

from dynakv.core.record import (
    Record,
    is_intact,
    make_digest,
    make_expiry_record,
    make_record,
    make_value_record,
)
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.node.coordinator.digests import resolve_digests
from dynakv.node.coordinator.read_repair import ReadResolver
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
)
from tests.support.cluster import (
    Cluster,
    bytes_referenced_by,
    diverged_cluster,
    put_response_of,
    value_of,
    values,
    warm_cluster,
)

LARGE = b"v" * 20_000
ALWAYS_DIGEST = {"digest_threshold_bytes": 0}  # Use digests for all values.


def record_response_sizes(cluster: Cluster) -> list[int]:
    """Return a list that collects the value bytes in each later read response."""
    sizes: list[int] = []

    def record_size(_: str, response: object) -> object:
        if isinstance(response, ReplicaReadResponse):
            sizes.append(sum(len(r.value or b"") for r in response.records if r is not None))
        return response

    cluster.alter = record_size
    return sizes


def by_entry(parts: list[object]) -> dict[int, bytes | None]:
    """Return the value of each entry of a successful get, across all parts of its response."""
    return {
        i: record and record.value
        for part in parts
        for i, record in zip(part.entries, part.records, strict=True)  # type: ignore[attr-defined]
    }


def test_a_large_value_is_not_transferred_if_the_local_replica_has_it() -> None:
    for cache_bytes_max in (0, 1 << 20):
        cluster = warm_cluster(config={"cache_bytes_max": cache_bytes_max})
        cluster.put(b"k", LARGE, w=3)
        sizes = record_response_sizes(cluster)
        assert (
            value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))) == LARGE
        )
        assert sizes == [8, 8]


def test_a_small_value_is_sent_in_full() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"small", w=3)
    sizes = record_response_sizes(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"small"
    assert sizes == [5]


def test_a_coordinator_without_a_replica_gets_the_value_from_one_replica() -> None:
    cluster = warm_cluster(5)
    key = cluster.key_on("n3", "n4", "n5")
    cluster.put(key, LARGE, w=3)
    sizes = record_response_sizes(cluster)
    assert value_of(cluster.request(GetRequest("default", [key], ConsistencyLevel.ALL))) == LARGE
    assert sorted(sizes) == [8, 8, len(LARGE)]


def test_small_and_large_values_are_read_together() -> None:
    cluster = warm_cluster()
    for key, value in ((b"a", b"small"), (b"b", LARGE), (b"c", None)):
        cluster.put(key, value, w=3)
    cluster.hold_disk("n1")
    cluster.nodes["n1"].context.store.cache.invalidate(cluster.keyspace_id, b"b")
    call_id = cluster.submit(GetRequest("default", [b"a", b"b", b"c", b"d"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.release_disk("n1")
    found = by_entry(cluster.responses_to(call_id))
    assert found == {0: b"small", 1: LARGE, 2: None, 3: None}
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1


def test_a_newer_record_is_fetched_and_repaired_before_the_response() -> None:
    cluster = diverged_cluster("n2", config=ALWAYS_DIGEST)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # Makes n1 choose n2 first.
    cluster.hold("n3", ReplicaWriteRequest)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert cluster.requests_sent(ReplicaReadRequest) == [("n1", "n2"), ("n1", "n2")]
    assert values(cluster, b"k") == {"n1": b"new", "n2": b"new", "n3": b"old"}


def test_an_older_record_is_repaired_before_the_response_without_being_fetched() -> None:
    cluster = diverged_cluster("n1", config=ALWAYS_DIGEST)
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    cluster.release("n2")
    assert value_of(cluster.responses_to(call_id)) == b"new"


def test_a_late_digest_of_a_newer_record_still_triggers_repair() -> None:
    cluster = diverged_cluster("n3", config=ALWAYS_DIGEST)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")
    cluster.hold("n3", ReplicaReadRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    cluster.run()
    cluster.release("n3")
    assert value_of(cluster.responses_to(call_id)) == b"new"
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_another_replica_sends_the_value_if_the_local_replica_is_recovering() -> None:
    cluster = warm_cluster(config=ALWAYS_DIGEST)
    cluster.put(b"k", b"good", w=3)
    cluster.lose_row("n1", b"k")
    sizes = record_response_sizes(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert sizes == [8, 4, 4]  # The first remote replica was sent a digest request.


def newer_on_n2(*keys: bytes) -> Cluster:
    """Return a cluster in which only n2 has new values for the keys.

    On n1, the group of the first key is recovering.
    """
    cluster = warm_cluster(config={**ALWAYS_DIGEST, "cache_bytes_max": 0})
    for key in keys:
        cluster.put(key, b"old " + key, w=3)
    for node in ("n1", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    for key in keys:
        cluster.put(key, b"new " + key, at="n2", w=1)
    cluster.failing.clear()
    cluster.lose_row("n1", keys[0])
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # Makes n1 choose n2 first.
    return cluster


def test_records_fetched_after_a_failure_are_matched_to_the_right_keys() -> None:
    cluster = newer_on_n2(b"a", b"b")
    found = by_entry(cluster.request(GetRequest("default", [b"a", b"b"])))
    assert found == {0: b"new a", 1: b"new b"}


def test_each_caller_gets_its_own_key_after_a_failure() -> None:
    cluster = newer_on_n2(b"a", b"b")
    call_ids = [cluster.submit(GetRequest("default", keys, r=2)) for keys in ([b"a"], [b"b", b"c"])]
    cluster.run()
    assert value_of(cluster.responses_to(call_ids[0])) == b"new a"
    assert by_entry(cluster.responses_to(call_ids[1])) == {0: b"new b", 1: None}


def test_a_corrupt_digest_does_not_count_as_a_response() -> None:
    for change in (
        {"value": b"8 bytes!"},
        {"value_time": 5, "expiry_time": 5},  # Appears older, so its record would not be fetched.
    ):
        cluster = warm_cluster(config=ALWAYS_DIGEST)
        put_response_of(cluster.put(b"k", b"good", w=3))

        def corrupt(node: str, response: object, change: Mapping[str, object] = change) -> object:
            if (
                node != "n2"
                or not isinstance(response, ReplicaReadResponse)
                or response.statuses is None
            ):
                return response
            return replace(response, records=[r and replace(r, **change) for r in response.records])

        cluster.sent.clear()
        cluster.alter = corrupt
        cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # Makes n1 choose n2 first.
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
        assert len(cluster.requests_sent(ReplicaReadRequest)) == 2
        assert set(values(cluster, b"k").values()) == {b"good"}
        assert cluster.requests_sent(ReplicaWriteRequest) == []


def test_a_get_that_waited_for_the_local_disk_releases_its_value() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", LARGE, w=3)
    cluster.pass_ms(3_000)
    assert value_of(cluster.request(GetRequest("default", [b"k"], timeout_ms=60_000))) == LARGE
    assert LARGE not in bytes_referenced_by(cluster.nodes["n1"])


# --- resolving digests -----------------------------------------------------------------------

KNOWN = make_record(b"k", b"known", 0, 50, 1)


def resolve(digest: Record, known: Record | None, watermarks: tuple[int, int] = (0, 0)) -> str:
    """Return how a digest is resolved against a known record: "the same", "older" or "fetched"."""
    resolver = ReadResolver([b"k"])
    resolver.winners, resolver.response_counts, resolver.watermarks = [known], [1], [watermarks[1]]
    response = ReplicaReadResponse(
        [KeyStatus.DIGEST], [digest], [watermarks[0]] if watermarks[0] else None
    )
    resolved, early, unknown = resolve_digests([0], response, resolver)
    assert early == []
    if unknown:
        return "fetched"
    assert resolved.statuses == [KeyStatus.OK]
    return "the same" if resolved.records == [known] else "older"


def test_a_digest_is_a_valid_record_that_distinguishes_records() -> None:
    digest = make_digest(KNOWN)
    assert is_intact(digest)
    assert len(digest.value or b"") == 8
    assert make_digest(make_record(b"k", b"other", 0, 50, 1)) != digest


def test_a_record_is_fetched_unless_it_is_equal_or_superseded() -> None:
    older = make_record(b"k", b"older", 0, 40, 1)
    assert resolve(make_digest(KNOWN), KNOWN) == "the same"
    assert resolve(make_digest(older), KNOWN) == "older"
    assert resolve(make_digest(make_record(b"k", b"newer", 0, 60, 1)), KNOWN) == "fetched"
    assert resolve(make_digest(KNOWN), None) == "fetched"
    # In these cases, only one register is older or the value stamps are equal.
    kept = replace(
        make_value_record(b"k", b"v", 40, 1), expiry_ms=9, expiry_time=60, expiry_writer=1
    )
    assert resolve(make_digest(kept), KNOWN) == "fetched"
    assert resolve(make_digest(make_value_record(b"k", b"known", 50, 1)), KNOWN) == "fetched"
    assert resolve(make_digest(make_expiry_record(b"k", 9, 60, 1)), KNOWN) == "fetched"


def test_an_older_record_is_fetched_if_the_watermarks_differ() -> None:
    older = make_digest(make_record(b"k", b"older", 0, 40, 1))
    assert resolve(older, KNOWN, (45, 45)) == "older"
    assert resolve(older, KNOWN, (45, 0)) == "fetched"
    assert resolve(older, KNOWN, (0, 45)) == "fetched"
    assert resolve(make_digest(KNOWN), KNOWN, (45, 0)) == "the same"
