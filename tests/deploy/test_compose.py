"""Tests of compose.yaml. They check its settings directly and need no container engine."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path

import pytest
import yaml

from dynakv import limits
from dynakv.cli.demo import cluster
from dynakv.server.config.load import load
from dynakv.server.config.schema import ServerConfig
from tests.deploy.files import DEPLOY, assert_secure, compose, image_environment, instructions
from tests.support.processes import unstarted_cluster
from tests.support.programs import needs

SERVICES = ("n1", "n2", "n3")
MONITORING = ("monitoring-setup", "prometheus", "grafana")
SECRETS = "/run/dynakv"


def environment(service: str) -> dict[str, str]:
    """Return the DYNAKV__ variables that are set in a service's container."""
    given = {**image_environment(), **compose()["services"][service]["environment"]}
    return {name: value for name, value in given.items() if name.startswith("DYNAKV__")}


def config(service: str, monkeypatch: pytest.MonkeyPatch) -> ServerConfig:
    for name, value in environment(service).items():
        monkeypatch.setenv(name, value)
    return load().config


def test_every_service_is_in_the_shared_member_list() -> None:
    assert tuple(compose()["services"]) == ("setup", *SERVICES, *MONITORING)
    lists = {environment(service)["DYNAKV__CLUSTER__MEMBERS"] for service in SERVICES}
    assert len(lists) == 1
    assert re.findall(r"(\w+)=(\w+):50151", lists.pop()) == [(s, s) for s in SERVICES]


