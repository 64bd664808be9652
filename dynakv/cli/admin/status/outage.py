"""What is lost while some nodes are away, computed from the layout alone.

A quorum of either kind is a majority of the replicas that a group has now, which while it moves are
not as many as its keyspace says. That holds for reads, too: fewer may answer one at rest, but so
many as take a write have to hold what it returns (`node/coordinator/consistency.py`).

Keys are spread evenly over the shard groups of a keyspace by their hash, so the share of groups
that lack a quorum is the share of keys, up to the chance of the hash.

What `dynakv-admin what-if` shows: which share of the keys would lose what without some nodes.
"""

import json
from collections.abc import Iterable, Sequence, Set
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.common.tables import align_columns
from dynakv.core.topology.layout import majority
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

_WHOLE: Final = 100


class Loss(Struct, frozen=True):
    """What one keyspace loses; the counts are of its shard groups."""

    keyspace: str
    n: int
    rq: int
    wq: int
    groups: int
    short: int  # lack at least one replica
    no_read: int  # lack the replicas of a quorum read
    no_write: int
    gone: int  # lack every replica: not even level one answers

    @property
    def loses_a_quorum(self) -> bool:
        """Whether some key can no longer be read or written at level quorum."""
        return bool(self.no_read or self.no_write)


def losses(
    state: ring_pb2.GetRingStateResponse,
    away: Set[str],
    full: Set[str] = frozenset(),
    mute: Set[str] = frozenset(),
) -> list[Loss]:
    """Return the loss of each keyspace.

    Nodes in `full` still read but save nothing; those in `mute` recover: they save, and answer no
    read of a leaderless keyspace.
    """
    names = [member.node_id for member in state.members]
    return [
        _loss(k, names, away, full, frozenset() if k.mode == ring_pb2.MODE_RAFT else mute)
        for k in state.keyspaces
    ]


def _loss(
    keyspace: ring_pb2.Keyspace,
    names: Sequence[str],
    away: Set[str],
    full: Set[str],
    mute: Set[str],
) -> Loss:
    short = no_read = no_write = gone = 0
    for group in keyspace.groups:
        replicas = {names[i] for i in group.replicas}
        readers = len(replicas - away - mute)
        writers = len(replicas - away - full)
        quorum = majority(len(replicas))
        short += readers < len(replicas)
        no_read += readers < quorum
        no_write += writers < quorum
        gone += readers == 0
    return Loss(
        keyspace.name,
        keyspace.n,
        keyspace.read_quorum,
        keyspace.write_quorum,
        len(keyspace.groups),
        short,
        no_read,
        no_write,
        gone,
    )


def members_named(text: str, state: ring_pb2.GetRingStateResponse) -> list[str]:
    """Return the node ids of a comma-separated list, each once. Raises UsageError."""
    known = [member.node_id for member in state.members]
    named = list(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    unknown = [name for name in named if name not in known]
    if unknown or not named:
        what = f"{unknown[0]!r} is no member" if unknown else f"{text!r} names no node"
        raise UsageError(f"--down: {what}; members are {', '.join(known)}")
    return named


def percent(part: int, whole: int) -> str:
    """Return a share for people; what is not nothing and not all is never rounded to it."""
    if not part:
        return "0 %"
    rounded = round(_WHOLE * part / whole)
    if not rounded:
        return "under 1 %"
    if rounded == _WHOLE and part < whole:
        return "over 99 %"
    return f"{rounded} %"


def sentence(found: Iterable[Loss]) -> str:
    """Return what the losses mean for keys, as part of a sentence: of the worst, and how many more
    keyspaces lose something."""
    found = list(found)
    more = sum(loss.loses_a_quorum for loss in found) - 1
    if more < 1:
        return _of_the_worst(found)
    others = "1 more keyspace lacks" if more == 1 else f"{more} more keyspaces lack"
    return f"{_of_the_worst(found)}, and {others} quorums"


def _of_the_worst(found: Sequence[Loss]) -> str:
    worst = max(found, key=lambda loss: max(loss.no_read, loss.no_write) / max(loss.groups, 1))
    where = f" of keyspace {worst.keyspace}" if len(found) > 1 else ""
    read = percent(worst.no_read, worst.groups)
    write = percent(worst.no_write, worst.groups)
    if worst.no_read == worst.no_write and worst.no_read:
        return f"{write} of keys{where} have no write quorum and no read quorum"
    if worst.no_read and worst.no_write:
        return f"{write} of keys{where} have no write quorum, {read} no read quorum"
    if worst.no_write:
        return f"{write} of keys{where} have no write quorum"
    if worst.no_read:
        return f"{read} of keys{where} have no read quorum"
    if any(loss.short for loss in found):
        return "every key still has a quorum"
    return "all replicas of every key are up"


class WhatIf(Struct, frozen=True):
    """All of it; what `-o json` prints. Counts are of shard groups."""

    verdict: str
    down: list[str]
    epoch: int
    keyspaces: list[Loss]

    @property
    def loses_a_quorum(self) -> bool:
        """Whether some key would lose one."""
        return any(loss.loses_a_quorum for loss in self.keyspaces)


def view(state: ring_pb2.GetRingStateResponse, down: Sequence[str]) -> WhatIf:
    """Return what the cluster would lose without the nodes `down`."""
    found = losses(state, frozenset(down))
    verdict = f"without {', '.join(down)} {sentence(found)}"
    return WhatIf(verdict, list(down), state.epoch, found)


def as_json(shown: WhatIf) -> str:
    """Return it as indented JSON."""
    return json.dumps(msgspec.to_builtins(shown), indent=2)


def as_table(shown: WhatIf) -> str:
    """Return it as text for a terminal."""
    rows = [["KEYSPACE", "N", "RQ", "WQ", "FEWER COPIES", "NO READ", "NO WRITE", "NO COPY"]]
    for k in shown.keyspaces:
        shares = [percent(c, k.groups) for c in (k.short, k.no_read, k.no_write, k.gone)]
        rows.append([k.keyspace, str(k.n), str(k.rq), str(k.wq), *shares])
    return "\n".join([shown.verdict, "", *align_columns(rows, right=set(range(1, 8)))])
