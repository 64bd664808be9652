"""TLS on the listeners and between peers, with real sockets and fake nodes."""

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock

import grpc.aio
import pytest
import uvloop
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from grpc_health.v1 import health_pb2, health_pb2_grpc

from dynakv import limits
from dynakv.api.grpc.server import Engine, serve_clients, serve_peers
from dynakv.core.topology.layout import Member, NodeId, SetAddress
from dynakv.errors import ErrorKind, RefusedError
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import PeerFailure
from dynakv.security.ca import CertificateFiles
from dynakv.security.tls import NodeTls, TlsFiles
from dynakv.server.config.security import TlsSection
from dynakv.transport.admin_client import AdminClient
from dynakv.transport.join_client import (
    JoinResponse,
    fetch_identity,
    request_join,
    request_ring_change,
)
from dynakv.transport.listener import ConnectionSlot, ListenerResources, Purpose, listen
from dynakv.transport.peers import PeerTransport
from dynakv.transport.tls import TlsTransport, probe_node_id
from dynakv.v1.ring_pb2 import GetRingStateRequest
from tests.support.security import Certificates

Run = Callable[[Coroutine[Any, Any, None]], None]
TIMEOUT_S = 20


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path / "certs")


def node_tls(
    certificates: Certificates, node_id: str, cluster: str = "default", *, required: bool = False
) -> NodeTls:
    own = certificates.node(node_id, cluster_name=cluster)
    files = TlsFiles(certificates.ca_file, own.cert_file, own.key_file)
    return NodeTls(files, node_id, require_client_certificate=required)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


class Echo(asyncio.Protocol):
    """Sends the certificate's owner in one line, and then repeats what it receives."""

    by_slot: ClassVar[dict[ConnectionSlot, "Echo"]] = {}

    def __init__(self, slot: ConnectionSlot) -> None:
        self.slot, self.paused = slot, False
        self.by_slot[slot] = self

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        user = self.slot.certificate.user if self.slot.certificate else None
        transport.write(f"{user} {self.slot.certificate_node}\n".encode())

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)
        if data == b"end":
            self.transport.write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        self.by_slot.pop(self.slot).slot.release()


@contextlib.asynccontextmanager
async def echoing(tls: NodeTls, purpose: Purpose) -> AsyncIterator[tuple[int, ListenerResources]]:
    """Yield the port of an `Echo` listener, and check afterwards that all slots are returned."""
    resources = ListenerResources(tls=tls)
    timeout_ms = None if purpose is Purpose.REDIS else 60_000
    listener = await listen(
        "127.0.0.1:0", purpose, Echo, resources, handshake_timeout_ms=timeout_ms
    )
    yield listener.port, resources
    await until(lambda: resources.clients.connections + resources.peers.connections == 0)
    listener.close()


async def greeting(port: int, context: ssl.SSLContext | None) -> str:
    """Return the first line from an `Echo` listener, or "" if it rejects the connection."""
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        try:
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            return (await reader.readline()).decode("latin-1").strip()
        finally:
            writer.transport.abort()
    return ""


@pytest.mark.parametrize("purpose", Purpose)
@pytest.mark.parametrize("required", [False, True])
def test_a_listener_accepts_only_the_right_certificates(
    certificates: Certificates, tmp_path: Path, run: Run, purpose: Purpose, required: bool
) -> None:
    tls, foreign = node_tls(certificates, "n1", required=required), Certificates(tmp_path / "other")
    peers = purpose is Purpose.PEERS
    cases: list[tuple[CertificateFiles | None, str]] = [
        (None, "" if peers or required else "None None"),
        (certificates.client("alice"), "" if peers else "alice None"),
        (certificates.node("n2"), "None n2" if peers else "None None"),
        (certificates.node("n3", cluster_name="other"), "" if peers else "None None"),
        (certificates.client("expired", days=-1), ""),
        (certificates.node("expired", days=-1), ""),
        (foreign.client("alice"), ""),
        (foreign.node("n2"), ""),
    ]

    async def scenario() -> None:
        async with echoing(tls, purpose) as (port, _):
            assert "None" not in await greeting(port, None)
            for own, expected in cases:
                assert await greeting(port, certificates.ssl_context(own)) == expected, own
        assert tls.status().failed_handshakes == 1 + sum(not expected for _, expected in cases)

    run(scenario())


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("loop_factory", [None, uvloop.new_event_loop])
def test_large_data_and_the_end_of_the_output_arrive_intact(
    certificates: Certificates, version: ssl.TLSVersion, loop_factory: Any
) -> None:
    context, data = certificates.ssl_context(), os.urandom(3_000_001)
    context.maximum_version = version

    async def scenario() -> None:
        async with echoing(node_tls(certificates, "n1"), Purpose.REDIS) as (port, _):
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            await reader.readline()
            writer.write(data)
            assert await reader.readexactly(len(data)) == data
            writer.write(b"end")
            assert await reader.read() == b"end"
            writer.close()

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(scenario())


