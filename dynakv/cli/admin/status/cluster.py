"""What the Raft groups of a cluster lack, for `dynakv-admin status`.

The layout says which groups there are, their members say who leads them; one that is out of reach
from here may do so for others. A group that nobody leads serves nothing, however many of its
replicas are up.

How far the replicas of each keyspace are known to be alike, as all nodes together tell it.

Two nodes that share shard groups of a keyspace are a pair. Either of them may begin a comparison,
and tells when the last complete one ended; of a pair the younger counts, of a keyspace the oldest
of its pairs: since then every replica was compared with every other one.

What `dynakv-admin status` shows: a verdict, whether the nodes agree, each node's own figures.

The verdict is ours, from who answered us and from the layout: a node that does not answer counts as
down whatever the others believe of it, since its replicas cannot be counted on.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence, Set
from enum import Enum
from itertools import combinations
from typing import Final

from msgspec import Struct

from dynakv.cli.admin.ring.progress import Progress, progress_of
from dynakv.cli.admin.status import outage
from dynakv.cli.admin.status.nodes import Node, nodes_of
from dynakv.cli.common import formats
from dynakv.cli.common.fanout import NOT_A_CLIENT_PORT, ClusterReplies
from dynakv.cli.common.tables import align_columns
from dynakv.v1 import raft_pb2, ring_pb2


def groups_without_leader(
    found: ClusterReplies, layout: ring_pb2.GetRingStateResponse
) -> list[str]:
    """Return a sentence for each keyspace with groups of which no member knows a leader."""
    led = {(one.keyspace, one.group) for _, one in _groups(found) if one.leader}
    sentences = []
    for keyspace in layout.keyspaces:
        if keyspace.mode == ring_pb2.MODE_RAFT:
            count = sum((keyspace.name, group) not in led for group in range(len(keyspace.groups)))
            if count:
                what = f"{count} of {len(keyspace.groups)} Raft groups of keyspace {keyspace.name}"
                sentences.append(f"{what} have no leader")
    return sentences


def stopped(found: ClusterReplies, layout: ring_pb2.GetRingStateResponse) -> list[str]:
    """Return a sentence for each node that takes no part in groups of which it is a replica.

    Where a group is on the move that is nothing wrong: a newcomer is no member yet.
    """
    resting = {
        (keyspace.name, group)
        for keyspace in layout.keyspaces
        for group in range(len(keyspace.groups))
        if group not in keyspace.groups_in_transition
    }
    why: dict[str, dict[tuple[str, int], str]] = {}
    for node, one in _groups(found):
        where = (one.keyspace, one.group)
        if one.reason and where in resting:
            why.setdefault(node, {})[where] = one.reason
    return [
        f"{node} takes no part in {len(groups)} of its Raft groups: {next(iter(groups.values()))}"
        for node, groups in sorted(why.items())
    ]


def _groups(found: ClusterReplies) -> Iterator[tuple[str, raft_pb2.RaftGroup]]:
    """Yield what each node says of each of its groups; twice if it has two addresses."""
    for reply in found.replies.values():
        if reply.raft is not None:
            for one in reply.raft.groups:
                yield reply.raft.node_id, one


_HEAD = ("KEYSPACE", "PAIRS COMPARED", "ALL SINCE", "SLOWEST", "TO DROP", "WAITS FOR")


class Repair(Struct, frozen=True):
    """One keyspace; ages and times in milliseconds."""

    keyspace: str
    pairs: int  # of nodes that share shard groups of it
    compared: int  # of those, completely, in the present life of who began it
    oldest_ms: int | None  # age of the oldest of these comparisons; None while some are missing
    slowest_ms: int | None  # what the slowest of these took
    to_drop: int  # deleted and expired records that are old enough, and not yet dropped
    waits_for: list[str]  # members without which groups of some keyspace could not go on


def repairs_of(layout: ring_pb2.GetRingStateResponse, nodes: Sequence[Node]) -> list[Repair]:
    """Return how each keyspace of the layout stands; those in Raft mode have nothing to compare."""
    names = [member.node_id for member in layout.members]
    waits_for = sorted({name for node in nodes for name in node.gc_waits_for})
    return [
        _repair(keyspace, names, nodes, waits_for)
        for keyspace in layout.keyspaces
        if keyspace.mode != ring_pb2.MODE_RAFT
    ]


def _repair(
    keyspace: ring_pb2.Keyspace, names: Sequence[str], nodes: Sequence[Node], waits_for: list[str]
) -> Repair:
    placements = {tuple(group.replicas) for group in keyspace.groups}
    pairs = {
        (names[min(pair)], names[max(pair)])
        for replicas in placements
        for pair in combinations(replicas, 2)
    }
    rounds: dict[tuple[str, str], tuple[int, int]] = {}  # pair -> age and duration of the last
    for node in nodes:
        for told in node.rounds:
            ends = sorted((node.node, told.node), key=names.index) if told.node in names else []
            if told.keyspace == keyspace.name and tuple(ends) in pairs:
                pair = (ends[0], ends[1])
                rounds[pair] = min((told.age_ms, told.took_ms), rounds.get(pair, (1 << 63, 0)))
    to_drop = sum(node.tombstones_waiting.get(keyspace.name, 0) for node in nodes)
    return Repair(
        keyspace.name,
        len(pairs),
        len(rounds),
        max((age for age, _ in rounds.values()), default=None)
        if len(rounds) == len(pairs)
        else None,
        max((took for _, took in rounds.values()), default=None),
        to_drop,
        waits_for if to_drop else [],
    )


def lines(repairs: Iterable[Repair]) -> list[str]:
    """Return a table for people; nothing where no two nodes share anything."""
    rows = [_row(repair) for repair in repairs if repair.pairs]
    return list(align_columns([_HEAD, *rows], right={2, 3, 4})) if rows else []


def _row(repair: Repair) -> tuple[str, ...]:
    missing = "none yet" if not repair.compared else "not all yet"
    return (
        repair.keyspace,
        f"{repair.compared} of {repair.pairs}",
        missing if repair.oldest_ms is None else f"{formats.format_duration(repair.oldest_ms)} ago",
        "-" if repair.slowest_ms is None else formats.format_duration(repair.slowest_ms),
        f"{repair.to_drop:,}",
        ", ".join(repair.waits_for) or "-",
    )


PROBLEMS_MAX: Final = 3  # in the sentence; the table shows them all


class State(Enum):
    """How the cluster is, the best first."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"  # something is wrong, every key can be read and written
    UNAVAILABLE = "unavailable"  # some key cannot be read or written at level quorum
    UNKNOWN = "unknown"  # nobody answered


