"""Lua scripts on a real cluster, whose history must be linearizable while nodes fail."""

import itertools
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from dynakv.sim.linearizability.checker import Outcome, check, overall
from dynakv.sim.linearizability.history import Operation
from dynakv.sim.linearizability.models import IMPOSSIBLE, Model, State
from dynakv.testing import Cluster

# Appends ARGV[1] to two keys, and returns their new value. An empty argument only reads them. The
# second key is not declared, so the script reads it later than the first and can see it differ.
APPEND_TO_BOTH = """
local first = redis.call('GET', KEYS[1]) or ''
if first ~= (redis.call('GET', 'second') or '') then return redis.error_reply('keys differ') end
if ARGV[1] ~= '' then redis.call('MSET', KEYS[1], first .. ARGV[1], 'second', first .. ARGV[1]) end
return first .. ARGV[1]
"""
REFUSALS = ("UNAVAILABLE", "TIMEOUT", "OVERLOADED")
WAIT_S = 120


def connect(url: str) -> redis.Redis:
    """Return a client that never repeats a command, because a repetition would be a new script."""
    retry = Retry(NoBackoff(), 0)
    return redis.Redis.from_url(
        f"{url}/1", decode_responses=True, socket_timeout=WAIT_S, retry=retry
    )


class Workload:
    """Clients that run the script and record the history."""

    def __init__(self) -> None:
        self.history: list[Operation] = []
        self.stopped = threading.Event()

    def run_client(self, process: int, url: str) -> None:
        with closing(connect(url)) as client:
            for number in itertools.count():
                if self.stopped.is_set():
                    return
                suffix = f"{process}.{number} " if number % 3 else ""
                if self.run_script(client, process, suffix) is None:
                    self.stopped.wait(0.2)

    def run_script(self, client: redis.Redis, process: int, suffix: str) -> str | None:
        operation = Operation(process, "append", "first", suffix, time.monotonic_ns())
        try:
            result = str(client.eval(APPEND_TO_BOTH, 1, "first", suffix))
        except redis.RedisError as error:
            is_expected = str(error).startswith((*REFUSALS, "UNKNOWNOUTCOME"))
            if isinstance(error, redis.ResponseError) and not is_expected:
                raise
            if suffix and not str(error).startswith(REFUSALS):
                self.history.append(operation)
            return None
        self.history.append(replace(operation, ended=time.monotonic_ns(), result=result))
        return result

    def count_writes(self) -> int:
        return sum(bool(one.value and one.ended) for one in self.history)


def step(final: str, state: State, operation: Operation) -> State:
    """Apply the script to a single copy. Only a prefix of the final value can ever be stored."""
    value = f"{state}{operation.value}"
    if not final.startswith(value):
        return IMPOSSIBLE
    return value if operation.ended is None or operation.result == value else IMPOSSIBLE


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("faults", "node_ids"),
    [
        pytest.param(["kill"], ["n2"], marks=pytest.mark.slow),
        pytest.param(["kill", "pause", "partition"], ["n1", "n2", "n3"], marks=pytest.mark.nightly),
    ],
)
def test_scripts_are_linearizable_while_nodes_fail(faults: list[str], node_ids: list[str]) -> None:
    workload = Workload()
    with Cluster() as cluster, ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(workload.run_client, i, cluster[i % 3].redis_url) for i in range(6)]

        def wait_for_writes() -> None:
            goal = workload.count_writes() + 20
            wait_until(lambda: workload.count_writes() >= goal or any(c.done() for c in clients))

        try:
            wait_for_writes()
            for fault, node in itertools.product(faults, [cluster[name] for name in node_ids]):
                actions: dict[str, tuple[Callable[[], None], Callable[[], None]]] = {
                    "kill": (node.kill, node.restart),
                    "pause": (node.pause, node.resume),
                    "partition": (partial(cluster.partition, node.node_id), cluster.heal),
                }
                inject, repair = actions[fault]
                inject()
                wait_for_writes()
                repair()
                wait_for_writes()
        finally:
            workload.stopped.set()
        for client in clients:
            client.result()
        with closing(connect(cluster.redis_url)) as reader:
            wait_until(lambda: workload.run_script(reader, 6, ""))
    final = str(workload.history[-1].result)
    # An append with an unknown outcome that is missing from the final value had no effect.
    applied = {f"{word} " for word in final.split()}
    history = [one for one in workload.history if one.ended or one.value in applied]
    verdicts = check(history, Model("append and read", "", partial(step, final)))
    assert overall(verdicts) is Outcome.LINEARIZABLE, verdicts
