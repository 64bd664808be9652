"""Clients in processes that fork."""

import pytest

from tests.support.fake_servers import World
from tests.support.scripts import run_script

FORK = """
import asyncio, os, signal, sys, threading, traceback
from dynakv import AsyncClient, Client, UsageError
def in_child(work):
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    signal.alarm(50)
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
"""


def test_a_connected_client_works_in_both_processes_with_different_writer_ids(world: World) -> None:
    script = f"""{FORK}
client, unused = Client({world.endpoints}, timeout=30), AsyncClient({world.endpoints}, timeout=30)
entries = client.list()
first = client.put("k", "parent").stamp
def work():
    print([entry.value for entry in entries])
    stamp = client.put("k", "child").stamp
    print(stamp > first, stamp.writer != first.writer)
    client.close()
    print(asyncio.run(unused.get("k")))
in_child(work)
print(client.get("k"), client.put("k", "again").stamp.writer == first.writer)
client.close()
"""
    assert run_script(script) == ["[b'parent']", "True True", "b'child'", "b'child' True"]


@pytest.mark.nightly
def test_forks_do_not_disturb_the_calls_of_other_threads(world: World) -> None:
    script = f"""{FORK}
from concurrent.futures import ThreadPoolExecutor
client, done = Client({world.endpoints}, timeout=30), threading.Event()
def write():
    while not done.is_set():
        client.put("k", "v")
with ThreadPoolExecutor() as pool:
    writers = [pool.submit(write) for _ in range(3)]
    try:
        for i in range(40):
            client.put("before", "v")
            in_child(lambda: client.put(f"child{{i}}", "v"))
    finally:
        done.set()
print([writer.result() for writer in writers], len(list(client.list(prefix="child"))))
"""
    assert run_script(script) == ["[None, None, None] 40"]


@pytest.mark.slow
def test_a_child_fails_at_once_if_an_async_client_was_connected(world: World) -> None:
    script = f"""{FORK}
def ask():
    try:
        with Client({world.endpoints}, timeout=30) as new:
            print(new.get("k"))
    except UsageError as error:
        print("close every AsyncClient before the fork" in str(error))
loop, client = asyncio.new_event_loop(), AsyncClient({world.endpoints}, timeout=30)
loop.run_until_complete(client.get("k"))
in_child(ask)
print(loop.run_until_complete(client.get("k")))
loop.run_until_complete(client.close())
in_child(ask)
"""
    assert run_script(script, GRPC_ENABLE_FORK_SUPPORT="0") == ["True", "None", "None"]


@pytest.mark.slow
def test_a_fork_waits_until_grpc_has_shut_down(world: World) -> None:
    """gRPC stops its threads in the background, and a child forked before then cannot connect."""
    script = f"""{FORK}
from dynakv.client.host import fork
with Client({world.endpoints}, timeout=30) as client:
    client.get("k")
answers = [True, True, False]
fork._grpc_threads_exist = lambda: answers.pop(0)
fork._channels.shutdown_deadline_s *= 2
in_child(lambda: None)
print(answers)
"""
    assert run_script(script, GRPC_ENABLE_FORK_SUPPORT="0") == ["[]"]
