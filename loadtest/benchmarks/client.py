"""Measure the throughput of single-key `AsyncClient` calls.

`--callers` tasks call get, and then put, in a closed loop for `--seconds` seconds each. This is
done with and without request coalescing. For comparison, the benchmark also calls an empty gRPC
handler in a separate process, which shows the minimum cost of a gRPC call.

Without `--endpoints`, it starts a three-node demo cluster. The client then shares the machine with
the cluster, so the results include the cost of both.
"""

import argparse
import asyncio
import json
import random
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable

import grpc
import grpc.aio

from dynakv import AsyncClient
from dynakv.errors import DynaKVError
from loadtest.harness.systems import demo_cluster

EMPTY_METHOD = "/empty.Empty/Nothing"


async def _measure(
    name: str, call: Callable[[], Awaitable[object]], options: argparse.Namespace
) -> None:
    """Run `call` in a closed loop from all callers, and print throughput and latency as JSON."""
    end = time.monotonic() + options.seconds
    latencies: list[float] = []
    failed = 0

    async def caller() -> None:
        nonlocal failed
        while (started := time.monotonic()) < end:
            try:
                await call()
            except DynaKVError as error:
                failed += 1
                print(f"{type(error).__name__}: {error}", file=sys.stderr)
            else:
                latencies.append(time.monotonic() - started)

    cpu = time.process_time()
    started = time.monotonic()
    await asyncio.gather(*(caller() for _ in range(options.callers)))
    seconds = time.monotonic() - started
    latencies.sort()
    summary = {
        "measured": name,
        "callers": options.callers,
        "per_second": round(len(latencies) / seconds),
        "failed": failed,
        "p50_ms": round(1000 * latencies[len(latencies) // 2], 2),
        "p99_ms": round(1000 * latencies[len(latencies) * 99 // 100], 2),
        "client_cpu_us": round(1e6 * (time.process_time() - cpu) / len(latencies), 1),
    }
    print(json.dumps(summary), flush=True)


async def _measure_client(
    endpoints: list[str], options: argparse.Namespace, coalesce: bool
) -> None:
    rng = random.Random(1)
    keys = [b"bench:%012d" % i for i in range(options.keys)]
    value = rng.randbytes(options.value_bytes)
    label = "coalesced" if coalesce else "not coalesced"
    async with AsyncClient(endpoints, coalesce=coalesce) as client:
        if coalesce:
            await client.put_many([(key, value) for key in keys])
        if "get" in options.kinds:
            await _measure(f"get, {label}", lambda: client.get(rng.choice(keys)), options)
        if "put" in options.kinds:
            await _measure(f"put, {label}", lambda: client.put(rng.choice(keys), value), options)


async def _serve_empty_handler() -> None:
    """Print a port number, and serve the empty handler on it until stdin is closed."""
    server = grpc.aio.server()

    async def nothing(_request: bytes, _context: object) -> bytes:
        return b""

    handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "Nothing": grpc.unary_unary_rpc_method_handler(nothing)
    }
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("empty.Empty", handlers),)
    )
    print(server.add_insecure_port("127.0.0.1:0"), flush=True)
    await server.start()
    await asyncio.to_thread(sys.stdin.read)
    await server.stop(1)


async def _measure_empty_handler(options: argparse.Namespace) -> None:
    command = [sys.executable, "-m", "loadtest.benchmarks.client", "--serve-nothing"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as server:  # noqa: ASYNC220
        assert server.stdout is not None
        port = int(server.stdout.readline())
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(EMPTY_METHOD)
            await _measure("empty gRPC handler", lambda: call(b"x" * 20), options)
        assert server.stdin is not None
        server.stdin.close()


async def _measure_all(endpoints: list[str], options: argparse.Namespace) -> None:
    await _measure_client(endpoints, options, coalesce=True)
    if not options.coalesced_only:
        await _measure_client(endpoints, options, coalesce=False)
        await _measure_empty_handler(options)


def main() -> None:
    """Run the benchmark and print one JSON object per measurement."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.client",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--endpoints", help="host:port,... of a running cluster (default: start a demo cluster)"
    )
    parser.add_argument("--callers", type=int, default=64, help="number of concurrent tasks")
    parser.add_argument("--keys", type=int, default=10_000, help="number of distinct keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--seconds", type=float, default=5, help="duration of each measurement")
    parser.add_argument("--kinds", default="get,put", help="operations to measure")
    parser.add_argument(
        "--coalesced-only", action="store_true", help="measure only coalesced calls"
    )
    parser.add_argument("--serve-nothing", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve_nothing:
        asyncio.run(_serve_empty_handler())
    elif options.endpoints:
        asyncio.run(_measure_all(options.endpoints.split(","), options))
    else:
        with demo_cluster() as endpoints:
            asyncio.run(_measure_all(endpoints, options))


if __name__ == "__main__":
    main()
