"""Helpers that raise GC fences and GC watermarks manually in node tests."""

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
)
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from tests.support.cluster import START, Cluster, warm_cluster

OLD_MS = START.wall_ms - 100_000  # Older than `CUTOFF`.
CUTOFF = make_timestamp(START.wall_ms - 50_000)
LATER_CUTOFF = make_timestamp(START.wall_ms - 40_000)
CONFIG: dict[str, object] = {
    "gc_grace_ms": 20_000,
    "stamp_age_ms_max": 10_000_000,
    "recover_after_ms": 0,
}


def gc_cluster(nodes: int = 3, **config: object) -> Cluster:
    """Return a cluster with a GC grace period of 20 s that accepts very old client stamps."""
    return warm_cluster(nodes, config={**CONFIG, **config})


class GCDriver:
    """Sends GC and replica requests for the shard group of one key, as a peer would."""

    def __init__(self, cluster: Cluster, key: bytes = b"k") -> None:
        self.cluster = cluster
        placement = cluster.nodes["n1"].context.topology.by_name["default"]
        self.keyspace, self.epoch = placement.keyspace_id, placement.epoch
        (self.group,) = placement.groups_of([key])
        self.key = key

    def raise_fence(self, node: str, cutoff: int = CUTOFF) -> bool:
        (response,) = self.cluster.request(
            GCFenceRequest(self.keyspace, self.epoch, [self.group], cutoff), node
        )
        assert isinstance(response, GCFenceResponse)
        return response.accepted[0]

    def raise_watermark(self, node: str, watermark: int = CUTOFF) -> bool:
        (response,) = self.cluster.request(
            GCWatermarkRequest(self.keyspace, self.epoch, [self.group], watermark), node
        )
        assert isinstance(response, GCWatermarkResponse)
        return response.accepted[0]

    def run_gc(self, *nodes: str, cutoff: int = CUTOFF) -> None:
        """Fence all replicas, raise the watermark on `nodes` (default: all), and let them purge."""
        replicas = self.cluster.replicas_of(self.key)
        assert all(self.raise_fence(node, cutoff) for node in replicas)
        assert all(self.raise_watermark(node, cutoff) for node in nodes or replicas)
        self.cluster.pass_ms(200)

    def write(
        self, node: str, record: Record, watermark: int | None = None
    ) -> ReplicaWriteResponse:
        watermarks = None if watermark is None else [watermark]
        save = ReplicaWriteRequest(self.keyspace, self.epoch, [record], watermarks=watermarks)
        (response,) = self.cluster.request(save, node)
        assert isinstance(response, ReplicaWriteResponse)
        return response

    def read(self, node: str) -> ReplicaReadResponse:
        (response,) = self.cluster.request(
            ReplicaReadRequest(self.keyspace, self.epoch, [self.key]), node
        )
        assert isinstance(response, ReplicaReadResponse)
        return response
