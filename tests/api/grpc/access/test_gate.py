"""Authentication and authorization of gRPC calls to a real node, with both engines."""

import asyncio
import time
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import StatusCode
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.api.grpc.access.permissions import PERMISSIONS
from dynakv.core.auth.changes import AlterRole, AlterUser, AuthChange, DropUser
from dynakv.core.auth.model import Grant, Permission
from dynakv.node.messages.client import PutRequest
from dynakv.node.state.problems import ProblemKind
from dynakv.security.audit import data_file_of
from dynakv.server.first_admin import warn_if_users_exist
from dynakv.transport.listener import ListenerResources
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.access import cheap_hash, read_audit
from tests.support.access_matrix import (
    APP_KEY,
    APP_VALUE,
    GRANTS,
    HIDDEN_KEYSPACE,
    KEYSPACES,
    NO_CREDENTIALS,
    OTHER_KEY,
    OTHER_VALUE,
    PASSWORD,
    WRONG_PASSWORD,
    secured_node,
)
from tests.support.grpc_access import Users, grpc_users
from tests.support.rpc import Run, run_bounded
from tests.support.security import basic


def request_id(sequence: int = 1) -> pb.RequestId:
    return pb.RequestId(client=7, sequence=sequence, issued_ms=time.time_ns() // 1_000_000)


def test_a_method_without_an_entry_is_denied_even_to_the_admin(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(PERMISSIONS["dynakv.v1.KVStore"], "Handshake")

    async def scenario() -> None:
        async with grpc_users() as users:
            assert await users.code("admin", "Handshake") is StatusCode.PERMISSION_DENIED

    run(scenario())


def test_a_stream_without_credentials_always_gets_the_same_status(run: Run) -> None:
    """The server rejects the call as soon as it has the headers, which races with the request."""

    async def scenario() -> None:
        async with grpc_users() as users:
            codes = {await users.code(NO_CREDENTIALS, "ServerReflectionInfo") for _ in range(200)}
            assert codes == {StatusCode.UNAUTHENTICATED}

    run(scenario())


def test_changes_of_users_reach_an_open_connection(run: Run) -> None:
    changes: dict[str, AuthChange] = {
        "reader": AlterRole("reader", remove_grants=GRANTS["reader"]),
        "editor": AlterUser("editor", password_hash=cheap_hash(b"another-password")),
        "owner": DropUser("owner"),
    }

    async def scenario() -> None:
        async with grpc_users() as users:
            codes = []
            for user, change in changes.items():
                for _ in range(2):  # The second call leaves a login that the next one could reuse.
                    assert await users.code(user, "Get", key=APP_KEY) is StatusCode.OK
                await users.node.request(change)
                codes.append(await users.code(user, "Get", key=APP_KEY))
            assert codes == [StatusCode.PERMISSION_DENIED, *[StatusCode.UNAUTHENTICATED] * 2]

    run(scenario())


def test_a_login_does_not_carry_over_to_other_calls_of_its_connection(run: Run) -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            for user in (NO_CREDENTIALS, WRONG_PASSWORD):
                for _ in range(3):
                    assert await users.code("admin", "Get", key=APP_KEY) is StatusCode.OK
                assert await users.code(user, "Get", key=APP_KEY) is StatusCode.UNAUTHENTICATED
            # The new hash invalidates earlier logins, but the password is still correct.
            await users.node.request(
                AlterUser("admin", password_hash=cheap_hash(PASSWORD.encode()))
            )
            assert await users.code("admin", "Get", key=APP_KEY) is StatusCode.OK

    run(scenario())


def test_calls_that_arrive_together_are_decided_separately(run: Run) -> None:
    calls = [(user, key) for user in ("editor", "limited") for key in (APP_KEY, OTHER_KEY)] * 10

    async def scenario() -> None:
        async with grpc_users() as users:
            for method in ("Get", "Put", "Get"):  # The first logins take the slow path.
                codes = await asyncio.gather(*(users.code(u, method, key=k) for u, k in calls))
                assert codes == [*[StatusCode.OK] * 3, StatusCode.PERMISSION_DENIED] * 10

    run(scenario())


def test_a_large_request_survives_the_wait_for_its_login(run: Run) -> None:
    value = bytes(range(256)) * 4_000

    async def scenario() -> None:
        async with grpc_users() as users:
            await users.call("editor", "Put", key=APP_KEY, value=value)
            assert (await users.call("reader", "Get", key=APP_KEY)).value == value

    run(scenario())


def test_a_call_without_credentials_cannot_occupy_much_memory() -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            name = "x" * 2 * limits.security.PUBLIC_CALL_BYTES_MAX
            code = await users.code(NO_CREDENTIALS, "Check", service=name)
            assert code is StatusCode.RESOURCE_EXHAUSTED

    run_bounded(scenario())


def test_a_call_that_was_opened_before_a_revocation_is_denied_after_it() -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            assert await users.code("monitor", "ListTasks") is StatusCode.OK
            channel: Any = users.channel
            call = channel.stream_unary("/dynakv.v1.Maintenance/ListTasks")(
                metadata=[("authorization", basic("monitor", PASSWORD))]
            )
            await call.wait_for_connection()
            assert await users.code("monitor", "Handshake") is StatusCode.OK  # After the headers.
            await users.node.request(AlterUser("monitor", remove_roles=("monitor",)))
            await call.write(b"")
            assert await call.code() is StatusCode.PERMISSION_DENIED

    run_bounded(scenario())


def separate_connection(users: Users) -> Users:
    channel = grpc.aio.insecure_channel(users.endpoint, [("grpc.use_local_subchannel_pool", 1)])
    return Users(users.node, channel, users.endpoint)


def test_connections_without_a_login_cannot_lock_users_out() -> None:
    async def scenario() -> None:
        async with grpc_users(resources=ListenerResources(connections_max=2)) as first:
            anonymous, second = separate_connection(first), separate_connection(first)
            async with anonymous.channel, second.channel:
                assert await first.code("reader", "Handshake") is StatusCode.OK
                assert await anonymous.code(NO_CREDENTIALS, "Check") is StatusCode.OK
                assert await second.code("reader", "Handshake") is StatusCode.OK
                assert await anonymous.code(NO_CREDENTIALS, "Check") is StatusCode.UNAVAILABLE

    run_bounded(scenario())


def test_calls_without_a_login_do_not_use_up_the_calls_of_users(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.api, "CONCURRENT_CALLS_MAX", 10)

    async def scenario() -> None:
        async with grpc_users() as users:
            assert await users.code("reader", "Handshake") is StatusCode.OK
            anonymous: Any = separate_connection(users).channel
            async with anonymous:
                watches = []
                for channel in [anonymous] * 10 + [users.channel] * 8:
                    watches.append(channel.unary_stream("/grpc.health.v1.Health/Watch")(b""))
                    assert await watches[-1].read()
                assert await users.code("reader", "Get", key=APP_KEY) is StatusCode.OK

    run_bounded(scenario())


async def list_and_count(users: Users, user: str, **fields: Any) -> tuple[list[bytes], int]:
    keys, count = [], 0
    cursor = b""
    while True:
        page = await users.call(user, "List", limit=2, cursor=cursor, **fields)
        keys += [entry.key for entry in page.entries]
        assert b"other" not in page.next_cursor
        if not (cursor := page.next_cursor):
            break
    while True:
        part = await users.call(user, "Count", cursor=cursor, **fields)
        count += part.count
        if not (cursor := part.next_cursor):
            return keys, count


def test_lists_and_counts_show_only_the_permitted_keys() -> None:
    permitted = [b"app/", b"app/1", APP_KEY, b"app/\xff", b"web/", b"web/key"]
    others = [b"app", b"app0", b"web.", b"web0"]

    async def scenario() -> None:
        async with grpc_users() as users:
            for keyspace in KEYSPACES:
                keys = permitted + others
                await users.node.request(PutRequest(keyspace, keys, [b"1"] * len(keys)))
                for fields, expected in (
                    ({}, permitted),
                    ({"prefix": b"a"}, permitted[:4]),
                    ({"prefix": b"other/"}, []),
                    ({"start": APP_KEY, "end": b"web/a"}, permitted[2:5]),
                ):
                    found = await list_and_count(users, "limited", keyspace=keyspace, **fields)
                    assert found == (expected, len(expected))

    run_bounded(scenario())


def test_another_users_request_id_neither_returns_its_result_nor_blocks_it() -> None:
    async def scenario() -> None:
        async with grpc_users() as users:

            async def put(user: str, key: bytes, sequence: int) -> bytes:
                fields: Any = {"keyspace": "raft", "request_id": request_id(sequence)}
                return bytes(
                    (await users.call(user, "Put", key=key, value=b"new", **fields)).old_value
                )

            assert await put("editor", OTHER_KEY, 1) == OTHER_VALUE
            assert await put("limited", APP_KEY, 1) == APP_VALUE
            assert await put("editor", OTHER_KEY, 1) == OTHER_VALUE  # A retry is still detected.
            assert await put("limited", b"web/key", 2) == b"1"
            assert await put("editor", OTHER_KEY, 2) == b"new"

    run_bounded(scenario())


def test_a_reused_request_id_does_not_reveal_whether_a_deleted_key_existed() -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            for sequence, key in enumerate((OTHER_KEY, b"absent"), 1):
                for kind in ("delete", "put"):  # The put gets the stored result of the delete.
                    operations = [{"key": key, kind: {}}]
                    batch = {"operations": operations, "request_id": request_id(sequence)}
                    steps = [{"execute": {"batches": [batch]}}]
                    response = await users.call("writer", "Pipeline", keyspace="raft", steps=steps)
                    assert response.results[0].execute.batches[0].results[0].applied
                assert not (await users.call("reader", "Get", keyspace="raft", key=key)).exists

    run_bounded(scenario())


@pytest.mark.slow
def test_a_result_that_did_not_fit_is_kept_only_for_its_user() -> None:
    value = bytes(limits.defaults.VALUE_BYTES_MAX)
    count = limits.api.REQUEST_BYTES_MAX // len(value) + 2
    batches = [
        {"operations": [{"key": OTHER_KEY, "read": {}}], "request_id": request_id(i + 1)}
        for i in range(count)
    ]

    async def scenario() -> None:
        async with grpc_users() as users:
            await users.node.request(PutRequest("raft", [OTHER_KEY], [value]))

            async def read(user: str, entries: list[int]) -> pb.StepResult:
                steps = [{"execute": {"batches": [batches[i] for i in entries], "previous": True}}]
                response = await users.call(user, "Pipeline", keyspace="raft", steps=steps)
                result: pb.StepResult = response.results[0]
                return result

            (deferred,) = (await read("reader", list(range(count)))).errors
            assert deferred.retry == pb.RETRY_SAME_NODE
            (denied,) = (await read("stranger", list(deferred.entries))).errors
            assert (denied.reason, len(denied.entries)) == ("DENIED", len(deferred.entries))
            assert not (await read("reader", list(deferred.entries))).errors

    run_bounded(scenario())


def test_a_user_learns_only_of_its_own_keyspaces() -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            for method in ("ListKeyspaces", "GetRingState"):
                for user, names in (
                    ("stranger", set[str]()),
                    ("writer", set(KEYSPACES)),
                    ("monitor", {*KEYSPACES, HIDDEN_KEYSPACE}),
                ):
                    assert {k.name for k in (await users.call(user, method)).keyspaces} == names
            (member,) = (await users.call("writer", "GetRingState")).members
            assert (member.node_id, member.address) == ("n1", "")
            await users.node.request(AlterRole("stranger", (Grant(Permission.ADMIN, "missing"),)))
            key = {"keyspace": "missing", "key": b"k"}
            calls: Any = {"Get": key, "InspectKey": key, "DropKeyspace": {"name": "missing"}}
            for method, fields in calls.items():
                with pytest.raises(grpc.aio.AioRpcError) as error:
                    await users.call("stranger", method, **fields)
                assert error.value.details() == "keyspace 'missing' does not exist"

    run_bounded(scenario())


def test_denials_changes_and_data_access_are_audited_once(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "audit.jsonl"

    async def scenario() -> None:
        async with grpc_users(file, ("raft",)) as users:
            await users.code("limited", "Get", key=APP_KEY)  # Later calls can share a batch.
            await asyncio.gather(
                users.code("limited", "Get", request_id_header="r0", key=APP_KEY),
                users.code("limited", "Get", request_id_header="r1", key=OTHER_KEY),
            )
            await users.code("reader", "PauseRepair", request_id_header="r2")
            await users.code("admin", "PauseRepair", request_id_header="r3", paused=True)
            await users.code("admin", "StartRepair", request_id_header="r4", keyspace="missing")
            await users.code("reader", "Get", request_id_header="r5", keyspace="raft", key=APP_KEY)
            await users.code(
                "admin", "CreateKeyspace", request_id_header="r6", name="new", groups=1
            )

    run(scenario())
    records = [*read_audit(file), *read_audit(data_file_of(file))]
    found = [record for record in records if record["event"] != "login"]
    assert all(record["source"].startswith("127.0.0.1:") for record in found)
    assert [(r["request_id"], r["user"], r["event"], r["operation"]) for r in found] == [
        ("r1", "limited", "denied", "get"),
        ("r2", "reader", "denied", "Maintenance/PauseRepair"),
        ("r3", "admin", "change", "Maintenance/PauseRepair"),
        ("r4", "admin", "change", "Maintenance/StartRepair"),
        ("r6", "admin", "change", "create_keyspace"),
        ("r5", "reader", "data_access", "get"),
    ]
    assert found[2]["details"] == {"paused": True}
    assert "does not exist" in str(found[3])


def test_a_keyspace_admin_cannot_flood_the_audit_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.security, "USER_CHANGES_BURST", 2)
    monkeypatch.setattr(limits.security, "USER_CHANGE_INTERVAL_MS", 3_600_000)
    file = tmp_path / "audit.jsonl"

    async def scenario() -> None:
        async with grpc_users(file) as users:
            await users.node.request(AlterRole("owner", (Grant(Permission.ADMIN, "*"),)))
            for user, expected in (("owner", [False, False, True]), ("admin", [False] * 3)):
                codes = [await users.code(user, "DropKeyspace", name="x" * 9_000) for _ in expected]
                assert [code is StatusCode.RESOURCE_EXHAUSTED for code in codes] == expected

    run_bounded(scenario())
    assert [record["event"] for record in read_audit(file)].count("change") == 5
    assert file.stat().st_size < 9_000


def test_a_node_without_authentication_reports_that_its_cluster_has_users() -> None:
    async def scenario() -> None:
        async with secured_node() as node:
            assert not node.admin.status().node.problems
            node.driver.access = None
            (problem,) = node.admin.status().node.problems
            assert problem.kind is ProblemKind.AUTHENTICATION_OFF
            with capture_logs() as logs:
                await warn_if_users_exist(node.driver)
            assert [entry["event"] for entry in logs] == ["authentication_off"]

    run_bounded(scenario())
