"""Tests of a client's TLS and logins, against a gRPC server that imitates a node."""

import asyncio
import gc
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from dynakv import (
    AsyncClient,
    AuthenticationError,
    Credentials,
    PermissionDeniedError,
    UnreachableError,
    UsageError,
)
from dynakv.client import settings
from dynakv.client.security import loader, tls
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc
from tests.support.processes import async_test_with_timeout
from tests.support.security import HOSTS, Certificates, basic, write_secret


class FakeNode(kvstore_pb2_grpc.KVStoreServicer):
    """Accepts one `authorization` value, and responds to a get with the certificate's user."""

    def __init__(self) -> None:
        self.address = ""
        self.accepted: str | None = None
        self.rejections: Counter[str] = Counter()

    async def _authenticate(self, context: Any, method: str) -> None:
        if dict(context.invocation_metadata()).get("authorization") != self.accepted:
            self.rejections[method] += 1
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "wrong credentials")

    async def Handshake(self, request: Any, context: Any) -> Any:
        await self._authenticate(context, "Handshake")
        return pb.HandshakeResponse(node_id="n1", cluster_id=1, wall_ms=int(time.time() * 1000))

    async def GetRingState(self, request: Any, context: Any) -> Any:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "there is no ring")

    async def Pipeline(self, request: Any, context: Any) -> Any:
        await self._authenticate(context, "Pipeline")
        keys = request.steps[0].get.keys
        if b"forbidden" in keys:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "no read permission")
        (user,) = context.auth_context().get("x509_common_name", [b"nobody"])
        count = len(keys)
        found = pb.GetResults(
            exists=[True] * count, values=[user] * count, times=[1] * count, writers=[1] * count
        )
        return pb.PipelineResponse(results=[pb.StepResult(get=found)])


@asynccontextmanager
async def serve(
    certificates: Certificates | None = None, *, mutual: bool = False, **options: Any
) -> AsyncIterator[FakeNode]:
    server, node = grpc.aio.server(), FakeNode()
    kvstore_pb2_grpc.add_KVStoreServicer_to_server(node, server)
    if certificates is None:
        port = server.add_insecure_port("127.0.0.1:0")
    else:
        files = certificates.node("n1", **options)
        pair = (files.key_file.read_bytes(), files.cert_file.read_bytes())
        authorities = certificates.ca_file.read_bytes() if mutual else None
        port = server.add_secure_port(
            "127.0.0.1:0", grpc.ssl_server_credentials([pair], authorities, mutual)
        )
    node.address = f"127.0.0.1:{port}"
    await server.start()
    try:
        yield node
    finally:
        await server.stop(None)


@pytest.fixture
def certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Certificates:
    monkeypatch.setattr(tls, "DIAGNOSIS_TIMEOUT_MS", 30_000)  # The machine may be busy.
    return Certificates(tmp_path / "certs")


async def explain(node: FakeNode, credentials: Credentials) -> str:
    async with AsyncClient(node.address, fail_fast=True, credentials=credentials) as client:
        with pytest.raises(UnreachableError) as raised:
            await client.get("key")
    assert raised.value.node_message in str(raised.value)
    return raised.value.node_message


@async_test_with_timeout(60)
async def test_tls_mistakes_are_explained(certificates: Certificates, tmp_path: Path) -> None:
    trusting, foreign = Credentials(ca_file=certificates.ca_file), Certificates(tmp_path / "other")
    async with serve() as node:
        assert "check that the node uses TLS" in await explain(node, trusting)
    async with serve(certificates, mutual=True, hosts=HOSTS) as node:
        assert "the node uses TLS, but" in await explain(node, Credentials())
        assert "was rejected" in await explain(node, Credentials(ca_file=foreign.ca_file))
        assert "clients without cert_file" in await explain(node, trusting)
    async with serve(certificates, hosts=["elsewhere"]) as node:
        assert "that the certificate lists" in await explain(node, trusting)
    async with serve(certificates, days=-1) as node:
        assert "has expired" in await explain(node, trusting)


