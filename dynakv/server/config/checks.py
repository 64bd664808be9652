"""x"""

from collections.abc import Iterator
from itertools import combinations
from typing import Final

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
)
from dynakv.server.config.schema import Config, MemberEntry

Wrong = tuple[str, object, str]  # dotted name, value (None: not given), sentence

_BEYOND_LOOPBACK = (
    "listens beyond this machine, where nothing is authenticated or encrypted yet; "
    "say insecure = true (--insecure) if the network is trusted"
)


def contradictions(config: Config) -> Iterator[Wrong]:
    """Yield what is wrong only together with something else."""
    timing = config.timing
    if timing.suspect_timeout_ms < 2 * timing.heartbeat_interval_ms:
        least = (
            f"must be at least twice timing.heartbeat_interval_ms = {timing.heartbeat_interval_ms}"
        )
        yield "timing.suspect_timeout_ms", timing.suspect_timeout_ms, least
    if timing.recover_after_ms < timing.request_timeout_ms + 1_000:
        least = f"must exceed timing.request_timeout_ms = {timing.request_timeout_ms} by 1000"
        yield "timing.recover_after_ms", timing.recover_after_ms, least
    names = [k.name for k in config.keyspaces]
    count = len({DEFAULT_KEYSPACE, *names})
    if count > limits.topology.KEYSPACES_MAX:
        sentence = (
            f"are {count} keyspaces with the default one; at most {limits.topology.KEYSPACES_MAX}"
        )
        yield "keyspaces", None, sentence
    for i, name in enumerate(names):
        if name in names[:i]:
            yield f"keyspaces[{i}].name", name, "is listed twice"
    yield from _wrong_join(config)
    if config.cluster.members:
        yield from _wrong_list(config.cluster.members)
        yield from _wrong_place(config)
    completed = config.completed()
    if not any(m.weight for m in completed.cluster.members):
        yield "cluster.members", None, "must have a member whose weight is not 0"
    yield from _wrong_ways(completed)
    yield from _wrong_numbers(config)
    yield from wrong_listens(completed)


# Mostly the first node of a machine is named, and the second one has the same default.
_ITSELF: Final = (
    "is where this node listens for peers itself: name a member of the cluster, or if that is one"
    " give this node an address of its own with listen.peer (--listen-peer)"
)


def _wrong_join(config: Config) -> Iterator[Wrong]:
    """Yield what keeps a node from joining a cluster that runs."""
    cluster = config.cluster
    if not cluster.join:
        if cluster.auto:
            yield "cluster.auto", True, "is for a node that joins: say whom to ask with --join"
        return
    if cluster.members:
        sentence = "excludes cluster.join: who joins takes the members from the cluster"
        yield "cluster.members", None, sentence
    if cluster.name:
        yield "cluster.name", cluster.name, "excludes cluster.join: the cluster has a name already"
    if config.node.id is None:
        yield "node.id", None, "must name the node that joins, as no member is named"
    completed = config.completed()
    if completed.advertised is None:
        sentence = "is everywhere: say where peers reach it with listen.advertise (--advertise)"
        yield "listen.peer", completed.peer_address, sentence
    for i, address in enumerate(cluster.join):
        if address in (completed.peer_address, completed.advertised):
            yield f"cluster.join[{i}]", address, _ITSELF


def wrong_listens(completed: Config) -> Iterator[Wrong]:
    """Yield the addresses that clash, or that strangers could reach."""
    listens = {"listen.client": completed.listen.client, "listen.peer": completed.peer_address}
    if completed.listen.redis is not None:
        listens["listen.redis"] = completed.listen.redis
    for name, text in listens.items():
        if not (completed.insecure or addresses.is_loopback(addresses.parse_address(text)[0])):
            yield name, text, _BEYOND_LOOPBACK
    for (earlier, taken), (name, text) in combinations(listens.items(), 2):
        if text == taken:
            yield name, text, f"must differ from {earlier}"


def _wrong_numbers(config: Config) -> Iterator[Wrong]:
    """Yield the Redis numbers that two keyspaces have, or the default one's that another has."""
    entries = config.keyspaces
    for i, entry in enumerate(entries):
        number = entry.redis_db
        if number is None:
            continue
        if (number == 0) != (entry.name == DEFAULT_KEYSPACE):
            sentence = f"must be 0 for keyspace {DEFAULT_KEYSPACE!r} and above 0 for all others"
            yield f"keyspaces[{i}].redis_db", number, sentence
        elif any(number == other.redis_db for other in entries[:i]):
            yield f"keyspaces[{i}].redis_db", number, "is another keyspace's"


def _wrong_list(entries: tuple[MemberEntry, ...]) -> Iterator[Wrong]:
    """Yield what no cluster can have in its member list."""
    if len(entries) > limits.topology.MEMBERS_MAX:
        sentence = f"has {len(entries)} members; must have at most {limits.topology.MEMBERS_MAX}"
        yield "cluster.members", None, sentence
    for i, entry in enumerate(entries):
        if any(entry.id == m.id for m in entries[:i]):
            yield f"cluster.members[{i}].id", entry.id, "is listed twice"
        if any(entry.address == m.address for m in entries[:i]):
            yield f"cluster.members[{i}].address", entry.address, "is another member's"


def _wrong_place(config: Config) -> Iterator[Wrong]:
    """Yield where this node and the member list disagree about this node."""
    node = config.node
    known = ", ".join(dict.fromkeys(m.id for m in config.cluster.members))
    if node.id is None:
        yield "node.id", None, f"must say which member of the cluster this is: {known}"
        return
    mine = next((m for m in config.cluster.members if m.id == node.id), None)
    if mine is None:
        yield "node.id", node.id, f"is not in cluster.members, which are {known}"
        return
    for field in ("zone", "region", "weight"):
        own, listed = getattr(node, field), getattr(mine, field)
        if own not in (None, listed):
            sentence = f"contradicts cluster.members, where {mine.id} has {listed!r}"
            yield f"node.{field}", own, f"{sentence}; the list decides, alike on every node"


def _wrong_ways(completed: Config) -> Iterator[Wrong]:
    """Yield the way that leads to this node itself; others may join and be peers later."""
    where = completed.peers.via.get(completed.node_id)
    if where is not None:
        sentence = "is the way to this node itself; name a peer"
        yield f"peers.via.{completed.node_id}", where, sentence
