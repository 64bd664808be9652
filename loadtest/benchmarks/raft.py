"""Measure failover time, idle cost and log compaction of Raft keyspaces.

    failover   Time until all groups have a leader, after startup and after a node is killed.
               Clients increment counters meanwhile, to detect lost or duplicated writes.
    idle       CPU and memory that many groups use on a node that receives no requests.
    log        Disk and memory use of a group that receives many times its size in writes, and
               the time that a wiped member needs to catch up while the writes continue.

Each benchmark starts three nodes with default settings on 127.0.0.1, and prints one JSON object per
measurement.
"""

import argparse
import asyncio
import contextlib
import functools
import json
import os
import shutil
import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from dynakv import AsyncClient
from dynakv.cli.common.connection import AdminConnection
from dynakv.errors import DynaKVError
from dynakv.v1 import raft_pb2 as pb
from loadtest.harness import systems
from loadtest.harness.connections import Target
from loadtest.harness.generator import Workload, write_keys
from loadtest.harness.systems import DynaKVCluster
from loadtest.harness.workload import ValueSizes

POLL_INTERVAL_S: Final = 0.02
WAIT_TIMEOUT_S: Final = 120.0
WRITERS: Final = 8
LOG_REPORTS: Final = 8  # The `log` benchmark prints the sizes at most this many times.
QUIESCE_S: Final = 20.0  # time for idle groups to quiesce


def print_json(**fields: object) -> None:
    """Print the fields and the current load average as one line of JSON."""
    fields["load"] = round(os.getloadavg()[0], 1)
    print(json.dumps(fields), flush=True)


def _raft_keyspace(groups: int) -> list[dict[str, object]]:
    return [{"name": "default", "mode": "raft", "groups": groups}]


async def list_groups(address: str) -> list[pb.RaftGroup]:
    """Return a node's Raft groups of the default keyspace, or [] if the node does not respond."""
    with contextlib.suppress(DynaKVError):
        async with AdminConnection([address]) as connection:
            request = pb.ListRaftGroupsRequest()
            response: pb.ListRaftGroupsResponse = await connection.administer(
                "ListRaftGroups", request, 500
            )
            return [status for status in response.groups if status.keyspace == "default"]
    return []


async def seconds_until(condition: Callable[[], Any]) -> float:
    """Poll an async condition and return the seconds until it held. Raises TimeoutError."""
    started = time.monotonic()
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while True:
            if await condition():
                break
            await asyncio.sleep(POLL_INTERVAL_S)
    return time.monotonic() - started


async def all_groups_have_leader(addresses: Sequence[str], groups: int) -> bool:
    """Return True if each of the `groups` Raft groups has its leader on one of these nodes."""
    led: dict[int, None] = {}
    for address in addresses:
        for status in await list_groups(address):
            if status.role == "leader":
                led[status.group] = None
    return len(led) == groups


# --- failover ------------------------------------------------------------------------------------


async def _increment_until_stopped(
    kv: AsyncClient, key: str, acknowledged: list[float], stop: list[bool]
) -> None:
    """Increment a key until `stop` is non-empty, recording the time of each acknowledgement."""
    while not stop:
        await kv.increment(key)
        acknowledged.append(time.monotonic())


def longest_write_outage_s(
    acknowledged: Iterable[Sequence[float]], killed: float, now: float
) -> float:
    """Return the seconds from the kill until the slowest writer's next acknowledged write.

    A writer that has had no acknowledgement since the kill counts as blocked until `now`.
    """
    after = killed + 0.01  # ignore responses that were already in flight
    return max(next((t for t in times if t > after), now) - killed for times in acknowledged)


def count_lost_and_duplicated(counts: Iterable[tuple[int, int]]) -> tuple[int, int]:
    """Return the numbers of lost and of duplicated increments.

    `counts` has one (acknowledged increments, final value) pair per key. A lost and a duplicated
    increment of the same key cancel out and are not detected.
    """
    missing = [acknowledged - found for acknowledged, found in counts]
    return sum(m for m in missing if m > 0), -sum(m for m in missing if m < 0)


