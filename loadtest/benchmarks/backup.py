"""Measure `dynakv-admin backup`: create an encrypted backup, verify it, and restore it.

For each mode, the benchmark fills a keyspace on three nodes, backs it up to a directory without a
rate limit, and restores it into a new cluster of three nodes. It then compares a sample of the
values and the number of keys. The values compress to about half of their size.

It prints a Markdown table. The CPU time is the sum for the three nodes and the command, so it
predicts the duration on machines with other numbers of cores. With `--client`, one client reads and
writes another keyspace throughout. The table then shows its latency, and the nodes slow the backup
down in its favour.
"""

import argparse
import contextlib
import os
import resource
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from hashlib import shake_128
from pathlib import Path
from typing import Final

from dynakv import Client
from loadtest.harness import systems
from loadtest.harness.generator import LoadError, percentile_ms
from loadtest.harness.systems import DynaKVCluster
from loadtest.report import tables

PROGRAM: Final = "python -m loadtest.benchmarks.backup"
MODES: Final = ("leaderless", "raft")
KEYSPACE: Final = "data"
BATCH_BYTES: Final = 1 << 20
BATCH_KEYS_MAX: Final = 1_000
SAMPLE_KEYS: Final = 500
TIMEOUT_S: Final = 60.0
IDLE_S: Final = 2.0


def _key(number: int) -> bytes:
    return b"key:%012d" % number


