"""The routes under /v1/cluster and the probes, against real nodes."""

import asyncio
import json
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import jsonschema_rs
import pytest

from dynakv import limits
from tests.support.processes import (
    START_TIMEOUT_S,
    Cluster,
    NodeProcess,
    run_admin,
    unstarted_cluster,
)

pytestmark = pytest.mark.slow


class Api:
    """Sends requests to one node, and checks each response against the OpenAPI document."""

    def __init__(self, node: NodeProcess, client: httpx.Client) -> None:
        self.url = f"http://{node.http}"
        self.client = client
        self._document = client.get(f"{self.url}/openapi.json").json()

    def send(self, method: str, route: str, body: object = None, **params: Any) -> httpx.Response:
        """Send a request. A parameter that the route names in braces goes into the path."""
        route = f"/v1/cluster/{route}"
        path = route.format(**params)
        params = {name: value for name, value in params.items() if f"{{{name}}}" not in route}
        response = self.client.request(method, self.url + path, json=body, params=params)
        if response.is_success:
            responses = self._document["paths"][route][method.lower()]["responses"]
            schema = responses[str(response.status_code)]["content"]["application/json"]["schema"]
            components = {"components": self._document["components"]}
            jsonschema_rs.Draft202012Validator(schema | components).validate(response.json())
        return response

    def call(self, method: str, route: str, body: object = None, **params: Any) -> Any:
        """Return the body of a successful request. Repeat the request while it is refused."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while (response := self.send(method, route, body, **params)).status_code == 503:
            assert time.monotonic() < deadline_s, response.text
            time.sleep(0.05)
        assert response.is_success, response.text
        return response.json()

    def wait_for(self, route: str, condition: Callable[[Any], object], **params: Any) -> Any:
        """Read a route until its body meets a condition, and return that body."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while not condition(body := self.call("GET", route, **params)):
            assert time.monotonic() < deadline_s, body
            time.sleep(0.05)
        return body


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with unstarted_cluster(tmp_path_factory.mktemp("cluster"), http=True) as nodes:
        asyncio.run(nodes.start())
        yield nodes


@pytest.fixture
def api(cluster: Cluster) -> Iterator[Api]:
    with httpx.Client(timeout=START_TIMEOUT_S, trust_env=False) as client:
        api = Api(cluster[0], client)
        api.wait_for("status", lambda status: status["health"] == "healthy")
        yield api


def test_status_has_the_verdict_and_the_fields_of_the_admin_command(
    api: Api, cluster: Cluster
) -> None:
    status = api.call("GET", "status")
    printed = json.loads(asyncio.run(run_admin("status", "-o", "json", cluster=cluster))[1])
    assert status.keys() == printed.keys() - {"key_counts"}
    assert status["cluster_id"] == printed["cluster_id"]
    assert [(node["node"], node["address"]) for node in status["nodes"]] == [
        (node.node_id, node.client) for node in cluster.nodes
    ]
    for probe in ("livez", "readyz"):
        assert api.client.get(f"{api.url}/{probe}").json() == {"status": "ok"}


def test_many_concurrent_requests_do_not_change_the_status(api: Api) -> None:
    async def fetch_all() -> list[httpx.Response]:
        count = 2 * limits.transport.ADMIN_CALLS_MAX
        pool = httpx.Limits(max_connections=count)
        async with httpx.AsyncClient(
            limits=pool, timeout=START_TIMEOUT_S, trust_env=False
        ) as client:
            url = f"{api.url}/v1/cluster/status"
            return await asyncio.gather(*(client.get(url) for _ in range(count)))

    responses = asyncio.run(fetch_all())
    assert {response.status_code for response in responses} == {200}
    assert all(node["error"] == "" for response in responses for node in response.json()["nodes"])


