"""Every gRPC method, and every way to reach a key through it, as every kind of user."""

import time
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.support.access_matrix import (
    ADMINS,
    APP_KEY,
    EDITORS,
    EVERYBODY,
    HIDDEN_KEYSPACE,
    KEYSPACES,
    LIMITED,
    MONITORS,
    OTHER_KEY,
    OWNERS,
    PASSWORD,
    READERS,
    USERS,
    WRITERS,
    Access,
    Operation,
    check_matrix,
)
from tests.support.grpc_access import SERVICE_OF, grpc_users
from tests.support.rpc import Run

Fields = dict[str, Any]
# The users who may do it to any key, a method, and the fields of its request.
Case = tuple[frozenset[str], str, Fields]

PRESENT = {"present": True}
REJECTIONS = {
    grpc.StatusCode.PERMISSION_DENIED.value[0]: Access.DENIED,
    grpc.StatusCode.UNAUTHENTICATED.value[0]: Access.UNAUTHENTICATED,
}


def pipeline(**step: Fields) -> tuple[str, Fields]:
    return "Pipeline", {"steps": [step]}


def cases_in_both_modes(key: bytes) -> Iterator[Case]:
    yield READERS, "Get", {"key": key}
    yield READERS, "InspectKey", {"key": key}
    put = {"key": key, "value": b"1"}
    yield WRITERS, "Put", {**put, "skip_old_value": True}
    yield EDITORS, "Put", put
    yield EDITORS, "Put", {**put, "skip_old_value": True, "keep_ttl": True}
    yield WRITERS, "Delete", {"key": key, "skip_old_value": True}
    yield EDITORS, "Delete", {"key": key}
    yield EDITORS, "Expire", {"key": key, "ttl_ms": 600_000}
    yield EDITORS, "Persist", {"key": key}
    keys = {"keys": [APP_KEY, key]}  # A permitted key must not let the other one through.
    puts = {**keys, "values": [b"1", b"1"]}
    yield READERS, *pipeline(get=keys)
    yield WRITERS, *pipeline(put=puts)
    yield EDITORS, *pipeline(put={**puts, "previous": True})
    yield EDITORS, *pipeline(put={**puts, "keep_ttl": True})
    yield WRITERS, *pipeline(delete=keys)
    yield EDITORS, *pipeline(delete={**keys, "previous": True})
    yield EDITORS, *pipeline(expire={**keys, "ttls_ms": [600_000]})
    yield EDITORS, *pipeline(persist=keys)


