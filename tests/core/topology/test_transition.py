"""Tests of the steps of a ring change, by example and against a model cluster with delays."""

from dataclasses import dataclass, field
from random import Random

import pytest
from msgspec.structs import replace

from dynakv.core.topology import transition
from dynakv.core.topology.layout import (
    Join,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    Mode,
    NodeId,
    Replace,
    first_layout,
    majority,
)
from dynakv.core.topology.planner import RingPlan, plan_ring_change
from dynakv.core.topology.transition import ClusterObservation

NO_NODES: frozenset[NodeId] = frozenset()


def layout_of(nodes: str, *, replicas: int = 3, mode: Mode = Mode.LEADERLESS) -> Layout:
    members = [Member(NodeId(name), f"{name}:1") for name in nodes]
    settings = KeyspaceSettings("default", mode, replicas=replicas, groups=1)
    return first_layout(members, [settings])


def changed(layout: Layout, *changes: object) -> Layout:
    """Begin a ring change that leaves the meta group in place, so that only one group moves."""
    planned = plan_ring_change(layout, changes)  # type: ignore[arg-type]
    assert isinstance(planned, RingPlan)
    return transition.begin_change(layout, replace(planned.after, meta=layout.meta))


def member(name: str) -> Member:
    return Member(NodeId(name), f"{name}:1")


def all_ready(layout: Layout, *, caught_up: bool = True) -> ClusterObservation:
    """Return an observation in which all members are up and have finished their work."""
    nodes = frozenset(m.node_id for m in layout.members)
    group_id = {(int(k.keyspace_id), 0): nodes if caught_up else NO_NODES for k in layout.keyspaces}
    return ClusterObservation(nodes, nodes, group_id, {})


def path(layout: Layout) -> list[str]:
    """Return the successive replica sets of the only group until the change has finished."""
    sets = []
    while layout.change is not None:
        advanced = transition.advance_change(layout, all_ready(layout))
        assert advanced is not None
        layout = advanced
        sets.append("".join(sorted(layout.keyspaces[0].placement[0])))
    return [one for i, one in enumerate(sets) if i == 0 or sets[i - 1] != one]


# --- Examples --------------------------------------------------------------------------------


def test_a_replacement_adds_the_new_replica_before_the_old_one_goes() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert path(layout) == ["abcd", "abd"]


def test_a_growing_cluster_adds_replica_by_replica() -> None:
    layout = changed(layout_of("a"), Join(member("b")), Join(member("c")))
    assert [len(replicas) for replicas in path(layout)] == [2, 3]


def test_joining_and_leaving_nodes_are_both_members_until_the_change_ends() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert [m.node_id for m in layout.members] == ["a", "b", "c", "d"]
    while layout.change is not None:
        advanced = transition.advance_change(layout, all_ready(layout))
        assert advanced is not None
        assert advanced.epoch == layout.epoch + 1
        layout = advanced
    assert [m.node_id for m in layout.members] == ["a", "b", "d"]
    (keyspace,) = layout.keyspaces
    assert (keyspace.transitions, keyspace.oldest_accepted_epoch) == ((), keyspace.epoch)


def test_the_change_waits_until_the_new_replica_has_caught_up() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    for _ in range(2):  # One layout adds the replica, and one retires the previous epoch.
        advanced = transition.advance_change(layout, all_ready(layout, caught_up=False))
        assert advanced is not None
        layout = advanced
    assert transition.advance_change(layout, all_ready(layout, caught_up=False)) is None
    assert transition.advance_change(layout, all_ready(layout)) is not None


def test_a_node_that_holds_rows_of_a_group_is_not_added_to_it() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    seen = all_ready(layout)
    stored = {(int(layout.keyspaces[0].keyspace_id), 0): frozenset({NodeId("d")})}
    assert transition.advance_change(layout, replace(seen, handoff_pending=stored)) is None


def test_a_node_without_the_current_layout_is_not_added_to_a_group() -> None:
    """It may not know yet that it once left the group, and would treat its old rows as valid."""
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    seen = all_ready(layout)
    assert (
        transition.advance_change(layout, replace(seen, has_layout=seen.has_layout - {NodeId("d")}))
        is None
    )


def test_a_group_of_two_does_not_start_moving_while_a_replica_is_down_or_recovering() -> None:
    """In transition both must respond, so one that lost its data could never finish recovery."""
    layout = changed(layout_of("ab", replicas=2), Replace(NodeId("b"), member("c")))
    seen = all_ready(layout)
    assert (
        transition.advance_change(layout, replace(seen, has_layout=seen.has_layout - {NodeId("b")}))
        is None
    )
    assert transition.advance_change(layout, seen) is not None


