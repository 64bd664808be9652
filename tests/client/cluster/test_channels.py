"""Channels follow a host name to its new IP address."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.client.cluster.channels import Channels
from dynakv.client.retry import AttemptFailure
from tests.support.fake_servers import World, run


def test_a_channel_that_cannot_connect_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.transport, "RESOLVE_INTERVAL_MS", 0)

    async def scenario(_: World) -> None:
        channels, opened = Channels(), set()
        for _attempt in range(20):
            assert isinstance(await channels.handshake("127.0.0.1:1", 5_000), AttemptFailure)
            opened.add(channels._nodes["127.0.0.1:1"])
            if len(opened) > 1:
                break
        await channels.close()
        assert len(opened) > 1

    run(scenario)


MOVE = """
import asyncio, contextlib, subprocess, sys
from pathlib import Path
from dynakv import AsyncClient, RefusedError
from tests.support.fake_servers import World

async def main(hosts):
    hosts.write_text("127.0.1.1 kv.test\\n")
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    (node,) = World(1).nodes
    node.endpoint = "127.0.1.1:0"
    await node.start()
    port = node.endpoint.rpartition(":")[2]
    async with AsyncClient(f"kv.test:{port}", timeout=20) as client:
        await client.put("k", "v")
        await node.stop()
        hosts.write_text("")  # Like the name of a container that is being replaced.
        with contextlib.suppress(RefusedError):
            await client.get("k", timeout=3)
        hosts.write_text("127.0.2.1 kv.test\\n")
        node.endpoint = f"127.0.2.1:{port}"
        await node.start()
        print(await client.get("k"))
    await node.stop()

asyncio.run(main(Path(sys.argv[1])))
"""


@pytest.mark.nightly
def test_an_open_client_follows_a_node_to_its_new_ip_address(tmp_path: Path) -> None:
    """gRPC alone would keep the old address for 30 s, which is longer than the timeout."""
    isolate = ["unshare", "-rm"]
    if not shutil.which("unshare") or subprocess.run([*isolate, "true"], check=False).returncode:
        pytest.skip("a private /etc/hosts needs user namespaces")
    done = subprocess.run(
        [*isolate, sys.executable, "-c", MOVE, str(tmp_path / "hosts")],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "b'v'\n", done.stderr
