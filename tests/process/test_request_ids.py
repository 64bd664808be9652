"""Real nodes count the requests of each API, and log failed ones under the caller's request ID."""

import asyncio
import sys
from pathlib import Path
from typing import Any

import httpx
import pytest

from dynakv import AsyncClient
from dynakv.errors import DynaKVError, UsageError
from tests.support.http import http_node
from tests.support.processes import async_test, running_cluster, wait_until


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

        cluster[1].kill()
        async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
            response = await http.put(f"http://{node.http}/v1/keyspaces/default/keys/secret")
        generated_id = response.json()["request_id"]
        async with AsyncClient(node.client, fail_fast=True, request_id="from-python") as client:
            with pytest.raises(DynaKVError):
                await client.put("secret", "v")
        monkeypatch.setenv("DYNAKV_REQUEST_ID", "from-cli")
        command = [
            "-c",
            "from dynakv.cli.kv.main import main; main()",
            "get",
            "secret",
            "-e",
            node.client,
        ]
        assert await (await asyncio.create_subprocess_exec(sys.executable, *command)).wait() != 0
        await wait_until(lambda: len(failures()) == 3, "three failures in the log")
        assert {key: (line["api"], line["operation"]) for key, line in failures().items()} == {
            generated_id: ("http", "put"),
            "from-python": ("grpc", "put"),
            "from-cli": ("grpc", "get"),
        }
        assert "secret" not in node.output()
