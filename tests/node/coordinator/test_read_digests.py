"""Claims about `dynakv.node.coordinator.read`: of a large value a read fetches one copy."""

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
from dynakv.node.state.corrupt_rows import CorruptRows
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
ALL = {"digest_threshold_bytes": 0}  # of every value there are digests


def travelled(cluster: Cluster) -> list[int]:
    """Note the bytes of values in each reply of a replica from now on."""
    sizes: list[int] = []

    def note(_: str, reply: object) -> object:
        if isinstance(reply, ReplicaReadResponse):
            sizes.append(sum(len(r.value or b"") for r in reply.records if r is not None))
        return reply

    cluster.alter = note
    return sizes


def by_entry(parts: list[object]) -> dict[int, bytes | None]:
    """Return the value of each entry of a get that succeeded, in one part or several."""
    return {
        i: record and record.value
        for part in parts
        for i, record in zip(part.entries, part.records, strict=True)  # type: ignore[attr-defined]
    }


def test_a_large_value_stays_where_the_own_replica_has_it() -> None:
    for cache_bytes_max in (0, 1 << 20):
        cluster = warm_cluster(config={"cache_bytes_max": cache_bytes_max})
        cluster.put(b"k", LARGE, w=3)
        sizes = travelled(cluster)
        assert (
            value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))) == LARGE
        )
        assert sizes == [8, 8]