EXIT_CODES: Final = {
    State.HEALTHY: 0,
    State.DEGRADED: 2,
    State.UNAVAILABLE: 3,
    State.UNKNOWN: 4,
}


class Status(Struct, frozen=True):
    """All of it; what `-o json` prints."""

    state: State
    verdict: str
    agreement: str
    cluster_id: str
    epoch: int
    nodes: list[Node]
    keyspaces: list[outage.Loss]
    problems: list[str]
    repairs: list[Repair] = []  # by keyspace
    change: Progress | None = None  # of the ring, under way

    @property
    def exit_code(self) -> int:
        """What the command ends with."""
        return EXIT_CODES[self.state]


def view(found: ClusterReplies) -> Status:
    """Return the status that the answers of a survey give."""
    states = [reply.state for reply in found.replies.values() if reply.state is not None]
    if not states:
        return _nothing(found)
    layout = _most_common(states)
    nodes = nodes_of(found, layout)
    away = frozenset(node.node for node in nodes if node.state == "down")
    full = frozenset(node.node for node in nodes if node.disk_full)
    recovering = frozenset(node.node for node in nodes if node.recovering_groups)
    mute = frozenset(node.node for node in nodes if _recovers_all(node, layout))
    losses = outage.losses(layout, away, full, mute)
    worst = outage.losses(layout, away, full, recovering)
    leaderless = groups_without_leader(found, layout)
    problems = [*leaderless, *stopped(found, layout)]
    problems += [f"{node.node} {problem}" for node in nodes for problem in node.problems]
    if not any(n.clock_in_sync is not False for n in nodes if n.state == "up"):
        problems.insert(0, _standstill(nodes))
        state = State.UNAVAILABLE
    elif leaderless or any(loss.loses_a_quorum for loss in losses):
        state = State.UNAVAILABLE
    else:
        state = State.DEGRADED if away or problems else State.HEALTHY
    meaning = [_quorums(losses, worst, recovering - mute), *_hints(nodes), *_tombstones(nodes)]
    change = progress_of(layout)
    changing = [] if change is None else [change.sentence]
    return Status(
        state=state,
        verdict=_verdict(state, nodes, [*meaning, *changing], problems),
        agreement=_agreement(layout, nodes),
        cluster_id=f"{layout.cluster_id:016x}",
        epoch=layout.epoch,
        nodes=nodes,
        keyspaces=losses,
        problems=problems,
        repairs=repairs_of(layout, nodes),
        change=change,
    )


