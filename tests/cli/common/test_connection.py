"""Failover and error mapping of `AdminConnection`."""

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TypeVar

import grpc
import pytest

from dynakv.cli.common.connection import AdminConnection
from dynakv.errors import (
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)
from dynakv.v1 import keyspaces_pb2
from tests.support.cli_store import FakeStore, serving

T = TypeVar("T")
CLOSED_PORT = "127.0.0.1:1"


def run(endpoints: list[str], use: Callable[[AdminConnection], Awaitable[T]]) -> T:
    async def connected() -> T:
        async with AdminConnection(endpoints) as connection:
            return await use(connection)

    return asyncio.run(connected())


async def write(connection: AdminConnection) -> int:
    request = keyspaces_pb2.CreateKeyspaceRequest(name="k")
    epoch: int = (await connection.administer("CreateKeyspace", request)).epoch
    return epoch


async def read(connection: AdminConnection) -> str:
    request = keyspaces_pb2.ListKeyspacesRequest()
    node_id: str = (await connection.administer("ListKeyspaces", request)).answered_by
    return node_id


def test_calls_return_the_responses_of_the_node(store: FakeStore) -> None:
    async def use(connection: AdminConnection) -> list[object]:
        state = await connection.ring_state()
        return [await write(connection), await read(connection), state.answered_by]

    assert run([store.endpoint], use) == [2, "n1", "n1"]


def test_endpoints_are_tried_in_order_until_one_connects(store: FakeStore) -> None:
    async def use(connection: AdminConnection) -> str:
        await read(connection)
        return connection.endpoint

    assert run([CLOSED_PORT, store.endpoint], use) == store.endpoint


def test_an_error_names_all_endpoints_that_were_tried() -> None:
    with pytest.raises(UnreachableError, match=r"tried 127\.0\.0\.1:1, 127\.0\.0\.1:2 "):
        run([CLOSED_PORT, "127.0.0.1:2"], read)


def test_a_write_with_unknown_outcome_is_not_retried_on_another_endpoint(store: FakeStore) -> None:
    store.failure = (grpc.StatusCode.UNAVAILABLE, None)
    with pytest.raises(UnknownOutcomeError):
        run([store.endpoint, store.endpoint], write)
    assert len(store.requests) == 1


CODES = grpc.StatusCode


@pytest.mark.parametrize(
    ("code", "retry", "write_error", "read_error"),
    [
        (CODES.INVALID_ARGUMENT, "never", UsageError, UsageError),
        (CODES.UNAVAILABLE, "safe", RefusedError, RefusedError),
        (CODES.RESOURCE_EXHAUSTED, "safe", RefusedError, RefusedError),
        (CODES.UNKNOWN, "same-stamp", UnknownOutcomeError, UnknownOutcomeError),
        # Without retry advice, the error depends on whether the call is a write.
        (CODES.UNAVAILABLE, None, UnknownOutcomeError, RefusedError),
        (CODES.DEADLINE_EXCEEDED, None, UnknownOutcomeError, RefusedError),
        (CODES.INTERNAL, None, UnknownOutcomeError, RefusedError),
        (CODES.UNIMPLEMENTED, None, UsageError, UsageError),
        (CODES.RESOURCE_EXHAUSTED, None, RefusedError, RefusedError),
    ],
)
def test_grpc_statuses_map_to_error_classes(
    store: FakeStore,
    code: grpc.StatusCode,
    retry: str | None,
    write_error: type[DynaKVError],
    read_error: type[DynaKVError],
) -> None:
    store.failure = (code, retry)
    with pytest.raises(write_error, match="injected failure"):
        run([store.endpoint], write)
    with pytest.raises(read_error, match="injected failure"):
        run([store.endpoint], read)


def test_a_refused_connection_fails_immediately() -> None:
    async def use() -> None:
        async with (
            asyncio.timeout(60),
            AdminConnection([CLOSED_PORT], connect_ms=3_600_000) as connection,
        ):
            await read(connection)

    with pytest.raises(UnreachableError):
        asyncio.run(use())


def test_an_unresponsive_endpoint_is_skipped(store: FakeStore) -> None:
    async def use(silent: str) -> str:
        async with AdminConnection([silent, store.endpoint], connect_ms=50) as connection:
            await read(connection)
            return connection.endpoint

    with socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"127.0.0.1:{listener.getsockname()[1]}"
        assert asyncio.run(use(silent)) == store.endpoint


def test_after_a_lost_call_the_next_one_goes_to_another_endpoint(store: FakeStore) -> None:
    async def use(connection: AdminConnection) -> list[str]:
        await read(connection)
        visited = [connection.endpoint]
        store.failure = (CODES.UNAVAILABLE, None)
        with pytest.raises(UnknownOutcomeError):
            await write(connection)
        store.failure = None
        await read(connection)
        return [*visited, connection.endpoint]

    alias = store.endpoint.replace("127.0.0.1", "localhost")
    assert run([store.endpoint, alias], use) == [store.endpoint, alias]


def test_a_refused_call_is_sent_to_the_other_endpoints(store: FakeStore) -> None:
    async def use(connection: AdminConnection) -> list[object]:
        written = await write(connection)
        found = await read(connection)
        return [written, found, connection.endpoint]

    cut_off = FakeStore()
    cut_off.failure = (CODES.UNAVAILABLE, "safe")
    with serving(cut_off) as first:
        assert run([first, CLOSED_PORT, store.endpoint], use) == [2, "n1", store.endpoint]
    assert len(cut_off.requests) == 1  # The second call went straight to the working node.


def test_a_call_that_all_nodes_refuse_is_sent_once_to_each(store: FakeStore) -> None:
    store.failure = (CODES.UNAVAILABLE, "safe")
    alias = store.endpoint.replace("127.0.0.1", "localhost")
    with pytest.raises(RefusedError, match=f"^{alias}: injected failure$"):
        run([store.endpoint, alias], write)
    assert len(store.requests) == 2


@contextmanager
def counting_listener() -> Iterator[tuple[str, Callable[[], int]]]:
    """Yield an endpoint that closes every connection, and a function that counts them."""
    dials: list[int] = []

    def accept(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                accepted, _ = listener.accept()
                dials.append(1)  # This comes first, because closing lets the client return.
                accepted.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept, args=(listener,))
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", lambda: len(dials)
        listener.shutdown(socket.SHUT_RDWR)
    thread.join()


def test_a_refusal_is_raised_once_each_endpoint_was_tried_once(store: FakeStore) -> None:
    store.failure = (CODES.UNAVAILABLE, "safe")
    with counting_listener() as (off, dials), counting_listener() as (off_too, dials_too):
        with pytest.raises(RefusedError, match=f"^{store.endpoint}: injected failure$"):
            run([store.endpoint, off, off_too], write)
        assert (len(store.requests), dials(), dials_too()) == (1, 1, 1)
