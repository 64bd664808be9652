"""Tests for consistency levels, explicit replica counts and groups with different quorums."""

from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.topology.layout import ConsistencyLevel, NodeId, ReplicaTransition, encode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Consistency
from dynakv.node.messages.client import GetRequest
from dynakv.node.state.placement import Placement
from tests.support.cluster import Cluster, failure_of, put_response_of, value_of


def test_an_explicit_number_overrides_the_level() -> None:
    placement = Cluster().nodes["n1"].context.topology.by_name["default"]
    assert Consistency(ConsistencyLevel.ONE).write_quorum(placement) == 1
    assert Consistency(ConsistencyLevel.QUORUM).write_quorum(placement) == 2
    assert Consistency(ConsistencyLevel.ALL).write_quorum(placement) == 3
    assert Consistency(ConsistencyLevel.ALL, 1).write_quorum(placement) == 1


def test_only_quorum_and_all_require_blocking_read_repair() -> None:
    placement = Cluster().nodes["n1"].context.topology.by_name["default"]
    assert Consistency(ConsistencyLevel.QUORUM).read_quorums(placement) == (2, 2)
    assert Consistency(ConsistencyLevel.ALL).read_quorums(placement) == (3, 2)
    assert Consistency(ConsistencyLevel.ONE).read_quorums(placement) == (1, 0)
    assert Consistency(ConsistencyLevel.QUORUM, 3).read_quorums(placement) == (3, 0)


def test_an_explicit_quorum_is_raised_for_a_group_in_transition() -> None:
    # Replica d replaces c. A later read of a, b and d must find every acknowledged write.
    keyspace = Cluster().nodes["n1"].context.topology.by_name["default"].keyspace
    before = keyspace.placement[0]
    moving = replace(
        keyspace,
        placement=((*before, NodeId("n4")),) * len(keyspace.placement),
        transitions=tuple(
            ReplicaTransition(group, 2, before, 2) for group in range(len(keyspace.placement))
        ),
    )
    ((part, _),) = Placement(moving, NodeId("n1")).split_by_quorums([b"k"])
    assert [Consistency(ConsistencyLevel.QUORUM, w).write_quorum(part) for w in (0, 1, 2, 3)] == [
        3,
        1,
        3,
        3,
    ]


def test_an_explicit_w_is_not_lowered_for_a_group_that_lost_replicas() -> None:
    cluster = Cluster()
    (keyspace,) = cluster.layout.keyspaces
    left = replace(keyspace, placement=((NodeId("n1"),),) * len(keyspace.placement))
    for node, disk in cluster.disks.items():
        disk.metadata[metadata.LAYOUT] = encode(replace(cluster.layout, keyspaces=(left,)))
        cluster.restart(node)
    cluster.pass_ms(1_000)
    assert failure_of(cluster.put(b"k", b"v", w=3)) == Failure(
        ErrorKind.UNAVAILABLE,
        "nothing was written: 1 of 1 replicas are up, w=3 is needed (keyspace default)",
    )
    put_response_of(cluster.put(b"k", b"v", level=ConsistencyLevel.ALL))
    assert value_of(cluster.request(GetRequest("default", [b"k"], r=3))) == b"v"
