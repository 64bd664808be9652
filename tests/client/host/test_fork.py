"""Clients in processes that fork."""

import os
import subprocess
import sys

import pytest

from tests.support.fake_servers import World


def run_script(script: str) -> list[str]:
    """Run a program that forks and return its lines."""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", script],
        capture_output=True,
        text=True,
        check=True,
        env={
            **os.environ,
            "GRPC_ENABLE_FORK_SUPPORT": "0",
        },  # Otherwise gRPC crashes some children.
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
    assert run_script(script) == [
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
    assert run_script(script) == ["parent None", "child True", "parent None", "child None"]


def test_a_fork_waits_until_grpc_has_shut_down(world: World) -> None:
    """gRPC stops its threads in the background, and a child forked before then cannot connect."""
    script = f"""
import os
from dynakv import Client
from dynakv.client.host import fork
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
    assert run_script(script) == ["[]"]
