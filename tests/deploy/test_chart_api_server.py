"""A real Kubernetes API server accepts the chart, and its controllers create the pods.

There is no kubelet, so no pod runs. `test_chart_pods.py` runs the pods' commands.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from dynakv.server.ports import reserved_ports
from tests.deploy import chart
from tests.docs.pages import ROOT
from tests.support.programs import needs

WITHIN_S = 180
ZONE = "topology.kubernetes.io/zone"
SECRET_REFERENCE = re.compile(r'(?:secretName|(?:secret|secretRef|password): \{name): "([\w-]+)"')
PROGRAMS = ("helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "openssl")
pytestmark = [pytest.mark.nightly, pytest.mark.timeout(4 * WITHIN_S), needs(*PROGRAMS)]

# This stands in for the Prometheus Operator's definition, and does not check the fields.
SERVICE_MONITORS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {plural: servicemonitors, kind: ServiceMonitor}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


def run(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)


def succeed(*command: str | Path, stdin: str = "") -> str:
    completed = run(*command, stdin=stdin)
    assert completed.returncode == 0, completed.stderr
    assert "PodSecurity" not in completed.stderr
    return completed.stdout


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


@pytest.fixture
def control_plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run etcd, the API server and the controllers, and point kubectl and Helm at them."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setenv("HOME", str(tmp_path))
    Path("tokens.csv").write_text("test-token,test,test,system:masters\n")
    succeed("openssl", "genrsa", "-out", "accounts.key", "2048")
    with reserved_ports(3) as (client, peer, api), ExitStack() as stack:

        def start(command: str) -> None:
            words = command.split()
            log = stack.enter_context(Path(f"{words[0]}.log").open("wb"))
            stack.callback(stack.enter_context(subprocess.Popen(words, stderr=log)).kill)

        etcd = f"http://127.0.0.1:{client}"
        start(
            f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd}"
            f" --listen-peer-urls=http://127.0.0.1:{peer}"
        )
        start(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={api}"
            " --advertise-address=192.0.2.1 --cert-dir=certs --token-auth-file=tokens.csv"
            " --service-account-key-file=accounts.key --service-account-issuer=https://test"
            " --service-account-signing-key-file=accounts.key"
            " --service-cluster-ip-range=10.0.0.0/24"
            " --feature-gates=PodTopologyLabelsAdmission=true"
        )
        for setting in (
            f"set-cluster test --server=https://127.0.0.1:{api} --insecure-skip-tls-verify",
            "set-credentials test --token=test-token",
            "set-context test --cluster=test --user=test --namespace=db",
            "use-context test",
        ):
            succeed("kubectl", "config", *setting.split())
        wait_until(lambda: run("kubectl", "get", "--raw=/readyz").returncode == 0)
        start(
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false"
            " --controllers=statefulset,serviceaccount,job,pvc-protection"
        )
        succeed("kubectl", "create", "-f-", stdin=SERVICE_MONITORS)
        wait_until(lambda: run("kubectl", "get", "servicemonitors").returncode == 0)
        yield


def pods() -> list[str]:
    return succeed("kubectl", "get", "pods", "-o=jsonpath={.items[*].metadata.name}").split()


def create(kind: str, *options: str, **fields: object) -> None:
    manifest = json.dumps({"apiVersion": "v1", "kind": kind, **fields})
    succeed("kubectl", "create", "-f-", *options, stdin=manifest)


@pytest.mark.usefixtures("control_plane")
def test_pods_are_created_in_a_restricted_namespace() -> None:
    create("Node", metadata={"name": "machine", "labels": {ZONE: "east"}})
    succeed("kubectl", "create", "namespace", "db")
    levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
    succeed("kubectl", "label", "namespace", "db", *levels)
    wait_until(lambda: "violates PodSecurity" in run("kubectl", "run", "x", "--image=x").stderr)

    release = ["dynakv", str(chart.CHART), *chart.set_options(chart.ALL_FEATURES)]
    for values in ([], ["--set=insecure=true,antiAffinity=preferred,storage.className=fast"]):
        rendered = succeed("helm", "template", *release, *values)
        succeed("kubectl", "create", "--dry-run=server", "--validate=strict", "-f-", stdin=rendered)
    succeed("helm", "install", *release)
    wait_until(lambda: pods() == [f"dynakv-{index}" for index in range(3)])
    succeed("helm", "upgrade", *release, "--set=replicas=4,image.tag=next")
    wait_until(lambda: "dynakv-3" in pods())
    succeed("kubectl", "create", "job", "now", "--from=cronjob/dynakv-backup")
    wait_until(lambda: any(pod.startswith("now-") for pod in pods()))
    succeed("kubectl", "get", "persistentvolumeclaim", "data-dynakv-3")

    # Bind a pod to the machine, as the scheduler would.
    binding = "--raw=/api/v1/namespaces/db/pods/dynakv-0/binding"
    create(
        "Binding",
        binding,
        metadata={"name": "dynakv-0"},
        target={"kind": "Node", "name": "machine"},
    )
    pod = json.loads(succeed("kubectl", "get", "pod", "dynakv-0", "-o=json"))
    assert pod["metadata"]["labels"].get(ZONE) == "east"


def documented_commands() -> Iterator[str]:
    """Yield the commands of the Kubernetes page that need neither Docker nor a running pod."""
    for token in MarkdownIt().parse((ROOT / "docs/operations/kubernetes.md").read_text()):
        if token.info == "sh":
            yield token.content
        elif token.type == "code_block":
            for line in token.content.replace("\\\n", "").splitlines():
                if not line.startswith(("docker", "admin", " ", "}")):
                    yield re.sub(r"^(helm .*) --wait$", r"\1", line)


def statefulset_has_all_pods() -> bool:
    replicas = succeed("kubectl", "get", "statefulsets", "-o=jsonpath={.items[*].spec.replicas}")
    nodes = [pod for pod in pods() if re.fullmatch(r"dynakv-\d", pod)]
    return nodes == [f"dynakv-{index}" for index in range(int(replicas or 0))]


def names_of(kind: str) -> set[str]:
    return set(succeed("kubectl", "get", kind, "-o=jsonpath={.items[*].metadata.name}").split())


@pytest.mark.usefixtures("control_plane")
def test_the_documented_commands_create_every_secret_that_the_pods_need(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    Path("deploy").symlink_to(ROOT / "deploy")
    for command in documented_commands():
        succeed("bash", "-e", "-o", "pipefail", "-c", command)
        wait_until(statefulset_has_all_pods)

    manifests = succeed("helm", "get", "manifest", "dynakv")
    needed = set(SECRET_REFERENCE.findall(manifests))
    assert needed == {name for name in names_of("secrets") if not name.startswith("sh.helm.")}