async def _measure_failovers(
    cluster: DynaKVCluster, groups: int, rounds: int, started: float
) -> None:
    for address in cluster.grpc.addresses:
        await seconds_until(functools.partial(list_groups, address))
    responding_s = time.monotonic() - started
    await seconds_until(functools.partial(all_groups_have_leader, cluster.grpc.addresses, groups))
    elected_s = time.monotonic() - started
    print_json(
        measured="first leaders",
        all_responding_s=round(responding_s, 2),
        leaders_elected_s=round(elected_s, 2),
    )
    elections, gaps = [], []
    async with AsyncClient(cluster.grpc.addresses, timeout=60) as kv:
        counts: dict[str, list[float]] = {f"counter-{i}": [] for i in range(WRITERS)}
        stop: list[bool] = []
        tasks = [
            asyncio.create_task(_increment_until_stopped(kv, key, times, stop))
            for key, times in counts.items()
        ]
        for number in range(rounds):
            await asyncio.sleep(3)
            node_index = number % 3
            others = [a for i, a in enumerate(cluster.grpc.addresses) if i != node_index]
            cluster.kill(f"n{node_index}")
            killed = time.monotonic()
            elections.append(
                await seconds_until(functools.partial(all_groups_have_leader, others, groups))
            )
            await asyncio.sleep(3)
            gaps.append(longest_write_outage_s(counts.values(), killed, time.monotonic()))
            cluster.restart(f"n{node_index}")
            await seconds_until(
                functools.partial(_is_healthy, cluster.grpc.addresses[node_index], groups)
            )
        stop.append(True)
        await asyncio.gather(*tasks)
        totals = [(len(times), int(await kv.get(key) or b"0")) for key, times in counts.items()]
    lost, duplicated = count_lost_and_duplicated(totals)
    print_json(
        measured="failover",
        kills=rounds,
        leaders_elected_s=_min_median_max(elections),
        writes_resumed_s=_min_median_max(gaps),
        acknowledged=sum(map(len, counts.values())),
        lost=lost,
        duplicated=duplicated,
    )


async def _is_healthy(address: str, groups: int) -> bool:
    """Return True if a node knows the leader of every Raft group and reports no problem in any."""
    statuses = await list_groups(address)
    return len(statuses) == groups and all(
        status.leader and not status.reason for status in statuses
    )


def _min_median_max(values: list[float]) -> list[float]:
    """Return the minimum, median and maximum."""
    return [round(v, 2) for v in (min(values), statistics.median(values), max(values))]


def run_failover(options: argparse.Namespace) -> None:
    """Measure the time to elect leaders, after startup and after each kill."""
    groups = options.groups or 16
    started = time.monotonic()
    with systems.run_dynakv(_raft_keyspace(groups), wait=False) as cluster:
        asyncio.run(_measure_failovers(cluster, groups, options.rounds, started))


# --- idle groups ---------------------------------------------------------------------------------


def run_idle(options: argparse.Namespace) -> None:
    """Measure the CPU and memory use of idle nodes, with one Raft group and with many."""
    for groups in (1, options.groups or 1024):
        with systems.run_dynakv(_raft_keyspace(groups)) as cluster:
            have_leaders = functools.partial(all_groups_have_leader, cluster.grpc.addresses, groups)
            asyncio.run(seconds_until(have_leaders))
            time.sleep(QUIESCE_S)
            before = cluster.cpu_s()
            time.sleep(options.seconds)
            after = cluster.cpu_s()
            cores = [(b - a) / options.seconds for a, b in zip(before, after, strict=True)]
            awake = [
                sum(status.active for status in asyncio.run(list_groups(a)))
                for a in cluster.grpc.addresses
            ]
            print_json(
                measured="idle",
                groups=groups,
                cpu_cores=[round(used, 3) for used in cores],
                awake=awake,
                resident_mb=cluster.resident_mb(),
            )


# --- log compaction ------------------------------------------------------------------------------


