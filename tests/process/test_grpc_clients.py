"""grpc-go, grpcio, grpcurl and h2spec work against a real node with the `nghttp2` engine.

tests/api/grpc/engine/test_servicer.py has more cases for grpcio.
"""

import asyncio
import base64
import itertools
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import orjson
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import (
    TEST_TIMEOUT_S,
    Clients,
    Cluster,
    async_test,
    format_error,
    retry_advice,
    running_cluster,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

VALUE_BYTES_MAX = limits.api.VALUE_BYTES_HARD_MAX
WATCH = "grpc.health.v1.Health/Watch"


def require_program(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"{name} is not installed")


def run_program(*command: str | Path, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        command, input=stdin, capture_output=True, timeout=TEST_TIMEOUT_S, check=False
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with unstarted_cluster(tmp_path_factory.mktemp("clients"), 1) as cluster:
        yield cluster


async def start(cluster: Cluster) -> None:
    """Start the node unless it is running, and wait until it accepts writes."""
    await cluster.start({"DYNAKV__LIMITS__VALUE_BYTES_MAX": str(VALUE_BYTES_MAX)})
    async with Clients(cluster) as clients:
        await clients.wait_writable()


async def check_writes(cluster: Cluster, acknowledged: dict[bytes, bool]) -> None:
    """Restart the drained node, and check that it has exactly the writes that it acknowledged."""
    assert await cluster[0].wait_for_exit() == 0
    assert "Traceback" not in cluster[0].output()
    await start(cluster)
    keys, count = list(acknowledged), limits.api.REQUEST_KEYS_MAX
    async with Clients(cluster) as clients:
        for part in (keys[i : i + count] for i in range(0, len(keys), count)):
            request = pb.PipelineRequest(steps=[pb.Step(get=pb.GetStep(keys=part))])
            values = (await clients[0].Pipeline(request, timeout=30)).results[0].get.values
            assert list(values) == [key if acknowledged[key] else b"" for key in part]


# --- grpc-go ---------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def go_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    go, source = require_program("go"), Path(__file__).parent / "grpc_go"
    if (download := run_program(go, "-C", source, "mod", "download")).returncode:
        pytest.skip(f"go cannot get the modules: {download.stderr.decode():.300}")
    program = tmp_path_factory.mktemp("go") / "grpcgo"
    build = run_program(go, "-C", source, "build", "-buildvcs=false", "-o", program)
    assert build.returncode == 0, build.stderr.decode()
    return program


@pytest.mark.parametrize("check", ["values", "deadlines"])
@async_test
async def test_grpc_go(go_client: Path, cluster: Cluster, check: str) -> None:
    await start(cluster)
    result = run_program(go_client, check, cluster[0].client)
    assert result.returncode == 0, result.stderr.decode()


@async_test
async def test_grpc_go_sees_a_shutdown_and_gets_no_ambiguous_error(
    go_client: Path, cluster: Cluster
) -> None:
    await start(cluster)
    command = [str(go_client), "shutdown", cluster[0].client]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:  # noqa: ASYNC220
        assert process.stdout is not None
        assert process.stdout.readline() == b"loaded\n"
        cluster[0].send(signal.SIGTERM)
        lines = [line.split() for line in process.stdout]
    assert process.returncode == 0
    await check_writes(cluster, {key: outcome == b"acknowledged" for outcome, key in lines})


# --- grpcio ----------------------------------------------------------------------------------


async def write_until_stopped(stub: Any, writer: int, acknowledged: dict[bytes, bool]) -> None:
    for i in itertools.count():
        key = b"grpcio-%d-%d" % (writer, i)
        try:
            await stub.Put(pb.PutRequest(key=key, value=key, skip_old_value=True), timeout=60)
        except grpc.aio.AioRpcError as error:
            assert error.code() == grpc.StatusCode.UNAVAILABLE, format_error(error)  # noqa: PT017
            acknowledged[key] = False
            if retry_advice(error) is None:
                return
        else:
            acknowledged[key] = True


@async_test
async def test_grpcio_sees_a_shutdown_and_gets_no_ambiguous_error(cluster: Cluster) -> None:
    await start(cluster)
    acknowledged: dict[bytes, bool] = {}
    async with Clients(cluster) as clients, grpc.aio.insecure_channel(cluster[0].client) as channel:
        health: Any = HealthStub(channel)
        leaving, staying = (health.Watch(HealthCheckRequest()) for _ in range(2))
        for watch in (leaving, staying):
            assert (await watch.read()).status == HealthCheckResponse.SERVING
        leaving.cancel()
        writers = asyncio.gather(
            *(write_until_stopped(clients[0], i, acknowledged) for i in range(32))
        )
        await wait_until(lambda: len(acknowledged) > 500, "the writers are busy")
        cluster[0].send(signal.SIGTERM)
        assert (await staying.read()).status == HealthCheckResponse.NOT_SERVING
        # The node ends the watch, which would otherwise delay its exit.
        assert await staying.read() is grpc.aio.EOF
        await writers
    await check_writes(cluster, acknowledged)


# --- grpcurl ---------------------------------------------------------------------------------


def grpcurl(*arguments: str, request: object = None) -> subprocess.CompletedProcess[bytes]:
    options = ["-plaintext", "-max-msg-sz", str(limits.transport.MESSAGE_BYTES_MAX)]
    options += [] if request is None else ["-d", "@"]
    return run_program(
        require_program("grpcurl"), *options, *arguments, stdin=orjson.dumps(request)
    )


@async_test
async def test_grpcurl(cluster: Cluster) -> None:
    require_program("grpcurl")
    await start(cluster)
    client, peer = cluster[0].client, cluster[0].peer
    assert b"dynakv.v1.KVStore\n" in grpcurl(client, "list").stdout
    assert b"rpc Replicate" in grpcurl(peer, "describe", "dynakv.v1.NodeInternal").stdout

    value = base64.b64encode(os.urandom(VALUE_BYTES_MAX)).decode()
    put = grpcurl(client, "dynakv.v1.KVStore/Put", request={"key": "YQ==", "value": value})
    assert put.returncode == 0, put.stderr
    get = grpcurl(client, "dynakv.v1.KVStore/Get", request={"key": "YQ=="})
    assert orjson.loads(get.stdout)["value"] == value
    assert b"Code: InvalidArgument" in grpcurl(client, "dynakv.v1.KVStore/Get", request={}).stderr

    for seconds in (1, 4, 16):  # On a busy machine, the deadline may pass before the call starts.
        watch = grpcurl("-max-time", str(seconds), client, WATCH)
        if watch.stdout:
            break
    assert orjson.loads(watch.stdout) == {"status": "SERVING"}
    assert b"Code: DeadlineExceeded" in watch.stderr


# --- h2spec ----------------------------------------------------------------------------------


@pytest.mark.nightly
@async_test
async def test_h2spec_does_no_worse_than_on_grpcio(tmp_path: Path) -> None:
    h2spec = require_program("h2spec")
    passed, reports = {}, {}
    for engine in ("nghttp2", "grpcio"):
        (tmp_path / engine).mkdir()
        env = {"DYNAKV__LISTEN__GRPC_ENGINE": engine}
        async with running_cluster(tmp_path / engine, 1, env) as (cluster, clients):
            host, port = parse_address(cluster[0].client)
            report = run_program(h2spec, "-h", host, "-p", str(port), "-o", "1").stdout.decode()
            await clients.wait_writable()
        summary = re.search(r"\d+ tests, (\d+) passed.*", report)
        assert summary is not None, report
        passed[engine], reports[engine] = int(summary[1]), report.partition("Failures:")[2]
    assert passed["nghttp2"] >= passed["grpcio"], reports["nghttp2"]
