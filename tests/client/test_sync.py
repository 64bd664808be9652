"""Claims about `dynakv.client.sync`: nobody who calls waits for himself.

The synchronous client: threads, its background loop, and what `import dynakv` costs.
"""

import asyncio
import os
import signal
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
from dynakv.client.loop_thread import LoopThread
from dynakv.client.results import BatchError
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from tests.support.fake_servers import CODES, World, aborts


async def nothing() -> None:
    """End at once."""


def made() -> LoopThread:
    return LoopThread(AsyncClient(["127.0.0.1:1"]))


def test_a_signals_handler_may_close_the_client_that_its_thread_is_calling() -> None:
    background = made()
    background.wait(nothing())
    before = signal.signal(signal.SIGUSR1, lambda *_: background.close())
    try:
        with background._lock:  # as in the middle of a call
            os.kill(os.getpid(), signal.SIGUSR1)
            while not background._is_closed:
                pass
    finally:
        signal.signal(signal.SIGUSR1, before)
    with pytest.raises(UsageError, match="this client is closed"):
        background.wait(nothing())


def test_what_runs_in_the_clients_own_thread_is_not_waited_for_there() -> None:
    background = made()
    background.wait(nothing())
    assert background._loop is not None
    errors: list[BaseException] = []
    done = threading.Event()

    def collected() -> None:  # what a __del__ does that is run here
        try:
            background.wait(nothing())
        except UsageError as error:
            errors.append(error)
        background.close()
        done.set()

    background._loop.call_soon_threadsafe(collected)
    assert done.wait(10)
    assert len(errors) == 1
    assert background._thread is not None
    background._thread.join(10)
    assert not background._thread.is_alive()


def test_all_methods_do_what_those_of_the_asynchronous_client_do(world: World) -> None:
    with Client(world.endpoints) as client:
        written = client.put("k", "v", ttl=timedelta(days=1))
        assert client.get("k") == b"v"
        assert client.get_entry("k").stamp == written.stamp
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


def ended(call: Callable[[], object]) -> tuple[threading.Thread, list[object]]:
    """Begin a call in a thread; its result or error will be in the list."""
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
    thread, outcome = ended(lambda: calls[name](client))
    while len(world.nodes[0].script) > 994:
        time.sleep(0.01)
    client.close()
    thread.join(5)
    assert not thread.is_alive()
    assert isinstance(outcome[0], RefusedError | BatchError)


def test_a_call_that_does_not_hear_of_the_end_is_cut_off(world: World) -> None:
    client = Client(world.endpoints)
    client.get("k")
    begun = threading.Event()

    async def deaf() -> None:
        begun.set()
        await asyncio.Event().wait()

    thread, outcome = ended(lambda: client._wait(deaf()))
    assert begun.wait(5)
    client.close()
    thread.join(5)
    assert isinstance(outcome[0], UnknownOutcomeError)


def printed(script: str) -> list[str]:
    """Run a program that forks and return its lines."""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", script],
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "GRPC_ENABLE_FORK_SUPPORT": "0"},  # else gRPC crashes some children
    )
    return done.stdout.splitlines()


@pytest.mark.parametrize("is_used", [True, False])
def test_a_child_refuses_the_client_of_its_parent(is_used: bool) -> None:
    script = f"""
import asyncio, os, signal
from dynakv import AsyncClient, Client
from dynakv.errors import DynaKVError
client, other = Client("127.0.0.1:1", timeout=0.3), AsyncClient("127.0.0.1:1", timeout=0.3)
def tried(call):
    try:
        call()
    except DynaKVError as error:
        print(type(error).__name__, flush=True)
if {is_used}:
    tried(lambda: client.get("k"))
if child := os.fork():
    os.waitpid(child, 0)
    tried(lambda: client.get("k"))
else:
    signal.alarm(10)
    tried(lambda: client.get("k"))
    tried(lambda: asyncio.run(other.get("k")))
    client.close()
    asyncio.run(other.close())
    print("closed", flush=True)
    os._exit(0)
"""
    before = ["UnreachableError"] if is_used else []
    assert printed(script) == [
        *before,
        *["UsageError", "UsageError", "closed"],
        "UnreachableError",
    ]


def test_a_child_can_use_new_clients_unless_one_was_open_at_the_fork(world: World) -> None:
    script = f"""
import gc, os, signal
from dynakv import Client
from dynakv.errors import UsageError
def ask(who):
    client = Client({world.endpoints}, timeout=5)
    try:
        print(who, client.get("k"), flush=True)
    except UsageError as error:
        print(who, "was forked while a client was open" in str(error), flush=True)
    return client
def fork():
    global client
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    signal.alarm(10)
    client = None
    gc.collect()
    ask("child").close()
    os._exit(0)
client = ask("parent")
fork()
print("parent", client.get("k"), flush=True)
client.close()
fork()
"""
    assert printed(script) == ["parent None", "child True", "parent None", "child None"]


def test_a_fork_waits_until_grpc_has_shut_down(world: World) -> None:
    """gRPC stops its threads in the background, and a child forked before then cannot connect."""
    script = f"""
import os
from dynakv import Client
from dynakv.client.cluster import fork
with Client({world.endpoints}, timeout=5) as client:
    client.get("k")
answers = [True, True, False]
fork._grpc_threads_exist = lambda: answers.pop(0)
fork._shutdown_deadline_s[0] *= 2
if child := os.fork():
    os.waitpid(child, 0)
    print(answers)
else:
    os._exit(0)
"""
    assert printed(script) == ["[]"]


def test_errors_come_through_and_no_thread_stays_behind() -> None:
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


def test_a_forgotten_client_leaves_no_thread_behind(world: World) -> None:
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
        before = threading.stack_size(1 << 46)  # more than there is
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
