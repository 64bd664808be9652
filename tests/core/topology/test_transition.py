"""The steps of a change of the ring, against a small cluster in which everything takes its time."""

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

NOBODY: frozenset[NodeId] = frozenset()


def layout_of(nodes: str, *, replicas: int = 3, mode: Mode = Mode.LEADERLESS) -> Layout:
    members = [Member(NodeId(name), f"{name}:1") for name in nodes]
    settings = KeyspaceSettings("default", mode, replicas=replicas, groups=1)
    return first_layout(members, [settings])


def changed(layout: Layout, *changes: object) -> Layout:
    planned = plan_ring_change(layout, changes)  # type: ignore[arg-type]
    assert isinstance(planned, RingPlan)
    return transition.begin_change(layout, planned.after)


def member(name: str) -> Member:
    return Member(NodeId(name), f"{name}:1")


def all_seen(layout: Layout, *, settled: bool = True) -> ClusterObservation:
    """Everybody is up and has done what it has to do."""
    nodes = frozenset(m.node_id for m in layout.members)
    where = {(int(k.keyspace_id), 0): nodes if settled else NOBODY for k in layout.keyspaces}
    return ClusterObservation(nodes, nodes, where, {})


def path(layout: Layout) -> list[str]:
    """Return the replicas of the one group, layout by layout, until the change has ended."""
    sets = []
    while layout.change is not None:
        found = transition.advance_change(layout, all_seen(layout))
        assert found is not None
        layout = found
        sets.append("".join(sorted(layout.keyspaces[0].placement[0])))
    return [one for i, one in enumerate(sets) if i == 0 or sets[i - 1] != one]


# --- examples --------------------------------------------------------------------------------


def test_a_replacement_adds_the_new_replica_before_the_old_one_goes() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert path(layout) == ["abcd", "abd"]


def test_a_growing_cluster_adds_replica_by_replica() -> None:
    layout = changed(layout_of("a"), Join(member("b")), Join(member("c")))
    assert [len(replicas) for replicas in path(layout)] == [2, 3]


def test_the_members_are_old_and_new_ones_until_the_change_ends() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert [m.node_id for m in layout.members] == ["a", "b", "c", "d"]
    while layout.change is not None:
        found = transition.advance_change(layout, all_seen(layout))
        assert found is not None
        assert found.epoch == layout.epoch + 1
        layout = found
    assert [m.node_id for m in layout.members] == ["a", "b", "d"]
    (keyspace,) = layout.keyspaces
    assert (keyspace.transitions, keyspace.oldest_accepted_epoch) == ((), keyspace.epoch)


def test_nothing_goes_on_before_the_new_replica_is_settled() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    for _ in range(2):  # the step, and the epoch before it is refused
        found = transition.advance_change(layout, all_seen(layout, settled=False))
        assert found is not None
        layout = found
    assert transition.advance_change(layout, all_seen(layout, settled=False)) is None
    assert transition.advance_change(layout, all_seen(layout)) is not None


def test_a_node_that_holds_rows_of_a_group_is_not_added_to_it() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    seen = all_seen(layout)
    held = {(int(layout.keyspaces[0].keyspace_id), 0): frozenset({NodeId("d")})}
    assert transition.advance_change(layout, replace(seen, handoff_pending=held)) is None


def test_a_node_that_has_not_the_present_layout_is_added_to_no_group() -> None:
    """It may have left the group without knowing it yet, and would take its old rows for good."""
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    seen = all_seen(layout)
    assert (
        transition.advance_change(layout, replace(seen, has_layout=seen.has_layout - {NodeId("d")}))
        is None
    )


def test_two_replicas_do_not_begin_to_move_while_one_of_them_is_away_or_recovers() -> None:
    """On the move both have to answer; one that has forgotten could never merge enough others."""
    layout = changed(layout_of("ab", replicas=2), Replace(NodeId("b"), member("c")))
    seen = all_seen(layout)
    assert (
        transition.advance_change(layout, replace(seen, has_layout=seen.has_layout - {NodeId("b")}))
        is None
    )
    assert transition.advance_change(layout, seen) is not None


