"""The data routes of a real single node."""

import base64
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import httpx
import pytest

from dynakv import limits
from dynakv.api.http.listener.connection import HttpConnection
from dynakv.reports.text import format_stamp
from tests.support.http import DEFAULT_TTL_MS, VALUE_BYTES_MAX, assert_problem, http_node

DEFAULT, RAFT = "/v1/keyspaces/default", "/v1/keyspaces/raft"
BOTH_MODES = pytest.mark.parametrize("base", [DEFAULT, RAFT])


@pytest.fixture(scope="module")
def http() -> Iterator[httpx.Client]:
    with http_node() as client:
        yield client


def batch(http: httpx.Client, base: str, *operations: Any, **fields: Any) -> httpx.Response:
    return http.post(f"{base}/batch", json={"operations": operations, **fields})


# --- The simple API --------------------------------------------------------------------------


def test_set_get_list_and_delete(http: httpx.Client) -> None:
    stored = http.post("/api/set", json={"key": "user:1", "value": "Zoë"}).json()
    assert stored["success"] is True
    found = http.get("/api/get?key=user:1").json()
    assert found == {"value": "Zoë", "found": True, "stamp": stored["stamp"]}
    assert http.get("/api/list?prefix=user:").json() == {
        "pairs": [{"key": "user:1", "value": "Zoë"}],
        "next_cursor": None,
    }
    assert http.delete("/api/delete?key=user:1").json()["success"] is True
    assert http.get("/api/get?key=user:1").json() == {"value": None, "found": False}


def test_short_forms_take_parameters_from_the_query_and_the_body(http: httpx.Client) -> None:
    assert http.post("/put?keyspace=raft&key=short&value=a+b").is_success
    assert (
        http.post("/append?keyspace=raft", json={"key": "short", "value": "c"}).json()["length"]
        == 4
    )
    assert http.get("/get?keyspace=raft&key=short").json()["value"] == "a bc"


def test_the_query_does_not_override_a_default_that_the_body_names(http: httpx.Client) -> None:
    body = {"key": "conflict", "value": "a", "keyspace": "default"}
    response = http.post("/put?keyspace=raft", json=body)
    assert response.status_code == 400
    assert "keyspace is in both" in response.json()["detail"]


def test_large_values_need_memory_before_they_are_encoded(
    http: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object) -> bool:
        return False

    value = bytes(limits.http.UNRESERVED_VALUES_BYTES_MAX + 1)
    assert http.put(f"{DEFAULT}/keys/reserved", content=value).is_success
    monkeypatch.setattr(HttpConnection, "_reserve", refuse)
    read, write = {"op": "get", "key": "reserved"}, {"op": "delete", "key": "absent"}
    assert_problem(http.get("/api/get?key=reserved"), 503, "EXHAUSTED")
    assert_problem(http.get("/api/list?prefix=reserved"), 503, "EXHAUSTED")
    assert_problem(batch(http, DEFAULT, read), 503, "EXHAUSTED")
    assert_problem(batch(http, DEFAULT, read, write), 504, "UNKNOWN")


def test_bytes_that_are_not_utf8_are_returned_in_base64(http: httpx.Client) -> None:
    key, value = (base64.b64encode(raw).decode() for raw in (b"bin\xff", b"\xc3\x28"))
    assert http.post("/api/set", json={"key_base64": key, "value_base64": value}).is_success
    found = http.get("/api/get?key=bin%FF").json()
    assert (found["value"], found["value_base64"], found["found"]) == (None, value, True)
    assert http.get("/api/list?prefix=bin").json()["pairs"] == [
        {"key": None, "key_base64": key, "value": None, "value_base64": value}
    ]


@BOTH_MODES
def test_lists_are_paged(http: httpx.Client, base: str) -> None:
    keys = [f"page/{i}" for i in range(7)]
    assert batch(http, base, *({"op": "put", "key": key, "value": ""} for key in keys)).is_success
    pages, cursor = [], ""
    while cursor is not None:
        query = {"prefix": "page/", "limit": "3", "keys_only": "true", "cursor": cursor}
        page = http.get(f"{base}/keys", params=query).json()
        pages.append(page["pairs"])
        cursor = page["next_cursor"]
    assert [pair["key"] for pairs in pages for pair in pairs] == keys
    assert max(map(len, pages)) == 3
    assert set(pages[0][0]) == {"key", "stamp"}


