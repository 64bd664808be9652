"""Calls to the gRPC API of a `SecuredNode`, as any of its users."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import grpc
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import Message

from dynakv.api.grpc.access.permissions import PERMISSIONS
from dynakv.api.grpc.server import serve_clients
from dynakv.transport.listener import ListenerResources
from tests.support.access_matrix import SecuredNode, credentials_of, secured_node
from tests.support.security import basic

# The method names are unique among the services.
SERVICE_OF: Final = {method: service for service, table in PERMISSIONS.items() for method in table}


class Users:
    """One connection, on which each call carries the password of some user."""

    def __init__(self, node: SecuredNode, channel: grpc.aio.Channel, endpoint: str) -> None:
        self.endpoint = endpoint
        self.node = node
        self.channel = channel

    async def call(self, user: str, method: str, request_id_header: str = "", **fields: Any) -> Any:
        """Call a method with these request fields, and return its first response."""
        path = f"/{SERVICE_OF[method]}/{method}"
        descriptor = descriptor_pool.Default().FindMethodByName(f"{SERVICE_OF[method]}.{method}")
        request: Message = message_factory.GetMessageClass(descriptor.input_type)(**fields)
        parse = message_factory.GetMessageClass(descriptor.output_type).FromString
        credentials = credentials_of(user)
        metadata = [] if credentials is None else [("authorization", basic(*credentials))]
        if request_id_header:
            metadata.append(("x-request-id", request_id_header))
        raw = request.SerializeToString()
        channel: Any = self.channel
        if not descriptor.server_streaming:
            return await channel.unary_unary(path, None, parse)(raw, metadata=metadata)
        # The request is sent together with the headers, even if the method takes a stream. If the
        # server rejects the call before a separate write, grpcio replaces the status with INTERNAL.
        stream = channel.unary_stream(path, None, parse)(raw, metadata=metadata)
        try:
            return await stream.read()
        finally:
            stream.cancel()

    async def code(self, user: str, method: str, **fields: Any) -> grpc.StatusCode:
        """Call a method, and return its status code."""
        try:
            await self.call(user, method, **fields)
        except grpc.aio.AioRpcError as error:
            return error.code()
        return grpc.StatusCode.OK


@asynccontextmanager
async def grpc_users(
    audit_file: Path | None = None,
    audited_keyspaces: tuple[str, ...] = (),
    resources: ListenerResources | None = None,
) -> AsyncIterator[Users]:
    """Start a `SecuredNode` with a client port, and connect to it."""
    async with secured_node(audit_file, audited_keyspaces) as node:
        server = await serve_clients(
            node.driver, node.admin, "127.0.0.1:0", resources=resources, snapshots=node.snapshots
        )
        endpoint = f"127.0.0.1:{server.port}"
        options = [("grpc.max_receive_message_length", -1)]
        try:
            async with grpc.aio.insecure_channel(endpoint, options) as channel:
                yield Users(node, channel, endpoint)
        finally:
            await server.stop()
