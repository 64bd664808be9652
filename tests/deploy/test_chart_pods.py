"""The chart's pods, run as local processes, form one cluster and keep its data."""

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.deploy import chart
from tests.deploy.files import ROOT
from tests.deploy.pods import PATH, TIMEOUT_S, Pods
from tests.docs.pages import parse_blocks
from tests.support.programs import needs

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(5 * TIMEOUT_S),
    needs("helm", "unshare", "nsenter", "ip", "curl", "openssl"),
]

# A node that has lost its data waits 61 s by default before it recovers.
VALUES = chart.ALL_FEATURES | {"configuration": "timing.recover_after_ms = 5000"}


def create_secrets(folder: Path) -> None:
    """Create the Secrets that the chart needs, with the commands from the documentation."""
    page = (ROOT / "docs/operations/kubernetes.md").read_text()
    (block,) = [block for block in parse_blocks(page) if "create-ca" in block.text]
    further = """
        mkdir dynakv-admin dynakv-backup-key dynakv-encryption
        mv certs dynakv-tls
        mv admin.password dynakv-admin/password
        openssl rand -hex 32 > dynakv-backup-key/backup.key
        dynakv encryption create-key dynakv-encryption/master.key
    """
    folder.mkdir()
    subprocess.run(["sh", "-ec", block.text + further], cwd=folder, env={"PATH": PATH}, check=True)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


def eventually(pods: Pods, index: int, command: str) -> str:
    """Repeat a command in a pod until it succeeds, and return its output."""
    deadline = time.monotonic() + TIMEOUT_S
    while (completed := pods.execute(index, command)).returncode:
        assert time.monotonic() < deadline, completed.stdout + completed.stderr
    return completed.stdout.strip()


def wait_until_ready(pods: Pods, *indexes: int) -> str:
    """Wait until the pods pass all probes. Return the ID of their cluster, which must be one."""
    probes = ("startupProbe", "livenessProbe", "readinessProbe")
    wait_until(lambda: all(pods.passes(index, probe) for index in indexes for probe in probes))
    wait_until(lambda: all("ready" in pods.events(index) for index in indexes))
    (cluster_id,) = {pods.events(index)["ready"]["cluster_id"] for index in indexes}
    return str(cluster_id)


def assert_has_data(pods: Pods, index: int) -> None:
    assert eventually(pods, index, "dynakv-cli get key --level quorum") == "leaderless"
    assert eventually(pods, index, "dynakv-cli -k strong get key") == "raft"


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    """Install the chart with three pods, and write a key to each kind of keyspace."""
    create_secrets(tmp_path / "secrets")
    with ExitStack() as cleanup:
        pods = Pods(tmp_path, chart.render(VALUES), cleanup)
        for index in (2, 0, 1):
            pods.start(index)
        wait_until_ready(pods, 0, 1, 2)
        eventually(pods, 0, "dynakv-cli put key leaderless")
        eventually(pods, 0, "dynakv-admin status")
        eventually(pods, 0, "dynakv-admin keyspace create strong --mode raft --groups 2")
        eventually(pods, 0, "dynakv-cli -k strong put key raft")
        yield pods


def test_scaling_up_and_down(pods: Pods) -> None:
    pods.manifests = chart.render(VALUES | {"replicas": "4"})
    pods.delete(0)  # A new pod must not depend on the first one.
    pods.start(3)
    wait_until_ready(pods, 1, 2, 3)
    pods.start(0)
    wait_until_ready(pods, 0, 1, 2, 3)
    assert_has_data(pods, 3)
    eventually(pods, 0, "dynakv-admin leave dynakv-3")
    eventually(pods, 0, "dynakv-admin ring apply --yes --wait")
    assert pods.processes["dynakv-3"].wait(TIMEOUT_S) == 0
    pods.delete(3, lose_volume=True)
    eventually(pods, 0, "dynakv-admin status")
    assert_has_data(pods, 0)


def test_all_pods_restart_at_new_addresses(pods: Pods) -> None:
    cluster_id = wait_until_ready(pods, 0, 1, 2)
    for indexes in ([1], [0, 1, 2]):
        for index in indexes:
            pods.delete(index)
        for index in indexes:
            pods.start(index)
        assert wait_until_ready(pods, 0, 1, 2) == cluster_id
        eventually(pods, 0, "dynakv-admin status")
        assert_has_data(pods, 1)


def test_first_pod_loses_its_volume_while_the_others_are_down(pods: Pods) -> None:
    cluster_id = wait_until_ready(pods, 0, 1, 2)
    eventually(pods, 0, "dynakv-admin safe-to-stop dynakv-0 --wait")
    for index in range(3):
        pods.delete(index, lose_volume=index == 0)
    pods.start(0)
    wait_until(lambda: "bootstrap_waiting" in pods.events(0))
    assert not pods.passes(0, "readinessProbe")

    # The pod joins through one member. It must not give that member a Raft majority.
    pods.start(1)
    assert wait_until_ready(pods, 0, 1) == cluster_id
    wait_until(lambda: "data_loss_detected" in pods.events(0))
    assert pods.execute(1, "dynakv-cli -k strong --timeout 10s put key lost").returncode in (2, 3)
    assert pods.execute(1, "dynakv-cli -k strong --timeout 5s get key").returncode == 2

    pods.start(2)
    eventually(pods, 0, "dynakv-cli -k strong put key raft")
    eventually(pods, 0, "dynakv-admin status")
    eventually(pods, 0, "dynakv-admin safe-to-stop dynakv-1 --wait")
    pods.delete(1)  # Every quorum now includes the recovered pod.
    assert_has_data(pods, 0)


def test_backup_job_makes_a_backup_that_verifies(pods: Pods) -> None:
    completed = pods.run_backup_job()
    assert completed.returncode == 0, completed.stdout + completed.stderr
    target, key = pods.root / "backup/target/dynakv", pods.root / "secrets/dynakv-backup-key"
    eventually(
        pods, 0, f"dynakv-admin backup verify --from {target} --backup-key-file {key}/backup.key"
    )