def test_a_dead_replica_can_be_replaced_and_adding_a_dead_node_can_be_reverted() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    gone = NodeId("c")

    def seen(of: Layout, caught_up: str) -> ClusterObservation:
        up = frozenset(m.node_id for m in of.members) - {gone}
        group_id = {(int(of.keyspaces[0].keyspace_id), 0): frozenset(map(NodeId, caught_up))}
        return ClusterObservation(up, up, group_id, {})

    while layout.change is not None:
        advanced = transition.advance_change(layout, seen(layout, "d"))
        assert advanced is not None
        layout = advanced
    assert set(layout.keyspaces[0].placement[0]) == set("abd")

    layout = changed(layout, Replace(NodeId("b"), member("e")))
    advanced = transition.advance_change(layout, all_ready(layout))
    assert advanced is not None
    gone = NodeId("e")
    layout = transition.revert_change(advanced)
    while layout.change is not None:
        advanced = transition.advance_change(layout, seen(layout, ""))
        assert advanced is not None
        layout = advanced
    assert set(layout.keyspaces[0].placement[0]) == set("abd")
    assert [m.node_id for m in layout.members] == ["a", "b", "d"]


def test_a_change_with_a_new_target_resets_its_start_time() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert layout.change is not None
    layout = replace(layout, change=replace(layout.change, started_ms=40_000))
    continued = transition.advance_change(layout, all_ready(layout))
    elsewhere = plan_ring_change(transition.final_layout(layout), [Join(member("e"))])
    assert isinstance(elsewhere, RingPlan)
    after = (
        continued,
        transition.revert_change(layout),
        transition.begin_change(layout, replace(elsewhere.after, meta=layout.meta)),
    )
    assert [one.change.started_ms for one in after if one and one.change] == [40_000, 0, 0]


@pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
def test_a_new_replica_that_died_before_catching_up_can_be_replaced(mode: Mode) -> None:
    layout = layout_of("ab", replicas=3, mode=mode)
    layout = changed(layout, Join(member("c")))
    while len(layout.keyspaces[0].placement[0]) == 2:
        advanced = transition.advance_change(layout, all_ready(layout))
        assert advanced is not None
        layout = advanced
    planned = plan_ring_change(transition.final_layout(layout), [Replace(NodeId("c"), member("d"))])
    assert isinstance(planned, RingPlan)
    layout = transition.begin_change(layout, replace(planned.after, meta=layout.meta))
    while layout.change is not None:
        seen = all_ready(layout, caught_up="c" not in layout.keyspaces[0].placement[0])
        alive = seen.up - {NodeId("c")}
        advanced = transition.advance_change(layout, replace(seen, up=alive, has_layout=alive))
        assert advanced is not None, layout.keyspaces[0]
        layout = advanced
    assert set(layout.keyspaces[0].placement[0]) == set("abd")


def test_raft_groups_move_only_once_all_are_running_and_record_their_initial_members() -> None:
    before = layout_of("abc", mode=Mode.RAFT)
    layout = changed(before, Replace(NodeId("c"), member("d")))
    assert transition.advance_change(layout, all_ready(layout, caught_up=False)) is None
    advanced = transition.advance_change(layout, all_ready(layout))
    assert advanced is not None
    assert advanced.keyspaces[0].initial_members == before.keyspaces[0].placement
    assert path(layout) == ["abcd", "abd"]


def test_a_blocked_raft_removal_is_undone_so_that_a_dead_member_can_be_replaced() -> None:
    layout = changed(layout_of("abc", mode=Mode.RAFT), Leave(NodeId("c")))
    while len(layout.keyspaces[0].placement[0]) != 2:
        advanced = transition.advance_change(layout, all_ready(layout))
        assert advanced is not None
        layout = advanced
    stays, dies = layout.keyspaces[0].placement[0]
    (move,) = layout.keyspaces[0].transitions
    followed = transition.advance_change(layout, all_ready(layout, caught_up=False))
    assert followed is not None
    assert followed.keyspaces[0].placement == layout.keyspaces[0].placement
    seen = all_ready(followed, caught_up=False)
    assert transition.advance_change(followed, seen) is None
    without = replace(seen, up=seen.up - {dies})
    # The dead member is not staged to leave yet.
    assert transition.advance_change(followed, without) is None
    replaced = plan_ring_change(transition.final_layout(followed), [Replace(dies, member("e"))])
    assert isinstance(replaced, RingPlan)
    back = transition.advance_change(
        transition.begin_change(followed, replace(replaced.after, meta=followed.meta)), without
    )
    assert back is not None
    assert set(back.keyspaces[0].placement[0]) == set(move.previous_replicas) > {stays, dies}
    after = transition.advance_change(back, replace(without, caught_up=all_ready(back).caught_up))
    assert after is not None


