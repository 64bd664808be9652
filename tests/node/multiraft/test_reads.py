"""Tests for linearizable reads, stale reads, and expiry by group time."""

import pytest
from msgspec import structs

from dynakv import limits
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.core.store.operations import CountLive, ReadRecords
from dynakv.node.messages.client import (
    CountRequest,
    CountResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import ForwardReadRequest, RaftBatchRequest
from tests.node.multiraft.test_requests import same_group
from tests.support.raft_cluster import RaftNodes


def test_a_leader_without_a_quorum_serves_no_read() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    for other in nodes.followers(b"k"):
        nodes.hold(other)
    call = nodes.submit(GetRequest("default", [b"k"]), leader)
    nodes.run()
    assert nodes.responses_to(call) == []


def test_reads_of_one_iteration_share_one_round_and_one_disk_read() -> None:
    nodes = RaftNodes(config={"cache_bytes_max": 0})
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    nodes.sent.clear()
    for _ in range(20):
        nodes.submit(GetRequest("default", [b"k"]), leader)
    nodes.run()
    batches = [to for _, to in nodes.requests_sent(RaftBatchRequest)]
    assert len(batches) == 4  # One heartbeat to each follower, and their responses.
    reads = [a for _, a in nodes.sent if a.to == STORE and isinstance(a.message, ReadRecords)]
    assert len(reads) == 1


@pytest.mark.parametrize("via_leader", [True, False])
def test_large_values_are_read_in_parts_and_only_once(*, via_leader: bool) -> None:
    nodes = RaftNodes(config={"cache_bytes_max": 0})
    keys = same_group(nodes, 10)
    value = bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 4)
    for key in keys:
        nodes.put(key, value)
    leader, (other, _) = nodes.leader(keys[0]), nodes.followers(keys[0])
    disk = nodes.disks[leader]
    disk.bytes_read = 0
    calls = [
        nodes.submit(GetRequest("default", keys), leader if via_leader else other) for _ in range(2)
    ]
    nodes.run()
    for call in calls:
        parts = [part for part in nodes.responses_to(call) if isinstance(part, GetResponse)]
        found = [record and record.value for part in parts for record in part.records]
        assert found == [value] * 10
    assert disk.bytes_read == 20 * len(value)


def test_recently_written_values_are_read_from_the_cache() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    nodes.sent.clear()
    assert nodes.value(b"k", at=leader) == b"v"
    assert not [a for _, a in nodes.sent if isinstance(a.message, ReadRecords)]


def test_a_key_that_has_expired_by_group_time_stays_expired() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    nodes.request(ExpireRequest("default", [b"k"], [500]))
    nodes.pass_ms(400)
    assert nodes.value(b"k") == b"v"
    nodes.pass_ms(200)
    nodes.sent.clear()
    assert nodes.value(b"k") is None
    # Group time was advanced through the log.
    assert [a for _, a in nodes.sent if isinstance(a.message, RaftWrite)]
    for node_id in nodes.nodes:
        nodes.skew_ms[node_id] = -300  # Setting the clocks back does not revive the key.
    assert nodes.value(b"k") is None


def test_a_stale_read_is_served_by_any_replica_that_is_fresh_enough() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower = nodes.followers(b"k")[0]
    nodes.pass_ms(200)
    nodes.sent.clear()
    (found,) = nodes.request(GetRequest("default", [b"k"], max_age_ms=2_000), follower)
    assert isinstance(found, GetResponse)
    assert found.records[0] is not None
    assert nodes.requests_sent(ForwardReadRequest) == []


def test_a_replica_that_may_be_too_stale_forwards_the_read() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower = nodes.followers(b"k")[0]
    nodes.pass_ms(2_000)
    nodes.sent.clear()
    (found,) = nodes.request(GetRequest("default", [b"k"], max_age_ms=2_000), follower)
    assert isinstance(found, GetResponse)
    assert nodes.requests_sent(ForwardReadRequest) == [(follower, nodes.leader(b"k"))]


def test_a_corrupt_row_on_the_leader_is_served_by_the_other_members() -> None:
    nodes = RaftNodes(config={"cache_bytes_max": 0})
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    nodes.corrupt_row(leader, b"k")
    nodes.submit(GetRequest("default", [b"k"]), leader)
    nodes.pass_ms(4_000)
    assert nodes.salvages == [leader]
    assert nodes.value(b"k", at=leader) == b"v"


