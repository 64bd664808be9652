"""Helpers for tests of hinted handoff."""

from dynakv.node.messages.client import PutRequest
from tests.support.cluster import Cluster, warm_cluster

SECOND = 1_000


def cluster_with_hints(
    peer: str, keys: int = 1, nodes: int = 3, groups: int = 64, **config: object
) -> Cluster:
    """Return a cluster in which `peer` is down and has missed keys written through n1."""
    config = {"hint_bytes_max": 1 << 20, "cache_bytes_max": 0, **config}
    cluster = warm_cluster(nodes, config=config, groups=groups)
    disconnect(cluster, peer)
    names = [b"key%d" % i for i in range(keys)]
    for start in range(0, keys, 500):
        batch = names[start : start + 500]
        cluster.request(PutRequest("default", batch, [b"v"] * len(batch)))
    cluster.sent.clear()
    return cluster


def disconnect(cluster: Cluster, peer: str) -> None:
    """Make a node unreachable, and wait until the others have detected it."""
    cluster.unreachable.add(peer)
    cluster.pass_ms(1_200)


def count_keys_on(cluster: Cluster, node: str) -> int:
    """Return how many of the test's keys a node has on disk."""
    rows = cluster.disks[node].rows
    return sum(
        keyspace == cluster.keyspace_id and key.startswith(b"key") for keyspace, _, key in rows
    )


def counter(cluster: Cluster, name: str, node: str = "n1") -> int:
    """Return the value of one of a node's metrics."""
    return int(getattr(cluster.nodes[node].context.metrics, name))


def drain_repair_queue(cluster: Cluster, node: str = "n1") -> list[str]:
    """Empty a node's repair queue, and return the peer of each entry."""
    queue = cluster.nodes[node].context.tasks.repair_queue
    found = []
    while (entry := queue.take()) is not None:
        found.append(str(entry[2]))
    return found
