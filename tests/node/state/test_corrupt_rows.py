"""Claims about `dynakv.node.state.corrupt_rows`: a damaged row is never served, and healed late
enough.
"""

from dynakv import limits
from dynakv.core.record import CORRUPT, Record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import GetRequest, PutRequest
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
    diverged_cluster,
    failure_of,
    get_response_of,
    put_response_of,
    row_of,
    value_of,
    values,
    warm_cluster,
)

HEAL_AFTER_MS = 500


def damaged(*nodes: str, key: bytes = b"k") -> Cluster:
    """A cluster with b"good" under a key, whose rows on these nodes have a flipped bit."""
    cluster = warm_cluster(
        config={"cache_bytes_max": 0, "corruption_repair_delay_ms": HEAL_AFTER_MS}
    )
    cluster.put(key, b"good", w=3)
    for node in nodes:
        cluster.corrupt_row(node, key)
    return cluster


def noticed(cluster: Cluster, key: bytes = b"k") -> Cluster:
    """Let every node look at its row, and as much time pass as a heal has to wait."""
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    for node in cluster.nodes:
        cluster.request(ReplicaReadRequest(keyspace, 1, [key]), node)
    cluster.pass_ms(HEAL_AFTER_MS)
    return cluster


# --- when a row may be healed ----------------------------------------------------------------


def test_a_row_may_be_healed_only_long_after_its_damage_was_first_seen() -> None:
    rows = CorruptRows(100)
    assert not rows.record(1, b"k", 50)
    assert not rows.record(1, b"k", 149)
    assert not rows.is_repairable(1, b"k", 149)
    assert rows.is_repairable(1, b"k", 150)
    assert rows.record(1, b"k", 150)
    assert not rows.record(2, b"k", 150)  # the same key of another keyspace


def test_a_healed_row_that_is_damaged_again_waits_anew() -> None:
    rows = CorruptRows(100)
    rows.record(1, b"k", 0)
    rows.remove(1, b"k")
    assert len(rows) == 0
    assert not rows.is_repairable(1, b"k", 1_000)
    assert not rows.record(1, b"k", 1_000)


def test_to_ask_whether_a_row_may_be_healed_does_not_count_as_damage() -> None:
    rows = CorruptRows(100)
    assert not rows.is_repairable(1, b"k", 0)
    assert len(rows) == 0
    assert not rows.record(1, b"k", 1_000)


def test_what_is_known_of_damaged_rows_is_bounded_and_the_oldest_waits_anew() -> None:
    rows = CorruptRows(100)
    for i in range(limits.storage.CORRUPT_ROWS_MAX + 1):
        rows.record(1, b"%d" % i, 0)
    assert len(rows) == limits.storage.CORRUPT_ROWS_MAX
    assert not rows.is_repairable(1, b"0", 1_000)
    assert rows.is_repairable(1, b"1", 1_000)


# --- never served ----------------------------------------------------------------------------


def test_a_damaged_row_is_never_served() -> None:
    for node in ("n1", "n2", "n3"):
        for level in ConsistencyLevel:
            for at in ("n1", "n2", "n3"):
                parts = damaged(node).request(GetRequest("default", [b"k"], level), at)
                if level is ConsistencyLevel.ALL:
                    assert failure_of(parts).kind is ErrorKind.UNAVAILABLE
                else:
                    assert value_of(parts) == b"good"


def test_a_damaged_row_is_not_healed_before_its_time() -> None:
    cluster = damaged("n1")
    for _ in range(HEAL_AFTER_MS // 100):
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
        assert row_of(cluster, "n1", b"k") is CORRUPT
        cluster.pass_ms(100)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_heal_does_not_undo_an_acknowledgement_that_is_still_being_counted() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"old", w=3)
    cluster.hold_disk("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    put = cluster.submit(PutRequest("default", [b"k"], [b"new"]))
    cluster.run()  # n3 has it on disk and said so
    cluster.corrupt_row("n3", b"k")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"old"
    cluster.release_disk("n1")
    # acknowledged: n3 (then) and n1
    assert put_response_of(cluster.responses_to(put)).entries == [0]
    # n1 alone still has it. Had n3 been healed with `old`, n2 and n3 would now agree on it.
    cluster.unreachable.add("n1")
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"]), "n2")).kind
        is ErrorKind.UNAVAILABLE
    )
    cluster.unreachable.clear()
    cluster.held_requests.pop("n2")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"new"
    cluster.unreachable.add("n1")
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"]), "n2")).kind
        is ErrorKind.UNAVAILABLE
    )