def _recovers_all(node: Node, layout: ring_pb2.GetRingStateResponse) -> bool:
    """Say whether a node answers no read at all in leaderless keyspaces."""
    place = [member.node_id for member in layout.members].index(node.node)
    held = sum(
        place in group.replicas
        for keyspace in layout.keyspaces
        if keyspace.mode != ring_pb2.MODE_RAFT
        for group in keyspace.groups
    )
    return 0 < held <= node.recovering_groups


def _quorums(losses: list[outage.Loss], worst: list[outage.Loss], partly: Set[str]) -> str:
    """Return what is lost, as part of a sentence. Nodes that recover some groups do not tell which:
    `worst` is what is lost if those are the ones that matter."""
    if any(loss.loses_a_quorum for loss in losses):
        return outage.sentence(losses)
    if any(loss.loses_a_quorum for loss in worst):
        return f"read quorums are not certain while groups recover on {', '.join(sorted(partly))}"
    return outage.sentence(worst)


def _standstill(nodes: Sequence[Node]) -> str:
    """Return why no node takes requests: too few run to compare their clocks, or these disagree."""
    away = [node.node for node in nodes if node.state == "down"]
    if 2 * len(away) < len(nodes):
        return "no node trusts its clock, so none takes requests"
    return (
        f"no node takes requests before a majority of the {len(nodes)} members runs:"
        f" start {', '.join(away)}"
    )


def _nothing(found: ClusterReplies) -> Status:
    count = len(found.endpoints)
    tried = "the endpoint" if count == 1 else f"none of the {count} endpoints"
    answered = "did not answer" if count == 1 else "answered"
    whom = ", ".join(found.endpoints)
    verdict = f"UNKNOWN - {tried} {answered} within {found.timeout_ms / 1000:g} s; tried {whom}"
    strange = [where for where, reply in found.replies.items() if reply.error == NOT_A_CLIENT_PORT]
    if strange:  # every version knows its ring
        verdict = (
            f"UNKNOWN - {', '.join(strange)} answered, but serves no clients (perhaps a node's port"
            " for its peers: use its client port)"
        )
    return Status(State.UNKNOWN, verdict, "", "", 0, [], [], [])


def _identity(state: ring_pb2.GetRingStateResponse) -> tuple[int, int, int]:
    return (state.cluster_id, state.epoch, state.digest)


def _most_common(states: Sequence[ring_pb2.GetRingStateResponse]) -> ring_pb2.GetRingStateResponse:
    """Return a state with the layout that most nodes have, of equally many the newest."""
    votes = Counter(map(_identity, states))
    return max(states, key=lambda s: (votes[_identity(s)], s.epoch, s.digest))


def _verdict(
    state: State, nodes: Sequence[Node], meaning: Sequence[str], problems: Sequence[str]
) -> str:
    """Return the sentence: state, nodes, what it means for keys, and what else is wrong."""
    down = sum(node.state == "down" for node in nodes)
    count = len(nodes)
    how = f"{down} of {count} nodes down" if down else f"{count} of {count} nodes up"
    parts = [f"{state.name} - {how}", *meaning, *problems[:PROBLEMS_MAX]]
    if len(problems) > PROBLEMS_MAX:
        parts.append(f"and {len(problems) - PROBLEMS_MAX} more")
    return "; ".join(parts)


def _hints(nodes: Sequence[Node]) -> list[str]:
    """Return what all nodes together keep for each that missed writes, as part of a sentence."""
    rows: Counter[str] = Counter()
    for node in nodes:
        rows.update({hints.node: hints.rows for hints in node.hints})
    counts = [
        f"{count:,} {'hint' if count == 1 else 'hints'} for {node}"
        for node, count in sorted(rows.items())
    ]
    return [", ".join(counts)] if counts else []


def _tombstones(nodes: Sequence[Node]) -> list[str]:
    """Return how many deleted and expired records wait for whom, as part of a sentence."""
    missing = sorted({name for node in nodes for name in node.gc_waits_for})
    count = sum(sum(n.tombstones_waiting.values()) for n in nodes if n.gc_waits_for)
    if not missing:
        return []
    what = "tombstone waits" if count == 1 else "tombstones wait"
    return [f"{count:,} {what} for {', '.join(missing)}"]


def _agreement(layout: ring_pb2.GetRingStateResponse, nodes: Sequence[Node]) -> str:
    digest = f"{layout.digest:016x}"
    agreeing = sum(node.layout_digest == digest for node in nodes)
    return f"layout {layout.epoch} agreed by {agreeing}/{len(nodes)}"