def _value(number: int, size: int) -> bytes:
    return shake_128(_key(number)).hexdigest((size + 1) // 2).encode()[:size]


def _connect(cluster: DynaKVCluster, keyspace: str) -> Client:
    return Client(",".join(cluster.grpc.addresses), keyspace=keyspace, timeout=TIMEOUT_S)


def _command_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextlib.contextmanager
def _client_load(cluster: DynaKVCluster) -> Iterator[list[float]]:
    """Write and read one key in turn, and collect the latencies in microseconds."""
    latencies_us: list[float] = []
    stop = threading.Event()

    def run(client: Client) -> None:
        while not stop.is_set():
            for request in (lambda: client.put("probe", "x"), lambda: client.get("probe")):
                started_s = time.perf_counter()
                request()
                latencies_us.append((time.perf_counter() - started_s) * 1e6)

    with _connect(cluster, "default") as client, ThreadPoolExecutor(1) as pool:
        running = pool.submit(run, client)
        try:
            yield latencies_us
        finally:
            stop.set()
            running.result()


class Benchmark:
    """The steps for one mode. Each adds a line to `lines`."""

    def __init__(self, mode: str, options: argparse.Namespace, directory: Path) -> None:
        """Prepare to write the backup and its key to `directory`."""
        self._mode = mode
        self._options = options
        self._keys = max(options.megabytes * 10**6 // options.value_bytes, 1)
        self._location = str(directory / "backups")
        self._key_file = directory / "key"
        self._key_file.touch(0o600)
        self._key_file.write_text(secrets.token_hex(32))
        self.lines: list[list[str]] = []

    def run(self) -> None:
        """Run all steps. Raises LoadError if a command fails or the restored data differs."""
        unlimited = ("--bytes-per-second", "0")
        keyspaces = ({"name": "default"}, {"name": KEYSPACE, "mode": self._mode})
        with systems.run_dynakv(keyspaces) as cluster:
            with self._measure("ordinary puts", cluster):
                self._fill(cluster)
            if self._options.client:
                with self._measure("idle", cluster):
                    time.sleep(IDLE_S)
            self._admin(
                cluster, "create", "--to", self._location, "--keyspace", KEYSPACE, *unlimited
            )
        with systems.run_dynakv() as cluster:
            self._admin(cluster, "verify", "--from", self._location)
            self._admin(cluster, "restore", "--from", self._location, *unlimited)
            self._compare(cluster)

    def _fill(self, cluster: DynaKVCluster) -> None:
        size = self._options.value_bytes
        step = min(max(BATCH_BYTES // size, 1), BATCH_KEYS_MAX)
        with _connect(cluster, KEYSPACE) as client, ThreadPoolExecutor(2) as pool:

            def write(first: int) -> None:
                numbers = range(first, min(first + step, self._keys))
                client.put_many([(_key(number), _value(number, size)) for number in numbers])

            list(pool.map(write, range(0, self._keys, step)))

    def _compare(self, cluster: DynaKVCluster) -> None:
        with _connect(cluster, KEYSPACE) as client:
            if (count := client.count(start=_key(0), end=_key(self._keys))) != self._keys:
                raise LoadError(f"{count} of {self._keys} keys were restored")
            for number in range(0, self._keys, max(self._keys // SAMPLE_KEYS, 1)):
                if client.get(_key(number)) != _value(number, self._options.value_bytes):
                    raise LoadError(f"the restored value of {_key(number)!r} is wrong")

    def _admin(self, cluster: DynaKVCluster, verb: str, *arguments: str) -> None:
        command = [sys.executable, "-m", "dynakv.cli.admin", "backup", verb, *arguments]
        environment = os.environ | {
            "DYNAKV_ENDPOINTS": ",".join(cluster.grpc.addresses),
            "DYNAKV_BACKUP_KEY_FILE": str(self._key_file),
        }
        with self._measure(f"backup {verb}", cluster):
            result = subprocess.run(
                command, env=environment, capture_output=True, text=True, check=False
            )
        if result.returncode:
            raise LoadError(f"backup {verb} failed: {result.stderr}")

    @contextlib.contextmanager
    def _measure(self, step: str, cluster: DynaKVCluster) -> Iterator[None]:
        load = (
            _client_load(cluster) if self._options.client else contextlib.nullcontext(list[float]())
        )
        with load as latencies_us:
            started_s, cpu_s = time.monotonic(), sum(cluster.cpu_s()) + _command_cpu_s()
            yield
            seconds = time.monotonic() - started_s
            cpu_s = sum(cluster.cpu_s()) + _command_cpu_s() - cpu_s
        rate = "" if step == "idle" else f"{self._options.megabytes / seconds:,.1f}"
        line = [self._mode, step, f"{seconds:,.1f}", rate, f"{cpu_s:,.1f}"]
        line.append(f"{cluster.resident_mb(peak=True):,}")
        if self._options.client:
            line += [f"{percentile_ms(latencies_us, percent):,.1f}" for percent in (50, 99)]
        self.lines.append(line)
        print(*line, sep=", ", file=sys.stderr)


def _parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=PROGRAM, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--modes", nargs="+", choices=MODES, default=MODES, help="default: both")
    add("--megabytes", type=int, default=1_000, help="total size of the values (default: 1000)")
    add("--value-bytes", type=int, default=1_000, help="value size (default: 1000)")
    add("--client", action="store_true", help="also measure the latency of one client")
    options = parser.parse_args(arguments)
    if min(options.megabytes, options.value_bytes) <= 0:
        parser.error("--megabytes and --value-bytes must be greater than 0")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the table."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = _parse_options(arguments)
    lines = [["Mode", "Step", "Seconds", "MB/s", "CPU seconds", "Peak MiB of a node"]]
    if options.client:
        lines[0] += ["Client p50, ms", "Client p99, ms"]
    try:
        for mode in options.modes:
            with tempfile.TemporaryDirectory(prefix="loadtest-") as directory:
                benchmark = Benchmark(mode, options, Path(directory))
                benchmark.run()
            lines += benchmark.lines
    except (LoadError, OSError) as error:
        sys.exit(f"The benchmark failed: {error}")
    command, table = " ".join([PROGRAM, *arguments]), tables.format_table(lines, text_columns=2)
    print(f"Measured on {datetime.now(UTC):%Y-%m-%d} with `{command}`.\n\n{table}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers are then stopped.
    main()
