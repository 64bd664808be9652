"""How a change of members would place the groups, for `what-if --join ...` and `ring plan`.

Computed here from the layout that a node answers, by the code that plans the change. Nothing is
changed.
"""

import json
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from dynakv.cli.common import formats
from dynakv.cli.common.tables import align_columns
from dynakv.core.topology import planner
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetWeight,
    SetZone,
    new_meta_group,
    quorums_of,
)
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

_NEW: Final = "NODE[:ZONE[:WEIGHT]]"
# The pace of a move where nothing else is asked of the nodes (docs/ring.md, "Measured").
_GROUPS_PER_S: Final = 25
_BYTES_PER_S: Final = 4 << 20


class Wanted(Struct, frozen=True):
    """The changes as they stand on the command line, each option a list."""

    join: Sequence[str] = ()  # NODE[:ZONE[:WEIGHT]]
    leave: Sequence[str] = ()  # NODE,...
    replace: Sequence[str] = ()  # OLD=NODE[:ZONE[:WEIGHT]]
    weight: Sequence[str] = ()  # NODE=WEIGHT
    zone: Sequence[str] = ()  # NODE=ZONE


class Moved(Struct, frozen=True):
    """One keyspace before and after."""

    keyspace: str
    n: int
    rq: int
    wq: int
    n_after: int
    rq_after: int
    wq_after: int
    copies: int  # replicas of groups that some node has to copy
    replicas: int  # of all its groups, afterwards
    ideal_copies: float  # what rising shares alone would copy


class Load(Struct, frozen=True):
    """One node; groups of all keyspaces together."""

    node: str
    zone: str
    weight: int
    groups: int  # 0 also of one that comes
    groups_after: int  # 0 also of one that goes
    ideal_after: float
    gains: int  # groups that it has to copy
    bytes: int | None = None  # about so many; None: not known


class Change(Struct, frozen=True):
    """All of it; what `-o json` prints."""

    verdict: str
    epoch: int  # of the layout that it was computed from
    keyspaces: list[Moved]
    nodes: list[Load]
    bytes: int | None = None  # of all copies
    takes_ms: int | None = None  # about so long where clients ask nothing of the nodes


def with_bytes(shown: Change, sizes: Mapping[str, int]) -> Change:
    """Return it with estimates, from the sizes of the databases now, by node.

    All groups count as equally large; a node copies a few at a time, the others wait for it. Beside
    clients it rests most of the time, so that no pace can be promised there.
    """
    held = sum(load.groups for load in shown.nodes if load.node in sizes)
    if not held or not any(load.gains for load in shown.nodes):
        return shown
    each = sum(sizes.values()) / held
    nodes = [replace(load, bytes=round(load.gains * each)) for load in shown.nodes]
    copies = sum(load.gains for load in nodes)
    slowest = max((load.bytes or 0 for load in nodes), default=0)
    takes_ms = round(1000 * (copies / _GROUPS_PER_S + slowest / _BYTES_PER_S))
    total = round(copies * each)
    verdict = (
        f"{shown.verdict}: about {formats.format_size(total)}, in "
        f"{formats.format_duration(takes_ms)} on idle nodes, several times as long under load"
    )
    return replace(shown, verdict=verdict, nodes=nodes, bytes=total, takes_ms=takes_ms)


def changes_of(wanted: Wanted, state: ring_pb2.GetRingStateResponse) -> list[MemberChange]:
    """Return the changes in order: who leaves, who is replaced, who joins, weights, zones.

    Raises UsageError where a text does not say what its option needs.
    """
    by_name = {m.node_id: m for m in _members(state)}
    leaving = [part.strip() for text in wanted.leave for part in text.split(",")]
    found: list[MemberChange] = [Leave(NodeId(name)) for name in leaving]
    for text in wanted.replace:
        old, new = _pair(text, "--replace", f"OLD={_NEW}")
        member = _member(new, "--replace", by_name.get(NodeId(old)))
        found.append(Replace(NodeId(old), member))
    found += [Join(_member(text, "--join", None)) for text in wanted.join]
    for text in wanted.weight:
        name, weight = _pair(text, "--set-weight", "NODE=WEIGHT")
        found.append(SetWeight(NodeId(name), _number(weight, "--set-weight", text)))
    for text in wanted.zone:
        name, zone = _pair(text, "--set-zone", "NODE=ZONE")
        found.append(SetZone(NodeId(name), zone))
    return found


def view(state: ring_pb2.GetRingStateResponse, changes: Sequence[MemberChange]) -> Change:
    """Return what the changes would move. Raises UsageError where they make no layout."""
    layout = _layout(state)
    planned = planner.plan_ring_change(layout, changes)
    if isinstance(planned, planner.PlanRejected):
        raise UsageError(planned.reason)
    after = planned.after
    pairs = list(zip(layout.keyspaces, after.keyspaces, strict=True))
    moved = [
        Moved(
            old.settings.name,
            old.n,
            old.read_quorum,
            old.write_quorum,
            new.n,
            new.read_quorum,
            new.write_quorum,
            planner.count_copies(old, new),
            sum(map(len, new.placement)),
            round(float(planner.ideal_copies(planned, old.settings.name)), 2),
        )
        for old, new in pairs
    ]
    copies, replicas = sum(m.copies for m in moved), sum(m.replicas for m in moved)
    verdict = f"this copies {copies:,} of {replicas:,} replicas of shard groups"
    if ideal := sum(m.ideal_copies for m in moved):
        verdict += f", {copies / ideal:.2f} x what rising shares ask for"
    return Change(verdict, state.epoch, moved, _nodes(layout, after, pairs))