def test_health_and_stats(http: httpx.Client) -> None:
    assert http.get("/health").json() == {
        "status": "ok",
        "node_id": "n1",
        "nodes": 1,
        "nodes_up": 1,
    }
    assert "term" not in http.get("/api/stats").json()
    assert http.post("/put?keyspace=expiring&key=stats&value=1").is_success
    stats = http.get("/api/stats?keyspace=expiring").json()
    assert (stats["state"], stats["leader"], stats["group"]) == ("leader", "n1", 0)
    assert stats["term"] >= 1
    assert stats["commit_index"] >= 1


@pytest.mark.parametrize(
    ("method", "url", "body", "words"),
    [
        ("GET", "/api/get", "", ["key is missing"]),
        ("GET", "/api/get?key=", "", ["key is empty", "4096"]),
        ("GET", f"/api/get?key={'k' * 4097}", "", ["key", "4097", "4096"]),
        ("GET", "/api/get?key=a&key=b", "", ["key", "repeated"]),
        ("GET", "/api/get?key=a&key_base64=YQ==", "", ["key", "both"]),
        ("GET", "/api/get?key=a&level=most", "", ["level", "most", "one, quorum, all"]),
        ("GET", "/api/get?key=a&level=%FF", "", ["\\udcff"]),
        ("GET", "/api/get?key=a&timeout_ms=%FF", "", ["\\udcff"]),
        ("GET", "/api/get?key=a&keyspace=%FF", "", ["keyspace", "does not exist"]),
        ("GET", "/api/list?limit=1001", "", ["limit", "1001", "1000"]),
        ("GET", "/api/list?cursor=!", "", ["cursor", "!"]),
        ("GET", "/api/stats?keyspace=none", "", ["keyspace", "none", "default"]),
        ("GET", "/api/stats?keyspace=raft&group=4", "", ["group is 4", "3"]),
        ("POST", "/api/set", '{"key":"a"}', ["value is missing"]),
        ("POST", "/api/set", '{"key":"a","value":12}', ["value is 12", "str"]),
        ("POST", "/api/set", '{"key":"a","value":"\\ud800"}', ["not valid JSON"]),
        ("POST", "/api/set", '{"key":"a","value":"b","ttl":5}', ["`ttl`", "ttl_ms"]),
        ("POST", "/api/set", '{"key":"a","value":"b","ttl_ms":0}', ["ttl_ms is 0", ">= 1"]),
        ("POST", "/api/set?key=b", '{"key":"a","value":"b"}', ["key", "both"]),
        ("POST", "/api/set", '{"x - at `$.' + "1" * 5_000 + '":1}', ["unknown field"]),
        ("POST", "/api/set", "key=a", ["not valid JSON"]),
        ("POST", "/api/set", "[" * 5_000, ["object"]),
        ("POST", f"{RAFT}/increment/a", "5", ["body", "amount"]),
        (
            "POST",
            f"{RAFT}/batch",
            '{"operations":[{"op":"pop"}]}',
            ["[0].op", "pop", "increment, put"],
        ),
        ("POST", f"{RAFT}/batch", '{"operations":[]}', ["operations has 0", ">= 1"]),
        ("POST", f"{RAFT}/batch", '{"operations":[' + '{"op":"get"},' * 30_000, ["60001", "50000"]),
        ("PUT", f"{DEFAULT}/keys/a", "v" * (VALUE_BYTES_MAX + 1), ["value", "1048577", "1048576"]),
        ("PUT", f"{DEFAULT}/keys/a?stamp=0001-01-01T00:00:00.000Z%2B0@{'0' * 16}", "", ["stamp"]),
    ],
    ids=lambda value: str(value)[:40],
)
def test_bad_input_is_explained(
    http: httpx.Client, method: str, url: str, body: str, words: list[str]
) -> None:
    response = http.request(method, url, content=body, headers={"X-Request-ID": "mine"})
    assert_problem(response, 400, "INVALID", *words)
    assert (response.json()["retry"], response.json()["request_id"]) == ("never", "mine")


def test_unknown_paths_and_methods_get_problem_documents(http: httpx.Client) -> None:
    assert_problem(http.get("/api/none"), 404, "INVALID", "/api/none")
    response = http.post(f"{DEFAULT}/keys/a")
    assert_problem(response, 405, "INVALID", "POST")
    assert set(response.headers["allow"].split(", ")) == {"GET", "HEAD", "PUT", "DELETE"}
    assert http.put("/v1/cluster/keyspaces").headers["allow"] == "GET, POST"


def test_null_is_not_a_number_in_a_query(http: httpx.Client) -> None:
    assert_problem(http.get("/api/stats?group=null"), 400, "INVALID", "group", "'null'")
    assert http.get("/api/get?key=null").status_code == 200


# --- The resource API ------------------------------------------------------------------------