def test_a_dead_replica_is_replaced_and_a_dead_newcomer_can_be_taken_back() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    gone = NodeId("c")

    def seen(of: Layout, settled: str) -> ClusterObservation:
        up = frozenset(m.node_id for m in of.members) - {gone}
        where = {(int(of.keyspaces[0].keyspace_id), 0): frozenset(map(NodeId, settled))}
        return ClusterObservation(up, up, where, {})

    while layout.change is not None:
        found = transition.advance_change(layout, seen(layout, "d"))
        assert found is not None
        layout = found
    assert set(layout.keyspaces[0].placement[0]) == set("abd")

    layout = changed(layout, Replace(NodeId("b"), member("e")))
    found = transition.advance_change(layout, all_seen(layout))
    assert found is not None
    gone = NodeId("e")
    layout = transition.revert_change(found)
    while layout.change is not None:
        found = transition.advance_change(layout, seen(layout, ""))
        assert found is not None
        layout = found
    assert set(layout.keyspaces[0].placement[0]) == set("abd")
    assert [m.node_id for m in layout.members] == ["a", "b", "d"]


def test_a_change_that_goes_elsewhere_does_not_keep_the_time_of_its_beginning() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    assert layout.change is not None
    layout = replace(layout, change=replace(layout.change, started_ms=40_000))
    going_on = transition.advance_change(layout, all_seen(layout))
    elsewhere = plan_ring_change(transition.final_layout(layout), [Join(member("e"))])
    assert isinstance(elsewhere, RingPlan)
    after = (
        going_on,
        transition.revert_change(layout),
        transition.begin_change(layout, elsewhere.after),
    )
    assert [one.change.started_ms for one in after if one and one.change] == [40_000, 0, 0]


@pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
def test_a_newcomer_that_died_unsettled_gives_way_to_another_one(mode: Mode) -> None:
    layout = layout_of("ab", replicas=3, mode=mode)
    layout = changed(layout, Join(member("c")))
    while len(layout.keyspaces[0].placement[0]) == 2:
        found = transition.advance_change(layout, all_seen(layout))
        assert found is not None
        layout = found
    planned = plan_ring_change(transition.final_layout(layout), [Replace(NodeId("c"), member("d"))])
    assert isinstance(planned, RingPlan)
    layout = transition.begin_change(layout, planned.after)
    while layout.change is not None:
        seen = all_seen(layout, settled="c" not in layout.keyspaces[0].placement[0])
        alive = seen.up - {NodeId("c")}
        found = transition.advance_change(layout, replace(seen, up=alive, has_layout=alive))
        assert found is not None, layout.keyspaces[0]
        layout = found
    assert set(layout.keyspaces[0].placement[0]) == set("abd")


def test_raft_groups_move_once_all_have_been_at_work_and_remember_where_they_began() -> None:
    before = layout_of("abc", mode=Mode.RAFT)
    layout = changed(before, Replace(NodeId("c"), member("d")))
    assert transition.advance_change(layout, all_seen(layout, settled=False)) is None
    found = transition.advance_change(layout, all_seen(layout))
    assert found is not None
    assert found.keyspaces[0].initial_members == before.keyspaces[0].placement
    assert path(layout) == ["abcd", "abd"]


def test_who_cannot_be_removed_since_another_member_died_counts_again() -> None:
    layout = changed(layout_of("abc", mode=Mode.RAFT), Leave(NodeId("c")))
    while len(layout.keyspaces[0].placement[0]) != 2:
        found = transition.advance_change(layout, all_seen(layout))
        assert found is not None
        layout = found
    stays, dies = layout.keyspaces[0].placement[0]
    (move,) = layout.keyspaces[0].transitions
    followed = transition.advance_change(layout, all_seen(layout, settled=False))
    assert followed is not None
    assert followed.keyspaces[0].placement == layout.keyspaces[0].placement
    seen = all_seen(followed, settled=False)
    assert transition.advance_change(followed, seen) is None
    without = replace(seen, up=seen.up - {dies})
    assert transition.advance_change(followed, without) is None  # nobody has said yet that it goes
    replaced = plan_ring_change(transition.final_layout(followed), [Replace(dies, member("e"))])
    assert isinstance(replaced, RingPlan)
    back = transition.advance_change(transition.begin_change(followed, replaced.after), without)
    assert back is not None
    assert set(back.keyspaces[0].placement[0]) == set(move.previous_replicas) > {stays, dies}
    after = transition.advance_change(back, replace(without, caught_up=all_seen(back).caught_up))
    assert after is not None


