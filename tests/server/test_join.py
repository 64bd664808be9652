"""A new cluster forms only if every listed node has recently reported that it has no data."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.join import BootstrapRequests
from dynakv.core.topology.layout import Layout, Member, Mode, NodeId
from dynakv.errors import UsageError
from dynakv.server.config.load import load
from dynakv.server.join import join_cluster
from dynakv.server.ports import HOST, reserved_ports
from dynakv.transport.join_client import request_join
from dynakv.v1.node_internal_pb2 import AddNodeRequest

N1, N2, N3 = (f"localhost:{port}" for port in (1, 2, 3))


class FirstNode:
    """The requests that the node at the first address collects, with a clock that the test sets."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._requests = BootstrapRequests(Member(NodeId("n1"), N1), [N2, N3], lambda: self.now_s)

    def receive(self, node_id: str, address: str, certified: str = "", **fields: Any) -> None:
        fields = {"admit": True, "weight": 1} | fields
        request = AddNodeRequest(node_id=node_id, address=address, **fields)
        context: Any = SimpleNamespace(certificate_node=certified or node_id)
        asyncio.run(self._requests.add_node(request, context))

    def members(self) -> list[str]:
        return [member.node_id for member in self._requests.members()]


def test_a_node_that_restarts_with_its_data_does_not_count() -> None:
    node = FirstNode()
    node.receive("n2", N2)
    node.receive("n3", N3)
    node.receive("n3", N3, admit=False)
    assert node.members() == ["n1", "n2"]


def test_an_old_request_does_not_count() -> None:
    node = FirstNode()
    node.receive("n2", N2)
    node.now_s += limits.topology.JOIN_REQUEST_TTL_MS / 1000 + 1
    node.receive("n3", N3)
    assert node.members() == ["n1", "n3"]


def test_invalid_and_unlisted_nodes_do_not_count() -> None:
    node = FirstNode()
    node.receive("n3", N3, certified="n2")
    node.receive("n4", "localhost:4")
    with pytest.raises(UsageError, match="also has the ID"):
        node.receive("n1", N2)
    with pytest.raises(UsageError, match="weight"):
        node.receive("n2", N2, weight=limits.topology.WEIGHT_MAX + 1)
    assert node.members() == ["n1"]


def test_bootstrap_requires_auto() -> None:
    with pytest.raises(UsageError, match=r"cluster\.bootstrap.*--auto"):
        load(flags={"node.id": "n1", "cluster.join": N2, "cluster.bootstrap": True})


@pytest.mark.slow
def test_new_cluster_has_all_listed_nodes_and_the_settings_of_the_first() -> None:
    async def form(first: str, second: str) -> Layout | None:
        flags = {"node.id": "n1", "node.zone": "a", "listen.peer": first, "cluster.auto": True}
        flags |= {"cluster.join": f"{first},{second}", "cluster.bootstrap": True}
        flags |= {"cluster.mode": "raft", "cluster.name": "prod"}
        joining = asyncio.create_task(join_cluster(load(flags=flags).config, asyncio.Event()))
        while not (await asyncio.wait([joining], timeout=0.2))[0]:
            await request_join(first, Member(NodeId("n2"), second, "b"), admit=True, timeout_s=5)
        joined = joining.result()
        return None if joined is None else joined[0]

    with reserved_ports(2) as ports:
        layout = asyncio.run(form(*(f"{HOST}:{port}" for port in ports)))
    assert layout is not None
    assert {str(member.node_id): member.zone for member in layout.members} == {"n1": "a", "n2": "b"}
    assert (layout.name, layout.keyspaces[0].settings.mode) == ("prod", Mode.RAFT)