def test_the_wait_begins_anew_when_a_healed_row_is_damaged_again() -> None:
    # A second heal is under way when the first has healed the row already: it must not count as
    # damage seen, or the next damage would be healed at once.
    cluster = noticed(damaged("n3"))
    cluster.hold("n3", ReplicaWriteRequest)
    for at in ("n1", "n2"):
        cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL), at)
    heals = [ask for _, ask in cluster.held_requests["n3"] if ask.message.repairs_corruption]  # type: ignore[attr-defined]
    assert len(heals) >= 2
    for sender, ask in cluster.held_requests.pop("n3"):
        cluster._deliver(sender, ask)
        cluster.run()
    assert isinstance(row_of(cluster, "n3", b"k"), Record)
    assert len(cluster.nodes["n3"].context.store.corrupt_rows) == 0
    cluster.pass_ms(10 * HEAL_AFTER_MS)
    cluster.corrupt_row("n3", b"k")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n3")) == b"good"
    assert row_of(cluster, "n3", b"k") is CORRUPT


# --- healed ----------------------------------------------------------------------------------


def test_a_damaged_row_is_healed_by_a_quorum_read() -> None:
    cluster = noticed(damaged("n1"))
    assert row_of(cluster, "n1", b"k") is CORRUPT
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    row = row_of(cluster, "n1", b"k")
    assert isinstance(row, Record)
    assert row.value == b"good"


def test_a_damaged_row_is_healed_also_by_a_read_at_level_one() -> None:
    cluster = noticed(damaged("n1"))
    assert value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_damaged_row_is_healed_also_where_the_read_itself_fails() -> None:
    cluster = noticed(damaged("n1"))
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))).kind
        is ErrorKind.UNAVAILABLE
    )
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_damaged_row_is_not_healed_by_what_too_few_replicas_answered() -> None:
    cluster = noticed(damaged("n1", "n2"))
    for _ in range(2):
        assert (
            value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE)))
            == b"good"
        )
        assert row_of(cluster, "n1", b"k") is CORRUPT
        assert row_of(cluster, "n2", b"k") is CORRUPT
        assert (
            failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE
        )
        cluster.pass_ms(HEAL_AFTER_MS)


def test_a_heal_writes_the_newest_of_what_the_others_hold() -> None:
    cluster = diverged_cluster("n2", config={"corruption_repair_delay_ms": HEAL_AFTER_MS})
    cluster.corrupt_row("n1", b"k")
    noticed(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert set(values(cluster, b"k").values()) == {b"new"}
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_failed_heal_does_not_fail_a_read_whose_write_back_is_under_way() -> None:
    cluster = diverged_cluster("n1", config={"corruption_repair_delay_ms": HEAL_AFTER_MS})
    cluster.corrupt_row("n2", b"k")
    noticed(cluster)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST  # the heal fails
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.release("n3")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_a_row_that_is_damaged_and_absent_elsewhere_does_not_stay_so_for_ever() -> None:
    cluster = warm_cluster(
        config={"cache_bytes_max": 0, "corruption_repair_delay_ms": HEAL_AFTER_MS}
    )
    for node in ("n2", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"v", w=1)
    cluster.failing.clear()
    cluster.corrupt_row("n1", b"k")
    noticed(cluster)
    assert get_response_of(cluster.request(GetRequest("default", [b"k"]))).records == [None]
    cluster.put(b"k", b"w", w=3)
    assert values(cluster, b"k") == dict.fromkeys(("n1", "n2", "n3"), b"w")


def test_an_absent_key_is_not_stored_anywhere_by_a_heal_but_where_the_damage_was() -> None:
    config: dict[str, object] = {"cache_bytes_max": 0, "corruption_repair_delay_ms": HEAL_AFTER_MS}
    cluster = warm_cluster(5, replicas=5, config=config)
    for node in ("n2", "n3", "n4", "n5"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"v", w=1)
    cluster.failing.clear()
    cluster.corrupt_row("n1", b"k")
    noticed(cluster)
    cluster.hold("n5", ReplicaReadRequest)
    assert get_response_of(
        cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE))
    ).records == [None]
    assert values(cluster, b"k") == {"n1": None}
    cluster.release("n5")  # a late answer: absent, as all the others
    assert values(cluster, b"k") == {"n1": None}