def as_json(shown: Change) -> str:
    """Return it as indented JSON."""
    return json.dumps(msgspec.to_builtins(shown), indent=2)


def as_table(shown: Change) -> str:
    """Return it as text for a terminal."""
    keyspaces = [["KEYSPACE", "N", "RQ", "WQ", "COPIES", "OF", "IDEAL"]]
    for k in shown.keyspaces:
        quorums = [(k.n, k.n_after), (k.rq, k.rq_after), (k.wq, k.wq_after)]
        steps = [str(a) if a == b else f"{a} -> {b}" for a, b in quorums]
        figures = [f"{k.copies:,}", f"{k.replicas:,}", f"{k.ideal_copies:,.1f}"]
        keyspaces.append([k.keyspace, *steps, *figures])
    sized = any(n.bytes is not None for n in shown.nodes)
    head = ["NODE", "ZONE", "WEIGHT", "GROUPS", "THEN", "IDEAL", "COPIES"]
    nodes = [[*head, "BYTES"] if sized else head]
    for n in shown.nodes:
        counts = [f"{n.groups:,}", f"{n.groups_after:,}", f"{n.ideal_after:,.1f}", f"{n.gains:,}"]
        size = [formats.format_size(n.bytes or 0)] if sized else []
        nodes.append([n.node, n.zone or "-", str(n.weight), *counts, *size])
    return "\n".join(
        [
            shown.verdict,
            "",
            *align_columns(keyspaces, right=set(range(1, 7))),
            "",
            *align_columns(nodes, right=set(range(2, 8))),
        ]
    )


def _nodes(before: Layout, after: Layout, pairs: Sequence[tuple[Keyspace, Keyspace]]) -> list[Load]:
    members = {m.node_id: m for m in (*before.members, *after.members)}
    held = dict.fromkeys(members, 0)
    holds, gains = dict(held), dict(held)
    ideal = dict.fromkeys(members, Fraction())
    for old, new in pairs:
        for node_id, count in planner.groups_per_node(old).items():
            held[node_id] += count
        for node_id, count in planner.groups_per_node(new).items():
            holds[node_id] += count
        for node_id, share in planner.ideal_loads(after.members, new).items():
            ideal[node_id] += share
        for move in planner.list_moves(old, new):
            for node_id in move.gained:
                gains[node_id] += 1
    return [
        Load(
            node_id,
            members[node_id].zone,
            members[node_id].weight,
            held[node_id],
            holds[node_id],
            round(float(ideal[node_id]), 2),
            gains[node_id],
        )
        for node_id in sorted(members)
    ]


def _members(state: ring_pb2.GetRingStateResponse) -> list[Member]:
    return [Member(NodeId(m.node_id), m.address, m.zone, m.region, m.weight) for m in state.members]


def _layout(state: ring_pb2.GetRingStateResponse) -> Layout:
    """Return the layout, a change under way as if it had ended: the next one begins there."""
    names = [NodeId(m.node_id) for m in state.members]
    members = tuple(m for m in _members(state) if m.node_id not in state.change.leaving)
    keyspaces = tuple(_keyspace(k, names) for k in state.keyspaces)
    # The ring state does not describe the meta group and a plan does not show it, so any will do.
    meta = new_meta_group(members, KeyspaceId(0), state.epoch)
    return Layout(state.epoch, state.cluster_id, members, keyspaces, meta)


def _keyspace(k: ring_pb2.Keyspace, names: Sequence[NodeId]) -> Keyspace:
    groups = k.destinations or k.groups
    n = len(k.destinations[0].replicas) if k.destinations else k.n
    rq, wq = quorums_of(n) if k.destinations else (k.read_quorum, k.write_quorum)
    return Keyspace(
        KeyspaceId(k.keyspace_id),
        KeyspaceSettings(k.name, replicas=k.replicas_wanted or k.n, groups=len(groups)),
        n,
        rq,
        wq,
        tuple(tuple(names[i] for i in group.replicas) for group in groups),
    )


def _member(text: str, option: str, like: Member | None) -> Member:
    """Return a new member; zone and weight where the text has none are those of `like`."""
    parts = text.split(":")
    if not 1 <= len(parts) <= 3 or not parts[0]:
        raise UsageError(f"{option} {text!r}: must be {_NEW}")
    zone = parts[1] if len(parts) > 1 else like.zone if like else ""
    weight = like.weight if like else 1
    if len(parts) > 2:
        weight = _number(parts[2], option, text)
    return Member(NodeId(parts[0]), "", zone, weight=weight)


def _pair(text: str, option: str, form: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise UsageError(f"{option} {text!r}: must be {form}")
    return name, value


def _number(text: str, option: str, whole: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise UsageError(f"{option} {whole!r}: the weight {text!r} is no whole number")
    return int(text)
