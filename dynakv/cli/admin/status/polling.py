"""The main loop of `dynakv-admin status`, which implements `--watch` and `--wait-for`."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

from dynakv.cli.admin.status.key_counts import KeyCount, count_keys
from dynakv.cli.admin.status.render import format_json, format_table
from dynakv.cli.common import terminal
from dynakv.cli.common.fanout import BUSY_TIMEOUT_MS, query_cluster
from dynakv.cli.common.tables import CLEAR, use_color
from dynakv.reports.cluster import ClusterStatus, Health, build_status
from dynakv.reports.text import format_duration

POLL_INTERVAL_MS: Final = 250  # Used by --wait-for.
COUNT_INTERVAL_MS: Final = 30_000  # With --watch, keys are counted only this often.

_RANK: Final = {health: rank for rank, health in enumerate(Health)}  # Lower is better.

FetchStatus = Callable[[], Awaitable[ClusterStatus]]


class StatusOptions(Struct, frozen=True):
    """The options of `dynakv-admin status`."""

    interval_ms: int = 0  # The interval of `--watch`, or 0 without it.
    wait_for: Health | None = None
    timeout_ms: int = 0  # The time limit of `--wait-for`.
    json_output: bool = False
    count_keys: bool = True


async def show(endpoints: list[str], options: StatusOptions) -> int:
    """Query the cluster and print its status as `options` specify, and return the exit code."""

    async def fetch_status() -> ClusterStatus:
        return build_status(await query_cluster(endpoints, busy_timeout_ms=BUSY_TIMEOUT_MS))

    return await poll(fetch_status, options, color=use_color(), clear=sys.stdout.isatty())


async def poll(
    fetch_status: FetchStatus, options: StatusOptions, *, color: bool, clear: bool
) -> int:
    """Fetch and print the cluster's status, and return the exit code of the last status.

    Without options, the status is fetched once. `--watch` prints it repeatedly. `--wait-for` stops
    as soon as the cluster is healthy enough or the timeout has passed. Without `--watch`, it prints
    only the last status, and changes of the summary line go to stderr.
    """
    deadline = time.monotonic() + options.timeout_ms / 1000
    last_summary = ""
    polls = 0
    counts: dict[str, KeyCount] = {}
    next_count_s = time.monotonic()
    while True:
        status = await fetch_status()
        reached = options.wait_for is not None and _RANK[status.health] <= _RANK[options.wait_for]
        timed_out = options.wait_for is not None and time.monotonic() >= deadline
        last = reached or timed_out or (options.wait_for is None and not options.interval_ms)
        if options.interval_ms or last:
            if options.count_keys and time.monotonic() >= next_count_s:
                counts = await count_keys(status)
                next_count_s = time.monotonic() + (COUNT_INTERVAL_MS / 1000 if counts else 0)
            _print_status(status, counts, options, color=color, clear=clear, first=not polls)
        elif status.summary != last_summary:
            last_summary = status.summary
            terminal.print_stderr(last_summary)
        polls += 1
        if timed_out and not reached:
            assert options.wait_for is not None
            terminal.print_stderr(
                f"dynakv-admin: the cluster was not {options.wait_for.value} within "
                f"{format_duration(options.timeout_ms)}"
            )
        if last:
            return status.exit_code
        pause_ms = options.interval_ms or POLL_INTERVAL_MS
        if options.wait_for is not None:
            pause_ms = min(pause_ms, max(0, round((deadline - time.monotonic()) * 1000)))
        await asyncio.sleep(pause_ms / 1000)


def _print_status(
    status: ClusterStatus,
    counts: dict[str, KeyCount],
    options: StatusOptions,
    *,
    color: bool,
    clear: bool,
    first: bool,
) -> None:
    if options.json_output:
        print(format_json(status, counts, indent=None if options.interval_ms else 2), flush=True)
        return
    table = format_table(status, counts, color=color)
    if options.interval_ms and clear:
        table = CLEAR + table
    elif options.interval_ms and not first:
        table = f"\n{table}"
    print(table, flush=True)
