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
NOBODY = "127.0.0.1:1"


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

    assert run([NOBODY, store.endpoint], use) == store.endpoint


def test_an_error_names_all_endpoints_that_were_tried() -> None:
    with pytest.raises(UnreachableError, match=r"tried 127\.0\.0\.1:1, 127\.0\.0\.1:2 "):
        run([NOBODY, "127.0.0.1:2"], read)


def test_a_call_that_failed_is_never_repeated_at_another_endpoint(store: FakeStore) -> None:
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
        # Without a word about retries only the kind of call tells what may have happened.
        (CODES.UNAVAILABLE, None, UnknownOutcomeError, RefusedError),
        (CODES.DEADLINE_EXCEEDED, None, UnknownOutcomeError, RefusedError),
        (CODES.INTERNAL, None, UnknownOutcomeError, RefusedError),
        (CODES.UNIMPLEMENTED, None, UsageError, UsageError),
        (CODES.RESOURCE_EXHAUSTED, None, RefusedError, RefusedError),
    ],
)
def test_a_status_becomes_what_the_caller_may_do_next(
    store: FakeStore,
    code: grpc.StatusCode,
    retry: str | None,
    write_error: type[DynaKVError],
    read_error: type[DynaKVError],
) -> None:
    store.failure = (code, retry)
    with pytest.raises(write_error, match="as told"):
        run([store.endpoint], write)
    with pytest.raises(read_error, match="as told"):
        run([store.endpoint], read)


def test_a_refused_connection_is_given_up_at_once() -> None:
    async def use() -> None:
        async with (
            asyncio.timeout(10),
            AdminConnection([NOBODY], connect_ms=3_600_000) as connection,
        ):
            await read(connection)

    with pytest.raises(UnreachableError):
        asyncio.run(use())


def test_an_endpoint_that_never_answers_does_not_hide_the_next(store: FakeStore) -> None:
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


def test_what_one_node_refuses_is_asked_of_the_others(store: FakeStore) -> None:
    async def use(connection: AdminConnection) -> list[object]:
        written = await write(connection)
        found = await read(connection)
        return [written, found, connection.endpoint]

    cut_off = FakeStore()
    cut_off.failure = (CODES.UNAVAILABLE, "safe")
    with serving(cut_off) as first:
        assert run([first, NOBODY, store.endpoint], use) == [2, "n1", store.endpoint]
    assert len(cut_off.requests) == 1  # the next call went where the last one was answered


def test_what_all_refuse_is_asked_of_each_once_and_names_the_last(store: FakeStore) -> None:
    store.failure = (CODES.UNAVAILABLE, "safe")
    alias = store.endpoint.replace("127.0.0.1", "localhost")
    with pytest.raises(RefusedError, match=f"^{alias}: as told$"):
        run([store.endpoint, alias], write)
    assert len(store.requests) == 2


@contextmanager
def dialled() -> Iterator[tuple[str, Callable[[], int]]]:
    """Yield an endpoint that ends each connection at once, and a count of them."""
    dials: list[int] = []

    def accept(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                accepted, _ = listener.accept()
                accepted.close()
                dials.append(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept, args=(listener,))
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", lambda: len(dials)
        listener.shutdown(socket.SHUT_RDWR)
    thread.join()


def test_a_refusal_is_raised_once_each_endpoint_was_tried_once(store: FakeStore) -> None:
    store.failure = (CODES.UNAVAILABLE, "safe")
    with dialled() as (off, dials), dialled() as (off_too, dials_too):
        with pytest.raises(RefusedError, match=f"^{store.endpoint}: as told$"):
            run([store.endpoint, off, off_too], write)
        assert (len(store.requests), dials(), dials_too()) == (1, 1, 1)