def test_a_small_value_travels_whole() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"small", w=3)
    sizes = travelled(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"small"
    assert sizes == [5]


def test_who_holds_nothing_gets_the_value_from_one_replica() -> None:
    cluster = warm_cluster(5)
    key = cluster.key_on("n3", "n4", "n5")
    cluster.put(key, LARGE, w=3)
    sizes = travelled(cluster)
    assert value_of(cluster.request(GetRequest("default", [key], ConsistencyLevel.ALL))) == LARGE
    assert sorted(sizes) == [8, 8, len(LARGE)]


def test_small_and_large_values_are_read_together() -> None:
    cluster = warm_cluster()
    for key, value in ((b"a", b"small"), (b"b", LARGE), (b"c", None)):
        cluster.put(key, value, w=3)
    cluster.hold_disk("n1")
    cluster.nodes["n1"].context.store.cache.invalidate(cluster.keyspace_id, b"b")
    call = cluster.submit(GetRequest("default", [b"a", b"b", b"c", b"d"]))
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.release_disk("n1")
    found = by_entry(cluster.responses_to(call))
    assert found == {0: b"small", 1: LARGE, 2: None, 3: None}
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1


def test_a_newer_record_is_fetched_and_written_back_before_the_answer() -> None:
    cluster = diverged_cluster("n2", config=ALL)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # so that n2 is asked
    cluster.hold("n3", ReplicaWriteRequest)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert cluster.requests_sent(ReplicaReadRequest) == [("n1", "n2"), ("n1", "n2")]
    assert values(cluster, b"k") == {"n1": b"new", "n2": b"new", "n3": b"old"}


def test_an_older_record_is_not_fetched_and_is_replaced_before_the_answer() -> None:
    cluster = diverged_cluster("n1", config=ALL)
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call) == []
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_a_late_digest_of_something_newer_still_repairs() -> None:
    cluster = diverged_cluster("n3", config=ALL)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")
    cluster.hold("n3", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    cluster.run()
    cluster.release("n3")
    assert value_of(cluster.responses_to(call)) == b"new"
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_where_the_own_row_is_damaged_another_replica_gives_the_value() -> None:
    cluster = warm_cluster(config=ALL)
    cluster.put(b"k", b"good", w=3)
    cluster.corrupt_row("n1", b"k")
    sizes = travelled(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert sizes == [8, 4, 4]  # the first did not know that another one would be asked


def test_digests_alone_heal_no_row_so_the_record_is_fetched() -> None:
    # longer than a sweep would take
    cluster = warm_cluster(config={**ALL, "corruption_repair_delay_ms": 60_000})
    cluster.put(b"k", b"good", w=3)
    cluster.corrupt_row("n1", b"k")
    cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert set(values(cluster, b"k").values()) != {b"good"}
    cluster.nodes["n1"].context.store.corrupt_rows = CorruptRows(0)
    cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert set(values(cluster, b"k").values()) == {b"good"}


def newer_on_n2(*keys: bytes) -> Cluster:
    """A cluster in which n2 alone has `new` under these keys, and n1's row of the first is lost."""
    cluster = warm_cluster(config={**ALL, "cache_bytes_max": 0})
    for key in keys:
        cluster.put(key, b"old " + key, w=3)
    for node in ("n1", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    for key in keys:
        cluster.put(key, b"new " + key, at="n2", w=1)
    cluster.failing.clear()
    cluster.corrupt_row("n1", keys[0])
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # so that n2 is asked first
    return cluster


def test_a_record_fetched_for_a_lost_one_does_not_change_places_with_another() -> None:
    cluster = newer_on_n2(b"a", b"b")
    found = by_entry(cluster.request(GetRequest("default", [b"a", b"b"])))
    assert found == {0: b"new a", 1: b"new b"}


def test_each_caller_gets_its_own_key_where_one_was_lost() -> None:
    cluster = newer_on_n2(b"a", b"b")
    calls = [cluster.submit(GetRequest("default", keys, r=2)) for keys in ([b"a"], [b"b", b"c"])]
    cluster.run()
    assert value_of(cluster.responses_to(calls[0])) == b"new a"
    assert by_entry(cluster.responses_to(calls[1])) == {0: b"new b", 1: None}


def test_a_corrupted_digest_is_no_answer() -> None:
    for change in (
        {"value": b"8 bytes!"},
        {"value_time": 5, "expiry_time": 5},  # seems older: nobody would look at its record
    ):
        cluster = warm_cluster(config=ALL)
        put_response_of(cluster.put(b"k", b"good", w=3))

        def corrupt(node: str, reply: object, change: dict[str, object] = change) -> object:
            if node != "n2" or not isinstance(reply, ReplicaReadResponse) or reply.statuses is None:
                return reply
            return replace(reply, records=[r and replace(r, **change) for r in reply.records])

        cluster.sent.clear()
        cluster.alter = corrupt
        cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # so that n2 is asked first
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
        assert len(cluster.requests_sent(ReplicaReadRequest)) == 2
        assert set(values(cluster, b"k").values()) == {b"good"}
        assert cluster.requests_sent(ReplicaWriteRequest) == []


def test_a_get_that_waited_for_its_own_disk_keeps_nothing() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", LARGE, w=3)
    cluster.pass_ms(3_000)
    assert value_of(cluster.request(GetRequest("default", [b"k"], timeout_ms=60_000))) == LARGE
    assert LARGE not in bytes_referenced_by(cluster.nodes["n1"])


# --- what a digest says ----------------------------------------------------------------------

KNOWN = make_record(b"k", b"known", 0, 50, 1)


def known_as(digest: Record, known: Record | None, floors: tuple[int, int] = (0, 0)) -> str:
    """Return what becomes of a digest: taken, fetched, or early where nothing was answered."""
    findings = ReadResolver([b"k"])
    findings.winners, findings.response_counts, findings.watermarks = [known], [1], [floors[1]]
    reply = ReplicaReadResponse([KeyStatus.DIGEST], [digest], [floors[0]] if floors[0] else None)
    taken, early, unknown = resolve_digests([0], reply, findings)
    assert early == []
    if unknown:
        return "fetched"
    assert taken.statuses == [KeyStatus.OK]
    return "the same" if taken.records == [known] else "older"


def test_a_digest_is_a_record_of_its_own_that_tells_records_apart() -> None:
    digest = make_digest(KNOWN)
    assert is_intact(digest)
    assert len(digest.value or b"") == 8
    assert make_digest(make_record(b"k", b"other", 0, 50, 1)) != digest


def test_a_record_is_fetched_unless_it_is_the_same_or_adds_nothing() -> None:
    older = make_record(b"k", b"older", 0, 40, 1)
    assert known_as(make_digest(KNOWN), KNOWN) == "the same"
    assert known_as(make_digest(older), KNOWN) == "older"
    assert known_as(make_digest(make_record(b"k", b"newer", 0, 60, 1)), KNOWN) == "fetched"
    assert known_as(make_digest(KNOWN), None) == "fetched"
    # Only one register is older, or the value's stamp is the same: its bytes would count.
    kept = replace(
        make_value_record(b"k", b"v", 40, 1), expiry_ms=9, expiry_time=60, expiry_writer=1
    )
    assert known_as(make_digest(kept), KNOWN) == "fetched"
    assert known_as(make_digest(make_value_record(b"k", b"known", 50, 1)), KNOWN) == "fetched"
    assert known_as(make_digest(make_expiry_record(b"k", 9, 60, 1)), KNOWN) == "fetched"


def test_under_another_floor_stamps_alone_do_not_say_what_is_void() -> None:
    older = make_digest(make_record(b"k", b"older", 0, 40, 1))
    assert known_as(older, KNOWN, (45, 45)) == "older"
    assert known_as(older, KNOWN, (45, 0)) == "fetched"
    assert known_as(older, KNOWN, (0, 45)) == "fetched"
    assert known_as(make_digest(KNOWN), KNOWN, (45, 0)) == "the same"