@BOTH_MODES
@pytest.mark.parametrize("key", [b"a/b/", b"\xff\x00", b"line\nbreak\n", b"100%25 +?#", b"/keys"])
def test_raw_keys_and_values_round_trip(http: httpx.Client, base: str, key: bytes) -> None:
    url, value = f"{base}/keys/{quote(key)}", bytes(range(256))
    stored = http.put(url, content=value)
    found = http.get(url)
    assert (found.content, found.headers["content-type"]) == (value, "application/octet-stream")
    assert found.headers["etag"] == stored.headers["etag"] == f'"{stored.json()["stamp"]}"'
    query = {"keyspace": base.rpartition("/")[2], "key_base64": base64.b64encode(key).decode()}
    assert http.get("/api/get", params=query).json()["found"]
    assert http.delete(url).is_success
    assert_problem(http.get(url), 404, "KEY_NOT_FOUND")


@pytest.mark.parametrize(
    ("method", "url", "headers", "ttl_ms"),
    [
        ("PUT", f"{DEFAULT}/keys/ttl?ttl_ms=900000", {}, 900_000),
        ("PUT", f"{RAFT}/keys/ttl?ttl_ms=900000", {"If-None-Match": "*"}, 900_000),
        ("PUT", "/v1/keyspaces/expiring/keys/plain", {}, DEFAULT_TTL_MS),
        ("PUT", "/v1/keyspaces/expiring/keys/new", {"If-None-Match": "*"}, DEFAULT_TTL_MS),
        ("POST", "/v1/keyspaces/expiring/append/log", {}, DEFAULT_TTL_MS),
    ],
)
def test_writes_set_the_ttl(
    http: httpx.Client, method: str, url: str, headers: dict[str, str], ttl_ms: int
) -> None:
    assert http.request(method, url, content=b"v", headers=headers).is_success
    found = http.get(url.partition("?")[0].replace("/append/", "/keys/"))
    assert abs(int(found.headers["dynakv-expires-at-ms"]) - time.time() * 1000 - ttl_ms) < 120_000


@BOTH_MODES
def test_conditional_reads(http: httpx.Client, base: str) -> None:
    url = f"{base}/keys/cached"
    tag = http.put(url, content=b"v").headers["etag"]
    assert http.get(url, headers={"If-None-Match": f'"other", W/{tag}'}).status_code == 304
    assert http.get(url, headers={"If-None-Match": '"other"'}).content == b"v"
    assert http.get(url, headers={"If-Match": tag}).content == b"v"
    assert_problem(http.get(url, headers={"If-Match": '"other"'}), 412, "CONDITION_FAILED")


def test_compare_and_set(http: httpx.Client) -> None:
    url = f"{RAFT}/keys/lock"
    assert_problem(http.put(url, headers={"If-Match": "*"}), 412, "CONDITION_FAILED")
    first = http.put(url, content=b"1", headers={"If-None-Match": "*"}).headers["etag"]
    assert http.put(url, headers={"If-None-Match": "*"}).status_code == 412
    second = http.put(url, content=b"2", headers={"If-Match": first}).headers["etag"]
    for stale in (first, f"W/{second}", '"other"'):
        assert http.put(url, headers={"If-Match": stale}).status_code == 412
        assert http.delete(url, headers={"If-Match": stale}).status_code == 412
        assert http.post(f"{RAFT}/increment/lock", headers={"If-Match": stale}).status_code == 412
    for invalid in (
        {"If-Match": "bare"},
        {"If-Match": f"{first}, {second}"},
        {"If-None-Match": first},
    ):
        assert_problem(http.put(url, headers=invalid), 400, "INVALID", *invalid)
    assert http.post(f"{RAFT}/increment/lock", headers={"If-Match": second}).json()["number"] == 3


@pytest.mark.parametrize(
    "headers", [{"If-Match": "*"}, {"If-None-Match": "*"}, {"Idempotency-Key": "k"}]
)
def test_leaderless_writes_reject_what_needs_raft(
    http: httpx.Client, headers: dict[str, str]
) -> None:
    url = f"{DEFAULT}/keys/guarded"
    http.put(url, content=b"old")
    for response in (
        http.put(url, content=b"new", headers=headers),
        http.delete(url, headers=headers),
        http.post("/put?key=guarded&value=new", headers=headers),
    ):
        assert_problem(response, 409, "PRECONDITION", "Raft")
    assert http.get(url).content == b"old"


def test_raft_writes_reject_a_consistency_level(http: httpx.Client) -> None:
    for headers in ({}, {"If-None-Match": "*"}):
        response = http.put(f"{RAFT}/keys/level?level=one", headers=headers)
        assert_problem(response, 409, "PRECONDITION", "level")


