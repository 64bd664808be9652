"""What a node held of groups that left it goes to who holds them now, then from its disk."""

from collections import deque

from dynakv import limits
from dynakv.core.record import CORRUPT, Record, make_record
from dynakv.core.store import metadata
from dynakv.core.store.cache import MISS
from dynakv.core.store.operations import MergeRecords, PutMetadata, ScanRecords
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Member, NodeId, Replace, decode
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest, KeyDigestsResponse
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import START, Cluster, put_response_of, values, warm_cluster

NEW = Member(NodeId("n4"), "127.0.0.1:4")


def leaving(groups: int = 64, **config: int) -> Cluster:
    """Let n4 take the place of n3, up to where n3 holds rows that nobody takes from it."""
    cluster = warm_cluster(
        config={"repair_pause_ms": 0, "cache_bytes_max": 0} | config, groups=groups
    )
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    while cluster.nodes["n3"].context.topology.by_name["default"].replicates(0):
        cluster.pass_ms(10)
    for node in ("n1", "n2", "n4"):
        cluster.failing[node, KeyDigestsRequest] = FailureReason.CONNECTION_LOST
    cluster.pass_ms(3_000)
    return cluster


def finish(cluster: Cluster) -> None:
    cluster.failing.clear()
    while cluster.nodes["n1"].layout.change is not None:
        cluster.pass_ms(1_000)


def left(cluster: Cluster) -> list[str]:
    return [name for name in cluster.disks["n3"].metadata if name.startswith(metadata.FORMER_GROUP)]


def maimed(cluster: Cluster) -> bool:
    """Say whether n3 ever removed a row that nobody could read."""
    asked = [ask.message for node, ask in cluster.sent if node == "n3"]
    return any(
        isinstance(m, PutMetadata) and metadata.LOST_CORRUPT_ROW in m.entries.values()
        for m in asked
    )


def test_nothing_is_removed_and_nobody_goes_while_nobody_can_take_it() -> None:
    cluster = leaving()
    assert left(cluster)
    assert cluster.disks["n3"].rows
    cluster.pass_ms(10_000)
    assert cluster.disks["n3"].rows
    assert "n3" in {member.node_id for member in cluster.nodes["n1"].layout.members}
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert "n3" not in {member.node_id for member in cluster.nodes["n1"].layout.members}


def test_what_only_the_leaver_has_goes_to_the_others_first() -> None:
    cluster = leaving()
    key = next(where for where in cluster.disks["n3"].rows)[2]  # of a group that it has left
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    (group,) = placement.groups_of([key])
    newer = make_record(key, b"taken by n3 alone", 0, (START.wall_ms + 1_000) << 16, 1)
    cluster.disks["n3"].rows[cluster.keyspace_id, group, key] = newer
    finish(cluster)
    cluster.pass_ms(1_000)
    found = cluster.get(key)
    assert found is not None
    assert found.value == b"taken by n3 alone"


def test_what_is_large_goes_in_several_messages() -> None:
    cluster = leaving()
    key = next(where for where in cluster.disks["n3"].rows)[2]
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    (group,) = placement.groups_of([key])
    alike = [k for i in range(9_999) if placement.groups_of([k := b"%d" % i]) == [group]][:7]
    for large in alike:
        row = make_record(large, bytes(1 << 20), 0, (START.wall_ms + 1_000) << 16, 1)
        cluster.disks["n3"].rows[cluster.keyspace_id, group, large] = row
    cluster.sent.clear()
    cluster.disks["n3"].bytes_read = 0
    finish(cluster)
    assert cluster.disks["n3"].bytes_read < 8 << 20
    saves = [ask.message for sender, ask in cluster.sent if sender == "n3"]
    sizes = [
        sum(len(r.value or b"") for r in s.records)
        for s in saves
        if isinstance(s, ReplicaWriteRequest)
    ]
    assert 0 < max(sizes) <= limits.coordinator.READ_RESPONSE_BYTES_MAX
    assert sum(sizes) >= 7 << 20
    assert not left(cluster)


def test_a_restart_goes_on_where_the_last_life_ended() -> None:
    cluster = leaving()
    cluster.restart("n3")
    assert left(cluster)
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert not left(cluster)


def test_a_row_that_nobody_can_read_any_more_holds_nobody_up() -> None:
    cluster = leaving()
    cluster.corrupt_row("n3", next(iter(cluster.data_rows("n3")))[2])
    finish(cluster)
    assert not cluster.disks["n3"].rows
    assert maimed(cluster)


def test_a_row_without_an_outline_holds_nobody_up() -> None:
    cluster = leaving()
    rows = cluster.disks["n3"].rows
    rows[next(iter(rows))] = CORRUPT
    finish(cluster)
    assert not rows