def test_keys_expire_on_time_while_the_leaders_clock_is_wrong() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(6_000)
    leader = nodes.leader(b"k")
    nodes.request(ExpireRequest("default", [b"k"], [5_000]), leader)
    nodes.skew_ms[leader] = 3_600_000
    nodes.pass_ms(4_000)
    assert not nodes.nodes[leader].context.clock.monitor.in_sync
    assert nodes.value(b"k", at=nodes.followers(b"k")[0]) == b"v"
    nodes.pass_ms(2_000)
    assert nodes.value(b"k", at=nodes.followers(b"k")[0]) is None


def test_a_key_whose_expiry_was_extended_in_time_is_never_read_as_absent() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    leader, others = nodes.leader(b"k"), nodes.followers(b"k")
    nodes.request(ExpireRequest("default", [b"k"], [500]), leader)
    nodes.pass_ms(480)
    for other in others:
        nodes.hold_disk(other)
    renewed = nodes.submit(ExpireRequest("default", [b"k"], [60_000], timeout_ms=8_000), leader)
    nodes.run()
    nodes.pass_ms(50)  # The old expiry passes before the extension is committed.
    call = nodes.submit(GetRequest("default", [b"k"], timeout_ms=8_000), leader)
    nodes.run()
    for other in others:
        nodes.release_disk(other)
    nodes.pass_ms(500)
    (part,) = nodes.responses_to(renewed)
    assert isinstance(part, ExpireResponse)
    assert part.applied == [True]
    (found,) = nodes.responses_to(call)
    assert isinstance(found, GetResponse)
    assert found.records[0] is not None


def test_a_key_extended_while_another_key_is_reread_is_not_read_as_absent() -> None:
    nodes = RaftNodes(groups=1, config={"cache_bytes_max": 0})
    for key, ttl_ms in ((b"a", 500), (b"b", 600)):
        nodes.put(key, b"v", ttls_ms=[ttl_ms])
    nodes.pass_ms(550)
    leader = nodes.leader(b"a")
    nodes.hold_disk(leader)
    call = nodes.submit(GetRequest("default", [b"a", b"b"], timeout_ms=8_000), leader)
    nodes.run()
    held, reads = nodes.held_disks[leader], 0
    while True:
        request = held.popleft()
        reads += isinstance(request.message, ReadRecords)
        if reads == 2:  # This is the reread of `a`, after group time has passed its expiry.
            break
        nodes._serve(leader, request)
        nodes.run()
    nodes.release_disk(leader)
    (renewed,) = nodes.request(ExpireRequest("default", [b"b"], [60_000]), leader)
    assert isinstance(renewed, ExpireResponse)
    nodes.pass_ms(200)
    nodes.put(b"c", b"v")  # Group time passes the old expiry of `b`.
    nodes._serve(leader, request)
    nodes.pass_ms(100)
    (found,) = nodes.responses_to(call)
    assert isinstance(found, GetResponse)
    assert [record and record.value for record in found.records] == [None, b"v"]


def test_a_group_time_far_ahead_does_not_prove_freshness() -> None:
    nodes = RaftNodes(groups=1)
    nodes.pass_ms(3_000)
    nodes.skew_ms.update(dict.fromkeys(nodes.nodes, 3_600_000))
    nodes.pass_ms(6_000)
    nodes.put(b"k", b"old")
    nodes.skew_ms.update(dict.fromkeys(nodes.nodes, 0))
    nodes.pass_ms(6_000)
    follower = nodes.followers(b"k")[0]
    nodes.sent.clear()
    nodes.request(GetRequest("default", [b"k"], max_age_ms=2_000), follower)
    assert nodes.requests_sent(ForwardReadRequest) == [(follower, nodes.leader(b"k"))]


def test_rows_that_expire_during_a_read_are_reread_at_most_once() -> None:
    nodes = RaftNodes(config={"cache_bytes_max": 0})
    keys, value = same_group(nodes, 12), bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 4)
    for key in keys:
        nodes.put(key, value)
    for i, key in enumerate(keys):
        nodes.request(ExpireRequest("default", [key], [10 + 10 * i]))
    leader = nodes.leader(keys[0])
    disk = nodes.disks[leader]
    disk.bytes_read = 0
    nodes.hold_disk(leader)
    call = nodes.submit(GetRequest("default", keys, timeout_ms=8_000), leader)
    while not nodes.responses_to(call):
        held = nodes.held_disks[leader]
        for _ in range(len(held)):
            nodes._serve(leader, held.popleft())
        nodes.pass_ms(20)
    assert disk.bytes_read <= 2 * 12 * len(value)


