"""Timestamps increase, stay below the persisted bound, and require a clock that is in sync."""

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import make_record
from dynakv.core.store.operations import RaiseClockBound
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ExpireRequest, GetRequest, PutRequest
from dynakv.node.messages.replica import ReplicaWriteRequest, ReplicaWriteResponse
from tests.support.cluster import START, Cluster, failure_of, put_response_of, warm_cluster

HOUR_MS = 3_600_000


def test_no_timestamp_is_issued_before_the_upper_bound_is_on_disk() -> None:
    cluster = Cluster()
    cluster.hold_disk("n1")
    call = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    assert [request.message for request in cluster.held_disks["n1"]] == [
        RaiseClockBound(START.wall_ms + limits.clock.UPPER_BOUND_LEAD_MS)
    ]
    assert cluster.requests_sent(ReplicaWriteRequest) == []
    assert cluster.nodes["n1"].header().hlc < START.wall_ms << 16
    cluster.release_disk("n1")
    assert (
        wall_ms_of(put_response_of(cluster.responses_to(call)).times[0])
        < cluster.disks["n1"].hlc_upper_bound_ms
    )


def test_every_timestamp_is_below_the_upper_bound_on_disk() -> None:
    cluster = Cluster()
    for _ in range(100):
        time = put_response_of(cluster.put(b"k", b"v")).times[0]
        assert wall_ms_of(time) < cluster.disks["n1"].hlc_upper_bound_ms
        cluster.pass_ms(30)