def test_a_leaving_node_stays_a_member_until_it_has_handed_off_its_rows() -> None:
    layout = changed(layout_of("abcd"), Leave(NodeId("d")))
    holding = {(int(layout.keyspaces[0].keyspace_id), 0): frozenset({NodeId("d")})}
    waiting = layout
    while (
        advanced := transition.advance_change(
            waiting, replace(all_ready(waiting), handoff_pending=holding)
        )
    ) is not None:
        waiting = advanced
    assert waiting.change is not None
    ended = transition.advance_change(waiting, all_ready(waiting))
    assert ended is not None
    assert ended.change is None


def test_a_change_in_progress_can_get_a_new_target() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    advanced = transition.advance_change(layout, all_ready(layout))
    assert advanced is not None
    planned = plan_ring_change(
        transition.final_layout(advanced), [Replace(NodeId("d"), member("e"))]
    )
    assert isinstance(planned, RingPlan)
    layout = transition.begin_change(advanced, replace(planned.after, meta=advanced.meta))
    assert path(layout)[-1] == "abe"


# --- A model cluster with random delays ------------------------------------------------------


@dataclass
class Operation:
    """A write or a read with read repair, coordinated with a layout that may be outdated."""

    layout: Layout
    version_min: int  # A read must return at least this version.
    version: int = 0  # the version to write; a read sets it when it has a quorum
    reads: bool = False
    answers: dict[str, int] = field(default_factory=dict)
    acks: set[str] = field(default_factory=set)


class Cluster:
    """A model of one group in which each replica stores a version and messages are delayed.

    It checks that a read never returns an older version than a write or read that ended before it
    began.
    """

    waits = True  # New replicas catch up only after the others reject the previous epoch.

    def __init__(self, random: Random, layout: Layout, nodes: str) -> None:
        self.random = random
        self.newest = layout
        self.known = dict.fromkeys(nodes, layout)
        self.stored = dict.fromkeys(nodes, 0)
        self.caught_up: dict[str, tuple[int, set[str]]] = {}  # (epoch of the step, merged peers)
        self.operations: list[Operation] = []
        self.versions = 0
        self.established = 0  # acknowledged, or returned by a read
        self.dead: str | None = None
        self.layout_spread_rate = random.choice((0.01, 0.03, 0.1))
        self.lagging: str | None = None  # a node that receives no layouts for a while

    def quorums(self, layout: Layout) -> transition.Quorums:
        (keyspace,) = layout.keyspaces
        return transition.group_quorums(keyspace, 0, next(iter(keyspace.transitions), None))

    def serves(self, node: str, layout: Layout) -> bool:
        (own,), (requested,) = self.known[node].keyspaces, layout.keyspaces
        return (
            node != self.dead
            and node in own.placement[0]
            and requested.epoch >= own.oldest_accepted_epoch
        )

    def begin(self) -> None:
        layout = self.known[self.random.choice(list(self.known))]
        if self.random.random() < 0.5:
            self.versions += 1
            self.operations.append(Operation(layout, 0, self.versions))
        else:
            self.operations.append(Operation(layout, self.established, reads=True))

    def deliver(self, operation: Operation) -> None:
        """Deliver an operation to one replica, and complete it if it now has a quorum."""
        node = self.random.choice(operation.layout.keyspaces[0].placement[0])
        if not self.serves(node, operation.layout):
            return
        quorums = self.quorums(operation.layout)
        if operation.reads and not operation.version:
            operation.answers[node] = self.stored[node]
            if len(operation.answers) < quorums.r:
                return
            operation.version = max(operation.answers.values())
            assert operation.version >= operation.version_min, "a read went backwards"
            operation.acks = {n for n, v in operation.answers.items() if v == operation.version}
        else:
            self.stored[node] = max(self.stored[node], operation.version)
            operation.acks.add(node)
        if len(operation.acks) >= quorums.w:
            self.established = max(self.established, operation.version)
            self.operations.remove(operation)

    def learn(self) -> None:
        node = self.random.choice(list(self.known))
        if node not in (self.dead, self.lagging):
            self.known[node] = self.newest

    def catch_up(self) -> None:
        """Let a replica merge another one's data, if both have retired the previous epoch."""
        node = self.random.choice(list(self.known))
        layout = self.known[node]
        (keyspace,) = layout.keyspaces
        for move in keyspace.transitions:
            if node not in transition.replicas_to_catch_up(move, keyspace.placement[0]):
                return
            others = [n for n in keyspace.placement[0] if n != node and n != self.dead]
            if not others:
                return
            peer = self.random.choice(others)
            over = keyspace.oldest_accepted_epoch >= move.since_epoch or not self.waits
            safe = over and self.known[peer].epoch >= layout.epoch
            if safe and node != self.dead and self.serves(peer, layout):
                since, merged = self.caught_up.get(node, (0, set()))
                merged = merged if since == move.since_epoch else set()
                self.caught_up[node] = (move.since_epoch, merged | {peer})
                self.stored[node] = max(self.stored[node], self.stored[peer])

    def advance(self) -> None:
        (keyspace,) = self.newest.keyspaces
        since = keyspace.transitions[0].since_epoch if keyspace.transitions else 0
        enough = majority(len(keyspace.placement[0]))
        complete = [
            n for n, (e, m) in self.caught_up.items() if e == since and len(m) + 1 >= enough
        ]
        up = frozenset(NodeId(n) for n in self.known if n != self.dead)
        has_layout = frozenset(n for n in up if self.known[n].epoch >= self.newest.epoch)
        group_id = (int(keyspace.keyspace_id), 0)
        left = frozenset(n for n in up if self.stored[n] and n not in keyspace.placement[0])
        for node in left:  # Former replicas hand off their rows eventually.
            if self.random.random() < 0.5 and self.known[node] is self.newest:
                self.stored[node] = 0
        caught_up = {group_id: frozenset(map(NodeId, complete))}
        advanced = transition.advance_change(
            self.newest,
            ClusterObservation(up, has_layout, caught_up, {group_id: left}),
        )
        if advanced is not None:
            self.newest = advanced

    def run(self, steps: int) -> None:
        for _ in range(steps):
            act = self.random.random()
            if act < 0.25 and len(self.operations) < 6:
                self.begin()
            elif act < 0.7 and self.operations:
                self.deliver(self.random.choice(self.operations))
            elif act < 0.7 + self.layout_spread_rate:
                self.learn()
            elif act < 0.93:
                self.catch_up()
            elif self.newest.change is not None:
                self.advance()
            if self.random.random() < 0.01 and self.operations:  # A coordinator crashes.
                self.operations.pop(self.random.randrange(len(self.operations)))