def leaderless_cases(key: bytes) -> Iterator[Case]:
    stamp = {"time": time.time_ns() // 1_000_000 << 16, "writer": 7}
    yield WRITERS, "Put", {"key": key, "skip_old_value": True, "stamp": stamp}
    yield EDITORS, "Put", {"key": key, "stamp": stamp}


def raft_cases(key: bytes) -> Iterator[Case]:
    yield READERS, "Get", {"key": key, "max_age_ms": 1_000}
    yield EDITORS, "Append", {"key": key, "suffix": b"1"}
    yield EDITORS, "Increment", {"key": key, "amount": 0}
    yield EDITORS, "Expire", {"key": key, "ttl_ms": 600_000, "when": 1}
    for method in ("Put", "Delete"):
        yield WRITERS, method, {"key": key, "skip_old_value": True, "request_id": {}}
        yield EDITORS, method, {"key": key, "request_id": {}}
        yield EDITORS, method, {"key": key, "skip_old_value": True, "condition": PRESENT}
    operations: list[tuple[frozenset[str], Fields]] = [
        (READERS, {"read": {}}),
        (READERS, {"read": {}, "condition": PRESENT}),
        (WRITERS, {"put": {}}),
        (WRITERS, {"delete": {}}),
        (EDITORS, {"put": {"keep_ttl": True}}),
        (EDITORS, {"put": {}, "condition": {"value": b"guess"}}),
        (EDITORS, {"delete": {}, "condition": PRESENT}),
        (EDITORS, {"append": b""}),
        (EDITORS, {"overwrite": {"part": b"1"}}),
        (EDITORS, {"increment": 0}),
        (EDITORS, {"expire": {}}),
    ]
    kinds = pb.Operation.DESCRIPTOR.oneofs_by_name["kind"].fields
    assert {kind.name for kind in kinds} <= {name for _, fields in operations for name in fields}
    for users, fields in operations:
        batch = {"operations": [{"key": APP_KEY, **fields}, {"key": key, **fields}]}
        yield users, "Execute", {"batch": batch}
        yield users & READERS, *pipeline(execute={"batches": [batch], "previous": True})


def key_operations() -> Iterator[Operation]:
    ranges: list[Fields] = [{}, {"prefix": b"other/"}, {"start": b"b", "end": b"z"}]
    for keyspace, own_cases in zip(KEYSPACES, (leaderless_cases, raft_cases), strict=True):
        for key, also in ((APP_KEY, LIMITED), (OTHER_KEY, frozenset[str]())):
            for users, method, fields in (*cases_in_both_modes(key), *own_cases(key)):
                yield operation(users | also, method, keyspace=keyspace, **fields)
        for method in ("List", "Count"):
            for fields in ranges:
                yield operation(READERS | LIMITED, method, keyspace=keyspace, **fields)
    for _, method, fields in (*cases_in_both_modes(APP_KEY), (ADMINS, "List", {})):
        yield operation(ADMINS, method, keyspace=HIDDEN_KEYSPACE, **fields)
    # A missing keyspace looks the same as a hidden one.
    for _, method, fields in (*cases_in_both_modes(APP_KEY), (ADMINS, "Count", {})):
        yield operation(ADMINS, method, may_fail=True, keyspace="missing", **fields)


def operation(
    users: frozenset[str], method: str, *, may_fail: bool = False, **fields: Any
) -> Operation:
    return Operation(f"{method} {fields}", users, (method, fields), may_fail)


def cluster_operations() -> Iterator[Operation]:
    for users, methods in (
        (EVERYBODY, "Check Watch"),
        (USERS, "Handshake GetRingState ListKeyspaces Login WhoAmI"),
        (MONITORS, "GetNodeStatus ListTasks ListRaftGroups ListSnapshots"),
        (ADMINS, "StartRepair PauseRepair AcceptDataLoss RebalanceLeaders"),
        (ADMINS, "ListUsers ListRoles RotateTokenKey"),
    ):
        yield from (operation(users, method) for method in methods.split())
    yield operation(USERS, "ServerReflectionInfo", list_services="")
    for methods in ("ChangeRing RevertRing TakeLeadership", "CreateSnapshot DeleteSnapshot"):
        yield from (operation(ADMINS, method, may_fail=True) for method in methods.split())
    yield operation(ADMINS, "ExportGroup", may_fail=True)
    yield operation(ADMINS, "ExportAccounts")._replace(returns_hashes=True)
    yield operation(ADMINS, "RecordBackup", name="backup", started_ms=1)
    yield operation(ADMINS, "RestoreAccounts")
    for method in ("BeginRestore", "RestoreRecords", "CheckpointRestore", "FinishRestore"):
        yield operation(ADMINS, method, may_fail=True)
    for subject in ("User", "Role"):
        for verb in ("Create", "Alter", "Drop"):
            yield operation(ADMINS, verb + subject, may_fail=verb == "Alter", name="new")
    # A user cannot raise its own rights.
    yield operation(ADMINS, "AlterUser", may_fail=True, name="owner", remove_roles=["reader"])
    # The new password is too short, so that the users keep theirs.
    yield operation(
        USERS, "ChangePassword", may_fail=True, current_password=PASSWORD, new_password="x"
    )
    yield operation(ADMINS, "CreateKeyspace", name="new", groups=1)
    yield operation(ADMINS, "DropKeyspace", name="new")
    yield operation(OWNERS, "CreateKeyspace", may_fail=True, name="raft")
    yield operation(OWNERS, "AlterKeyspace", may_fail=True, name="raft", default_ttl_ms=0)
    yield operation(ADMINS, "AlterKeyspace", may_fail=True, name="raft", redis_db=2)
    yield operation(OWNERS, "DropKeyspace", may_fail=True, name="default")
    yield operation(ADMINS, "DropKeyspace", may_fail=True, name="default", force=True)


def test_the_matrix_has_every_method_and_every_kind_of_step() -> None:
    requests = [row.request for row in (*key_operations(), *cluster_operations())]
    assert {method for method, _ in requests} == set(SERVICE_OF)
    steps = {kind for _, fields in requests for step in fields.get("steps", ()) for kind in step}
    assert steps == set(pb.Step.DESCRIPTOR.fields_by_name)


@pytest.mark.slow
def test_exactly_the_permitted_users_get_through(run: Run) -> None:
    async def scenario() -> None:
        async with grpc_users() as users:

            async def attempt(user: str, row: Operation) -> tuple[Access, bytes]:
                method, fields = row.request
                try:
                    response = await users.call(user, method, **fields)
                except grpc.aio.AioRpcError as error:
                    received = f"{error.details()} {error.trailing_metadata()}".encode()
                    return REJECTIONS.get(error.code().value[0], Access.FAILED), received
                access = Access.SUCCEEDED
                if method == "Pipeline" and (errors := response.results[0].errors):
                    access = REJECTIONS.get(errors[0].code, Access.FAILED)
                return access, response.SerializeToString()

            await check_matrix(users.node, [*key_operations(), *cluster_operations()], attempt)

    run(scenario())