@pytest.mark.parametrize("service", SERVICES)
def test_each_service_has_a_valid_config_with_its_own_node_id(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = config(service, monkeypatch)
    assert settings.node_id == service == compose()["services"][service]["hostname"]
    assert settings.peer_address == f"{service}:50151"
    assert len(settings.members()) == 3


@pytest.mark.parametrize("service", SERVICES)
def test_every_listener_for_clients_advertises_its_port_on_the_loopback_of_the_host(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = config(service, monkeypatch)
    ports = compose()["services"][service]["ports"]
    for name, published in zip(("client", "http", "redis"), ports, strict=True):
        host, outside, inside = published.split(":")
        assert host == "127.0.0.1"
        assert getattr(settings.listen, name) == f"0.0.0.0:{inside}"
        assert settings.advertised_addresses[name] == f"{host}:{outside}"
    assert service in settings.http_hosts


@pytest.mark.parametrize("service", SERVICES)
def test_restart_policy_starts_the_node_after_a_reboot(service: str) -> None:
    assert compose()["services"][service]["restart"] == "unless-stopped"


def test_every_node_has_its_own_data_volume() -> None:
    data_dir = image_environment()["DYNAKV__NODE__DATA_DIR"]
    names = ["ca", "prometheus", "prometheus-secrets"]  # No node may mount these volumes.
    for service in SERVICES:
        volumes = compose()["services"][service]["volumes"]
        assert f"{service}:{data_dir}" in volumes
        names += [volume.split(":")[0] for volume in volumes]
    assert sorted(compose()["volumes"]) == sorted(names)


@pytest.mark.parametrize("service", SERVICES)
def test_every_service_is_secure_with_the_files_from_the_setup(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_secure(config(service, monkeypatch))
    services = compose()["services"]
    assert f"{service}-secrets:{SECRETS}:ro" in services[service]["volumes"]
    assert f"{service}-secrets:/secrets/{service}" in services["setup"]["volumes"]
    assert services[service]["depends_on"]["setup"]["condition"] == "service_completed_successfully"
    (user,) = [rest for word, rest in instructions() if word == "USER"]
    assert services["setup"]["command"] == ["/secrets", user.split(":")[0], *SERVICES]


@pytest.mark.parametrize("service", SERVICES)
def test_health_check_script_is_part_of_the_image(service: str) -> None:
    check = compose()["services"][service]["healthcheck"]["test"]
    copied = [rest.split()[-1] for word, rest in instructions() if word == "COPY"]
    assert check[0] == "CMD"
    assert check[-1] in copied


@pytest.mark.parametrize("service", SERVICES)
def test_container_has_minimal_privileges_and_time_to_drain(service: str) -> None:
    settings = compose()["services"][service]
    assert settings["read_only"] is True
    assert settings["cap_drop"] == ["ALL"]
    assert "no-new-privileges:true" in settings["security_opt"]
    assert settings["build"]["dockerfile"] == "deploy/Dockerfile"
    assert int(settings["stop_grace_period"].rstrip("s")) > limits.server.SHUTDOWN_DRAIN_MS / 1000


def test_prometheus_scrapes_every_node_and_all_mounted_files_exist() -> None:
    scraping = yaml.safe_load((DEPLOY / "monitoring/compose/prometheus.yml").read_text())
    (job,) = scraping["scrape_configs"]
    listening = [environment(s)["DYNAKV__LISTEN__HTTP"].replace("0.0.0.0", s) for s in SERVICES]
    assert job["static_configs"] == [{"targets": listening}]
    for service in MONITORING:
        for volume in compose()["services"][service]["volumes"]:
            source = volume.split(":")[0]
            assert source in compose()["volumes"] or (DEPLOY / source).is_file()


@pytest.mark.slow
@needs("docker-compose")
@pytest.mark.parametrize(("profile", "added"), [("none", ()), ("monitoring", MONITORING)])
def test_docker_compose_accepts_the_file(profile: str, added: tuple[str, ...]) -> None:
    command = ["docker-compose", "-f", str(DEPLOY / "compose.yaml"), "--profile", profile]
    services = subprocess.check_output([*command, "config", "--services"], text=True).split()
    assert set(services) == {"setup", *SERVICES, *added}


def run(args: list[str], variables: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *args],
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.slow
def test_entry_point_starts_a_healthy_cluster_with_the_services_settings(tmp_path: Path) -> None:
    plan = cluster.make_plan(3, 0, None)
    entry = json.loads(next(rest for word, rest in instructions() if word == "ENTRYPOINT"))
    command = json.loads(next(rest for word, rest in instructions() if word == "CMD"))
    assert entry == ["dynakv"]
    subprocess.run(
        ["sh", DEPLOY / "create-secrets.sh", tmp_path / "secrets", str(os.getuid()), *SERVICES],
        env={**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        check=True,
        timeout=60,
    )
    running = []
    variables = []
    try:
        for service, node in zip(SERVICES, plan.nodes, strict=True):
            secrets = tmp_path / "secrets" / service
            assert {key.name for key in secrets.glob("*.key")} == {
                f"node.{service}.key",
                "master.key",
            }
            # Use free local ports instead of the host names of the container network.
            variables.append(
                {
                    **{
                        k: v.replace(SECRETS, str(secrets)) for k, v in environment(service).items()
                    },
                    "DYNAKV__AUDIT__FILE": str(tmp_path / f"{service}.audit.jsonl"),
                    "DYNAKV__CLUSTER__MEMBERS": plan.members(),
                    "DYNAKV__LISTEN__CLIENT": f"0.0.0.0:{node.client_port}",
                    "DYNAKV__LISTEN__HTTP": f"127.0.0.1:{node.http_port}",
                    "DYNAKV__LISTEN__REDIS": f"127.0.0.1:{node.redis_port}",
                    "DYNAKV__LISTEN__ADVERTISE_CLIENT": f"127.0.0.1:{node.client_port}",
                    "DYNAKV__NODE__DATA_DIR": str(tmp_path / service),
                }
            )
            checked = run(["-m", "dynakv", "config", "check"], variables[-1])
            assert checked.returncode == 0, checked.stderr
            with (tmp_path / f"{service}.log").open("wb") as log:
                args = [sys.executable, "-m", "dynakv", *command]
                running.append(
                    subprocess.Popen(args, env={**os.environ, **variables[-1]}, stderr=log)
                )
        for given in variables:
            wait_until_healthy(given)
        running[0].send_signal(signal.SIGTERM)
        assert running[0].wait(30) == 0
        assert run([str(DEPLOY / "healthcheck.py")], variables[0]).returncode == 1
    finally:
        for child in running:
            child.kill()
            child.wait()


def wait_until_healthy(variables: Mapping[str, str]) -> None:
    deadline = time.monotonic() + 30
    while (completed := run([str(DEPLOY / "healthcheck.py")], variables)).returncode:
        assert time.monotonic() < deadline, completed.stdout + completed.stderr


@pytest.mark.nightly
def test_monitoring_user_can_read_the_status_after_repeated_runs(tmp_path: Path) -> None:
    commands = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    owner, secrets = str(os.getuid()), tmp_path / "secrets" / "n1"
    creation = ["sh", str(DEPLOY / "create-secrets.sh"), str(secrets.parent), owner, "n1"]
    subprocess.run(creation, env={"PATH": commands}, check=True)
    with unstarted_cluster(tmp_path, 1) as nodes:
        settings = {
            "DYNAKV__TLS__CERTS_DIR": str(secrets),
            "DYNAKV__AUTH__ENABLED": "true",
            "DYNAKV__AUTH__ADMIN_PASSWORD_FILE": str(secrets / "admin.password"),
        }
        nodes[0].start(env=settings)
        given = compose()["services"]["monitoring-setup"]["environment"]
        variables = {name: value.replace(SECRETS, str(secrets)) for name, value in given.items()}
        variables |= {"DYNAKV_ENDPOINTS": nodes[0].client, "PATH": commands}
        script = ["sh", str(DEPLOY / "create-monitoring-user.sh"), str(tmp_path), owner]
        password = tmp_path / "prometheus.password"
        for _ in range(2):
            password.unlink(missing_ok=True)
            subprocess.run(script, env=variables, check=True)
        variables |= {"DYNAKV_USER": "prometheus", "DYNAKV_PASSWORD_FILE": str(password)}
        status = run(["-m", "dynakv.cli.admin", "status", "--timeout", "30s"], variables)
        assert status.returncode in (0, 2), status.stderr