def test_a_retry_with_the_same_idempotency_key_is_applied_once(http: httpx.Client) -> None:
    def add(amount: int, key: str) -> Any:
        url = f"{RAFT}/increment/counter?amount={amount}"
        return http.post(url, headers={"Idempotency-Key": key}).json()

    first = add(5, "a")
    assert add(5, "b")["number"] == 10
    assert add(5, "a") == first
    assert add(1, "a")["number"] == 11


def test_a_retry_with_the_same_stamp_does_not_replace_a_newer_write(http: httpx.Client) -> None:
    url = f"{DEFAULT}/keys/stamped"
    query = {"stamp": format_stamp(time.time_ns() // 1_000_000 - 10 << 16, 7)}
    assert http.put(url, params=query, content=b"old").json()["stamp"] == query["stamp"]
    http.put(url, content=b"new")
    assert http.put(url, params=query, content=b"old").is_success
    assert http.get(url).content == b"new"


def test_incrementing_text_is_a_conflict(http: httpx.Client) -> None:
    assert http.post(f"{RAFT}/append/text", content=b"abc").json()["length"] == 3
    assert_problem(http.post(f"{RAFT}/increment/text"), 409, "PRECONDITION", "integer")


# --- Batches ---------------------------------------------------------------------------------


@BOTH_MODES
def test_a_batch_returns_its_results_in_order(http: httpx.Client, base: str) -> None:
    for key in ("b1", "b3"):
        http.put(f"{base}/keys/{key}", content=key)
    results = batch(
        http,
        base,
        {"op": "put", "key": "b0", "value": "new"},
        {"op": "get", "key": "b1"},
        {"op": "get", "key": "b2"},
        {"op": "delete", "key": "b3"},
    ).json()["results"]
    assert [result.get("found") for result in results] == [None, True, False, None]
    assert http.get(f"{base}/keys/b0").headers["etag"] == f'"{results[0]["stamp"]}"'
    assert http.get(f"{base}/keys/b3").status_code == 404


def test_operations_fail_separately_unless_the_batch_is_atomic(http: httpx.Client) -> None:
    add = {"op": "increment", "key": "{a}count"}
    guarded = {"op": "put", "key": "{a}guard", "value": "v", "if_exists": True}
    assert_problem(batch(http, RAFT, add, guarded, atomic=True), 412, "CONDITION_FAILED", "guard")
    result = batch(http, RAFT, add, guarded).json()
    assert (result["success"], result["results"][0]["number"]) == (False, 1)
    assert result["results"][1]["error"]["code"] == "CONDITION_FAILED"
    checked = {**add, "if_stamp": result["results"][0]["stamp"]}
    result = batch(http, RAFT, checked, {"op": "get", "key": "{a}count"}, atomic=True).json()
    assert (result["results"][0]["number"], result["results"][1]["value"]) == (2, "2")


@pytest.mark.parametrize(
    ("other", "status"),
    [
        ({"op": "get", "key": ""}, 400),
        ({"op": "get", "key": "untouched"}, 400),
        ({"op": "get", "key": "other", "value": "v"}, 400),
        ({"op": "get", "key": "other", "if_exists": True}, 400),
        ({"op": "delete", "key": "other", "if_exists": True}, 409),
        ({"op": "increment", "key": "other"}, 409),
    ],
)
def test_an_invalid_batch_writes_nothing(http: httpx.Client, other: Any, status: int) -> None:
    put = {"op": "put", "key": "untouched", "value": "v"}
    assert batch(http, DEFAULT, put, other).status_code == status
    assert http.get(f"{DEFAULT}/keys/untouched").status_code == 404


def test_values_that_do_not_fit_in_the_response_can_be_read_again(
    http: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.http, "BATCH_VALUES_BYTES_MAX", 10)
    for key in "xy":
        http.put(f"{DEFAULT}/keys/{key}", content=b"123456")
    results = batch(http, DEFAULT, *({"op": "get", "key": key} for key in "xy")).json()["results"]
    assert [result["error"]["retry"] for result in results if "error" in result] == ["safe"]


def test_the_openapi_document_describes_the_data_routes(http: httpx.Client) -> None:
    paths = http.get("/openapi.json").json()["paths"]
    put = paths["/v1/keyspaces/{keyspace}/keys/{key}"]["put"]
    assert {"keyspace", "key", "ttl_ms", "If-Match"} <= {item["name"] for item in put["parameters"]}
    for operations in paths.values():
        for operation in operations.values():
            assert "application/problem+json" in operation["responses"]["default"]["content"]