@async_test_with_timeout(60)
async def test_a_rejected_certificate_logs_no_traceback(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # This finalizer hides an unread error, but only if it runs before that of the error's future.
    monkeypatch.delattr(asyncio.StreamReaderProtocol, "__del__", raising=False)
    async with serve(certificates) as node:
        assert "was rejected" in await tls.diagnose(node.address, Credentials(tls=True))
    gc.collect()
    assert "SSLCertVerificationError" not in caplog.text


@async_test_with_timeout(60)
async def test_a_rotated_certificate_is_used_without_a_failed_call(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loader, "RELOAD_INTERVAL_MS", 0)
    ann, bob = certificates.client("ann"), certificates.client("bob")
    with pytest.raises(UsageError, match="must be its unencrypted private key"):
        AsyncClient(credentials=Credentials(cert_file=ann.cert_file, key_file=bob.key_file))
    credentials = Credentials(
        ca_file=certificates.ca_file, cert_file=ann.cert_file, key_file=ann.key_file
    )
    async with (
        serve(certificates, mutual=True) as node,
        AsyncClient(node.address, credentials=credentials) as client,
    ):
        assert await client.get("key") == b"ann"
        bob.cert_file.replace(ann.cert_file)
        assert await client.get("key") == b"ann"  # The key does not match yet.
        bob.key_file.replace(ann.key_file)
        assert await client.get("key") == b"bob"


@async_test_with_timeout(60)
async def test_a_rejected_token_is_read_again_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loader, "RELOAD_INTERVAL_MS", 600_000)
    credentials = Credentials(token_file=write_secret(tmp_path / "token", "old"))
    async with serve() as node, AsyncClient(node.address, credentials=credentials) as client:
        node.accepted = "Bearer old"
        await client.get("key")
        write_secret(tmp_path / "token", "new")
        node.accepted = "Bearer new"
        await client.get("key")
        assert node.rejections == {"Pipeline": 1}


@async_test_with_timeout(60)
async def test_a_token_function_provides_the_current_token() -> None:
    tokens = ["first"]
    credentials = Credentials(token=lambda: tokens[-1])
    async with serve() as node, AsyncClient(node.address, credentials=credentials) as client:
        for token in ("second", "third"):
            tokens.append(token)
            node.accepted = f"Bearer {token}"
            await client.get("key")
        assert not node.rejections


@async_test_with_timeout(60)
async def test_a_rejected_login_is_not_repeated_during_the_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(settings, "LOGIN_PAUSE_MS", 600_000)
    credentials = Credentials(user="ann", password="pässword")
    async with serve() as node, AsyncClient(node.address, credentials=credentials) as client:
        for _ in range(20):
            with pytest.raises(AuthenticationError):
                await client.get("key")
        assert node.rejections == {"Handshake": 1}


@async_test_with_timeout(60)
async def test_a_client_recovers_after_a_rejected_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(settings, "LOGIN_PAUSE_MS", 0)
    credentials = Credentials(user="ann", password="pässword")
    async with serve() as node, AsyncClient(node.address, credentials=credentials) as client:
        for _ in range(2):
            node.accepted = None
            calls = [client.get(f"key{i}") for i in range(100)]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert {type(result) for result in results} == {AuthenticationError}
            node.accepted = basic("ann", "pässword")
            await client.get("key")
        assert node.rejections == {"Handshake": 1, "Pipeline": 1}


@async_test_with_timeout(60)
async def test_a_denied_key_does_not_fail_the_calls_that_share_its_request() -> None:
    async with serve() as node, AsyncClient(node.address) as client:
        calls = [client.get(key) for key in ("a", "forbidden", "b")]
        first, denied, last = await asyncio.gather(*calls, return_exceptions=True)
    assert (first, type(denied), last) == (b"nobody", PermissionDeniedError, b"nobody")
