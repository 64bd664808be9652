"""The HTTP routes for users, roles and token keys, on a real node in the test process."""

from collections.abc import Iterator

import httpx
import pytest

from dynakv.api.http.permissions import ROUTE_PERMISSIONS
from tests.support.http import assert_problem, http_node
from tests.support.security import AUTH_SETTINGS, basic

pytestmark = pytest.mark.slow

USERS, ROLES, WHOAMI = "/v1/cluster/users", "/v1/cluster/roles", "/v1/cluster/whoami"
TEXT = {"permission": "read", "keyspace": "default", "prefix": "a/"}
BINARY = {"permission": "write", "keyspace": "*", "prefix_base64": "/w=="}


@pytest.fixture(scope="module")
def admin() -> Iterator[httpx.Client]:
    with http_node(AUTH_SETTINGS, authorization=basic()) as client:
        yield client


def test_a_user_and_its_role_are_created_changed_and_dropped(admin: httpx.Client) -> None:
    assert admin.post(ROLES, json={"name": "app", "grants": [TEXT]}).status_code == 201
    assert admin.post(USERS, json={"name": "bob", "password": "password1"}).status_code == 201
    admin.patch(f"{USERS}/bob", json={"add_roles": ["app"]}).raise_for_status()
    admin.patch(f"{ROLES}/app", json={"add_grants": [BINARY]}).raise_for_status()
    role = {"name": "app", "grants": [TEXT, BINARY]}
    assert role in admin.get(ROLES).json()["roles"]
    assert {"name": "bob", "roles": ["app"], "has_password": True} in admin.get(USERS).json()[
        "users"
    ]
    old, new = ("bob", "password1"), ("bob", "password2")
    caller = {"user": "bob", "method": "password", "roles": [role], "expires_at_ms": None}
    assert admin.get(WHOAMI, auth=old).json() == caller
    assert admin.get(USERS, auth=old).status_code == 403
    update = {"current_password": "password1", "new_password": "password2"}
    admin.put("/v1/cluster/password", json=update, auth=old).raise_for_status()
    assert admin.get(WHOAMI, auth=old).status_code == 401
    admin.delete(f"{ROLES}/app").raise_for_status()
    assert admin.get(WHOAMI, auth=new).json()["roles"] == []
    admin.patch(f"{USERS}/bob", json={"password": None}).raise_for_status()
    assert admin.get(WHOAMI, auth=new).status_code == 401
    admin.delete(f"{USERS}/bob").raise_for_status()
    assert [user["name"] for user in admin.get(USERS).json()["users"]] == ["admin"]
    assert_problem(admin.delete(f"{USERS}/admin"), 409, "PRECONDITION", "no user would have")


def test_a_rotation_that_revokes_invalidates_tokens(admin: httpx.Client) -> None:
    bearer = {"authorization": f"Bearer {admin.post('/v1/cluster/login').json()['token']}"}
    for revoke, status in ((False, 200), (True, 401)):
        admin.post("/v1/cluster/token-keys", json={"revoke": revoke}).raise_for_status()
        assert admin.get(WHOAMI, headers=bearer).status_code == status


@pytest.mark.parametrize(
    "body",
    [
        rb'{"name": "eve", "pasword": "hunter2"}',
        rb'{"name": "eve", "password": "hunter2"}',
        rb'{"name": "eve", "password": "hunter2hunter2\ud800"}',
        rb'{"name": "eve", "password": ["hunter2"]}',
        rb'[{"password": "hunter2"}]',
    ],
)
def test_an_error_does_not_repeat_a_password(admin: httpx.Client, body: bytes) -> None:
    response = admin.post(USERS, content=body, headers={"content-type": "application/json"})
    assert_problem(response, 400, "INVALID")
    assert "hunter2" not in response.text


@pytest.mark.parametrize("fields", [{"prefix_base64": "?"}, {"prefix": ""}])
def test_an_invalid_prefix_is_rejected(admin: httpx.Client, fields: dict[str, str]) -> None:
    response = admin.post(ROLES, json={"name": "bad", "grants": [BINARY | fields]})
    assert_problem(response, 400, "INVALID", "prefix_base64")


def test_no_route_shows_a_password_hash_or_reads_the_meta_group(admin: httpx.Client) -> None:
    paths = [name.removeprefix("GET ") for name in ROUTE_PERMISSIONS if name.startswith("GET ")]
    for path in paths:
        url = path.format(keyspace="(meta)", key="layout")
        for query in ("", "?keyspace=(meta)", "?keyspace=(meta)&key=layout"):
            assert "$argon2" not in admin.get(url + query).text
    assert admin.get("/v1/keyspaces/(meta)/keys/layout").is_client_error
    assert admin.get("/v1/cluster/replicas?keyspace=(meta)&key=layout").is_client_error
