"""The synchronous client: its methods, closing, and the lazy exports of `dynakv`."""

import asyncio
import inspect
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import dynakv
from dynakv import Client
from dynakv.client.aio import AsyncClient
from dynakv.client.results import BatchError
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from tests.support.fake_servers import CODES, World, aborts, present


def test_all_methods_do_what_those_of_the_asynchronous_client_do(world: World) -> None:
    with Client(world.endpoints) as client:
        written = client.put("k", "v", ttl=timedelta(days=1))
        assert client.get("k") == b"v"
        assert present(client.get_entry("k")).stamp == written.stamp
        assert (client.exists("k"), client.ttl("absent")) == (True, None)
        assert client.expire("k", timedelta(seconds=1))
        assert client.persist("k")
        assert client.delete("k").stamp > written.stamp
        client.put_many([("a", "1"), ("b", "2"), ("c", "3")])
        assert client.get_many(["a", "b"]) == [b"1", b"2"]
        client.delete_many(["b"])
        with client.pipeline() as pipe:
            pipe.put("p", "1")
            read = pipe.get("p")
        assert read.result() == b"1"
        assert client.pipeline().execute() == []
        world.values.pop(b"k")
        world.values.pop(b"b")
        assert [entry.key for entry in client.list()] == [b"a", b"c", b"p"]
        assert client.count(prefix="a") == 1
        assert len(client.ring().members) == 3


def test_threads_share_a_client(world: World) -> None:
    with Client(world.endpoints) as client, ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda i: client.put(f"k{i}", str(i)), range(200)))
        found = list(pool.map(lambda i: client.get(f"k{i}"), range(200)))
    assert found == [str(i).encode() for i in range(200)]


CALLS: list[Callable[[Client], object]] = [
    lambda c: c.get("k"),
    lambda c: c.put("k", "v"),
    lambda c: c.get_many(["k"]),
    lambda c: list(c.list()),
    lambda c: c.ring(),
    lambda c: c.pipeline().execute(),
]


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("is_used", [True, False])
def test_a_closed_client_refuses_calls(
    world: World, call: Callable[[Client], object], is_used: bool
) -> None:
    client = Client(world.endpoints)
    if is_used:
        client.get("k")
    client.close()
    client.close()
    with pytest.raises(UsageError, match="this client is closed; nothing was sent"):
        call(client)


def start_in_thread(call: Callable[[], object]) -> tuple[threading.Thread, list[object]]:
    """Start a call in a thread. Its result or error is appended to the returned list."""
    outcome: list[object] = []

    def run() -> None:
        try:
            outcome.append(call())
        except DynaKVError as error:
            outcome.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread, outcome


@pytest.mark.parametrize("name", ["get", "get_many", "list", "pipeline"])
@pytest.mark.slow
def test_closing_ends_the_calls_of_other_threads(world: World, name: str) -> None:
    def pipeline(client: Client) -> object:
        with client.pipeline() as pipe:
            return pipe.get("k")

    calls: dict[str, Callable[[Client], object]] = {
        "get": lambda c: c.get("k"),
        "get_many": lambda c: c.get_many(["k"]),
        "list": lambda c: list(c.list()),
        "pipeline": pipeline,
    }
    client = Client(world.endpoints)
    client.get("k")
    # Refused until the waits between the attempts are long.
    world.script(*[aborts(CODES.UNAVAILABLE, "safe")] * 1_000)
    thread, outcome = start_in_thread(lambda: calls[name](client))
    while len(world.nodes[0].script) > 994:
        time.sleep(0.01)
    client.close()
    thread.join(5)
    assert not thread.is_alive()
    assert isinstance(outcome[0], RefusedError | BatchError)


def test_closing_cancels_a_call_that_does_not_finish(world: World) -> None:
    client = Client(world.endpoints)
    client.get("k")
    begun = threading.Event()

    async def stuck() -> None:
        begun.set()
        await asyncio.Event().wait()

    thread, outcome = start_in_thread(lambda: client._wait(stuck()))
    assert begun.wait(5)
    client.close()
    thread.join(5)
    assert isinstance(outcome[0], UnknownOutcomeError)


def test_errors_propagate_and_closing_stops_the_thread() -> None:
    before = threading.active_count()
    with Client("127.0.0.1:1", timeout=0.05) as client:
        with pytest.raises(UsageError, match="key has 0 bytes"):
            client.get("")
        with pytest.raises(RefusedError, match=r"tried 127\.0\.0\.1:1;"):
            client.get("k")
        with pytest.raises(RefusedError, match="no endpoint answered"), client.pipeline() as pipe:
            later = pipe.get("k")
        with pytest.raises(RefusedError, match="no endpoint answered"):
            later.result()
    assert threading.active_count() == before


def test_a_garbage_collected_client_stops_its_thread(world: World) -> None:
    before = set(threading.enumerate())
    client: Client | None = Client(world.endpoints)
    assert client is not None
    client.get("k")
    keyspaces, pipe = client.keyspaces, client.pipeline()
    (thread,) = set(threading.enumerate()) - before
    client = None
    assert len(keyspaces.list().keyspaces) == 2
    assert pipe.execute() == []
    del keyspaces
    with pytest.warns(ResourceWarning, match=r"a dynakv\.Client was not closed"):
        del pipe
    thread.join(5)
    assert not thread.is_alive()


def test_a_client_whose_thread_could_not_start_tries_again_with_the_next_call() -> None:
    with Client("127.0.0.1:1", timeout=0.05) as client:
        before = threading.stack_size(1 << 46)  # Too large to allocate.
        try:
            with pytest.raises(RuntimeError, match="can't start new thread"):
                client.get("k")
        finally:
            threading.stack_size(before)
        with pytest.raises(RefusedError, match="no endpoint answered"):
            client.get("k")


def test_a_batch_error_names_its_first_entry() -> None:
    error = BatchError(["fine", UsageError("no")])
    assert str(error) == "1 of 2 entries failed; entry 1: UsageError: no"


def test_importing_the_package_imports_no_client() -> None:
    script = "import dynakv, sys; print([m for m in ('grpc', 'asyncio') if m in sys.modules])"
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"


def test_the_package_has_no_other_names() -> None:
    with pytest.raises(AttributeError, match="module 'dynakv' has no attribute 'Klient'"):
        getattr(dynakv, "Klient")  # noqa: B009


def test_every_exported_name_can_be_imported() -> None:
    assert all(hasattr(dynakv, name) for name in dynakv.__all__)
    assert set(dynakv.__all__) <= set(dir(dynakv))


@pytest.mark.parametrize(
    ("sync_class", "async_class"),
    [(Client, AsyncClient), (dynakv.Keyspaces, dynakv.AsyncKeyspaces)],
)
def test_sync_and_async_methods_have_the_same_documented_arguments(
    sync_class: type, async_class: type
) -> None:
    def public_methods(cls: type) -> dict[str, Callable[..., object]]:
        methods = inspect.getmembers(cls, inspect.isfunction)
        return {name: method for name, method in methods if not name.startswith("_")}

    sync_methods, async_methods = public_methods(sync_class), public_methods(async_class)
    assert sync_methods.keys() == async_methods.keys()
    for name in sync_methods.keys() - {"close"}:
        parameters = inspect.signature(sync_methods[name]).parameters
        assert parameters == inspect.signature(async_methods[name]).parameters
        labels = [*list(parameters)[1:], "Returns", "Raises"]
        for method in (sync_methods[name], async_methods[name]):
            lines = [line.strip() for line in str(method.__doc__).splitlines()]
            documented = {line.partition(":")[0] for line in lines if ":" in line}
            assert documented >= set(labels), name
