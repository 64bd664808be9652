"""End-to-end tests of a Raft keyspace, from the point of view of its clients."""

from dynakv import limits
from dynakv.core.statemachine.commands import Append, Applied, ConditionFailed, IfAbsent, Increment
from dynakv.core.statemachine.commands import Put as PutOne
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store.metadata import RAFT_PEER
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, Mode
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, ExecuteRequest, ExecuteResponse
from dynakv.node.messages.raft import SnapshotChunkRequest, SnapshotChunkResponse
from tests.support.cluster import warm_cluster
from tests.support.raft_cluster import RaftNodes


def test_an_acknowledged_write_is_visible_through_every_node() -> None:
    nodes = RaftNodes()
    for i, at in enumerate(("n1", "n2", "n3")):
        nodes.put(b"k", b"%d" % i, at=at)
        assert [nodes.value(b"k", at=other) for other in nodes.nodes] == [b"%d" % i] * 3


def test_a_request_is_applied_once_even_if_it_is_sent_to_several_nodes() -> None:
    nodes = RaftNodes()
    ids = {"clients": [7], "sequences": [1], "issued_ms": [nodes.now.wall_ms]}
    execute = ExecuteRequest("default", [(Append(b"k", b"x"),)], **ids)  # type: ignore[arg-type]
    results = [nodes.request(execute, at)[0] for at in ("n1", "n2", "n3")]
    assert nodes.value(b"k") == b"x"
    assert {part.results[0] for part in results if isinstance(part, ExecuteResponse)} == {
        results[0].results[0]  # type: ignore[attr-defined]
    }


def test_a_request_id_from_the_future_is_rejected() -> None:
    nodes = RaftNodes()
    issued_ms = nodes.now.wall_ms + limits.raft.REQUEST_WINDOW_MS + 10
    execute = ExecuteRequest("default", [(Append(b"k", b"x"),)], [7], [1], None, [issued_ms])
    (refused,) = nodes.request(execute)
    assert isinstance(refused, ErrorResponse)
    assert refused.failure.kind is ErrorKind.INVALID
    assert f"issued_ms {issued_ms} is" in refused.failure.reason
    assert nodes.value(b"k") is None


def test_a_batch_is_atomic() -> None:
    nodes = RaftNodes()
    batch = (Increment(b"k", 5), PutOne(b"k", b"w", condition=IfAbsent()))
    (part,) = nodes.request(ExecuteRequest("default", [batch]))
    assert isinstance(part, ExecuteResponse)
    assert isinstance(part.results[0][1], ConditionFailed)
    assert nodes.value(b"k") is None


def test_an_acknowledged_write_survives_a_restart_of_all_nodes() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v", at="n2")
    for node_id in nodes.nodes:
        nodes.nodes[node_id] = nodes.start(node_id, starts=2)
    nodes.run()
    nodes.pass_ms(4_000)
    assert nodes.value(b"k", at="n3") == b"v"


def test_a_minority_serves_nothing_and_the_majority_continues() -> None:
    nodes = RaftNodes()
    leader = nodes.leader(b"k")
    nodes.put(b"k", b"old")
    nodes.cut_off(leader)
    nodes.pass_ms(5_000)
    other = nodes.followers(b"k")[0]
    other = other if other != leader else nodes.followers(b"k")[1]
    nodes.put(b"k", b"new", at=other)
    assert nodes.value(b"k", at=other) == b"new"
    call = nodes.submit(ExecuteRequest("default", [(Append(b"k", b"!"),)]), leader)
    nodes.pass_ms(3_000)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ErrorResponse)
    nodes.reconnect(leader)
    nodes.pass_ms(3_000)
    assert nodes.value(b"k", at=leader) == b"new"


def test_the_response_names_the_leader() -> None:
    nodes = RaftNodes()
    (part,) = nodes.request(
        ExecuteRequest("default", [(Increment(b"k", 1),)]), nodes.followers(b"k")[0]
    )
    assert isinstance(part, ExecuteResponse)
    assert part.leader == nodes.leader(b"k")
    assert isinstance(part.results[0][0], Applied)


def test_a_chunk_of_an_unknown_snapshot_is_reported_as_gone() -> None:
    nodes = RaftNodes()
    replies: list[object] = []
    nodes.nodes["n1"].raft.handle(
        "n2", SnapshotChunkRequest(nodes.keyspace_id, 0, 5, 0), replies.append
    )
    assert replies == [SnapshotChunkResponse(True, [], [], last=False)]


def test_a_keyspace_is_created_and_dropped_while_nodes_serve() -> None:
    nodes = warm_cluster()
    nodes.request(CreateKeyspace(KeyspaceSettings("r", mode=Mode.RAFT, groups=2)), "n2")
    nodes.pass_ms(3_000)
    (part,) = nodes.request(ExecuteRequest("r", [(Increment(b"k", 1),)]), "n3")
    assert isinstance(part, ExecuteResponse)
    keyspace = nodes.nodes["n1"].context.topology.by_name["r"].keyspace_id
    places = (keyspace, *system_keyspaces(keyspace))
    assert all(any(w[0] in places for w in disk.rows) for disk in nodes.disks.values())
    nodes.request(DropKeyspace("r"), "n1")
    nodes.pass_ms(5_000)
    assert not any(w[0] in places for disk in nodes.disks.values() for w in disk.rows)
    meta = (nodes.layout.meta.keyspace_id, 0)
    assert all(list(node.raft.host.groups) == [meta] for node in nodes.nodes.values())
    prefix = f"{RAFT_PEER}/{keyspace:016x}"
    assert not any(
        name.startswith(prefix) for disk in nodes.disks.values() for name in disk.metadata
    )
