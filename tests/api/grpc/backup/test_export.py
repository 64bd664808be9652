"""The export methods of the Backup service, on a node with authentication."""

import time
from pathlib import Path

import grpc
import pytest

from dynakv.observability.metrics import render_metrics
from tests.support.grpc_access import grpc_users
from tests.support.rpc import Run

pytestmark = pytest.mark.slow


def test_records_are_exported_by_keyspace_id(run: Run) -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            expiry_ms = time.time_ns() // 1_000_000 + 600_000
            for keyspace in (await users.call("admin", "ListKeyspaces")).keyspaces:
                key = {"keyspace": keyspace.name, "key": b"exported"}
                await users.call("admin", "Put", **key, value=b"v", expires_at_ms=expiry_ms)
                stored = await users.call("admin", "Get", **key)
                pages = [
                    await users.call(
                        "admin", "ExportGroup", keyspace_id=keyspace.keyspace_id, group=group
                    )
                    for group in range(keyspace.group_count)
                ]
                (record,) = [r for page in pages for r in page.records if r.key == b"exported"]
                assert (record.value, record.expires_at_ms) == (b"v", expiry_ms)
                assert (record.stamp_time, record.stamp_writer) == (stored.timestamp, stored.writer)
            code = await users.code("admin", "ExportGroup", keyspace_id=1)
            assert code is grpc.StatusCode.FAILED_PRECONDITION

    run(scenario())


def test_accounts_are_exported_without_signing_keys_and_audited(run: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with grpc_users(tmp_path / "audit") as users:
            response = await users.call("admin", "ExportAccounts")
            state = users.node.driver.layout().auth
            assert state is not None
            hashes = {user.name: user.password_hash for user in response.accounts.users}
            assert hashes == {user.name: user.password_hash for user in state.users}
            roles = {role.name for role in response.accounts.roles}
            assert roles == {role.name for role in state.roles} - {"admin"}
            assert state.token_keys[0].secret not in response.SerializeToString()

    run(scenario())
    assert "export_accounts" in (tmp_path / "audit").read_text()


def test_a_recorded_backup_appears_in_the_status_and_the_metrics(run: Run) -> None:
    async def scenario() -> None:
        async with grpc_users() as users:
            await users.call("admin", "RecordBackup", name="first", started_ms=5_000)
            status = await users.call("admin", "GetNodeStatus")
            assert (status.last_backup_name, status.last_backup_started_ms) == ("first", 5_000)
            metrics = render_metrics(users.node.admin.metrics())
            assert b"\ndynakv_last_backup_timestamp_seconds 5.0\n" in metrics
            await users.call("admin", "RecordBackup", name="future", started_ms=1 << 63)
            status = await users.call("admin", "GetNodeStatus")
            assert status.last_backup_started_ms <= time.time() * 1_000

    run(scenario())