def test_a_raft_keyspace_is_created_altered_and_dropped(api: Api) -> None:
    settings = {"name": "locks", "mode": "raft", "groups": 2, "redis_db": 5}
    epoch = api.call("POST", "keyspaces", settings)["epoch"]
    assert api.call("GET", "keyspaces/{keyspace}", keyspace="locks").items() >= settings.items()

    def leaders(listing: Any) -> list[str]:
        return [group["leader"] for group in listing["groups"] if group["leader"]]

    before = leaders(api.wait_for("raft", lambda r: len(leaders(r)) == 2, keyspace="locks"))
    target = {"keyspace": "locks", "group": 0, "node": "n2" if before[0] == "n3" else "n3"}

    def is_transferred(listing: Any) -> bool:
        api.send("POST", "raft/transfer", target)  # A leader may drop the request, so repeat it.
        return bool(listing["groups"][0]["leader"] == target["node"])

    api.wait_for("raft", is_transferred, keyspace="locks")
    assert api.call("POST", "raft/rebalance", {})["nodes"] == ["n1", "n2", "n3"]

    api.call("PATCH", "keyspaces/{keyspace}", {"default_ttl_ms": 5000}, keyspace="locks")
    altered = api.call("GET", "keyspaces")["keyspaces"][1]
    assert (altered["default_ttl_ms"], altered["redis_db"]) == (5000, 5)
    api.call("PATCH", "keyspaces/{keyspace}", {"redis_db": None}, keyspace="locks")
    assert api.call("GET", "keyspaces")["keyspaces"][1]["redis_db"] is None

    for name, status in (("if_epoch", 409), ("if_epoc", 400)):
        stale = api.send("DELETE", "keyspaces/{keyspace}", keyspace="locks", **{name: epoch})
        assert stale.status_code == status
    api.call("DELETE", "keyspaces/{keyspace}", keyspace="locks")
    assert api.send("GET", "keyspaces/{keyspace}", keyspace="locks").status_code == 404


def test_repair_runs_on_the_selected_nodes(api: Api) -> None:
    scope = {"keyspace": "default", "group": 3, "nodes": ["n2"]}
    started = api.call("POST", "repair", scope)["task_ids"]
    assert list(started) == ["n2"]
    api.wait_for(
        "tasks",
        lambda listing: (
            [t["id"] for t in listing["nodes"][1]["tasks"] if t["kind"] == "repair"]
            and {t["id"] for t in listing["nodes"][1]["tasks"]} >= set(started["n2"])
        ),
    )
    for paused in (True, False):
        api.call("PUT", "repair/schedule", {"paused": paused, "nodes": ["n3"]})
        nodes = api.call("GET", "tasks")["nodes"]
        assert [node["repair_paused"] for node in nodes] == [False, False, paused]


def test_snapshots_report_the_nodes_that_failed(api: Api) -> None:
    assert api.call("POST", "snapshots", {"name": "first", "nodes": ["n2"]})["nodes"] == ["n2"]
    api.wait_for(
        "snapshots", lambda r: [s["state"] for s in r["nodes"][1]["snapshots"]] == ["complete"]
    )
    deleted = api.call("DELETE", "snapshots/{name}", name="first")
    assert (deleted["nodes"], list(deleted["errors"])) == (["n2"], ["n1", "n3"])
    assert api.send("DELETE", "snapshots/{name}", name="first").status_code == 400


