"""A real node measures its commits and its event loop, and reports a salvage after its restart."""

import time
from pathlib import Path

import httpx
import pytest

from dynakv.storage.sqlite.directory import DATABASE
from tests.support.processes import NodeProcess, async_test, running_cluster, wait_until


def scrape(node: NodeProcess) -> dict[str, float]:
    response = httpx.get(f"http://{node.http}/metrics", trust_env=False, timeout=30)
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    lines = (line.rsplit(" ", 1) for line in response.text.splitlines() if line[0] != "#")
    return {series: float(value) for series, value in lines}


@pytest.mark.slow
@async_test
async def test_a_node_reports_its_commits_its_event_loop_and_a_salvage(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1, http=True) as (cluster, _):
        node = cluster[0]
        await wait_until(
            lambda: scrape(node)["dynakv_event_loop_lag_seconds_count"] > 0, "the lag is measured"
        )
        samples = scrape(node)
        assert samples["dynakv_commit_duration_seconds_sum"] > 0
        assert 0 < samples["dynakv_disk_reserve_bytes"] < samples["dynakv_disk_size_bytes"]
        assert samples["dynakv_last_salvage_timestamp_seconds"] == 0

        node.kill()
        (node.data_dir / DATABASE).write_bytes(b"corrupt" * 1_000)
        node.start()
        await node.wait_ready()
        assert "salvage_finished" in node.events()
        assert abs(time.time() - scrape(node)["dynakv_last_salvage_timestamp_seconds"]) < 600