def test_who_leaves_stays_a_member_until_it_has_given_away_what_it_held() -> None:
    layout = changed(layout_of("abcd"), Leave(NodeId("d")))
    holding = {(int(layout.keyspaces[0].keyspace_id), 0): frozenset({NodeId("d")})}
    waiting = layout
    while (
        found := transition.advance_change(
            waiting, replace(all_seen(waiting), handoff_pending=holding)
        )
    ) is not None:
        waiting = found
    assert waiting.change is not None
    ended = transition.advance_change(waiting, all_seen(waiting))
    assert ended is not None
    assert ended.change is None


def test_a_change_under_way_can_get_another_destination() -> None:
    layout = changed(layout_of("abc"), Replace(NodeId("c"), member("d")))
    found = transition.advance_change(layout, all_seen(layout))
    assert found is not None
    planned = plan_ring_change(transition.final_layout(found), [Replace(NodeId("d"), member("e"))])
    assert isinstance(planned, RingPlan)
    layout = transition.begin_change(found, planned.after)
    assert path(layout)[-1] == "abe"


# --- a cluster in which everything takes its time ------------------------------------------------


@dataclass
class Operation:
    """A write of a version, or a read that brings back what it found; by a layout it once knew."""

    layout: Layout
    floor: int  # a read has to return at least this
    version: int = 0  # of a write, and of a read once it knows
    reads: bool = False
    answers: dict[str, int] = field(default_factory=dict)
    acks: set[str] = field(default_factory=set)


