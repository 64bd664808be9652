"""The Helm chart passes `helm lint`, and its manifests agree with the node's settings."""

import subprocess
from typing import Any

import pytest
import yaml

from dynakv import __version__, limits
from dynakv.server.config.load import load
from dynakv.server.config.schema import ServerConfig
from tests.deploy import chart
from tests.deploy.files import assert_secure, image_environment, instructions
from tests.support.programs import needs

pytestmark = [pytest.mark.slow, needs("helm")]


@pytest.fixture(scope="module")
def manifests() -> chart.Manifests:
    return chart.render(chart.ALL_FEATURES)


def node_config(manifests: chart.Manifests, monkeypatch: pytest.MonkeyPatch) -> ServerConfig:
    variables = chart.environment(manifests, chart.node_pod(manifests), "dynakv-1")
    for name, value in (image_environment() | variables).items():
        if name.startswith("DYNAKV__"):
            monkeypatch.setenv(name, value)
    return load().config


def test_the_chart_has_the_version_of_the_package() -> None:
    metadata = yaml.safe_load((chart.CHART / "Chart.yaml").read_text())
    assert metadata["version"] == metadata["appVersion"] == __version__


@pytest.mark.parametrize("values", [{}, chart.ALL_FEATURES])
def test_lint_passes(values: dict[str, str]) -> None:
    subprocess.run(
        ["helm", "lint", "--strict", chart.CHART, *chart.set_options(values)], check=True
    )


@pytest.mark.parametrize(
    ("values", "message"), [({"replica": 5}, "replica"), ({"backup.enabled": "true"}, "backup.url")]
)
def test_wrong_values_are_rejected(values: dict[str, object], message: str) -> None:
    with pytest.raises(subprocess.CalledProcessError) as raised:
        chart.render(values)
    assert message in raised.value.stderr


def test_node_is_secure_and_listens_on_the_ports_of_the_services(
    manifests: chart.Manifests, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, pod = node_config(manifests, monkeypatch), chart.node_pod(manifests)
    assert_secure(config)
    assert config.advertised == config.cluster.join[1]
    assert "dynakv.db.svc.cluster.local" in config.http_hosts
    ports = {port["name"]: port["containerPort"] for port in pod["containers"][0]["ports"]}
    for port in manifests["Service", "dynakv-nodes"]["spec"]["ports"]:
        address = config.advertised_addresses[port["name"].replace("grpc", "client")]
        assert address == f"dynakv-1.dynakv-nodes.db.svc.cluster.local:{port['port']}"
        assert ports[port["targetPort"]] == port["port"]
    assert pod["terminationGracePeriodSeconds"] * 1000 > 3 * limits.server.SHUTDOWN_DRAIN_MS
    user = "{runAsUser}:{runAsGroup}".format(**pod["securityContext"])
    assert ("USER", user) in instructions()


def test_insecure_node_needs_no_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    manifests = chart.render({"insecure": "true"})
    assert node_config(manifests, monkeypatch).tls.cert_file is None
    pod = chart.node_pod(manifests)
    assert not any("secret" in volume for volume in pod["volumes"])
    assert pod["containers"][0]["readinessProbe"]["httpGet"]["scheme"] == "HTTP"


def test_scaling_restarts_no_pod(manifests: chart.Manifests) -> None:
    scaled = chart.render(chart.ALL_FEATURES | {"replicas": "5"})
    before, after = (m["StatefulSet", "dynakv"]["spec"]["template"] for m in (manifests, scaled))
    assert before == after


def test_selectors_match_the_nodes_but_not_the_backup_jobs(manifests: chart.Manifests) -> None:
    def matches(selector: dict[str, str], selected: Any) -> bool:
        return bool(selector.items() <= selected["metadata"]["labels"].items())

    node = manifests["StatefulSet", "dynakv"]["spec"]["template"]
    job = manifests["CronJob", "dynakv-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    clients, headless = manifests["Service", "dynakv"], manifests["Service", "dynakv-nodes"]
    budget = manifests["PodDisruptionBudget", "dynakv"]["spec"]["selector"]["matchLabels"]
    for selector in (clients["spec"]["selector"], headless["spec"]["selector"], budget):
        assert matches(selector, node)
        assert not matches(selector, job)
    monitored = manifests["ServiceMonitor", "dynakv"]["spec"]["selector"]["matchLabels"]
    assert matches(monitored, headless)
    assert not matches(monitored, clients)
