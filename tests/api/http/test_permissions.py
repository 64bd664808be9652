"""The access matrix of the HTTP API, and the other effects of authentication on that API."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

import httpx
import pytest

from dynakv import limits
from dynakv.api.http import server as http_server
from dynakv.api.http.app import create_app
from dynakv.api.http.gate import list_rules
from dynakv.api.http.permissions import ROUTE_PERMISSIONS
from dynakv.api.http.services import Services
from dynakv.server.ports import HOST
from dynakv.transport.listener import ListenerResources
from tests.support.access import read_audit
from tests.support.access_matrix import (
    ADMINS,
    EDITORS,
    EVERYBODY,
    HIDDEN_KEYSPACE,
    KEYSPACES,
    LIMITED,
    MONITORS,
    NO_CREDENTIALS,
    OWNERS,
    PASSWORD,
    READERS,
    USERS,
    WRITERS,
    Access,
    Operation,
    SecuredNode,
    check_matrix,
    credentials_of,
    secured_node,
    with_keys,
)
from tests.support.http import assert_problem
from tests.support.security import basic

DATA, CLUSTER = "/v1/keyspaces/SPACE", "/v1/cluster"
GET, PUT = '{"op":"get","key":"KEY1"}', '{"op":"put","key":"KEY2","value":"1"}'

# Each request is a method, a URL, and optionally a header or a body. These are sent to both kinds
# of keyspace.
REQUESTS = {
    READERS | WRITERS | LIMITED | MONITORS: [f"GET {CLUSTER}/keyspaces/SPACE"],
    READERS | LIMITED: [
        "GET /api/get?keyspace=SPACE&key=KEY1",
        "GET /get?keyspace=SPACE&key=KEY1",
        f"GET {DATA}/keys/KEY1",
        f"HEAD {DATA}/keys/KEY1",
        f"GET {DATA}/keys/KEY1 If-None-Match:*",
        f"GET {CLUSTER}/replicas?keyspace=SPACE&key=KEY1",
        "GET /api/list?keyspace=SPACE",
        f"GET {DATA}/keys?prefix=other/",
        f'POST {DATA}/batch {{"operations":[{GET},{{"op":"get","key":"KEY2"}}]}}',
    ],
    WRITERS | LIMITED: [
        'POST /api/set {"keyspace":"SPACE","key":"KEY1","value":"1"}',
        "POST /put?keyspace=SPACE&key=KEY1&value=1",
        "DELETE /api/delete?keyspace=SPACE&key=KEY1",
        f"DELETE {DATA}/keys/KEY1",
        f"PUT {DATA}/keys/KEY1 1",
        f'POST {DATA}/batch {{"operations":[{{"op":"delete","key":"KEY1"}},{PUT}]}}',
    ],
    EDITORS | LIMITED: [f'POST {DATA}/batch {{"operations":[{GET},{PUT}]}}'],
}
# These are sent only once. An administrative request has a stale epoch or an invalid body, or needs
# the peer port, so it fails after its authorization.
OTHER_REQUESTS = {
    EVERYBODY: [
        *(f"GET {path}" for path in ("/", "/livez", "/readyz", "/health", "/dashboard/main.js")),
        *(f"HEAD /docs{name}" for name in ("", "/start.js", "/swagger-ui.css")),
        "HEAD /docs/swagger-ui-bundle.js",
        "HEAD /openapi.json",
    ],
    USERS: [
        f"POST {CLUSTER}/login",
        f"GET {CLUSTER}/whoami",
        f"PUT {CLUSTER}/password []",
        f"GET {CLUSTER}/keyspaces",
    ],
    WRITERS | LIMITED: [f"PUT {DATA}/keys/KEY1 Idempotency-Key:a"],
    EDITORS | LIMITED: [
        f"PUT {DATA}/keys/KEY1 If-Match:*",
        "POST /append?keyspace=SPACE&key=KEY1&value=1",
        f"POST {DATA}/append/KEY1 1",
        f"POST {DATA}/increment/KEY1",
        f'POST {DATA}/batch {{"atomic":true,"operations":[{GET},{PUT}]}}',
        f'POST {DATA}/batch {{"operations":[{{"op":"delete","key":"KEY1","if_exists":true}}]}}',
    ],
    OWNERS: [
        f'POST {CLUSTER}/keyspaces {{"name":"SPACE"}}',
        f'PATCH {CLUSTER}/keyspaces/SPACE {{"default_ttl_ms":1,"if_epoch":999}}',
        f"DELETE {CLUSTER}/keyspaces/SPACE?if_epoch=999",
    ],
    MONITORS: [
        "GET /metrics",
        "HEAD /api/stats",
        *(f"GET {CLUSTER}/{name}" for name in ("status", "ring", "ring/plan", "tasks", "raft")),
        f"GET {CLUSTER}/snapshots",
    ],
    ADMINS: [
        f"GET /api/list?keyspace={HIDDEN_KEYSPACE}",
        f'POST {CLUSTER}/keyspaces {{"name":"other","if_epoch":999}}',
        f"DELETE {CLUSTER}/keyspaces/unknown",
        f"DELETE {CLUSTER}/keyspaces/SPACE?if_epoch=999&force=true",
        *(f"POST {CLUSTER}/ring/{name} []" for name in ("changes", "apply", "revert")),
        *(f"POST {CLUSTER}/{name} []" for name in ("repair", "raft/transfer", "raft/rebalance")),
        f"PUT {CLUSTER}/repair/schedule []",
        f"POST {CLUSTER}/snapshots []",
        f"DELETE {CLUSTER}/snapshots/none",
        *(f"GET {CLUSTER}/{name}" for name in ("users", "roles")),
        *(f"POST {CLUSTER}/{name} []" for name in ("users", "roles", "token-keys")),
        *(f"PATCH {CLUSTER}/{name}/reader []" for name in ("users", "roles")),
        *(f"DELETE {CLUSTER}/{name}/none" for name in ("users", "roles")),
    ],
}


def list_operations(keyspace: str = "raft") -> Iterator[Operation]:
    for requests in (REQUESTS, OTHER_REQUESTS) if keyspace == "raft" else (REQUESTS,):
        for group, templates in requests.items():
            for template in templates:
                for text, allowed in with_keys(template.replace("SPACE", keyspace), group):
                    yield Operation(text, allowed, text, CLUSTER in text)


@asynccontextmanager
async def serving(
    audit_file: Path | None = None, resources: ListenerResources | None = None
) -> AsyncIterator[tuple[SecuredNode, httpx.AsyncClient]]:
    async with secured_node(audit_file) as node:
        services = Services(node.driver, node.admin, node.snapshots)
        listener = await http_server.serve(services, f"{HOST}:0", resources or ListenerResources())
        url = f"http://{HOST}:{listener.port}"
        try:
            async with httpx.AsyncClient(
                base_url=url, timeout=60, transport=httpx.AsyncHTTPTransport(verify=False)
            ) as client:
                yield node, client
        finally:
            await listener.stop()


async def send(client: httpx.AsyncClient, user: str, text: str) -> httpx.Response:
    method, url, extra = f"{text} ".split(" ", 2)
    headers, body = {"Content-Type": "application/json"}, extra.strip()
    if body[:1].isalpha():
        name, _, value = body.partition(":")
        headers[name], body = value, ""
    if (credentials := credentials_of(user)) is not None:
        headers["Authorization"] = basic(*credentials)
    return await client.request(method, url, headers=headers, content=body)


async def attempt(
    client: httpx.AsyncClient, user: str, operation: Operation
) -> tuple[Access, bytes]:
    response = await send(client, user, operation.request)
    status = response.status_code
    assert ("www-authenticate" in response.headers) is (status == 401)
    # A keyspace that the user may not see does not exist for that user.
    if status == 403 or (status == 404 and user not in operation.allowed):
        return Access.DENIED, response.content
    if status == 401:
        return Access.UNAUTHENTICATED, response.content
    return Access.SUCCEEDED if status < 400 else Access.FAILED, response.content


def test_every_route_declares_a_permission_and_is_in_the_matrix() -> None:
    rules = list(list_rules(create_app(Services(Mock(), Mock(), Mock()))))
    assert {rule.name for rule in rules} == set(ROUTE_PERMISSIONS)
    requests = [operation.request.split()[:2] for operation in list_operations()]
    tested = {
        rule.name
        for rule in rules
        for method, url in requests
        if rule.method == method and rule.pattern.match(url.partition("?")[0])
    }
    assert tested == set(ROUTE_PERMISSIONS)


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["raft", pytest.param("default", marks=pytest.mark.nightly)])
def test_each_user_may_send_exactly_its_requests(keyspace: str) -> None:
    async def run() -> None:
        async with serving() as (node, client):
            await check_matrix(node, list_operations(keyspace), partial(attempt, client))

    asyncio.run(run())


def test_a_route_without_a_permission_is_denied_even_to_an_admin() -> None:
    async def run() -> None:
        async with serving() as (_, client):
            response = await send(client, "admin", "GET /metrics")
            assert_problem(response, 403, "DENIED", "declares no permission")
            for text, status in (("GET /metrics%0A", 404), ("PATCH /livez", 405)):
                assert (await send(client, "reader", text)).status_code == status
                assert (await send(client, NO_CREDENTIALS, text)).status_code == 401

    with patch.dict(ROUTE_PERMISSIONS):
        del ROUTE_PERMISSIONS["GET /metrics"]
        asyncio.run(run())


@pytest.mark.slow
def test_cursors_idempotency_keys_and_errors_reveal_nothing() -> None:
    async def run() -> None:
        async with serving() as (_, client):
            for keyspace in KEYSPACES:
                keys, cursor = [], ""
                while cursor is not None:
                    text = f"GET /v1/keyspaces/{keyspace}/keys?limit=1&cursor={cursor}"
                    page = (await send(client, "limited", text)).json()
                    keys += [pair["key"] for pair in page["pairs"]]
                    cursor = page.get("next_cursor")
                assert keys == ["app/key", "web/key"]

            text = "POST /v1/keyspaces/raft/increment/app/new Idempotency-Key:same"
            for user, number in (("editor", 1), ("limited", 2), ("editor", 1)):
                assert (await send(client, user, text)).json()["number"] == number

            for text in (operation.request for operation in list_operations()):
                if "raft" in text and not text.startswith("HEAD") and "cluster/raft" not in text:
                    hidden = await send(client, "owner", text.replace("raft", HIDDEN_KEYSPACE))
                    unknown = await send(client, "owner", text.replace("raft", "none"))
                    detail = hidden.json()["detail"].replace(HIDDEN_KEYSPACE, "none")
                    assert detail == unknown.json()["detail"]

    asyncio.run(run())


@pytest.mark.slow
def test_a_token_replaces_the_password_and_probes_reveal_nothing() -> None:
    async def run() -> None:
        async with serving() as (_, client):
            login = (await send(client, "monitor", f"POST {CLUSTER}/login")).json()
            assert login["user"] == "monitor"
            for suffix, status in (("", 200), ("xx", 401)):
                headers = {"Authorization": f"Bearer {login['token']}{suffix}"}
                assert (await client.get("/metrics", headers=headers)).status_code == status
            for path in ("/livez", "/readyz", "/health"):
                assert (await client.get(path)).json() == {"status": "ok"}
            document = (await client.get("/openapi.json")).json()
            assert {"token": []} in document["security"]
            assert document["paths"]["/livez"]["get"]["security"] == []

    asyncio.run(run())


def test_a_large_body_is_read_only_after_the_login() -> None:
    value, path = bytes(range(256)) * 4_000, "/v1/keyspaces/default/keys/large"
    length = f"Content-Length: {limits.http.ANONYMOUS_BODY_BYTES_MAX + 1}"

    async def chunks() -> AsyncIterator[bytes]:
        yield value

    async def run() -> None:
        async with serving() as (_, client):
            # These bodies arrive while another thread checks the password.
            for user, content in (("editor", value), ("owner", chunks())):
                await client.put(path + user, content=content, auth=(user, PASSWORD))
                assert (await send(client, user, f"GET {path}{user}")).content == value
            for framing in (length, "Transfer-Encoding: chunked"):
                for password, status in (("not-the-password", b"401"), (PASSWORD, b"100")):
                    reader, writer = await asyncio.open_connection(HOST, client.base_url.port)
                    writer.write(
                        f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n"
                        f"{framing}\r\nAuthorization: {basic('writer', password)}\r\n\r\n".encode()
                    )
                    assert (await reader.readline()).split()[1] == status
                    writer.close()

    asyncio.run(run())


def test_only_a_login_secures_the_slot_of_a_connection() -> None:
    async def run() -> None:
        resources = ListenerResources()
        async with serving(resources=resources) as (_, client):
            await client.get("/livez")
            resources.clients.abort_stalled(2 * limits.listeners.HANDSHAKE_TIMEOUT_MS)
            assert len(resources.clients.handshaking) == resources.clients.connections == 1
            await send(client, "reader", "GET /get?key=k")
            assert not resources.clients.handshaking

    asyncio.run(run())


def test_maintenance_and_denials_are_audited_with_their_caller(tmp_path: Path) -> None:
    async def run() -> list[str]:
        text = f'PUT {CLUSTER}/repair/schedule {{"paused":true}}'
        async with serving(tmp_path / "audit") as (_, client):
            return [
                (await send(client, u, text)).headers["x-request-id"] for u in ("admin", "owner")
            ]

    request_ids = asyncio.run(run())
    records = {record.get("request_id"): record for record in read_audit(tmp_path / "audit")}
    change, denial = (records[request_id] for request_id in request_ids)
    assert (change["user"], change["operation"]) == ("admin", "Maintenance/PauseRepair")
    assert (denial["user"], denial["event"]) == ("owner", "denied")
    assert change["source"].startswith(f"{HOST}:")
