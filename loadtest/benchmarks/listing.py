"""Measure how fast three nodes list and count keys, in a leaderless and in a Raft keyspace.

The benchmark first writes keys with a TTL, waits until they have expired, and times KEYS, DBSIZE
and FLUSHDB on the empty keyspace. It then writes keys without a TTL, and lists and counts them
through the Redis API and the Python client. For each step it prints one JSON object with the
duration, the number of keys found and the CPU time of the three nodes together.
"""

import argparse
import random
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Final

import redis

from dynakv import Client
from dynakv.errors import DynaKVError
from loadtest.benchmarks.raft import print_json
from loadtest.harness import systems
from loadtest.harness.generator import WRITE_ATTEMPTS
from loadtest.harness.systems import DynaKVCluster
from loadtest.harness.workload import key_name

MODES: Final = ("leaderless", "raft")
BATCH_KEYS: Final = 2_000
TTL: Final = timedelta(seconds=1)
TIMEOUT_S: Final = 60.0


def _write(client: Client, indexes: Sequence[int], value: bytes, ttl: timedelta | None) -> None:
    for start in range(0, len(indexes), BATCH_KEYS):
        batch = {key_name(index): value for index in indexes[start : start + BATCH_KEYS]}
        for attempts_left in reversed(range(WRITE_ATTEMPTS)):
            try:
                client.put_many(batch, ttl=ttl)
                break
            except DynaKVError:
                if not attempts_left:
                    raise


def _measure(cluster: DynaKVCluster, mode: str, step: str, run: Callable[[], int]) -> None:
    """Time `run`, which returns the number of keys that it found, and print the result."""
    cpu_before_s, started = sum(cluster.cpu_s()), time.monotonic()
    keys = run()
    seconds = time.monotonic() - started
    print_json(
        mode=mode,
        measured=step,
        s=round(seconds, 2),
        keys=keys,
        keys_per_second=round(keys / seconds),
        nodes_cpu_s=round(sum(cluster.cpu_s()) - cpu_before_s, 2),
    )


def _run_mode(mode: str, options: argparse.Namespace) -> None:
    value = bytes(options.value_bytes)
    indexes = list(range(options.keys))
    if options.shuffle:
        random.shuffle(indexes)
    with (
        systems.run_dynakv([{"name": "default", "mode": mode}]) as cluster,
        Client(list(cluster.grpc.addresses), timeout=TIMEOUT_S) as client,
        redis.Redis.from_url(f"redis://{cluster.resp.addresses[0]}", socket_timeout=None) as resp,
    ):

        def flush() -> int:
            resp.flushdb()
            return 0

        client.delete(systems.PROBE_KEY)
        _write(client, range(options.expired), value, TTL)
        time.sleep(TTL.total_seconds() + 0.5)
        _measure(cluster, mode, "KEYS after expiry", lambda: len(resp.execute_command("KEYS", "*")))
        _measure(cluster, mode, "DBSIZE after expiry", lambda: resp.execute_command("DBSIZE"))
        _measure(cluster, mode, "FLUSHDB after expiry", flush)
        _write(client, indexes, value, None)
        steps: dict[str, Callable[[], int]] = {
            "SCAN COUNT 1000": lambda: sum(1 for _ in resp.scan_iter(count=1_000)),
            "client.list(keys_only=True)": lambda: sum(1 for _ in client.list(keys_only=True)),
            "client.list()": lambda: sum(1 for _ in client.list()),
            "client.count()": client.count,
            "DBSIZE": lambda: resp.execute_command("DBSIZE"),
        }
        for step, run in steps.items():
            _measure(cluster, mode, step, run)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.listing",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--keys", type=int, default=200_000, help="number of keys to list")
    parser.add_argument("--expired", type=int, default=30_000, help="number of keys that expire")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument(
        "--shuffle",
        action="store_true",
        help="write the keys in random order, which scatters consecutive keys over the database",
    )
    parser.add_argument("--mode", choices=MODES, help="measure only this kind of keyspace")
    options = parser.parse_args(arguments)
    for mode in [options.mode] if options.mode else MODES:
        _run_mode(mode, options)


if __name__ == "__main__":
    main()
