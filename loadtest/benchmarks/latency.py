"""Measure the latency of a single request, and compare it with its lower bound.

The benchmark sends one request at a time over one connection. A get takes at least one empty gRPC
round trip (Handshake). A durable put also needs one fsync (a 4 KiB write and fdatasync). All four
operations are measured alternately within each round, so that other load on the machine affects
them equally. The report compares their medians.

The fsync test writes to `--directory`, which must be on the same file system as the cluster's data.
By default, both it and the demo cluster use the temporary directory (TMPDIR).
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import grpc

from dynakv.client.settings import endpoints as endpoints_of
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc
from loadtest.harness.client_load import CHANNEL_OPTIONS
from loadtest.harness.systems import demo_cluster
from loadtest.harness.workload import key_name

BLOCK_BYTES: Final = 4_096
FILE_BLOCKS: Final = 256  # written in advance, so that fdatasync has no metadata to flush
CALL_TIMEOUT_S: Final = 10.0
SAMPLES_PER_ROUND: Final = 10  # consecutive samples of each operation in one round
OPERATIONS: Final = ("handshake", "get", "fsync", "put")


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the report."""
    options = _build_parser().parse_args(arguments)
    with (
        _endpoint(options.endpoints) as endpoint,
        _fsync(options.directory) as fsync,
        grpc.insecure_channel(endpoint, options=CHANNEL_OPTIONS) as channel,
    ):
        samples = measure(_prepare_operations(channel, fsync, options), options.rounds)
    report = summarize(samples)
    report["date"] = datetime.now(UTC).isoformat(timespec="seconds")
    report["load_average"] = os.getloadavg()
    if options.json:
        print(json.dumps(report))
        return
    load = os.getloadavg()[0]
    print(
        f"{report['date']}, {options.rounds * SAMPLES_PER_ROUND} samples per operation, load "
        f"average {load:.1f}"
    )
    for line in format_report(report):
        print(line)


def measure(
    requests: dict[str, Callable[[], object]],
    rounds: int,
    clock: Callable[[], float] = time.perf_counter,
) -> dict[str, list[float]]:
    """Time the operations alternately, and return the samples of each in seconds.

    An additional first round serves as warm-up and is discarded.
    """
    samples: dict[str, list[float]] = {kind: [] for kind in requests}
    for round_number in range(rounds + 1):
        for kind, request in requests.items():
            for _ in range(SAMPLES_PER_ROUND):
                started = clock()
                request()
                if round_number:
                    samples[kind].append(clock() - started)
    return samples


def summarize(samples: dict[str, list[float]]) -> dict[str, object]:
    """Return the medians in microseconds, and the ratios of get and put to the baseline.

    The baseline is one fsync plus one empty round trip.
    """
    p50 = {kind: statistics.median(times) * 1e6 for kind, times in samples.items()}
    baseline = p50["fsync"] + p50["handshake"]
    return {
        "p50_us": {kind: round(us, 1) for kind, us in p50.items()},
        "baseline_us": round(baseline, 1),
        "get_to_baseline": round(p50["get"] / baseline, 3),
        "put_to_baseline": round(p50["put"] / baseline, 3),
    }


def format_report(report: dict[str, object]) -> Iterator[str]:
    """Yield the lines of the human-readable report."""
    p50 = report["p50_us"]
    assert isinstance(p50, dict)
    yield f"{'fsync of 4 KiB':32} {p50['fsync']:10,.0f} us"
    yield f"{'empty gRPC round trip':32} {p50['handshake']:10,.0f} us"
    yield f"{'baseline (sum of both)':32} {report['baseline_us']:10,.0f} us"
    for kind in ("get", "put"):
        title = f"p50 of a single {kind}"
        yield f"{title:32} {p50[kind]:10,.0f} us   {report[f'{kind}_to_baseline']:.2f} x baseline"


def _prepare_operations(
    channel: grpc.Channel, fsync: Callable[[], None], options: argparse.Namespace
) -> dict[str, Callable[[], object]]:
    """Write the keys, and return one blocking function for each operation to be timed."""
    stub = kvstore_pb2_grpc.KVStoreStub(channel)
    value = os.urandom(options.value_bytes)
    for i in range(options.keys):
        stub.Put(
            pb.PutRequest(key=key_name(i), value=value, skip_old_value=True),
            timeout=CALL_TIMEOUT_S,
            wait_for_ready=True,
        )
    count = iter(range(sys.maxsize))

    def key() -> bytes:
        return key_name(next(count) % options.keys)

    requests = {
        "handshake": lambda: stub.Handshake(pb.HandshakeRequest(), timeout=CALL_TIMEOUT_S),
        "get": lambda: stub.Get(pb.GetRequest(key=key()), timeout=CALL_TIMEOUT_S),
        "fsync": fsync,
        "put": lambda: stub.Put(
            pb.PutRequest(key=key(), value=value, skip_old_value=True), timeout=CALL_TIMEOUT_S
        ),
    }
    return {kind: requests[kind] for kind in OPERATIONS}


@contextmanager
def _endpoint(configured: str | None) -> Iterator[str]:
    if configured:
        yield endpoints_of(configured)[0]
        return
    with demo_cluster() as endpoints:
        yield endpoints[0]


@contextmanager
def _fsync(directory: Path) -> Iterator[Callable[[], None]]:
    """Yield a function that overwrites one block of a file and waits until it is on disk."""
    block = os.urandom(BLOCK_BYTES)
    with tempfile.TemporaryFile(prefix="dynakv-latency-", dir=directory) as file:
        descriptor = file.fileno()
        for i in range(FILE_BLOCKS):
            os.pwrite(descriptor, block, i * BLOCK_BYTES)
        os.fsync(descriptor)
        blocks = iter(range(sys.maxsize))

        def call() -> None:
            os.pwrite(descriptor, block, next(blocks) % FILE_BLOCKS * BLOCK_BYTES)
            os.fdatasync(descriptor)

        yield call


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.latency",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add(
        "--endpoints",
        help="host:port of a running node; only the first is used (default: start a demo cluster)",
    )
    add(
        "--directory",
        type=Path,
        default=Path(tempfile.gettempdir()),
        help="directory for the fsync test",
    )
    add(
        "--rounds",
        type=int,
        default=50,
        help=f"number of rounds, each with {SAMPLES_PER_ROUND} samples per operation",
    )
    add("--keys", type=int, default=100, help="number of distinct keys")
    add("--value-bytes", type=int, default=100, help="size of each value")
    add("--json", action="store_true", help="print the report as JSON")
    return parser


if __name__ == "__main__":
    main()