def test_the_tls_handshake_has_a_timeout_even_if_the_protocol_has_none(
    certificates: Certificates, run: Run
) -> None:
    async def scenario() -> None:
        async with echoing(node_tls(certificates, "n1"), Purpose.REDIS) as (port, resources):
            context, pool = certificates.ssl_context(), resources.clients
            idle_reader, idle = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            await idle_reader.readline()
            reader, stalled = await asyncio.open_connection("127.0.0.1", port)
            await until(lambda: pool.connections == 2)
            pool.abort_stalled(limits.listeners.HANDSHAKE_TIMEOUT_MS + 1)
            assert await reader.read() == b""
            assert (pool.connections, pool.unfinished_handshakes) == (1, 1)
            idle.close()
            stalled.close()

    run(scenario())


def test_a_handshake_beyond_the_limit_replaces_the_oldest(
    certificates: Certificates, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.listeners, "TLS_HANDSHAKES_MAX", 1)

    async def scenario() -> None:
        async with echoing(node_tls(certificates, "n1"), Purpose.HTTP) as (port, resources):
            reader, stalled = await asyncio.open_connection("127.0.0.1", port)
            await until(lambda: resources.clients.tls_handshakes)
            assert await greeting(port, certificates.ssl_context()) == "None None"
            assert resources.clients.unfinished_handshakes == 1
            assert await reader.read() == b""
            stalled.close()

    run(scenario())


def test_a_client_that_does_not_read_pauses_the_protocol(
    certificates: Certificates, run: Run
) -> None:
    async def scenario() -> None:
        async with echoing(node_tls(certificates, "n1"), Purpose.HTTP) as (port, resources):
            context = certificates.ssl_context()
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            await reader.readline()
            (slot,) = resources.clients.handshaking
            echo, data = Echo.by_slot[slot], bytes(16 << 20)
            echo.transport.write(data)
            assert echo.paused
            assert echo.transport.get_write_buffer_size() > 0
            await reader.readexactly(len(data))
            assert not echo.paused
            writer.close()

    run(scenario())


def connect_in_memory(
    tls: NodeTls, context: ssl.SSLContext
) -> tuple[TlsTransport, Mock, ssl.SSLObject, ssl.MemoryBIO]:
    """Return a server after its handshake, its protocol, the client and the client's output."""
    to_client, to_server, protocol, socket = ssl.MemoryBIO(), ssl.MemoryBIO(), Mock(), Mock()
    socket.configure_mock(write=to_client.write, get_extra_info=lambda _: None)
    socket.configure_mock(is_closing=lambda: socket.abort.called, get_write_buffer_size=lambda: 0)
    client = context.wrap_bio(to_client, to_server, server_hostname="localhost")
    server = TlsTransport(tls.current.client_listeners[""], lambda _: protocol, Mock())
    server.connection_made(socket)
    while not protocol.connection_made.called:
        with contextlib.suppress(ssl.SSLWantReadError):
            client.do_handshake()
        server.data_received(to_server.read())
    return server, protocol, client, to_server