def test_a_busy_node_raises_the_bound_early_so_that_no_write_waits() -> None:
    cluster = warm_cluster()
    cluster.pass_ms(limits.clock.UPPER_BOUND_LEAD_MS // 2 + 10)
    cluster.hold_disk("n1")
    call = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    # The write is on the disks of n2 and n3.
    assert put_response_of(cluster.responses_to(call)).entries == [0]
    kinds = [type(request.message) for request in cluster.held_disks["n1"]]
    assert kinds.count(RaiseClockBound) == 1


def test_one_bound_update_at_a_time_serves_all_waiting_writes() -> None:
    cluster = Cluster()
    cluster.hold_disk("n1")
    calls = []
    for _ in range(5):
        calls.append(cluster.submit(PutRequest("default", [b"k"], [b"v"])))
        cluster.run()
    assert len(cluster.held_disks["n1"]) == 1
    cluster.release_disk("n1")
    times = [put_response_of(cluster.responses_to(call)).times[0] for call in calls]
    assert times == sorted(set(times))


def test_a_write_proceeds_even_if_the_clock_passed_the_bound_during_a_slow_update() -> None:
    cluster = Cluster()
    cluster.hold_disk("n1")
    call = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    cluster.pass_ms(600)
    cluster.release_disk("n1")
    time = put_response_of(cluster.responses_to(call)).times[0]
    assert wall_ms_of(time) == START.wall_ms + limits.clock.UPPER_BOUND_LEAD_MS - 1


def test_no_timestamp_is_older_than_its_request() -> None:
    # The second put arrives so late that the bound that is being written is already below its
    # arrival time.
    cluster = Cluster()
    cluster.hold_disk("n1")
    cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    cluster.pass_ms(1_000)
    arrival_ms = cluster.now.wall_ms
    late = cluster.submit(PutRequest("default", [b"k"], [b"w"]))
    cluster.run()
    cluster.release_disk("n1")
    assert wall_ms_of(put_response_of(cluster.responses_to(late)).times[0]) >= arrival_ms


def test_a_put_waiting_for_the_bound_fails_at_its_deadline_and_is_never_written() -> None:
    cluster = Cluster()
    cluster.hold_disk("n1")
    call = cluster.submit(PutRequest("default", [b"k"], [b"v"], timeout_ms=300))
    later = cluster.submit(PutRequest("default", [b"l"], [b"v"], timeout_ms=5_000))
    cluster.run()
    cluster.pass_ms(290)
    assert cluster.responses_to(call) == []
    cluster.pass_ms(20)
    failure = failure_of(cluster.responses_to(call))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason == "nothing was written: the disk of node n1 did not answer"
    cluster.release_disk("n1")
    assert len(cluster.responses_to(call)) == 1
    assert cluster.rows(b"k") == {}
    assert put_response_of(cluster.responses_to(later)).entries == [0]
    cluster.pass_ms(5_000)
    assert len(cluster.responses_to(later)) == 1


def test_an_expire_waiting_for_the_bound_fails_at_its_deadline() -> None:
    cluster = Cluster()
    cluster.hold_disk("n1")
    call = cluster.submit(ExpireRequest("default", [b"k"], [500], timeout_ms=300))
    cluster.run()
    cluster.pass_ms(310)
    assert failure_of(cluster.responses_to(call)).kind is ErrorKind.UNAVAILABLE


def test_timestamps_after_a_restart_are_above_all_earlier_ones() -> None:
    cluster = warm_cluster()
    before = put_response_of(cluster.put(b"k", b"v")).times[0]
    # The clock was set back during the restart, within the maximum offset.
    cluster.skew_ms["n1"] = -200
    cluster.restart("n1")
    after = put_response_of(cluster.put(b"k", b"v")).times[0]
    assert (
        wall_ms_of(after) >= START.wall_ms + limits.clock.UPPER_BOUND_LEAD_MS > wall_ms_of(before)
    )


def test_a_crash_during_a_bound_update_does_not_repeat_a_timestamp() -> None:
    cluster = Cluster()
    times = []
    for starts in range(2, 8):
        times.append(put_response_of(cluster.put(b"k", b"v")).times[0])
        cluster.hold_disk("n1")
        cluster.submit(PutRequest("default", [b"k"], [b"lost"]))
        cluster.run()
        cluster.restart("n1", starts=starts)
        cluster.pass_ms(limits.clock.UPPER_BOUND_LEAD_MS)
    assert times == sorted(set(times))


def test_a_node_that_restarts_far_behind_its_bound_waits_for_its_clock() -> None:
    cluster = warm_cluster()
    cluster.disks["n1"].hlc_upper_bound_ms += 1_000
    cluster.restart("n1")
    behind_ms = cluster.disks["n1"].hlc_upper_bound_ms - cluster.now.wall_ms
    failure = failure_of(cluster.put(b"k", b"v"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason == (
        f"node n1 is waiting for its wall clock, which is {behind_ms:,} ms behind timestamps that"
        " were already issued: at most 500 ms are allowed. If the wait is too long, see 'Clocks' in"
        " docs/concepts/guarantees.md"
    )
    cluster.pass_ms(1_000)
    assert put_response_of(cluster.put(b"k", b"v")).entries == [0]


def test_a_response_to_a_request_of_an_earlier_run_is_dropped() -> None:
    cluster = warm_cluster()
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    cluster.restart("n1")
    cluster.release("n2")
    cluster.release("n3")
    assert put_response_of(cluster.put(b"k", b"w")).entries == [0]


# --- a clock that is out of sync -------------------------------------------------------------


def test_a_node_that_starts_without_a_majority_rejects_requests() -> None:
    cluster = Cluster(settled=False)
    cluster.unreachable |= {"n2", "n3"}
    cluster.run()
    failure = failure_of(cluster.put(b"k", b"v"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason == (
        "node n1 is not accepting requests yet: n2, n3 did not answer since it started, and it"
        " needs 1 of them to check its clock; start them"
    )
    assert failure_of(cluster.request(GetRequest("default", [b"k"]))) == failure


def test_a_node_that_starts_with_a_wrong_clock_reports_it_as_out_of_sync() -> None:
    cluster = Cluster(settled=False)
    cluster.skew_ms["n1"] = HOUR_MS
    cluster.pass_ms(3_000)
    failure = failure_of(cluster.put(b"k", b"v"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith("the clock of node n1 is out of sync")
    assert "no majority of the 3" in failure.reason


def test_after_a_clock_jump_the_node_rejects_requests_and_its_hlc_does_not_move() -> None:
    for jump_ms in (HOUR_MS, -HOUR_MS, 600, -600):
        cluster = warm_cluster()
        hlc = cluster.nodes["n1"].header().hlc
        cluster.skew_ms["n1"] = jump_ms
        cluster.run()
        cluster.sent.clear()
        assert failure_of(cluster.put(b"k", b"v")).kind is ErrorKind.UNAVAILABLE
        assert (
            failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE
        )
        assert cluster.requests_sent(ReplicaWriteRequest) == []
        assert cluster.nodes["n1"].header().hlc == hlc
        assert any(event.event == "clock_jumped" for event in cluster.events)


def test_other_nodes_keep_serving_while_one_clock_is_wrong() -> None:
    cluster = warm_cluster()
    cluster.skew_ms["n1"] = HOUR_MS
    cluster.pass_ms(3_000)
    assert put_response_of(cluster.put(b"k", b"v", at="n2")).entries == [0]
    record = cluster.get(b"k", at="n3")
    assert record is not None
    assert record.value == b"v"
    assert cluster.nodes["n2"].context.clock.monitor.in_sync


def test_after_a_clock_jump_the_replica_checks_timestamps_against_the_earlier_time() -> None:
    for jump_ms in (HOUR_MS, -HOUR_MS):
        cluster = warm_cluster()
        cluster.skew_ms["n1"] = jump_ms
        cluster.pass_ms(100)
        placement = cluster.nodes["n1"].context.topology.by_name["default"]
        good = make_record(b"k", b"v", 0, (cluster.now.wall_ms + 500) << 16, 77)
        bad = make_record(b"l", b"v", 0, (cluster.now.wall_ms + 501) << 16, 77)
        (response,) = cluster.request(ReplicaWriteRequest(placement.keyspace_id, 1, [good, bad]))
        assert isinstance(response, ReplicaWriteResponse)
        assert response.statuses == [0, 1]


def test_the_clock_is_in_sync_again_once_a_majority_agrees() -> None:
    cluster = warm_cluster()
    cluster.skew_ms["n1"] = HOUR_MS
    cluster.pass_ms(500)
    cluster.skew_ms["n1"] = 30
    cluster.pass_ms(500)
    time = put_response_of(cluster.put(b"k", b"v")).times[0]
    assert abs(wall_ms_of(time) - cluster.now.wall_ms) < 100


def test_a_small_clock_step_is_accepted() -> None:
    cluster = warm_cluster()
    cluster.skew_ms["n1"] = limits.clock.JUMP_MS
    time = put_response_of(cluster.put(b"k", b"v")).times[0]
    assert wall_ms_of(time) >= START.wall_ms + limits.clock.JUMP_MS - 1


def test_a_single_node_always_counts_as_in_sync() -> None:
    cluster = Cluster(1)
    cluster.skew_ms["n1"] = HOUR_MS
    assert wall_ms_of(put_response_of(cluster.put(b"k", b"v")).times[0]) >= START.wall_ms + HOUR_MS