SCENARIOS: dict[str, tuple[str, int, list[Join | Leave | Replace]]] = {
    "replace": ("abc", 3, [Replace(NodeId("c"), member("d"))]),
    "replace two": (
        "abc",
        3,
        [Replace(NodeId("c"), member("d")), Replace(NodeId("b"), member("e"))],
    ),
    "grow from one": ("a", 3, [Join(member("b")), Join(member("c"))]),
    "grow from two": ("ab", 3, [Join(member("c"))]),
    "shrink to two": ("abc", 3, [Leave(NodeId("b"))]),
    "shrink to one": ("abc", 3, [Leave(NodeId("b")), Leave(NodeId("a"))]),
    "replace one of two": ("ab", 2, [Replace(NodeId("b"), member("c"))]),
    "replace one of four": ("abcd", 4, [Replace(NodeId("b"), member("e"))]),
    "grow from three to five": ("abc", 5, [Join(member("d")), Join(member("e"))]),
}


def play(scenario: str, seed: int) -> Cluster:
    nodes, replicas, changes = SCENARIOS[scenario]
    random = Random(seed)
    first = layout_of(nodes, replicas=replicas)
    cluster = Cluster(random, first, "abcde")
    cluster.run(40)
    cluster.newest = changed(first, *changes)
    for _ in range(60):
        cluster.run(40)
        if cluster.newest.change is None:
            break
        if random.random() < 0.03:
            cluster.newest = transition.revert_change(cluster.newest)
        if len(nodes) > 2 and random.random() < 0.2:
            cluster.dead = None if cluster.dead else random.choice("abcde")
        if random.random() < 0.1:
            cluster.lagging = None if cluster.lagging else random.choice("abcde")
    cluster.dead = cluster.lagging = None
    cluster.layout_spread_rate = 0.1
    for _ in range(60):
        cluster.run(40)
    return cluster


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.slow
def test_reads_never_go_backwards_despite_delays(scenario: str) -> None:
    for seed in range(25):
        assert play(scenario, seed).newest.change is None


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_reads_never_go_backwards_with_many_seeds(scenario: str) -> None:
    for seed in range(1_000, 1_500):
        assert play(scenario, seed).newest.change is None


def test_a_group_of_two_does_not_move_while_a_replica_is_recovering() -> None:
    """Only the other replica can repair it. A recovering node reports an older layout."""
    layout = changed(layout_of("ab", replicas=2), Replace(NodeId("b"), member("c")))
    seen = all_ready(layout)
    recovering = replace(seen, has_layout=seen.has_layout - {NodeId("a")})
    first = transition.advance_change(layout, seen)
    assert first is not None
    assert first.keyspaces[0].transitions
    waits = transition.advance_change(layout, recovering)
    assert waits is None or not waits.keyspaces[0].transitions
