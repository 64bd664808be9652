"""Tests for batching client requests, and for puts, gets and expiry in Raft keyspaces."""

from typing import cast

import pytest

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import Applied, Delete
from dynakv.core.store.disk_space import DiskUsage
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.raft import ForwardProposeRequest, ForwardReadRequest
from tests.support.raft_cluster import RaftNodes


def same_group(nodes: RaftNodes, count: int) -> list[bytes]:
    """Return `count` keys of one group whose leadership has been moved to n2."""
    keys = (b"key%d" % i for i in range(10_000))
    group = nodes.move_leader(b"key0", "n2")
    # There are more keys than needed, so the lengths differ.
    return [key for key, _ in zip((k for k in keys if nodes.group_of(k) == group), range(count))]  # noqa: B905


def test_clients_of_one_iteration_share_a_message_and_get_their_own_responses() -> None:
    nodes = RaftNodes()
    keys = same_group(nodes, 4)
    nodes.sent.clear()
    one = nodes.submit(PutRequest("default", keys[:2], [b"0", b"1"]), "n1")
    other = nodes.submit(PutRequest("default", keys[2:], [b"2", b"3"]), "n1")
    nodes.run()
    assert len(nodes.requests_sent(ForwardProposeRequest)) == 1
    for call in (one, other):
        (stored,) = nodes.responses_to(call)
        assert isinstance(stored, PutResponse)
        assert stored.entries == [0, 1]
    reads = [nodes.submit(GetRequest("default", [key]), "n1") for key in keys]
    nodes.run()
    assert len(nodes.requests_sent(ForwardReadRequest)) == 1
    for call, value in zip(reads, (b"0", b"1", b"2", b"3"), strict=True):
        (found,) = nodes.responses_to(call)
        assert isinstance(found, GetResponse)
        assert [r and r.value for r in found.records] == [value]


