"""The restore methods of the Backup service, on a real node with authentication."""

import asyncio
import json
from pathlib import Path
from typing import Any

import grpc

from dynakv.v1 import auth_pb2, ring_pb2
from tests.support.access import cheap_hash
from tests.support.access_matrix import APP_KEY, PASSWORD
from tests.support.grpc_access import Users, grpc_users
from tests.support.rpc import Run

RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNKNOWN)


async def call(users: Users, user: str, method: str, **fields: Any) -> Any:
    """Call a method again until its error is not retryable, as the backup command does."""
    while True:
        try:
            return await users.call(user, method, **fields)
        except grpc.aio.AioRpcError as error:
            if error.code() not in RETRYABLE:
                raise
        await asyncio.sleep(0.01)


def test_a_replaced_keyspace_keeps_its_grants_and_its_redis_number(
    run: Run, tmp_path: Path
) -> None:
    audit_file = tmp_path / "audit.log"

    async def scenario() -> None:
        async with grpc_users(audit_file) as users:
            keyspace = {"name": "raft", "mode": ring_pb2.MODE_RAFT, "groups": 2, "redis_db": 9}
            begin = {"keyspace": keyspace, "source": "backup", "replace": True}
            staging = {
                "keyspace_id": (await call(users, "admin", "BeginRestore", **begin)).keyspace_id
            }
            record = {"key": b"k", "value": b"v", "stamp_time": 1 << 50, "stamp_writer": 7}
            await call(users, "admin", "RestoreRecords", records=[record], **staging)
            await call(users, "admin", "CheckpointRestore", checkpoint=3, **staging)
            resumed = await call(users, "admin", "BeginRestore", **begin)
            assert (resumed.keyspace_id, resumed.checkpoint) == (staging["keyspace_id"], 3)
            code = await users.code("admin", "Get", keyspace="restoring:raft", key=b"k")
            assert code is grpc.StatusCode.FAILED_PRECONDITION

            finished = await call(users, "admin", "FinishRestore", replace=True, **staging)
            assert finished.redis_db == 1
            found = await call(users, "reader", "Get", keyspace="raft", key=b"k")
            assert (found.value, found.timestamp, found.writer) == (b"v", 1 << 50, 7)
            assert not (await call(users, "reader", "Get", keyspace="raft", key=APP_KEY)).exists

    run(scenario())
    logged = {json.loads(line).get("operation") for line in audit_file.read_text().splitlines()}
    assert {"begin_restore", "finish_restore"} <= logged


def test_restored_users_can_log_in_and_the_caller_is_not_locked_out(run: Run) -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            grant = {"permission": auth_pb2.PERMISSION_READ, "keyspace": "default"}
            accounts = {
                "users": [
                    {"name": "admin", "password_hash": cheap_hash(b"forgotten password")},
                    {
                        "name": "bob",
                        "roles": ["old"],
                        "password_hash": cheap_hash(PASSWORD.encode()),
                    },
                ],
                "roles": [{"name": "old", "grants": [grant]}],
            }
            response = await call(users, "admin", "RestoreAccounts", accounts=accounts)
            assert response.kept_user == "admin"
            for user in ("admin", "bob", "reader"):
                assert (await call(users, user, "Get", key=APP_KEY)).exists

    run(scenario())
