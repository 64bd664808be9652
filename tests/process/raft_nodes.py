"""Helpers that add a Raft keyspace to a cluster of real nodes and build requests for it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dynakv.cli.demo.network import ProxyNetwork
from tests.process.harness import Cluster

KEYSPACE: Final = "log"


def links_of(cluster: Cluster) -> ProxyNetwork:
    """Return a network of proxies between the nodes. Use it with `async with`."""
    return ProxyNetwork({node.node_id: node.peer for node in cluster.nodes})


def configured(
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
            via = [f'{peer} = "{address}"' for peer, address in links.via(node.node_id).items()]
            text += f"[peers]\nvia = {{ {', '.join(via)} }}\n"
        file = directory / f"{node.node_id}.toml"
        file.write_text(text)
        node.words = [*node.words, "--config", str(file)]
