"""`dynakv-admin doctor` and `safe-to-stop` against real nodes."""

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import Cluster, async_test, run_admin, wait_for_status
from tests.support.security import ADMIN_PASSWORD, unstarted_secure_cluster, write_secret

WAIT_S = 120


async def wait_for_findings(cluster: Cluster, condition: Callable[[str], bool]) -> int:
    """Run doctor until its findings, one on each line, meet a condition. Return its exit code."""
    end = time.monotonic() + WAIT_S
    while True:
        code, output = await run_admin("doctor", "-o", "json", cluster=cluster)
        if output.startswith("{"):
            findings = json.loads(output)["findings"]
            lines = (f"{f['check']} {','.join(f['nodes'])} {f['message']}" for f in findings)
            if condition("\n".join(lines)):
                return code
        assert time.monotonic() < end, output
        await asyncio.sleep(0.1)


@pytest.mark.slow
@async_test
async def test_doctor_finds_the_mistakes_of_a_real_node(tmp_path: Path) -> None:
    with unstarted_secure_cluster(tmp_path, 1, encryption=True) as cluster:
        (node,) = cluster.nodes
        cluster.admin_password_file.unlink()
        cluster.master_key_file.chmod(0o644)
        key_file = cluster.certificates.node("n1").key_file
        key_file.chmod(0o604)
        settings = {"LISTEN__REDIS": node.redis, "LISTEN__ADVERTISE_REDIS": "127.0.0.1:1"}
        node.start(
            *("--advertise-client", "127.0.0.1:1"),
            env={f"DYNAKV__{name}": value for name, value in settings.items()},
            prefix=("sh", "-c", 'ulimit -n 512 && exec "$@"', "sh"),
        )
        await cluster.start()
        code, output = await wait_for_status(cluster, "no admin password")
        assert code == 3
        assert "auth.admin_password_file" in output
        assert await wait_for_findings(cluster, lambda text: "no admin password" in text) == 3

        write_secret(cluster.admin_password_file, ADMIN_PASSWORD)
        await wait_for_status(cluster, "1 of 1 nodes up")
        assert (await run_admin("repair", "--pause", "--timeout", "30s", cluster=cluster))[0] == 0
        expected = (
            "open-files n1 may open only 512 files",
            "addresses n1 this machine cannot reach the advertised client address",
            "addresses n1 this machine cannot reach the advertised redis address",
            "security n1 every local user may read tls.key_file",
            "security n1 every local user may read encryption.master_key_file",
            "repair n1 automatic repair is paused",
            "never been backed up",
        )
        assert await wait_for_findings(cluster, lambda text: all(e in text for e in expected))
        assert node.events().count("secret_file_world_readable") == 2

        key_file.chmod(0o640)
        await wait_for_findings(cluster, lambda text: "master" in text and "tls.key" not in text)


@pytest.mark.nightly
@async_test
async def test_differing_settings_and_a_rolling_restart(tmp_path: Path) -> None:
    wait = ("--wait", "--timeout", f"{WAIT_S}s")
    with unstarted_secure_cluster(tmp_path, tls=False, auth=False) as cluster:
        cluster[2].start(env={"DYNAKV__TIMING__HEDGE_DELAY_MS": "77"})
        await cluster.start()
        await wait_for_findings(cluster, lambda text: "on n1, n2; 77 on n3" in text)
        assert (await run_admin("safe-to-stop", "n3", *wait, cluster=cluster))[0] == 0

        cluster[2].kill()
        assert (await run_admin("safe-to-stop", "n2", cluster=cluster))[0] == 3
        await wait_for_findings(cluster, lambda text: "health n3 did not respond" in text)
        cluster[2].start()
        assert (await run_admin("safe-to-stop", "n2", *wait, cluster=cluster))[0] == 0
        cluster[1].kill()
        with cluster.client() as client:
            await asyncio.to_thread(client.put, "key", "value", timeout=30)
        await wait_for_findings(cluster, lambda text: "settings" not in text)