def test_a_partial_handshake_message_closes_the_connection_and_does_not_fail_the_writer(
    certificates: Certificates, tmp_path: Path
) -> None:
    context = certificates.ssl_context()
    context.keylog_filename = str(tmp_path / "secrets")
    server, _, client, _ = connect_in_memory(node_tls(certificates, "n1"), context)
    assert client.cipher() == ("TLS_AES_256_GCM_SHA384", "TLSv1.3", 256)
    lines = map(str.split, (tmp_path / "secrets").read_text().splitlines())
    (secret,) = (bytes.fromhex(line[2]) for line in lines if line[0] == "CLIENT_TRAFFIC_SECRET_0")

    def derive(label: bytes, size: int) -> bytes:  # RFC 8446, section 7.1
        info = bytes([0, size, 6 + len(label)]) + b"tls13 " + label + b"\0"
        return HKDFExpand(hashes.SHA384(), size, info).derive(secret)

    # The record has a KeyUpdate without its body, and the content type of handshake messages.
    header, content = b"\x17\x03\x03\x00\x15", b"\x18\x00\x00\x01\x16"
    sealed = AESGCM(derive(b"key", 32)).encrypt(derive(b"iv", 12), content, header)
    server.data_received(header + sealed)
    assert not server.is_closing()
    server.write(b"a reply")
    assert server.is_closing()


def test_the_end_of_the_input_waits_while_reading_is_paused(
    certificates: Certificates, run: Run
) -> None:
    async def scenario() -> None:
        tls, context = node_tls(certificates, "n1"), certificates.ssl_context()
        server, protocol, client, output = connect_in_memory(tls, context)
        protocol.data_received.side_effect = lambda _: server.pause_reading()
        client.write(b"pipelined requests")
        with contextlib.suppress(ssl.SSLWantReadError):
            client.unwrap()
        server.data_received(output.read())
        protocol.data_received.assert_called_once_with(b"pipelined requests")
        server.resume_reading()
        server.pause_reading()
        await asyncio.sleep(0)
        protocol.eof_received.assert_not_called()
        server.resume_reading()
        await until(lambda: protocol.eof_received.called)
        server.eof_received()
        protocol.eof_received.assert_called_once()

    run(scenario())


@contextlib.asynccontextmanager
async def peer_port(node: Any, tls: NodeTls | None) -> AsyncIterator[str]:
    server = await serve_peers(node, "127.0.0.1:0", resources=ListenerResources(tls=tls))
    yield f"127.0.0.1:{server.port}"
    await server.stop()


def test_peers_exchange_frames_only_under_the_node_ids_of_their_certificates(
    certificates: Certificates, node: Any, peer_node: Any, run: Run
) -> None:
    n1, n2, n3 = (node_tls(certificates, node_id) for node_id in ("n1", "n2", "n3"))

    async def send_until_answered(own: NodeTls, address: str) -> object:
        node.headers.clear()
        node.replies.clear()
        peers = PeerTransport(node, {"n2": address}, tls=own, mono_ms=lambda: 0)
        await node.until(lambda: len(node.headers) >= 3)
        peers.send(SendRequest(1, "n2", PeerHeartbeatRequest(1, 2, 3), 60_000))
        await node.until(lambda: node.replies)
        await peers.close()
        return node.replies[1]

    async def scenario() -> None:
        peer_node.peer_reply = lambda _: PeerHeartbeatResponse(4, 5, 6)
        async with peer_port(peer_node, n2) as address:
            assert isinstance(await send_until_answered(n3, address), PeerFailure)
            assert not peer_node.headers
            assert await send_until_answered(n1, address) == PeerHeartbeatResponse(4, 5, 6)
        # Here n2's frames come from a server with the certificate of n3.
        node.headers.clear()
        async with peer_port(peer_node, n3) as address:
            peers = PeerTransport(node, {"n2": address}, tls=n1)
            await until(lambda: n1.status().failed_handshakes >= 3 or node.headers)
            await peers.close()
            assert not node.headers

    run(scenario())


