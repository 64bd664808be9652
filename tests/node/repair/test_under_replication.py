"""Tests for the alarm about old versions that fewer than W replicas store."""

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from dynakv.node.repair.session import RepairOutcome, RepairResult
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, record, timestamp_at, write_to

GROUP = 5
DOWNTIME_MS_MAX = 60_000


def aged_cluster(nodes: int = 3, **settings: object) -> Cluster:
    """Return a fully replicated cluster that has run slightly longer than the maximum downtime."""
    config: dict[str, object] = {"cache_bytes_max": 0, "downtime_ms_max": DOWNTIME_MS_MAX}
    cluster = Cluster(nodes, replicas=nodes, config=config | settings)
    cluster.pass_ms(DOWNTIME_MS_MAX + 1_000)
    cluster.events.clear()
    cluster.sent.clear()
    return cluster


def sync(cluster: Cluster, at: str, peer: str) -> RepairResult:
    ended: list[RepairResult] = []
    cluster.nodes[at].anti_entropy.repair_group(keyspace_of(cluster), GROUP, peer, ended.append)  # type: ignore[arg-type]
    cluster.pass_ms(200)
    (result,) = ended
    assert result.outcome is RepairOutcome.DONE
    return result


def alarms(cluster: Cluster) -> list[dict[str, str | int]]:
    return [event.fields for event in cluster.events if event.event == "under_replicated_version"]


def alarm_count(cluster: Cluster) -> int:
    return sum(node.context.metrics.under_replicated_versions for node in cluster.nodes.values())


def old_records(cluster: Cluster, count: int = 1) -> list[Record]:
    return [record(key, b"v", ms=0) for key in keys_of(cluster, GROUP, count)]


def test_an_old_version_on_one_of_three_replicas_is_reported_and_still_repaired() -> None:
    cluster = aged_cluster()
    (version,) = old_records(cluster)
    write_to(cluster, "n1", version)
    assert sync(cluster, "n1", "n2").records_out == 1
    (logged,) = alarms(cluster)
    assert logged["key"] == repr(version.key)
    assert (logged["group"], logged["holders_max"], logged["replicas"]) == (GROUP, 1, 3)
    assert 0 <= int(logged["age_ms"]) - DOWNTIME_MS_MAX - 1_000 <= 200
    assert alarm_count(cluster) == 1


def test_a_confidential_key_is_not_logged() -> None:
    cluster = aged_cluster(hide_keys=True)
    write_to(cluster, "n1", *old_records(cluster))
    sync(cluster, "n1", "n2")
    assert [logged["key"] for logged in alarms(cluster)] == ["(hidden)"]


def test_the_replica_that_lacks_the_version_also_reports_it() -> None:
    cluster = aged_cluster()
    write_to(cluster, "n1", *old_records(cluster))
    sync(cluster, "n2", "n1")
    assert len(alarms(cluster)) == 1


def test_a_replica_with_an_older_version_counts_as_lacking_it() -> None:
    cluster = aged_cluster()
    (key,) = keys_of(cluster, GROUP, 1)
    for node in ("n2", "n3"):
        write_to(cluster, node, record(key, b"older", ms=-5_000))
    write_to(cluster, "n1", record(key, b"newest", ms=0))
    sync(cluster, "n1", "n2")
    assert alarm_count(cluster) == 1


def test_a_version_on_a_write_quorum_raises_no_alarm() -> None:
    cluster = aged_cluster()
    (version,) = old_records(cluster)
    for node in ("n1", "n3"):
        write_to(cluster, node, version)
    sync(cluster, "n1", "n2")
    assert not alarms(cluster)
    assert cluster.requests_sent(ReplicaReadRequest)  # n3 was read.


def test_a_recent_version_raises_no_alarm_and_causes_no_reads() -> None:
    cluster = aged_cluster()
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n1", record(key, b"v", ms=1_100))  # Just below the maximum downtime.
    sync(cluster, "n1", "n2")
    assert not alarms(cluster)
    assert [to for _, to in cluster.requests_sent(ReplicaReadRequest)] == []


def test_a_replica_that_does_not_respond_is_assumed_to_have_the_version() -> None:
    cluster = aged_cluster()
    write_to(cluster, "n1", *old_records(cluster))
    cluster.failing["n3", ReplicaReadRequest] = FailureReason.RECOVERING
    sync(cluster, "n1", "n2")
    assert not alarms(cluster)
    cluster = aged_cluster()
    write_to(cluster, "n1", *old_records(cluster))
    cluster.unreachable.add("n3")
    cluster.pass_ms(2_000)
    sync(cluster, "n1", "n2")
    assert not alarms(cluster)


def test_a_replica_that_purged_a_tombstone_does_not_count_as_lacking_it() -> None:
    cluster = aged_cluster()
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n1", make_record(key, None, 0, timestamp_at(0), 1))
    gc_watermarks = cluster.nodes["n3"].context.store.gc_watermarks
    gc_watermarks.raise_fence(keyspace_of(cluster), GROUP, timestamp_at(1))
    gc_watermarks.request_watermark(keyspace_of(cluster), GROUP, timestamp_at(1))
    gc_watermarks.activate_watermark(keyspace_of(cluster), GROUP, timestamp_at(1))
    sync(cluster, "n1", "n2")
    assert alarm_count(cluster) == 0


def test_two_replicas_need_no_further_reads() -> None:
    cluster = aged_cluster(2)
    write_to(cluster, "n1", *old_records(cluster))
    sync(cluster, "n1", "n2")
    assert alarm_count(cluster) == 1


def test_one_event_per_minute_reports_the_number_of_new_cases() -> None:
    cluster = aged_cluster()
    versions = old_records(cluster, 5)
    write_to(cluster, "n1", *versions[:3])
    sync(cluster, "n1", "n2")
    assert [logged["found"] for logged in alarms(cluster)] == [1]
    assert alarm_count(cluster) == 3
    cluster.pass_ms(limits.repair.ALARM_INTERVAL_MS)
    write_to(cluster, "n1", *versions[3:])
    sync(cluster, "n1", "n2")
    assert [logged["found"] for logged in alarms(cluster)] == [1, 3]
    assert alarm_count(cluster) == 5


def test_a_limited_number_of_keys_per_page_is_checked() -> None:
    cluster = aged_cluster()
    write_to(cluster, "n1", *old_records(cluster, limits.repair.UNDER_REPLICATION_KEYS_MAX + 9))
    sync(cluster, "n1", "n2")
    assert alarm_count(cluster) == limits.repair.UNDER_REPLICATION_KEYS_MAX


def test_a_recovering_replica_raises_no_alarm() -> None:
    cluster = aged_cluster()
    write_to(cluster, "n1", *old_records(cluster))
    cluster.nodes["n2"].recovery.mark_recovering([(keyspace_of(cluster), GROUP)], "a test")
    cluster.pass_ms(5_000)
    assert cluster.requests_sent(ReplicaWriteRequest)  # The record was transferred.
    assert not alarms(cluster)


def test_different_rows_with_the_same_stamp_raise_no_alarm() -> None:
    cluster = aged_cluster(2)
    (key,) = keys_of(cluster, GROUP, 1)
    for node, value in (("n1", b"this"), ("n2", b"that")):
        write_to(cluster, node, record(key, value, ms=0))
    sync(cluster, "n1", "n2")
    assert not alarms(cluster)
