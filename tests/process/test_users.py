"""A real cluster creates its first admin, authenticates without a meta quorum, and resets it."""

import asyncio
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from dynakv.v1 import auth_pb2 as pb
from dynakv.v1 import kvstore_pb2, ring_pb2
from tests.support.processes import (
    Clients,
    NodeProcess,
    async_test,
    eventually,
    expect_error,
    wait_until,
)
from tests.support.security import ADMIN_PASSWORD, basic, unstarted_secure_cluster, write_secret

pytestmark = pytest.mark.slow

Code = grpc.StatusCode
BOB, NEW_PASSWORD = basic("bob", "password-of-bob"), "new-admin-password"
GET = kvstore_pb2.GetRequest(key=b"k", level=ring_pb2.LEVEL_ONE)


def call(method: Any, request: object, authorization: str, timeout_s: float = 10) -> Any:
    return method(request, metadata=(("authorization", authorization),), timeout=timeout_s)


async def run_reset(node: NodeProcess, password_file: Path) -> tuple[int | None, str]:
    """Run `dynakv reset-admin`, and return its exit code and stderr."""
    arguments = ["--data-dir", str(node.data_dir), "--password-file", str(password_file)]
    running = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "dynakv",
        "reset-admin",
        *arguments,
        stderr=asyncio.subprocess.PIPE,
        env=os.environ | node.env,
    )
    _, output = await running.communicate()
    return running.returncode, output.decode()


async def create_bob(node: Any) -> None:
    grant = pb.Grant(permission=pb.PERMISSION_READ, keyspace="default")
    await eventually(partial(node.CreateRole, pb.CreateRoleRequest(name="reader", grants=[grant])))
    bob = pb.CreateUserRequest(name="bob", roles=["reader"], password="password-of-bob")
    await eventually(partial(node.CreateUser, bob))


async def check_without_quorum(node: Any, token: str) -> None:
    """Check that passwords and tokens work and rights are enforced, but users cannot change."""
    new_token = (await eventually(partial(call, node.Login, pb.LoginRequest(), BOB))).token
    for valid in (token, new_token):
        assert (await call(node.WhoAmI, pb.WhoAmIRequest(), f"Bearer {valid}")).user == "bob"
    wrong = await expect_error(call(node.Get, GET, basic("bob", "wrong-password")))
    denied = await expect_error(call(node.Put, kvstore_pb2.PutRequest(key=b"k"), BOB))
    refused = await expect_error(call(node.DropUser, pb.DropUserRequest(name="bob"), basic(), 1))
    # The node has restarted alone, so it may have missed a new password or grant.
    assert wrong.code() is denied.code() is Code.UNAVAILABLE
    assert "password" in str(wrong.details())
    assert "has no write permission" in str(denied.details())
    assert refused.code() in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


@async_test
async def test_first_admin_loss_of_the_meta_quorum_and_admin_reset(tmp_path: Path) -> None:
    with unstarted_secure_cluster(tmp_path, tls=False, encryption=True) as cluster:
        cluster.admin_password_file.unlink()
        await cluster.start()
        async with Clients(cluster) as clients:
            await wait_until(lambda: "admin_pending" in cluster[0].events(), "the node warns")
            assert (await expect_error(clients[0].Get(GET))).code() is Code.UNAVAILABLE
            write_secret(cluster.admin_password_file, ADMIN_PASSWORD)
            await clients.wait_readable()
            cluster.admin_password_file.unlink()
            await create_bob(clients[1])
            token = (await call(clients[2].Login, pb.LoginRequest(), BOB)).token
            password_file = write_secret(tmp_path / "new.password", NEW_PASSWORD)
            code, output = await run_reset(cluster[0], password_file)
            assert code != 0
            assert "in use" in output

            cluster[1].kill()
            cluster[2].kill()
            await eventually(partial(call, clients[0].Get, GET, BOB))
            # The restart empties the node's caches, and the reset has to wait for a quorum.
            cluster[0].kill()
            assert (await run_reset(cluster[0], password_file))[0] == 0
            assert (cluster[0].data_dir / "admin-reset").stat().st_mode & 0o777 == 0o600
            assert b"argon2" not in (cluster[0].data_dir / "admin-reset").read_bytes()
            cluster[0].start()
            await check_without_quorum(clients[0], token)

            cluster[1].start()
            new_admin = basic(password=NEW_PASSWORD)
            await wait_until(lambda: "admin_reset" in cluster[0].events(), "the admin is reset")
            listed = await eventually(
                partial(call, clients[1].ListUsers, pb.ListUsersRequest(), new_admin)
            )
            assert [user.name for user in listed.users] == ["admin", "bob"]
            assert (await expect_error(clients[1].Get(GET))).code() is Code.UNAUTHENTICATED
            await wait_until(
                lambda: not (cluster[0].data_dir / "admin-reset").exists(), "the file is deleted"
            )
        audited = "".join(cluster.audit_file(node).read_text() for node in cluster.nodes)
        assert audited.count("create_first_admin") == 1
        for text in (audited, *(node.output() for node in cluster.nodes)):
            assert not [s for s in (ADMIN_PASSWORD, NEW_PASSWORD, "$argon2", token) if s in text]