BAD_REQUESTS: list[tuple[str, str, object, dict[str, str], int, str]] = [
    ("GET", "ring", None, {"keyspace": "nope"}, 404, "'nope'"),
    ("GET", "raft", None, {"keyspace": "default"}, 400, "leaderless"),
    ("GET", "replicas", None, {}, 400, "key_base64"),
    ("GET", "replicas", None, {"key_base64": "é!"}, 400, "key_base64"),
    ("GET", "replicas", None, {"key": "k" * 4097}, 400, "4096"),
    ("POST", "repair", {"nodes": ["n9"]}, {}, 404, "'n9'"),
    ("POST", "repair", {"keyspace": "default", "group": 256}, {}, 400, "255"),
    ("POST", "snapshots", {"name": "../x"}, {}, 400, "../x"),
    ("POST", "snapshots", {"name": "x" * 200_000}, {}, 413, "131072"),
    ("POST", "keyspaces", {"name": "k", "groups": 3}, {}, 400, "3"),
    ("POST", "keyspaces", {"name": "k", "replicas": 17}, {}, 400, "16"),
    ("POST", "keyspaces", {"name": "k", "replica": 1}, {}, 400, "replica"),
    ("POST", "ring/changes", {"changes": [{"action": "go"}]}, {}, 400, "set_weight"),
    ("POST", "ring/apply", {}, {}, 409, "nothing is staged"),
]


def test_bad_requests_get_a_problem_that_names_the_value(api: Api) -> None:
    for method, route, body, params, status, text in BAD_REQUESTS:
        response = api.send(method, route, body, **params)
        assert response.status_code == status, response.text
        assert response.headers["content-type"] == "application/problem+json"
        assert text in response.json()["detail"]
    # JSON can carry a lone surrogate, which protobuf cannot encode.
    body, headers = rb'{"name": "\ud800"}', {"content-type": "application/json"}
    response = api.client.post(f"{api.url}/v1/cluster/snapshots", content=body, headers=headers)
    assert response.status_code == 400


def test_replicas_show_the_stamp_of_a_write(api: Api) -> None:
    write = {"key_base64": "/w==", "value": "secret", "level": "all"}
    stamp = api.client.post(f"{api.url}/api/set", json=write).json()["stamp"]
    report = api.call("GET", "replicas", key_base64="/w==")
    assert [(r["state"], r["stamp"]) for r in report["replicas"]] == [("newest", stamp)] * 3
    assert "secret" not in json.dumps(report)


def test_a_ring_change_is_staged_planned_applied_and_reverted(api: Api, cluster: Cluster) -> None:
    api.call("POST", "ring/changes", {"changes": [{"action": "leave", "node": "n3"}]})
    assert api.call("GET", "ring")["staged"] == ["n3 leaves"]
    api.call("POST", "ring/revert", {})
    assert api.call("GET", "ring/plan")["plan"] is None

    # The new node never starts, so the change cannot finish before the test has seen it.
    absent = NodeProcess("n4", cluster[0].data_dir.parent)
    join = {"action": "join", "node": "n4", "address": absent.peer}
    api.call("POST", "ring/changes", {"changes": [join]})
    plan = api.call("GET", "ring/plan")
    assert api.send("POST", "ring/apply", {"if_epoch": plan["epoch"] - 1}).status_code == 409
    api.call("POST", "ring/apply", {"if_epoch": plan["epoch"]})
    ring = api.call("GET", "ring")
    destinations = [group["destination"] for group in ring["groups"] if group["destination"]]
    assert len(destinations) == plan["plan"]["keyspaces"][0]["copies"] == ring["change"]["groups"]
    assert all("n4" in destination for destination in destinations)
    assert api.call("GET", "status")["nodes"][3]["state"] == "down"
    api.call("POST", "ring/revert", {})
    api.wait_for("ring", lambda ring: ring["change"] is None and len(ring["nodes"]) == 3)


def test_a_frozen_node_counts_as_down_until_it_resumes(api: Api, cluster: Cluster) -> None:
    cluster[2].send(signal.SIGSTOP)
    try:
        status = api.wait_for("status", lambda status: status["nodes"][2]["state"] == "down")
        assert status["health"] == "degraded"
        assert list(api.call("GET", "tasks")["errors"]) == ["n3"]
        replicas = api.call("GET", "replicas", key_base64="_wA=")["replicas"]
        assert [replica["state"] for replica in replicas] == ["empty", "empty", "unreachable"]
    finally:
        cluster[2].send(signal.SIGCONT)
    api.wait_for("status", lambda status: status["health"] == "healthy")