class Cluster:
    """Replicas of one group that hold one number each; whatever is asked of them comes some time.

    What is judged: a read that began after a write or a read had ended returns nothing older.
    """

    waits = True  # new replicas merge the others only when those refuse the epoch before

    def __init__(self, random: Random, layout: Layout, nodes: str) -> None:
        self.random = random
        self.newest = layout
        self.known = dict.fromkeys(nodes, layout)
        self.held = dict.fromkeys(nodes, 0)
        self.settled: dict[str, tuple[int, set[str]]] = {}  # at which epoch of the group, with whom
        self.operations: list[Operation] = []
        self.versions = 0
        self.established = 0  # acknowledged, or returned by a read
        self.dead: str | None = None
        self.hears = random.choice((0.01, 0.03, 0.1))  # how fast layouts spread
        self.deaf: str | None = None  # hears of none for long

    def quorums(self, layout: Layout) -> transition.Quorums:
        (keyspace,) = layout.keyspaces
        return transition.group_quorums(keyspace, 0, next(iter(keyspace.transitions), None))

    def serves(self, node: str, layout: Layout) -> bool:
        (own,), (asked,) = self.known[node].keyspaces, layout.keyspaces
        return (
            node != self.dead
            and node in own.placement[0]
            and asked.epoch >= own.oldest_accepted_epoch
        )

    def begin(self) -> None:
        layout = self.known[self.random.choice(list(self.known))]
        if self.random.random() < 0.5:
            self.versions += 1
            self.operations.append(Operation(layout, 0, self.versions))
        else:
            self.operations.append(Operation(layout, self.established, reads=True))

    def deliver(self, operation: Operation) -> None:
        """Let one replica hear of an operation, and end it if that was the last it needed."""
        node = self.random.choice(operation.layout.keyspaces[0].placement[0])
        if not self.serves(node, operation.layout):
            return
        quorums = self.quorums(operation.layout)
        if operation.reads and not operation.version:
            operation.answers[node] = self.held[node]
            if len(operation.answers) < quorums.r:
                return
            operation.version = max(operation.answers.values())
            assert operation.version >= operation.floor, "a read went backwards"
            operation.acks = {n for n, v in operation.answers.items() if v == operation.version}
        else:
            self.held[node] = max(self.held[node], operation.version)
            operation.acks.add(node)
        if len(operation.acks) >= quorums.w:
            self.established = max(self.established, operation.version)
            self.operations.remove(operation)

    def learn(self) -> None:
        node = self.random.choice(list(self.known))
        if node not in (self.dead, self.deaf):
            self.known[node] = self.newest

    def settle(self) -> None:
        """Let a replica merge another one, both knowing that the epoch before is over."""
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
            firm = over and self.known[peer].epoch >= layout.epoch
            if firm and node != self.dead and self.serves(peer, layout):
                since, merged = self.settled.get(node, (0, set()))
                merged = merged if since == move.since_epoch else set()
                self.settled[node] = (move.since_epoch, merged | {peer})
                self.held[node] = max(self.held[node], self.held[peer])

    def advance(self) -> None:
        (keyspace,) = self.newest.keyspaces
        since = keyspace.transitions[0].since_epoch if keyspace.transitions else 0
        enough = majority(len(keyspace.placement[0]))
        whole = [n for n, (e, m) in self.settled.items() if e == since and len(m) + 1 >= enough]
        up = frozenset(NodeId(n) for n in self.known if n != self.dead)
        adopted = frozenset(n for n in up if self.known[n].epoch >= self.newest.epoch)
        where = (int(keyspace.keyspace_id), 0)
        left = frozenset(n for n in up if self.held[n] and n not in keyspace.placement[0])
        for node in left:  # what it held it has given away by now
            if self.random.random() < 0.5 and self.known[node] is self.newest:
                self.held[node] = 0
        settled = {where: frozenset(map(NodeId, whole))}
        found = transition.advance_change(
            self.newest, ClusterObservation(up, adopted, settled, {where: left})
        )
        if found is not None:
            self.newest = found

    def run(self, steps: int) -> None:
        for _ in range(steps):
            act = self.random.random()
            if act < 0.25 and len(self.operations) < 6:
                self.begin()
            elif act < 0.7 and self.operations:
                self.deliver(self.random.choice(self.operations))
            elif act < 0.7 + self.hears:
                self.learn()
            elif act < 0.93:
                self.settle()
            elif self.newest.change is not None:
                self.advance()
            if self.random.random() < 0.01 and self.operations:  # whoever asked has died
                self.operations.pop(self.random.randrange(len(self.operations)))


STORIES = {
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


def play(story: str, seed: int) -> Cluster:
    nodes, replicas, changes = STORIES[story]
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
            cluster.deaf = None if cluster.deaf else random.choice("abcde")
    cluster.dead = cluster.deaf = None
    cluster.hears = 0.1
    for _ in range(60):
        cluster.run(40)
    return cluster


@pytest.mark.parametrize("story", STORIES)
def test_reads_never_go_backwards_whatever_is_late(story: str) -> None:
    for seed in range(25):
        assert play(story, seed).newest.change is None


@pytest.mark.slow
@pytest.mark.parametrize("story", STORIES)
def test_reads_never_go_backwards_in_many_worlds(story: str) -> None:
    for seed in range(1_000, 1_500):
        assert play(story, seed).newest.change is None


def test_two_replicas_do_not_move_while_one_has_damaged_rows() -> None:
    """Nobody else could heal them."""
    layout = changed(layout_of("ab", replicas=2), Replace(NodeId("b"), member("c")))
    seen = all_seen(layout)
    where = (int(layout.keyspaces[0].keyspace_id), 0)
    damaged = replace(seen, corrupt={where: frozenset({NodeId("a")})})
    first = transition.advance_change(layout, seen)
    assert first is not None
    assert first.keyspaces[0].transitions
    waits = transition.advance_change(layout, damaged)
    assert waits is None or not waits.keyspaces[0].transitions
