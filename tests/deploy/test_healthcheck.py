"""Tests of the container health check script against a real gRPC health service."""

import importlib.util
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from dynakv.api.grpc.kv import SERVICE
from dynakv.cli.demo import cluster
from tests.deploy.files import DEPLOY
from tests.support.security import Certificates

States = health_pb2.HealthCheckResponse


def load_script() -> ModuleType:
    spec = importlib.util.spec_from_file_location("healthcheck", DEPLOY / "healthcheck.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def health_server() -> Iterator[tuple[health.HealthServicer, int]]:
    server = grpc.server(ThreadPoolExecutor(2))
    servicer = health.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield servicer, port
    server.stop(None).wait()


def run_healthcheck(monkeypatch: pytest.MonkeyPatch, *args: str) -> int:
    monkeypatch.setattr(sys, "argv", ["healthcheck.py", *args])
    return int(load_script().main())


@pytest.mark.parametrize(("state", "expected"), [(States.SERVING, 0), (States.NOT_SERVING, 1)])
def test_node_is_healthy_only_while_serving(
    health_server: tuple[health.HealthServicer, int],
    state: int,
    expected: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    servicer, port = health_server
    servicer.set(SERVICE.full_name, state)
    assert run_healthcheck(monkeypatch, f"127.0.0.1:{port}") == expected


def test_wildcard_address_is_checked_on_loopback(
    health_server: tuple[health.HealthServicer, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    servicer, port = health_server
    servicer.set(SERVICE.full_name, States.SERVING)
    monkeypatch.setenv("DYNAKV__LISTEN__CLIENT", f"0.0.0.0:{port}")
    assert run_healthcheck(monkeypatch) == 0


@pytest.mark.slow
def test_address_comes_from_config_file_unless_the_variable_is_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    node = cluster.make_plan(1, 0, None).nodes[0]
    file = tmp_path / "dynakv.toml"
    file.write_text(
        f'node.data_dir = "{tmp_path / "n1"}"\n'
        f'[listen]\nclient = "{node.client}"\npeer = "{node.peer}"\n'
    )
    monkeypatch.setenv("DYNAKV_CONFIG", str(file))
    command = [sys.executable, "-m", "dynakv", "start"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as running:
        try:
            deadline = time.monotonic() + 30
            while run_healthcheck(monkeypatch):
                assert time.monotonic() < deadline
                time.sleep(0.1)
            assert f"{node.client}: SERVING" in capsys.readouterr().out
            monkeypatch.setenv("DYNAKV__LISTEN__CLIENT", "127.0.0.1:1")  # overrides the file
            assert run_healthcheck(monkeypatch) == 1
        finally:
            running.kill()


@pytest.mark.parametrize("host", ["db1.example.com", "10.0.0.1"])
def test_tls_works_if_client_certificates_are_required_and_loopback_is_not_listed(
    host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificates = Certificates(tmp_path)
    files = certificates.node("n7", hosts=[host])
    pair = (files.key_file.read_bytes(), files.cert_file.read_bytes())
    credentials = grpc.ssl_server_credentials([pair], certificates.ca_file.read_bytes(), True)
    server = grpc.server(ThreadPoolExecutor(2))
    servicer = health.HealthServicer()
    servicer.set(SERVICE.full_name, States.SERVING)
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    address = f"127.0.0.1:{server.add_secure_port('127.0.0.1:0', credentials)}"
    server.start()
    try:
        assert run_healthcheck(monkeypatch, address) == 1
        monkeypatch.setenv("DYNAKV__TLS__CERTS_DIR", str(tmp_path))
        monkeypatch.setenv("DYNAKV__NODE__ID", "n7")
        assert run_healthcheck(monkeypatch, address) == 0
    finally:
        server.stop(None).wait()


def test_unreachable_node_is_unhealthy(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_healthcheck(monkeypatch, "127.0.0.1:1") == 1
    assert "127.0.0.1:1: UNAVAILABLE" in capsys.readouterr().out
