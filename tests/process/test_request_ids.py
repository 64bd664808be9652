"""Real nodes count the requests of each API, and log failed ones under the caller's request ID."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from dynakv import AsyncClient
from dynakv.errors import DynaKVError, UsageError
from tests.support.http import http_node
from tests.support.processes import async_test, running_cluster


@pytest.mark.slow
def test_each_http_request_counts_once() -> None:
    with http_node() as client:
        client.get("/api/get", params={"key": "k"})
        client.get("/api/get", params={"key": "k", "keyspace": "missing"})
        client.get("/api/get", params={"key": "k", "level": "most"})
        client.get("/v1/keyspaces/default/keys/absent")
        lines = client.get("/metrics").text.splitlines()
    errors = [line for line in lines if line.startswith("dynakv_request_errors_total")]
    prefix = 'dynakv_request_errors_total{api="http",code="invalid",keyspace="(none)",operation='
    assert [line for line in errors if 'operation="delete"' not in line] == [
        f'{prefix}"get"}} 1.0',
        f'{prefix}"unknown"}} 1.0',
    ]
    assert 'dynakv_requests_total{api="http",keyspace="default",operation="get"} 2.0' in lines


def test_a_client_rejects_an_invalid_request_id() -> None:
    with pytest.raises(UsageError, match="request_id"):
        AsyncClient(request_id="two words")


@pytest.mark.slow
@async_test
async def test_the_log_has_the_id_of_each_failed_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_cluster(tmp_path, 2, http=True) as (cluster, _):
        node = cluster[0]

        def failures() -> dict[str, dict[str, Any]]:
            lines = [line for line in node.log_entries() if line["event"] == "request_failed"]
            return {line["request_id"]: line for line in lines if "request_id" in line}

        async def fail_over_http() -> str:
            async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
                response = await http.put(f"http://{node.http}/v1/keyspaces/default/keys/secret")
            return str(response.json()["request_id"])

        async def fail_in_python() -> str:
            async with AsyncClient(node.client, fail_fast=True, request_id="from-python") as client:
                with pytest.raises(DynaKVError):
                    await client.put("secret", "v")
            return "from-python"

        async def fail_in_command() -> str:
            monkeypatch.setenv("DYNAKV_REQUEST_ID", "from-cli")
            program = "from dynakv.cli.kv.main import main; main()"
            command = await asyncio.create_subprocess_exec(
                sys.executable, "-c", program, "get", "secret", "-e", node.client
            )
            assert await command.wait() != 0
            return "from-cli"

        async def logged_line(fail: Callable[[], Awaitable[str]]) -> dict[str, Any]:
            # The node logs only a few failures in each interval, and requests that failed while
            # the cluster started may have used them up. The test therefore repeats the request.
            while True:
                request_id = await fail()
                for _ in range(40):
                    if request_id in failures():
                        return failures()[request_id]
                    await asyncio.sleep(0.05)

        cluster[1].kill()
        lines = [await logged_line(f) for f in (fail_over_http, fail_in_python, fail_in_command)]
        assert [(line["api"], line["operation"]) for line in lines] == [
            ("http", "put"),
            ("grpc", "put"),
            ("grpc", "get"),
        ]
        assert "secret" not in node.output()