def test_a_heal_sent_with_less_than_the_winner_does_not_count_as_its_holder() -> None:
    # Of four replicas two suffice to heal, three to read: n1 and n2 answer `old`, n3 is damaged,
    # then n4 answers `new`. n3 must not be healed with `old` and count as a holder of `new`.
    cluster = diverged_cluster(
        "n4", replicas=4, config={"corruption_repair_delay_ms": HEAL_AFTER_MS}
    )
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace
    assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == (4, 2, 3)
    cluster.corrupt_row("n3", b"k")
    noticed(cluster)
    cluster.hold("n4", ReplicaReadRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.hold_disk("n1")
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    cluster.nodes["n1"].handle_response(  # the own row is read, but nothing is written there
        cluster.held_disks["n1"][0].call_id,
        cluster.disks["n1"].serve(cluster.held_disks["n1"].popleft().message),
        cluster.clock_of("n1"),
    )
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.run()
    cluster.pass_ms(100)  # the hedge asks whoever was left out
    cluster.release("n4")
    cluster.release("n3")
    holders = [node for node, value in values(cluster, b"k").items() if value == b"new"]
    assert holders == ["n3", "n4"]  # healed with the winner
    assert cluster.responses_to(call) == []  # three are needed
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_a_replica_counts_once_though_it_was_written_back_and_healed() -> None:
    # n2 answers last that its row may be healed, when the winner is being written back to it.
    # Another read has healed it meanwhile: the write-back and the heal of this one both succeed.
    cluster = diverged_cluster(
        "n1", replicas=5, config={"corruption_repair_delay_ms": HEAL_AFTER_MS}
    )
    cluster.corrupt_row("n2", b"k")
    noticed(cluster)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n2")  # so that it is asked last
    for node in ("n3", "n4", "n5"):
        cluster.hold(node, ReplicaWriteRequest)
    cluster.hold("n2", ReplicaReadRequest, ReplicaWriteRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    (write_back,) = cluster.held_requests.pop("n2")
    loads = [ask for _, ask in cluster.sent if isinstance(ask.message, ReplicaReadRequest)]
    assert "n2" not in [ask.to for ask in loads]
    cluster.hold("n2", ReplicaReadRequest)
    cluster.pass_ms(100)  # the hedge
    cluster.release("n2")  # answers HEALABLE, and is healed
    assert row_of(cluster, "n2", b"k") is not CORRUPT
    cluster._deliver(*write_back)
    cluster.run()
    assert cluster.responses_to(call) == []  # n1 and n2 hold it: three are needed
    cluster.release("n4")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_damage_that_was_seen_makes_the_shard_group_unknown_to_repair() -> None:
    cluster = damaged("n1")
    context = cluster.nodes["n1"].context
    placement = context.topology.by_name["default"]
    (group,) = placement.groups_of([b"k"])
    assert context.store.trees.is_known(placement.keyspace_id, group)
    (reply,) = cluster.request(ReplicaReadRequest(placement.keyspace_id, 1, [b"k"]))
    assert isinstance(reply, ReplicaReadResponse)
    assert reply.statuses == [KeyStatus.CORRUPT]
    assert not context.store.trees.is_known(placement.keyspace_id, group)


def test_a_damaged_row_becomes_healable_to_its_readers_in_time() -> None:
    cluster = damaged("n1")
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    for waited_ms, outcome in (
        (0, KeyStatus.CORRUPT),
        (HEAL_AFTER_MS, KeyStatus.CORRUPT_REPAIRABLE),
    ):
        cluster.pass_ms(waited_ms)
        (reply,) = cluster.request(ReplicaReadRequest(keyspace, 1, [b"k"]))
        assert isinstance(reply, ReplicaReadResponse)
        assert reply.statuses == [outcome]


def test_after_a_restart_the_wait_begins_anew() -> None:
    cluster = noticed(damaged("n1"))
    cluster.restart("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert row_of(cluster, "n1", b"k") is CORRUPT
    cluster.pass_ms(HEAL_AFTER_MS)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_row_that_was_only_misread_once_waits_anew_when_it_is_damaged() -> None:
    cluster = damaged("n1")
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    load = ReplicaReadRequest(keyspace, 1, [b"k"])
    (reply,) = cluster.request(load, "n1")
    assert reply.statuses == [KeyStatus.CORRUPT]  # type: ignore[attr-defined]
    cluster.corrupt_row("n1", b"k")  # back: the disk read it wrong, it did not lie wrong
    cluster.request(load, "n1")
    cluster.pass_ms(HEAL_AFTER_MS)
    cluster.corrupt_row("n1", b"k")
    (reply,) = cluster.request(load, "n1")
    assert reply.statuses == [KeyStatus.CORRUPT]  # type: ignore[attr-defined]


def test_rows_that_nobody_can_heal_now_do_not_hold_up_the_others() -> None:
    rows = CorruptRows(HEAL_AFTER_MS)
    for i in range(6):
        rows.record(1, b"%d" % i, 0)
    now_ms = HEAL_AFTER_MS
    first, second = rows.next_repairable(now_ms, 4), rows.next_repairable(now_ms, 4)
    assert {*first, *second} == {(1, b"%d" % i) for i in range(6)}
