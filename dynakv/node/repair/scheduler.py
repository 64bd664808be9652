"""One round: everything that two nodes share, compared; only groups that differ get a session.

One Compare asks about many groups at once, and its reply brings the leaves of a bounded number of
those that differ. Under load most groups differ at any moment, by writes that have reached one of
the two and not yet the other; a session would read all their keys for nothing. So everything is
looked at first, and after `repair_recheck_ms` once more what differed: a group gets a session for
the leaves that differed both times. A leaf that was equal once was equal.

When this node compares itself with which peer.

Every `repair_interval_ms` with each peer, begun by the node with the smaller id; at once when this
node was started and first hears the peer; soon after a peer's return, unless the peer has begun a
round meanwhile; when an operator asks; and single groups when somebody marked them
(`node/state/tasks.py`). One round runs at a time (`node/repair/scheduler.py`); one that comes due
while another with the same peer runs or waits begins after it.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.store.merkle import LEAVES
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.repair import MerkleCompareRequest, MerkleCompareResponse, TreeComparison
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.responder import unlike
from dynakv.node.repair.session import Ending, Synced
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import LastExchange, Task, TaskKind

Groups = list[tuple[int, int]]  # (keyspace id, group)


class Round:
    """Compares groups with one peer; ends its task, then calls `then`."""

    def __init__(
        self,
        ctx: Context,
        anti_entropy: AntiEntropy,
        peer: NodeId,
        groups: Groups,
        task: Task,
        then: Callable[[], None],
    ) -> None:
        """Prepare; `groups` are shared with the peer, those of a keyspace in a row."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self.peer = peer
        self._groups = groups
        self._task = task
        self._then = then
        self._differed: dict[tuple[int, int], dict[int, None]] = {}  # leaves, at the first look
        # this is the look after which sessions begin
        self._again = not ctx.config.repair_recheck_ms
        self._sessions = 0
        self._not_ready = 0
        self._why = ""  # of the first group that stays different
        self.whole = True  # `groups` are all that the peer shares of each keyspace in them
        self._left = Counter(keyspace for keyspace, _ in groups)  # not equal yet
        self._began_ms: dict[int, int] = {}  # by keyspace

    def start(self) -> None:
        """Ask about the next groups, as many as one Compare takes."""
        ctx = self._ctx
        asked, roots = self._take()
        if not asked:
            self._settle()
            return
        keyspace = asked[0][0]
        self._began_ms.setdefault(keyspace, ctx.runtime.now.mono_ms)
        placement = ctx.topology.by_id[keyspace]
        compare = MerkleCompareRequest(
            keyspace, placement.epoch, [group for _, group in asked], roots
        )
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        ctx.runtime.send_request(self.peer, compare, deadline_ms, partial(self._compared, asked))

    def _take(self) -> tuple[Groups, list[int]]:
        """Take groups of one keyspace off the list, with their roots; unknown ones are left out."""
        asked: Groups = []
        roots: list[int] = []
        taken = 0
        for keyspace, group in self._groups:
            if asked and (
                keyspace != asked[0][0] or len(asked) == limits.repair.COMPARE_GROUPS_MAX
            ):
                break
            taken += 1
            root = (
                self._ctx.store.trees.root(keyspace, group)
                if keyspace in self._ctx.topology.by_id
                else None
            )
            if root is None:
                self._not_ready += 1
            else:
                asked.append((keyspace, group))
                roots.append(root)
        self._groups = self._groups[taken:]
        return asked, roots

    def _compared(self, asked: Groups, reply: object) -> None:
        if isinstance(reply, PeerFailure):
            self._why = self._why or f"an ask failed: {reply.reason.name.lower()}"
            self._end()
            return
        assert isinstance(reply, MerkleCompareResponse)
        later: Groups = []
        differing: dict[tuple[int, int], list[int]] = {}  # with the peer's leaves
        for where, likeness in zip(asked, reply.comparisons, strict=True):
            if likeness is TreeComparison.EQUAL:
                self._equal(where[0])
            elif likeness is TreeComparison.DIFFERS:
                start = len(differing) * LEAVES
                differing[where] = reply.leaves[start : start + LEAVES]
            elif likeness is TreeComparison.RETRY:
                later.append(where)
            else:
                self._not_ready += 1
        self._groups = later + self._groups
        self._sessions = len(differing)
        for where, theirs in differing.items():
            self._look_at(where, theirs)
        if not differing:
            self._later()

    def _look_at(self, where: tuple[int, int], theirs: list[int]) -> None:
        """Note which leaves of a group differ; at the second look make equal what still does."""
        keyspace, group = where
        ours = self._ctx.store.trees.leaves(keyspace, group)
        if ours is None:
            self._not_ready += 1
            self._one_less()
            return
        leaves = unlike(ours, theirs)
        if not self._again:
            self._differed[where] = leaves
            self._one_less()
            return
        before = self._differed.get(where, leaves)
        leaves = {leaf: None for leaf in leaves if leaf in before}
        if leaves:
            then = partial(self._synced, keyspace)
            self._anti_entropy.sync(keyspace, group, self.peer, then, leaves)
        else:
            self._equal(keyspace)
            self._one_less()

    def _settle(self) -> None:
        """Everything was looked at: end, or look again, in a while, at what differed."""
        if self._again or not self._differed:
            self._end()
            return
        self._again = True
        self._groups = list(self._differed)
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.repair_recheck_ms, self.start
        )

    def _equal(self, keyspace: int, counted: int = 1) -> None:
        """Take note of one more group that is equal; with the last the keyspace is compared."""
        now_ms = self._ctx.runtime.now.mono_ms
        self._ctx.metrics.groups_compared += counted
        self._task.done += 1
        self._left[keyspace] -= 1
        if self.whole and not self._left[keyspace] and keyspace in self._ctx.topology.by_id:
            last = LastExchange(now_ms, now_ms - self._began_ms[keyspace])
            self._ctx.tasks.record_exchange(keyspace, self.peer, last)

    def _synced(self, keyspace: int, synced: Synced) -> None:
        self._task.bytes += synced.bytes_in + synced.bytes_out
        if synced.ending is Ending.DONE:
            self._equal(keyspace, counted=0)  # the session was counted
        elif synced.ending is Ending.NOT_READY:
            self._not_ready += 1
        else:
            self._why = self._why or synced.why
        self._one_less()

    def _one_less(self) -> None:
        self._sessions -= 1
        if not self._sessions:
            self._later()

    def _later(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.repair_pause_ms, self.start
        )

    def _end(self) -> None:
        why = self._why
        if not why and self._not_ready:
            why = f"the trees of {self._not_ready} groups are unknown here or there as yet"
        self._ctx.tasks.end(self._task, self._ctx.runtime.now.mono_ms, why)
        self._then()