def test_a_row_that_was_swept_meanwhile_was_not_damaged() -> None:
    cluster = leaving()
    rows = cluster.disks["n3"].rows

    def sweep(_: str, reply: object) -> object:
        if isinstance(reply, KeyDigestsResponse):
            for record in reply.records:
                for where in [where for where in rows if where[2] == record.key]:
                    del rows[where]
        return reply

    cluster.alter = sweep
    finish(cluster)
    assert not rows
    assert not maimed(cluster)


def test_what_was_taken_at_the_last_moment_goes_with_the_rest() -> None:
    """A write that waits for the disk when its group is left cannot be seen there yet.

    The layout waits for what was taken before it was durable, but not for what came meanwhile.
    """
    cluster = warm_cluster(config={"repair_pause_ms": 0, "cache_bytes_max": 0})
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    for _ in range(100):
        cluster.hold_disk("n3")
        cluster.pass_ms(100)
        coming = [ask for ask in cluster.held_disks["n3"] if metadata.LAYOUT in changed(ask)]
        if coming and taken(changed(coming[-1])[metadata.LAYOUT]):
            break
        cluster.release_disk("n3")
    group = taken(changed(coming[-1])[metadata.LAYOUT])[0]
    placement = cluster.nodes["n3"].context.topology.by_name["default"]
    key = next(k for i in range(9_999) if placement.groups_of([k := b"%d" % i]) == [group])
    for i in (1, 2):
        row = make_record(key, b"late", 0, i << 16, 1)
        save = ReplicaWriteRequest(cluster.keyspace_id, placement.epoch, [row])
        cluster.nodes["n3"].handle_request(i << 30, save, cluster.now, "n2")
        cluster._peer_calls[i << 30] = "n2", 0
        cluster.run()
        asked = cluster.held_disks["n3"]
        late = [ask for ask in asked if isinstance(ask.message, MergeRecords)]
        assert len(late) == i
        cluster.held_disks["n3"] = deque(late)
        for ask in asked:
            if ask not in late:
                cluster._serve("n3", ask)
        cluster.run()
    assert cluster.nodes["n3"].context.topology.by_name["default"].is_leaderless_replica[group]
    cluster._serve("n3", cluster.held_disks["n3"].popleft())
    cluster.run()
    assert not cluster.nodes["n3"].context.topology.by_name["default"].is_leaderless_replica[group]
    assert not [a for a in cluster.held_disks["n3"] if isinstance(a.message, ScanRecords)]
    cluster.release_disk("n3")
    finish(cluster)
    assert not cluster.disks["n3"].rows


def changed(ask: SendRequest) -> dict[str, bytes | None]:
    return ask.message.entries if isinstance(ask.message, PutMetadata) else {}


def taken(raw: bytes | None) -> list[int]:
    """Return the groups that a layout has just taken from n3."""
    assert raw is not None
    (keyspace,) = decode(raw).keyspaces
    moves = [
        m
        for m in keyspace.transitions
        if m.since_epoch == keyspace.epoch and "n3" in m.previous_replicas
    ]
    return [m.group for m in moves if "n3" not in keyspace.placement[m.group]]


def test_a_group_that_came_back_is_not_emptied_though_the_directory_says_that_it_was_left() -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0, "cache_bytes_max": 0}, groups=4)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    before = cluster.data_rows("n3")
    for group in range(4):
        name = metadata.group_key(metadata.FORMER_GROUP, cluster.keyspace_id, group)
        cluster.disks["n3"].metadata[name] = b""
    cluster.restart("n3")
    cluster.pass_ms(5_000)
    assert cluster.data_rows("n3") == before


def test_a_page_that_shows_only_what_was_removed_is_no_end() -> None:
    """The database lists removed rows until it has followed the log."""
    cluster = leaving(groups=4, repair_page_rows=4)
    own = {}
    for where, row in cluster.data_rows("n3").items():
        assert isinstance(row, Record)
        own[where] = make_record(row.key, b"taken by n3 alone", 0, row.value_time + 1, 1)
    cluster.disks["n3"].rows.update(own)
    finish(cluster)
    assert not cluster.disks["n3"].rows
    for _, _, key in own:
        assert b"taken by n3 alone" in values(cluster, key).values()


def test_a_row_that_was_damaged_only_on_disk_is_forgotten_by_the_cache_too() -> None:
    cluster = leaving(cache_bytes_max=1 << 20)
    rows, context = cluster.disks["n3"].rows, cluster.nodes["n3"].context
    where = next(
        w
        for w in cluster.data_rows("n3")
        if not context.topology.by_id[w[0]].is_leaderless_replica[w[1]]
    )
    row = rows[where]
    cluster.corrupt_row("n3", where[2])
    context.store.cache.apply_write(where[0], where[2], row)
    finish(cluster)
    assert where not in rows
    assert context.store.cache.get(where[0], where[2]) is MISS
