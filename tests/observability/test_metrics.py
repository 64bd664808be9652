"""The exposed metrics have the node's values and follow the conventions."""

import asyncio
import subprocess
import time

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from dynakv import limits
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import encode
from dynakv.node.state.metrics import Metrics
from dynakv.observability.histogram import Histogram
from dynakv.observability.loop_lag import measure_loop_lag
from dynakv.observability.metrics import render_metrics
from dynakv.observability.snapshot import MetricsSnapshot
from dynakv.server.admin import AdminService
from dynakv.server.driver import Driver
from dynakv.storage.memory import MemoryEngine
from tests.support.cluster import Cluster
from tests.support.programs import needs


def snapshot_of(cluster: Cluster) -> MetricsSnapshot:
    async def take() -> MetricsSnapshot:
        node, disk = cluster.nodes["n1"], MemoryEngine("n1", encode(cluster.layout), 1 << 30)
        return AdminService(node, disk, Driver(node, disk)).metrics()

    return asyncio.run(take())


def samples_of(snapshot: MetricsSnapshot) -> dict[str, float]:
    """Return the value of each series by its name and labels, as they are in the text format."""
    lines = render_metrics(snapshot).decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("dynakv_"))
    return {series: float(value) for series, value in pairs}


def test_every_counter_of_the_node_is_exposed_once() -> None:
    cluster = Cluster()
    values = range(7_000_001, 7_000_001 + len(Metrics.__slots__))
    for name, value in zip(Metrics.__slots__, values, strict=True):
        setattr(cluster.nodes["n1"].context.metrics, name, value)
    exposed = [v for series, v in samples_of(snapshot_of(cluster)).items() if "_total" in series]
    assert sorted(value for value in exposed if value in values) == list(values)


def test_the_gauges_show_a_failed_peer_and_a_full_disk() -> None:
    cluster = Cluster()
    ctx = cluster.nodes["n1"].context
    ctx.peers.reachability.mark_down("n2")
    ctx.store.disk_usage = DiskUsage.FULL
    samples = samples_of(snapshot_of(cluster))
    assert [samples[f'dynakv_peer_up{{peer="{peer}"}}'] for peer in ("n2", "n3")] == [0, 1]
    assert 'dynakv_peer_clock_offset_seconds{peer="n2"}' not in samples
    assert samples['dynakv_shard_groups_quorum_at_risk{keyspace="default"}'] == 64
    assert samples['dynakv_problem{kind="disk_full"}'] == 1
    assert samples['dynakv_problem{kind="recovering"}'] == 0


def test_histograms_are_cumulative_and_in_seconds() -> None:
    histogram = Histogram()
    for duration_us in (1_000, 1_001, 60_000_000):
        histogram.observe(duration_us)
    samples = samples_of(replace(snapshot_of(Cluster()), commit_latency=histogram))
    name = "dynakv_commit_duration_seconds"
    bounds = ("0.0005", "0.001", "0.0025", "10.0", "+Inf")
    assert [samples[f'{name}_bucket{{le="{bound}"}}'] for bound in bounds] == [0, 1, 2, 2, 3]
    assert (samples[f"{name}_count"], samples[f"{name}_sum"]) == (3, 60.002001)


def test_the_number_of_series_does_not_depend_on_the_number_of_shard_groups() -> None:
    few, many = (len(samples_of(snapshot_of(Cluster(groups=groups)))) for groups in (1, 256))
    assert few == many


def test_a_blocked_event_loop_shows_as_lag() -> None:
    async def block_once() -> None:
        task = asyncio.create_task(measure_loop_lag(histogram))
        await asyncio.sleep(0)
        time.sleep(limits.server.LOOP_LAG_INTERVAL_MS / 1000 + 0.05)  # noqa: ASYNC251
        while not any(histogram.counts):  # noqa: ASYNC110
            await asyncio.sleep(0)
        task.cancel()

    histogram = Histogram()
    asyncio.run(block_once())
    assert histogram.total_us >= 50_000


@pytest.mark.slow
@needs("promtool")
def test_promtool_accepts_the_metrics() -> None:
    text = render_metrics(snapshot_of(Cluster()))
    assert list(text_string_to_metric_families(text.decode()))
    command = ["promtool", "check", "metrics"]
    result = subprocess.run(command, input=text, capture_output=True, check=False)
    assert (result.returncode, result.stdout + result.stderr) == (0, b"")