class _Plan(Struct, frozen=True):
    """A round that is due; a peer that began one itself since then has made it needless."""

    due_ms: int
    since_ms: int


class Rounds:
    """Begins rounds and sessions of one node."""

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Begin with a round with each peer when it is first heard."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._begun: list[Round] = []  # the first one runs, the others wait
        self._taking = False  # marked groups will be looked at again soon
        self._again: set[tuple[int, int, NodeId]] = set()  # marks that come back after a while
        self._returns = dict.fromkeys(ctx.peers.ids, 0)
        self._plans: dict[NodeId, _Plan] = {}
        self._asked_ms: dict[str, int] = {}  # when a peer last began a round with this node
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._look)

    def asked_by(self, peer: str, compare: MerkleCompareRequest) -> None:
        """Take note that a peer compares everything with this node; a session has one group."""
        if len(compare.groups) > 1:
            self._asked_ms[peer] = self._ctx.runtime.now.mono_ms

    def repair(self, keyspace_id: int | None = None, group: int | None = None) -> list[int]:
        """Compare with every peer now: all, a keyspace or one group. Return the tasks' ids.

        Peers that share nothing of it have no task.
        """
        tasks = []
        for peer in self._ctx.peers.ids:
            groups = [
                where
                for where in self._shared(peer)
                if keyspace_id in (None, where[0]) and group in (None, where[1])
            ]
            if groups:
                tasks.append(self._begin(peer, groups, TaskKind.REPAIR, whole=group is None))
        return tasks

    def _look(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        ctx.runtime.call_at(now_ms + ctx.config.repair_poll_ms, self._look)
        if ctx.tasks.repair_paused:
            return
        for peer in ctx.peers.ids:
            self._note_return(peer)
            plan = self._plans.get(peer)
            if plan is None or now_ms < plan.due_ms or not ctx.peers.is_up(peer):
                continue
            if any(begun.peer == peer for begun in self._begun):
                continue
            self._plan_routine(peer)
            if self._asked_ms.get(peer, -1) < plan.since_ms:
                groups = self._shared(peer)
                if groups:
                    self._begin(peer, groups, TaskKind.ANTI_ENTROPY)
        self._take_wanted()

    def _note_return(self, peer: NodeId) -> None:
        """Plan a round with a peer that came back, or that this node hears for the first time."""
        ctx = self._ctx
        returns, known = ctx.peers.reachability.up_count(peer), self._returns.get(peer, 0)
        if returns == known:
            return
        self._returns[peer] = returns
        now_ms = ctx.runtime.now.mono_ms
        if known == 0:  # it is this node that came back
            self._plans[peer] = _Plan(now_ms, now_ms + 1)
            return
        # Whoever was started begins at once; where only the link was cut, the smaller id does.
        turns = 1 if ctx.node_id < peer else 2
        config = ctx.config
        turn_ms = max(
            config.repair_interval_ms // limits.repair.RETURNED_PEER_DELAY_DIVISOR,
            2 * config.repair_poll_ms,
        )
        self._plans[peer] = _Plan(now_ms + turns * turn_ms, now_ms)

    def _plan_routine(self, peer: NodeId) -> None:
        """Plan the next regular round, at a moment that keeps nodes out of step."""
        ctx = self._ctx
        self._plans.pop(peer, None)
        if ctx.node_id < peer:
            interval_ms = ctx.config.repair_interval_ms
            jitter_ms = ctx.runtime.random.randrange(interval_ms // 4 + 1)
            due_ms = ctx.runtime.now.mono_ms + interval_ms - jitter_ms
            self._plans[peer] = _Plan(due_ms, due_ms + 1)

    def _shared(self, peer: NodeId) -> Groups:
        """Return the groups of which both nodes are replicas. O(groups)."""
        return [
            (keyspace, group)
            for keyspace, placement in self._ctx.topology.by_id.items()
            for group, held in enumerate(placement.is_leaderless_replica)
            if held and peer in placement.replicas[group]
        ]

    def _begin(self, peer: NodeId, groups: Groups, kind: TaskKind, *, whole: bool = True) -> int:
        ctx = self._ctx
        task = ctx.tasks.begin(kind, f"with {peer}", len(groups), ctx.runtime.now.mono_ms)
        begun = Round(ctx, self._anti_entropy, peer, groups, task, self._ended)
        begun.whole = whole
        self._begun.append(begun)
        if len(self._begun) == 1:
            begun.start()
        return task.task_id

    def _ended(self) -> None:
        self._ctx.metrics.repair_rounds += 1
        del self._begun[0]
        if self._begun:
            self._begun[0].start()

    def _take_wanted(self) -> None:
        """Begin with groups that somebody marked, a few at a time."""
        ctx = self._ctx
        room = limits.repair.ACTIVE_SESSIONS_MAX - self._anti_entropy.pending()
        for _ in range(min(len(ctx.tasks.repair_queue), limits.repair.QUEUE_ENTRIES_PER_POLL)):
            if room <= 0:
                return
            mark = ctx.tasks.repair_queue.take()
            assert mark is not None
            keyspace, group, peer = mark
            placement = ctx.topology.by_id.get(keyspace)
            if placement is None or not {ctx.node_id, peer} <= set(placement.replicas[group]):
                continue  # its own replicas compare it in their next round
            if ctx.peers.is_up(peer) and ctx.store.trees.is_known(keyspace, group):
                room -= 1
                self._anti_entropy.sync(keyspace, group, peer, partial(self._synced, mark))
            else:
                ctx.tasks.repair_queue.add(*mark)

    def _synced(self, mark: tuple[int, int, NodeId], synced: Synced) -> None:
        # A peer whose tree is unknown compares the group itself when it is known again.
        ctx = self._ctx
        if synced.ending is Ending.FAILED:
            self._plan_again(mark)
        if len(ctx.tasks.repair_queue) and not self._taking:
            # Not only at the next look: after a crash of all nodes every group is marked.
            self._taking = True
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + ctx.config.repair_pause_ms, self._take_more
            )

    def _plan_again(self, mark: tuple[int, int, NodeId]) -> None:
        """Mark a group again after a while; once, however often it fails until then."""
        if mark in self._again:
            return
        ctx = self._ctx
        self._again.add(mark)

        def again() -> None:
            self._again.discard(mark)
            ctx.tasks.repair_queue.add(*mark)

        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms
            + ctx.config.repair_interval_ms // limits.repair.RETRY_DELAY_DIVISOR,
            again,
        )

    def _take_more(self) -> None:
        self._taking = False
        if not self._ctx.tasks.repair_paused:
            self._take_wanted()