async def _overwrite(target: Target, options: argparse.Namespace, megabytes: float) -> int:
    """Write all keys repeatedly until at least `megabytes` MiB are written. Return the bytes."""
    workload = Workload(options.keys, ValueSizes(options.value_bytes, options.value_bytes))
    written = 0
    while written < megabytes * (1 << 20):
        await asyncio.to_thread(write_keys, target, workload, WRITERS)
        written += options.keys * options.value_bytes
    return written


async def _print_size(cluster: DynaKVCluster, written: int) -> None:
    first_group = [
        status for status in await list_groups(cluster.grpc.addresses[0]) if not status.group
    ]
    print_json(
        measured="log",
        written_mb=written >> 20,
        on_disk_mb=cluster.stored_mb(),
        resident_mb=cluster.resident_mb(),
        entries_kept=first_group[0].entries if first_group else None,
        log_mb=first_group[0].log_bytes >> 20 if first_group else None,
    )


async def _measure_log(cluster: DynaKVCluster, options: argparse.Namespace) -> None:
    started, written = time.monotonic(), 0
    while written < options.megabytes << 20:
        written += await _overwrite(cluster.grpc, options, options.megabytes / LOG_REPORTS)
        await _print_size(cluster, written)
    state_mb = options.keys * options.value_bytes >> 20
    duration_s = time.monotonic() - started
    print_json(measured="written", mb=written >> 20, s=round(duration_s, 1), state_mb=state_mb)
    cluster.kill("n2")
    shutil.rmtree(cluster.directory / "n2")
    *others, wiped = cluster.grpc.addresses
    started = time.monotonic()
    writes = asyncio.create_task(
        _overwrite(Target("grpc", tuple(others)), options, options.more_megabytes)
    )
    cluster.restart("n2")
    catch_up_s = await seconds_until(lambda: _has_caught_up(cluster, wiped))
    written = await writes
    print_json(
        measured="wiped member",
        state_mb=state_mb,
        caught_up_s=round(catch_up_s, 1),
        mb_per_s=round(state_mb / catch_up_s, 1),
        written_meanwhile_mb=written >> 20,
        total_s=round(time.monotonic() - started, 1),
    )


async def _has_caught_up(cluster: DynaKVCluster, address: str) -> bool:
    """Return True if the node is a voter again and at most 100 log entries behind each leader."""
    statuses = await list_groups(address)
    if not statuses or any(status.reason or not status.leader for status in statuses):
        return False
    applied = {status.group: status.applied for status in statuses}
    for other in cluster.grpc.addresses:
        for status in await list_groups(other):
            if status.role == "leader" and status.commit - applied.get(status.group, 0) > 100:
                return False
            if any(f.learner for f in status.followers):
                return False
    return True


def run_log(options: argparse.Namespace) -> None:
    """Measure disk and memory use under sustained writes, and the recovery of a wiped member."""
    with systems.run_dynakv(_raft_keyspace(options.groups or 1)) as cluster:
        asyncio.run(_measure_log(cluster, options))


# --- the command line ----------------------------------------------------------------------------


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the selected benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.raft",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("benchmark", choices=("failover", "idle", "log"))
    parser.add_argument(
        "--groups",
        type=int,
        help="number of shard groups (default: 16 for failover, 1024 for idle, 1 for log)",
    )
    parser.add_argument("--rounds", type=int, default=6, help="failover: number of kills")
    parser.add_argument(
        "--seconds", type=float, default=20.0, help="idle: duration of the measurement"
    )
    parser.add_argument(
        "--megabytes",
        type=int,
        default=1024,
        help="log: minimum MiB to write before one node's data is wiped",
    )
    parser.add_argument(
        "--more-megabytes",
        type=int,
        default=128,
        help="log: minimum MiB to write while the wiped member catches up",
    )
    parser.add_argument("--value-bytes", type=int, default=64 << 10, help="log: size of each value")
    parser.add_argument("--keys", type=int, default=1_000, help="log: number of distinct keys")
    options = parser.parse_args(arguments)
    {"failover": run_failover, "idle": run_idle, "log": run_log}[options.benchmark](options)


if __name__ == "__main__":
    main()