def test_unary_calls_verify_the_server(
    certificates: Certificates, tmp_path: Path, peer_node: Any, run: Run
) -> None:
    n1, request = node_tls(certificates, "n1"), GetRingStateRequest()
    impostors = [
        None,
        node_tls(certificates, "n3"),
        node_tls(certificates, "n2", "other"),
        node_tls(Certificates(tmp_path / "other"), "n2"),
    ]

    async def scenario() -> None:
        addresses: dict[str, str] = {}
        client = AdminClient(lambda: addresses, tls=n1)
        for tls in impostors:
            async with peer_port(peer_node, tls) as addresses["n2"]:
                assert await fetch_identity(addresses["n2"], TIMEOUT_S, n1) == ("", 0)
                failure = await client.call("n2", "GetRingState", request, 20_000, writes=True)
                assert failure.kind is ErrorKind.UNAVAILABLE
        async with peer_port(peer_node, node_tls(certificates, "n2")) as addresses["n2"]:
            assert (await fetch_identity(addresses["n2"], TIMEOUT_S, n1))[0] == "n2"
            assert await fetch_identity(addresses["n2"], TIMEOUT_S) == ("", 0)
            assert await probe_node_id(addresses["n2"], TIMEOUT_S) == "n2"
            calls = [client.call("n2", "GetRingState", request, 20_000) for _ in range(5)]
            assert [state.answered_by for state in await asyncio.gather(*calls)] == ["n2"] * 5
        await client.close()

    run(scenario())


def test_a_node_joins_and_moves_only_under_its_own_node_id(
    certificates: Certificates, node: Any, run: Run
) -> None:
    member, n9 = Member(NodeId("n9"), "host:1", "", "", 1), node_tls(certificates, "n9")

    async def scenario() -> None:
        async with peer_port(node, node_tls(certificates, "n1")) as address:
            join = partial(request_join, address, member, admit=False, timeout_s=TIMEOUT_S)
            assert isinstance(await join(), str)
            with pytest.raises(RefusedError, match="certificate is for node 'n8'"):
                await join(tls=node_tls(certificates, "n8"))
            assert isinstance(await join(tls=n9), JoinResponse)
            move = SetAddress(NodeId("n2"), "host:1")
            reason = await request_ring_change([address], 0, move, TIMEOUT_S, n9)
            assert "certificate is for node 'n9'" in reason

    run(scenario())


def test_a_revoked_node_is_rejected_in_both_directions(
    certificates: Certificates, node: Any, peer_node: Any, run: Run
) -> None:
    own, n2 = certificates.node("n1"), node_tls(certificates, "n2")
    files = {"ca_file": certificates.ca_file, "cert_file": own.cert_file, "key_file": own.key_file}
    n1 = TlsSection.model_validate({**files, "revoked_nodes": "n2,n9"}).load("n1", "")
    n3 = node_tls(certificates, "n3")

    async def scenario() -> None:
        async with peer_port(node, n1) as address:
            assert (await fetch_identity(address, TIMEOUT_S, n3))[0] == "n1"
            assert await fetch_identity(address, TIMEOUT_S, n2) == ("", 0)
        async with peer_port(peer_node, n2) as address:
            assert (await fetch_identity(address, TIMEOUT_S, n3))[0] == "n2"
            assert await fetch_identity(address, TIMEOUT_S, n1) == ("", 0)

    run(scenario())


@pytest.mark.parametrize("engine", ["nghttp2", "grpcio"])
def test_both_grpc_engines_use_reloaded_certificates(
    certificates: Certificates, node: Any, run: Run, engine: Engine
) -> None:
    tls = node_tls(certificates, "n1", required=True)

    async def is_served(port: int, credentials: grpc.ChannelCredentials) -> bool:
        options = [("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
            stub: Any = health_pb2_grpc.HealthStub(channel)
            try:
                await stub.Check(health_pb2.HealthCheckRequest(), timeout=TIMEOUT_S)
            except grpc.aio.AioRpcError:
                return False
        return True

    async def scenario() -> None:
        resources = ListenerResources(tls=tls)
        server = await serve_clients(node, node, "127.0.0.1:0", engine=engine, resources=resources)
        old = certificates.grpc_credentials(certificates.client("alice"))
        assert await is_served(server.port, old)
        assert not await is_served(server.port, certificates.grpc_credentials())
        for path in certificates.directory.iterdir():
            path.unlink()
        replaced = Certificates(certificates.directory)
        replaced.node("n1")
        await tls.reload()
        assert await is_served(server.port, replaced.grpc_credentials(replaced.client("alice")))
        assert not await is_served(server.port, old)
        await server.stop()

    run(scenario())
