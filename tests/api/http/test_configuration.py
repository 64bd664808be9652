"""The setting that turns the HTTP API on, and the HTTP ports of the demo."""

from dynakv.cli.demo.cluster import make_plan


def test_demo_nodes_have_an_http_port_each() -> None:
    assert [node.http_port for node in make_plan(3, None, None).nodes] == [8081, 8082, 8083]
    assert make_plan(3, 41_000, None).nodes[0].http_port == 41_201
