"""Helpers that add a Raft keyspace to a cluster of real nodes and build requests for it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dynakv.testing.network import ProxyNetwork
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import Cluster

KEYSPACE: Final = "log"


def proxy_network(cluster: Cluster) -> ProxyNetwork:
    """Return a network of proxies between the nodes. Use it with `async with`."""
    return ProxyNetwork({node.node_id: node.peer for node in cluster.nodes})


def configure_raft_keyspace(
    cluster: Cluster,
    directory: Path,
    *,
    groups: int = 4,
    replicas: int = 3,
    links: ProxyNetwork | None = None,
    program: Sequence[str] | None = None,
) -> None:
    """Write a configuration file with the Raft keyspace for every node.

    If `links` is given, the nodes connect to each other through these proxies. If `program` is
    given, it replaces the Python arguments `-m dynakv`.
    """
    for node in cluster.nodes:
        if program is not None:
            node.program = program
        text = f"[[keyspaces]]\nname = '{KEYSPACE}'\nmode = 'raft'\n"
        text += f"groups = {groups}\nreplicas = {replicas}\n"
        if links is not None:
            via = [
                f'{peer} = "{address}"'
                for peer, address in links.proxy_addresses(node.node_id).items()
            ]
            text += f"[peers]\nvia = {{ {', '.join(via)} }}\n"
        file = directory / f"{node.node_id}.toml"
        file.write_text(text)
        node.arguments = [*node.arguments, "--config", str(file)]


def increment(key: bytes, client: int, sequence: int, issued_ms: int) -> pb.ExecuteRequest:
    """Return a request that adds 1 to a key, with a request ID that makes retries safe."""
    request_id = pb.RequestId(
        client=client, sequence=sequence, settled_below=sequence, issued_ms=issued_ms
    )
    operation = pb.Operation(key=key, increment=1)
    batch = pb.Batch(operations=[operation], request_id=request_id)
    return pb.ExecuteRequest(keyspace=KEYSPACE, batch=batch)
