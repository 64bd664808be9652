"""The alert rules, the runbook and the Grafana dashboard, checked with a real Prometheus."""

import json
import math
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml

from dynakv.cli.demo.cluster import load_plan, make_plan
from dynakv.server.ports import HOST, free_ports
from tests.cli.demo.test_end_to_end import pids
from tests.deploy.files import DEPLOY, ROOT
from tests.support.demo import Prompt, running_demo
from tests.support.programs import needs

MONITORING = DEPLOY / "monitoring"
RUNBOOK = ROOT / "docs/operations/runbook.md"
WITHIN_S = 90
GRAFANA_VARIABLES = {"$job": "dynakv", "$instance": ".*", "$__rate_interval": "1m"}

needs_prometheus = needs("prometheus", "promtool", "openssl")


def load_yaml(name: str) -> Any:
    return yaml.safe_load((MONITORING / name).read_text())


def rules_of(rule_file: Any) -> list[dict[str, Any]]:
    return [rule for group in rule_file["groups"] for rule in group["rules"]]


def dashboard_queries() -> list[str]:
    """Return the queries of all panels, with values in place of Grafana's variables."""
    panels = json.loads((MONITORING / "grafana-dashboard.json").read_text())["panels"]
    return [
        re.sub(r"\$\w+", lambda name: GRAFANA_VARIABLES[name[0]], target["expr"])
        for panel in panels
        if panel["type"] != "row"
        for target in panel["targets"]
    ]


def anchors_of(page: Path) -> list[str]:
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.M)
    return [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]


def test_every_alert_links_to_its_own_runbook_entry() -> None:
    rules = rules_of(load_yaml("alerts.yml"))
    assert re.findall(r"^### (.+)$", RUNBOOK.read_text(), re.M) == [r["alert"] for r in rules]
    for rule in rules:
        assert (
            rule["annotations"]["runbook_url"]
            == f"docs/operations/runbook.md#{rule['alert'].lower()}"
        )


def test_the_runbook_links_to_existing_sections() -> None:
    for page, anchor in re.findall(r"\]\(([^)#]*)#([^)]+)\)", RUNBOOK.read_text()):
        assert anchor in anchors_of(RUNBOOK.parent / page if page else RUNBOOK), page


def test_every_alert_fires_in_a_unit_test() -> None:
    cases = [c for test in load_yaml("alerts_test.yml")["tests"] for c in test["alert_rule_test"]]
    fired = {case["alertname"] for case in cases if case["exp_alerts"]}
    assert fired == {rule["alert"] for rule in rules_of(load_yaml("alerts.yml"))}


def test_the_configuration_lists_the_nodes_of_the_default_demo() -> None:
    (job,) = load_yaml("prometheus.yml")["scrape_configs"]
    assert job["static_configs"] == [
        {"targets": [n.http for n in make_plan(None, None, None).nodes]}
    ]


@pytest.mark.slow
@needs_prometheus
@pytest.mark.parametrize(
    "arguments",
    ["check config --lint-fatal prometheus.yml", "test rules alerts_test.yml"],
)
def test_promtool_accepts_the_configuration_and_the_rules(arguments: str) -> None:
    subprocess.run(["promtool", *arguments.split()], cwd=MONITORING, check=True, timeout=WITHIN_S)


class Prometheus:
    """A client of the query API of a Prometheus server."""

    def __init__(self, client: httpx.Client) -> None:
        self._client = client

    def query(self, expression: str) -> list[dict[str, str]]:
        """Return the labels of each resulting series whose value is a number."""
        response = self._client.get("/api/v1/query", params={"query": expression})
        assert response.status_code != 400, f"{expression}: {response.text}"
        series = response.raise_for_status().json()["data"]["result"]
        return [one["metric"] for one in series if not math.isnan(float(one["value"][1]))]

    def rule_errors(self) -> list[str]:
        """Return the names of the rules whose last evaluation did not succeed."""
        rules = rules_of(self._client.get("/api/v1/rules").json()["data"])
        return [rule["name"] for rule in rules if rule["health"] != "ok"]

    def quorum_alerts(self) -> set[str]:
        """Return the names of the firing alerts about the keyspace `default`."""
        firing = self.query('ALERTS{alertstate="firing", keyspace="default"}')
        return {labels["alertname"] for labels in firing}


