"""Fan-out calls to fake nodes, some of which do not respond."""

import asyncio
import socket
import time

import pytest

from dynakv.cli.common.connection import NodeRoute
from dynakv.cli.common.fanout import first_ring_state, inspect_key, newest_ring_state, query_cluster
from dynakv.core.recipient import Recipient
from dynakv.errors import UnreachableError
from dynakv.reports.replies import ClusterReplies
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import raft_pb2, ring_pb2
from tests.support.admin_nodes import cluster

CLOSED_PORT = "127.0.0.1:1"


def responding_nodes(found: ClusterReplies) -> list[str]:
    return sorted(r.status.node_id for r in found.replies.values() if r.status is not None)


def test_all_members_are_found_through_one_endpoint() -> None:
    with cluster() as nodes:
        found = asyncio.run(query_cluster([nodes[1].address], 5_000))
    assert responding_nodes(found) == ["n1", "n2", "n3"]
    assert all(r.probe_ms is not None and r.probe_ms > 0 for r in found.replies.values())


def test_raft_groups_are_fetched_only_if_a_raft_keyspace_exists() -> None:
    with cluster() as nodes:
        plain = asyncio.run(query_cluster([nodes[0].address], 5_000))
        for node in nodes:
            node.ring.keyspaces[0].mode = ring_pb2.MODE_RAFT
            node.raft_groups = [raft_pb2.RaftGroup(keyspace="default", role="leader")]
        found = asyncio.run(query_cluster([nodes[0].address], 5_000))
    assert [reply.raft for reply in plain.replies.values()] == [None] * 3
    assert [len(r.raft.groups) for r in found.replies.values() if r.raft is not None] == [1] * 3


def test_an_unresponsive_node_delays_the_result_only_until_the_timeout() -> None:
    with cluster() as nodes:
        nodes[2].hangs = True
        began = time.monotonic()
        found = asyncio.run(query_cluster([n.address for n in nodes], 300))
        took_s = time.monotonic() - began
    assert responding_nodes(found) == ["n1", "n2"]
    assert found.replies[nodes[2].address].error == "no answer within 0.3 s"
    assert 0.3 <= took_s < 1.5


@pytest.mark.parametrize("slow", [0, 2], ids=["the endpoint", "another member"])
def test_a_node_that_may_only_be_busy_gets_the_longer_timeout(slow: int) -> None:
    with cluster() as nodes:
        nodes[slow].delay_s = 0.1
        found = asyncio.run(query_cluster([nodes[0].address], 50, busy_timeout_ms=30_000))
    assert responding_nodes(found) == ["n1", "n2", "n3"]


def test_a_node_that_the_others_report_as_down_gets_the_shorter_timeout() -> None:
    with cluster() as nodes:
        nodes[2].hangs = True
        for node in nodes:
            node.ring.members[2].state = ring_pb2.MEMBER_STATE_DOWN
        found = asyncio.run(query_cluster([nodes[0].address], 50, busy_timeout_ms=30_000))
    assert responding_nodes(found) == ["n1", "n2"]
    assert found.replies[nodes[2].address].error == "no answer within 0.05 s"


def test_a_refused_connection_does_not_delay_the_result() -> None:
    with cluster() as nodes:
        for node in nodes[:2]:
            node.ring.members[2].client_address = CLOSED_PORT
        began = time.monotonic()
        found = asyncio.run(query_cluster([nodes[0].address], 9_000))
        took_s = time.monotonic() - began
    assert responding_nodes(found) == ["n1", "n2"]
    assert found.replies[CLOSED_PORT].error == "no connection"
    assert took_s < 4


def test_a_port_that_accepts_but_never_responds_is_reported_as_an_error() -> None:
    with cluster() as nodes, socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"127.0.0.1:{listener.getsockname()[1]}"
        for node in nodes[:2]:
            node.ring.members[2].client_address = silent
        found = asyncio.run(query_cluster([nodes[0].address], 300))
    assert found.replies[silent].error in ("no answer within 0.3 s", "no connection")
    assert responding_nodes(found) == ["n1", "n2"]


def test_the_query_ends_as_soon_as_all_members_have_responded() -> None:
    with cluster() as nodes, socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"127.0.0.1:{listener.getsockname()[1]}"
        began = time.monotonic()
        found = asyncio.run(query_cluster([silent, nodes[0].address], 9_000))
        took_s = time.monotonic() - began
    assert responding_nodes(found) == ["n1", "n2", "n3"]
    assert took_s < 4


def test_an_unreachable_endpoint_is_reported_as_an_error() -> None:
    found = asyncio.run(query_cluster([CLOSED_PORT], 1_000))
    assert {address: reply.error for address, reply in found.replies.items()} == {
        CLOSED_PORT: "no connection"
    }


def test_first_ring_state_returns_the_first_response() -> None:
    with cluster() as nodes:
        nodes[0].hangs = True
        found = asyncio.run(
            first_ring_state([nodes[0].address, CLOSED_PORT, nodes[1].address], 5_000)
        )
    assert found.answered_by == "n2"
    with pytest.raises(UnreachableError, match=r"no endpoint answered within 0.3 s; tried 127"):
        asyncio.run(first_ring_state([CLOSED_PORT], 300))


def test_newest_ring_state_returns_the_highest_epoch() -> None:
    with cluster() as nodes:
        nodes[0].ring.epoch, nodes[1].ring.epoch, nodes[1].delay_s = 3, 4, 0.1
        addresses = [CLOSED_PORT, nodes[0].address, nodes[1].address]
        assert asyncio.run(newest_ring_state(addresses, 5_000)).epoch == 4
    with pytest.raises(UnreachableError, match=r"no endpoint answered within 0.3 s; tried 127"):
        asyncio.run(newest_ring_state([CLOSED_PORT], 300))


def test_inspect_key_returns_a_record_or_an_error_per_node() -> None:
    with cluster() as nodes:
        mine = pb.InspectKeyResponse(node_id="n1", state=pb.RECORD_STATE_VALUE, value_time=7)
        nodes[0].records[b"k"] = mine
        nodes[1].hangs = True
        addresses = {"n1": nodes[0].address, "n2": nodes[1].address, "n3": CLOSED_PORT, "n4": ""}
        routes = {name: NodeRoute(Recipient(name), at) for name, at in addresses.items()}
        found = asyncio.run(inspect_key(routes, b"k", "default", 300))
    assert found["n1"] == mine
    assert str(found["n2"]).startswith(("no answer within", "127."))
    assert found["n3"] == "no connection"
    assert found["n4"] == "its client address is not known"