def test_a_batch_that_is_too_large_is_split_into_several_messages() -> None:
    nodes = RaftNodes()
    keys = same_group(nodes, 3)
    half = b"x" * (limits.coordinator.BATCH_BYTES_MAX // 2)
    nodes.sent.clear()
    for key in keys:
        nodes.submit(PutRequest("default", [key], [half]), "n1")
    nodes.run()
    assert len(nodes.requests_sent(ForwardProposeRequest)) == 3


def test_a_failure_names_each_callers_own_entries() -> None:
    nodes = RaftNodes()
    keys = same_group(nodes, 3)
    nodes.cut_off("n1")
    calls = [
        nodes.submit(PutRequest("default", batch, [b"v"] * len(batch)), "n1")
        for batch in (keys[:1], keys)
    ]
    nodes.pass_ms(limits.defaults.REQUEST_TIMEOUT_MS + 2_000)
    for call, count in zip(calls, (1, 3), strict=True):
        (refused,) = nodes.responses_to(call)
        assert isinstance(refused, ErrorResponse)
        assert refused.entries == list(range(count))
        assert refused.failure.kind in (ErrorKind.UNKNOWN, ErrorKind.UNAVAILABLE)


def test_values_that_do_not_fit_in_one_response_are_fetched_by_another_request() -> None:
    nodes = RaftNodes()
    keys = same_group(
        nodes, limits.coordinator.READ_RESPONSE_BYTES_MAX // limits.defaults.VALUE_BYTES_MAX + 1
    )
    for key in keys:
        nodes.put(key, bytes(limits.defaults.VALUE_BYTES_MAX))
    nodes.sent.clear()
    parts = nodes.request(GetRequest("default", keys))
    assert len(nodes.requests_sent(ForwardReadRequest)) == 2
    found = [
        (entry, record.key)
        for part in parts
        if isinstance(part, GetResponse)
        for entry, record in zip(part.entries, part.records, strict=True)
        if record is not None
    ]
    assert found == list(enumerate(keys))


def test_deleted_values_that_do_not_fit_in_one_response_are_fetched_by_a_retry() -> None:
    """The values exceed what a client's session keeps, so the session cannot serve the retry."""
    nodes = RaftNodes()
    together = limits.raft.SESSION_RESULT_BYTES_MAX + limits.coordinator.READ_RESPONSE_BYTES_MAX
    keys = same_group(nodes, together // limits.defaults.VALUE_BYTES_MAX + 1)
    for i, key in enumerate(keys):
        nodes.put(key, (b"%d" % i).ljust(limits.defaults.VALUE_BYTES_MAX, b"\0"))
    nodes.sent.clear()
    parts = nodes.request(
        ExecuteRequest("default", [(Delete(key),) for key in keys], previous=True)
    )
    assert (
        len(nodes.requests_sent(ForwardProposeRequest))
        > limits.raft.SESSION_RESULT_BYTES_MAX // limits.coordinator.READ_RESPONSE_BYTES_MAX
    )
    removed = {}
    for part in parts:
        assert isinstance(part, ExecuteResponse)
        for entry, (result,) in zip(part.entries, part.results, strict=True):
            assert isinstance(result, Applied)
            assert result.previous is not None
            assert result.previous.value is not None
            removed[entry] = result.previous.value.rstrip(b"\0")
    assert removed == {i: b"%d" % i for i in range(len(keys))}


@pytest.mark.slow
def test_commands_that_read_too_much_for_one_transaction_are_applied_in_several() -> None:
    nodes = RaftNodes()
    size = limits.defaults.VALUE_BYTES_MAX
    keys = same_group(nodes, 2 * limits.storage.REPLACED_BYTES_MAX // size + 5)
    for key in keys:
        nodes.put(key, bytes(size))
    parts = nodes.request(ExpireRequest("default", keys, [100_000] * len(keys)))
    assert [one for part in parts for one in part.applied] == [True] * len(keys)  # type: ignore[attr-defined]
    nodes.pass_ms(1_000)  # The followers learn the commit index.
    for key in keys:
        rows = list(nodes.rows(key).values())
        assert rows == rows[:1] * 3
        assert isinstance(rows[0], Record)
        assert rows[0].expiry_ms


def test_writes_advance_group_time_while_the_leaders_clock_is_unconfirmed() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    leader, other = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.skew_ms[leader] = 2_000
    nodes.restart(leader)
    nodes.pass_ms(60_000)
    assert nodes.leader(b"k") == leader  # Leadership was transferred back.
    assert not nodes.nodes[leader].context.clock.monitor.ever_in_sync
    nodes.request(PutRequest("default", [b"k"], [b"v"], [30_000]), other)
    nodes.skew_ms[leader] = 0
    nodes.pass_ms(3_000)
    nodes.put(b"other", b"v", at=other)
    assert nodes.value(b"k") == b"v"
    nodes.pass_ms(30_000)
    assert nodes.value(b"k") is None


def commands_for(nodes: RaftNodes, message: PutRequest | ExecuteRequest) -> list[int]:
    """Return the number of operations in each command that n1 builds from a request."""
    nodes.sent.clear()
    nodes.submit(message, "n1")
    nodes.run()
    (forward,) = [
        request.message
        for _, request in nodes.sent
        if isinstance(request.message, ForwardProposeRequest)
    ]
    return [len(command.operations) for command in forward.commands]


def test_small_plain_puts_are_bundled_in_order() -> None:
    nodes = RaftNodes()
    (key,) = same_group(nodes, 1)
    large, bundle_max = bytes(limits.raft.BUNDLE_VALUE_BYTES_MAX + 1), limits.raft.BUNDLE_PUTS_MAX
    values = [b"a", b"b", None, b"c", large, *[b"d"] * bundle_max, b"e", b"last"]
    assert commands_for(nodes, PutRequest("default", [key] * len(values), values)) == [
        2,
        1,
        1,
        1,
        bundle_max,
        2,
    ]
    assert nodes.value(key) == b"last"


def test_puts_with_previous_values_conditions_or_request_ids_are_not_bundled() -> None:
    nodes = RaftNodes()
    (key,) = same_group(nodes, 1)
    assert commands_for(nodes, PutRequest("default", [key] * 2, [b"a", b"b"], previous=True)) == [
        1,
        1,
    ]
    plain, unmet = commands.Put(key, b"c"), commands.Put(key, b"d", condition=commands.IfAbsent())
    assert commands_for(nodes, ExecuteRequest("default", [(plain,), (unmet,)])) == [1, 1]
    ids = [7, 8], [1, 1], [1, 1], [nodes.nodes["n1"].context.clock.wall_now_ms()] * 2
    assert commands_for(nodes, ExecuteRequest("default", [(plain,)] * 2, *ids)) == [1, 1]


def test_each_put_of_a_bundle_gets_its_own_stamp() -> None:
    nodes = RaftNodes()
    keys = same_group(nodes, 3)
    put = nodes.submit(PutRequest("default", keys, [b"v"] * 3), "n1")
    nodes.run()
    get = nodes.submit(GetRequest("default", keys), "n1")
    nodes.run()
    (stored,), (found,) = nodes.responses_to(put), nodes.responses_to(get)
    assert isinstance(stored, PutResponse)
    assert isinstance(found, GetResponse)
    assert stored.times == [cast(Record, record).value_time for record in found.records]
    assert len(set(stored.times)) == 3


KEYS = [b"a", b"b", b"c", b"d"]


def test_every_entry_gets_one_response_across_groups() -> None:
    nodes = RaftNodes()
    parts = nodes.request(PutRequest("default", KEYS, [b"1", b"2", b"3", None]))
    stored = [part for part in parts if isinstance(part, PutResponse)]
    assert sorted(entry for part in stored for entry in part.entries) == [0, 1, 2, 3]
    found = [
        part
        for part in nodes.request(GetRequest("default", KEYS), "n2")
        if isinstance(part, GetResponse)
    ]
    values = {e: r for part in found for e, r in zip(part.entries, part.records, strict=True)}
    assert [values[i] and values[i].value for i in range(4)] == [b"1", b"2", b"3", None]  # type: ignore[union-attr]


def test_the_previous_value_is_returned_only_if_requested() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"old")
    (shown,) = nodes.put(b"k", b"new", at="n2", previous=True)
    assert isinstance(shown, PutResponse)
    assert shown.previous is not None
    assert shown.previous[0] is not None
    assert shown.previous[0].value == b"old"
    (hidden,) = nodes.put(b"k", None)
    assert isinstance(hidden, PutResponse)
    assert hidden.previous is None


def test_an_existence_only_delete_does_not_return_the_value() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"old")
    (part,) = nodes.request(
        PutRequest("default", [b"k"], [None], previous=True, existence_only=True)
    )
    assert isinstance(part, PutResponse)
    assert part.previous is not None
    assert part.previous[0] is not None
    assert part.previous[0].value == b""
    (part,) = nodes.request(
        PutRequest("default", [b"k"], [None], previous=True, existence_only=True)
    )
    assert isinstance(part, PutResponse)
    assert part.previous == [None]


def test_entries_for_one_key_apply_in_order() -> None:
    nodes = RaftNodes()
    nodes.request(PutRequest("default", [b"k", b"k", b"k"], [b"1", None, b"3"]))
    assert nodes.value(b"k") == b"3"


def test_expiry_is_set_kept_and_removed() -> None:
    nodes = RaftNodes()
    nodes.request(PutRequest("default", [b"k"], [b"v"], ttls_ms=[1_000]))
    nodes.request(PutRequest("default", [b"k"], [b"w"], expiries_ms=[KEEP_EXPIRY]))
    (part,) = nodes.request(ExpireRequest("default", [b"k"]))
    assert part == ExpireResponse([0], [True])
    (part,) = nodes.request(ExpireRequest("default", [b"none"], [5]))
    assert part == ExpireResponse([0], [False])
    nodes.pass_ms(2_000)
    assert nodes.value(b"k") == b"w"


def test_a_node_whose_clock_is_out_of_sync_rejects_writes_and_serves_reads() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    nodes.skew_ms["n2"] = 3_600_000
    nodes.unreachable.update(("n1", "n3"))
    nodes.pass_ms(50)
    call = nodes.submit(PutRequest("default", [b"k"], [b"w"]), "n2")
    nodes.run()
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ErrorResponse)
    assert part.failure.kind is ErrorKind.UNAVAILABLE
    nodes.unreachable.clear()
    assert nodes.value(b"k", at="n2") == b"v"


def test_a_full_disk_rejects_a_put_without_applying_it() -> None:
    nodes = RaftNodes()
    for node in nodes.nodes.values():
        node.set_disk_usage(DiskUsage.ALMOST_FULL)
    (part,) = nodes.put(b"k", b"v")
    assert isinstance(part, ErrorResponse)
    assert part.failure.kind is ErrorKind.EXHAUSTED
    assert nodes.value(b"k") is None