def wait_for(read: Callable[[], object], expected: object) -> None:
    """Poll until `read` returns `expected`. Prometheus rejects requests while it is starting."""
    end = time.monotonic() + WITHIN_S
    while time.monotonic() < end:
        with suppress(httpx.HTTPError):
            if read() == expected:
                return
        time.sleep(0.25)
    assert read() == expected


@contextmanager
def running_prometheus(directory: Path, targets: list[str]) -> Iterator[Prometheus]:
    """Run Prometheus with the files in `deploy/`, but with shorter intervals and delays."""
    config, rule_file = load_yaml("prometheus.yml"), load_yaml("alerts.yml")
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "500ms"}
    config["scrape_configs"][0]["static_configs"] = [{"targets": targets}]
    for rule in rules_of(rule_file):
        rule["for"] = "0s"  # The unit tests cover the delays.
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    (directory / "alerts.yml").write_text(yaml.safe_dump(rule_file))
    address = f"{HOST}:{free_ports(1)[0]}"
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    command += [f"--web.listen-address={address}", "--log.level=warn"]
    with (
        httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=WITHIN_S) as client,
        subprocess.Popen(command, cwd=directory) as process,
    ):
        try:
            yield Prometheus(client)
        finally:
            process.kill()


def create_prometheus_user(demo: Prompt, directory: Path) -> None:
    """Run the demo's `export` lines and the commands of the monitoring page that make the user."""
    text = (ROOT / "docs/operations/monitoring.md").read_text()
    start, end = text.index('cp "$DYNAKV_CA_FILE"'), text.index("prometheus --config.file")
    exports = [line for line in demo.output if line.startswith("export ")]
    path = f"PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH"
    script = "\n".join([path, *exports, text[start:end]])
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, timeout=WITHIN_S)


def selectors_in_rules_and_runbook() -> set[str]:
    """Return each metric that these files name, with its label matchers."""
    texts = [rule["expr"] for rule in rules_of(load_yaml("alerts.yml"))] + [RUNBOOK.read_text()]
    found = {s for text in texts for s in re.findall(r"\b(?:dynakv_\w+|up(?={))(?:{.*?})?", text)}
    # Every alternative of a matcher must exist.
    kinds = {k for text in found for m in re.findall(r'kind=~"(.*?)"', text) for k in m.split("|")}
    # A histogram has no series with its plain name.
    return {re.sub(r"_duration_seconds$", r"\g<0>_count", selector) for selector in found} | {
        f'dynakv_problem{{kind="{kind}"}}' for kind in kinds
    }


@pytest.mark.slow
@needs_prometheus
def test_prometheus_scrapes_the_demo_and_alerts_when_nodes_are_killed(tmp_path: Path) -> None:
    with (
        tempfile.TemporaryDirectory(dir="/tmp") as short_path,  # For the demo's Unix socket.
        running_demo(
            short_path, "--secure", "--no-links", "--persist", str(tmp_path / "demo")
        ) as demo,
    ):
        plan = load_plan(tmp_path / "demo")
        assert plan is not None
        nodes = pids(demo.run("status"))
        create_prometheus_user(demo, tmp_path)
        with running_prometheus(tmp_path, [node.http for node in plan.nodes]) as prometheus:
            wait_for(lambda: len(prometheus.query("up == 1")), 3)
            queries = [*dashboard_queries(), *sorted(selectors_in_rules_and_runbook())]

            def queries_without_data() -> list[str]:
                # The request panels need traffic, including an error: the key is too long.
                for command in ("put key value", "get key", f"get {'k' * 5000}"):
                    demo.run(command)
                queries[:] = [query for query in queries if not prometheus.query(query)]
                return queries

            wait_for(queries_without_data, [])
            wait_for(prometheus.rule_errors, [])
            wait_for(prometheus.quorum_alerts, set())
            os.kill(nodes["n3"], signal.SIGKILL)
            wait_for(prometheus.quorum_alerts, {"DynaKVQuorumAtRisk"})
            os.kill(nodes["n2"], signal.SIGKILL)
            wait_for(prometheus.quorum_alerts, {"DynaKVQuorumLost"})