def test_a_large_read_does_not_delay_a_small_one() -> None:
    nodes = RaftNodes(config={"cache_bytes_max": 0})
    small_key, *large = same_group(nodes, 21)
    for key in large:
        nodes.put(key, bytes(limits.defaults.VALUE_BYTES_MAX))
    nodes.put(small_key, b"small")
    leader, others = nodes.leader(small_key), nodes.followers(small_key)
    nodes.hold_disk(leader)
    nodes.submit(GetRequest("default", large, timeout_ms=60_000), leader)
    nodes.run()
    for other in others:
        nodes.hold(other)
    small = nodes.submit(GetRequest("default", [small_key], timeout_ms=60_000), leader)
    nodes.run()
    nodes._serve(leader, nodes.held_disks[leader].popleft())
    # Confirm the small read in the iteration in which a part of the large one arrives.
    for other in others:
        for sender, request in nodes.held_requests.pop(other):
            nodes._deliver(sender, request)
    nodes.run()
    disk_reads = 1
    while not nodes.responses_to(small):
        nodes._serve(leader, nodes.held_disks[leader].popleft())
        nodes.run()
        disk_reads += 1
    assert disk_reads <= 3


@pytest.mark.parametrize("lists", [True, False])
def test_keys_are_not_read_as_absent_when_the_member_stops_during_the_read(*, lists: bool) -> None:
    """A stopped member deletes its rows of the group before it rejoins."""
    nodes = RaftNodes(groups=1, config={"cache_bytes_max": 0})
    keys = [b"%d" % i for i in range(6)]
    for key in keys:
        nodes.put(key, b"v" if lists else bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 4))
    leader = nodes.leader(b"k")
    nodes.hold_disk(leader)
    message = ListRequest("default") if lists else GetRequest("default", keys)
    call = nodes.submit(structs.replace(message, timeout_ms=60_000), leader)
    nodes.run()
    if not lists:
        # Serve the first part of the read.
        nodes._serve(leader, nodes.held_disks[leader].popleft())
        nodes.run()
    nodes.nodes[leader].raft.host.handle_data_loss("its data directory was rolled back")
    rows = nodes.disks[leader].rows
    for where in [where for where in rows if where[2] in keys]:
        del rows[where]
    nodes.release_disk(leader)
    nodes.pass_ms(8_000)
    parts = [
        part for part in nodes.responses_to(call) if isinstance(part, GetResponse | ListResponse)
    ]
    found = [record and record.key for part in parts for record in part.records]
    assert found == keys


@pytest.mark.parametrize("via_leader", [True, False])
def test_the_leader_counts_the_live_keys_of_a_range_without_a_write(*, via_leader: bool) -> None:
    nodes = RaftNodes(groups=1)
    for key in (b"a", b"b", b"c", b"d"):
        nodes.put(key, b"v")
    nodes.pass_ms(300)
    at = nodes.leader(b"a") if via_leader else nodes.followers(b"a")[0]
    nodes.sent.clear()
    assert nodes.request(CountRequest("default"), at) == [CountResponse([0], 4, [], None)]
    in_range = CountRequest("default", start=b"b", end=b"d")
    assert nodes.request(in_range, at) == [CountResponse([0], 2, [], None)]
    assert not [a for _, a in nodes.sent if isinstance(a.message, RaftWrite)]


def test_a_count_covers_one_group_per_request() -> None:
    nodes = RaftNodes(groups=2)
    for number in range(20):
        nodes.put(b"%d" % number, b"v")
    first, second, beyond = (nodes.request(CountRequest("default", n))[0] for n in range(3))
    assert isinstance(first, CountResponse)
    assert first.next == 1
    assert second == CountResponse([0], 20 - first.keys, [], None)
    assert beyond == CountResponse([0], 0, [], None)


def test_a_count_advances_group_time_before_it_omits_an_expired_key() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.request(ExpireRequest("default", [b"k"], [510]))
    nodes.pass_ms(550)
    nodes.sent.clear()
    assert nodes.request(CountRequest("default")) == [CountResponse([0], 0, [], None)]
    times = [a.message.now_ms for _, a in nodes.sent if isinstance(a.message, CountLive)]
    by_group_time, by_clock, by_advanced_group_time = times
    assert by_group_time < by_clock <= by_advanced_group_time


def test_a_leader_without_a_quorum_leaves_its_group_to_be_listed() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    leader = nodes.leader(b"k")
    for other in nodes.followers(b"k"):
        nodes.hold(other)
    call = nodes.submit(CountRequest("default", timeout_ms=1_000), leader)
    nodes.pass_ms(700)
    assert nodes.responses_to(call) == [CountResponse([0], 0, [0], None)]
