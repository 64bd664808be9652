"""Decides when this node compares its shard groups with which peer.

An exchange (`node/repair/exchange.py`) is an anti-entropy comparison of all shard groups (token
ranges) that two nodes share. An exchange with a peer starts:

* every `repair_interval_ms`, on the node with the smaller ID;
* immediately when this node has started and first reaches the peer;
* soon after the peer comes back, unless the peer has started an exchange in the meantime;
* soon after an exchange that did not remove a difference (`node/repair/divergence.py`);
* when an operator requests a repair.

Only one exchange runs at a time. One that becomes due while another with the same peer is running
or queued starts after that one. Individual groups in the repair queue (`node/state/tasks.py`) get a
repair session directly.
"""

from functools import partial
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.repair import MerkleCompareRequest
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.divergence import DivergenceAlarm
from dynakv.node.repair.exchange import Exchange, GroupIds
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import TaskKind

_NEVER_MS: Final = 1 << 63  # As `since_ms`, this keeps an exchange from being skipped.


class _PlannedExchange(Struct, frozen=True):
    """The next planned anti-entropy comparison with a peer, in monotonic milliseconds.

    It starts at `due_ms`. It is skipped if the peer has itself started a comparison with this node
    at or after `since_ms`.
    """

    due_ms: int
    since_ms: int


class RepairScheduler:
    """Decides when this node runs anti-entropy, and with which peer.

    It starts exchanges, which compare all data that is shared with one peer. It also starts repair
    sessions for the single shard groups that other subsystems have put into the repair queue.
    """

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Create the scheduler. It runs anti-entropy with each peer as soon as that peer is up."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._divergence = DivergenceAlarm(ctx)
        self._exchanges: list[Exchange] = []  # The first one is running, and the others are queued.
        self._queue_check_scheduled = False  # A check of the repair queue is scheduled.
        # Failed queue entries with a scheduled retry.
        self._retries: set[tuple[int, int, NodeId]] = set()
        self._up_counts = dict.fromkeys(ctx.peers.ids, 0)
        self._plans: dict[NodeId, _PlannedExchange] = {}
        # The time at which each peer last started an exchange with this node.
        self._peer_exchange_ms: dict[str, int] = {}
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._poll)

    def record_peer_exchange(self, peer: str, compare: MerkleCompareRequest) -> None:
        """Record that a peer is running anti-entropy with this node, so that it is not done twice.

        A request for a single shard group does not count, because it is not part of a full
        comparison.
        """
        if len(compare.groups) > 1:
            self._peer_exchange_ms[peer] = self._ctx.runtime.now.mono_ms

    def repair(self, keyspace_id: int | None = None, group: int | None = None) -> list[int]:
        """Queue anti-entropy with every peer for all keyspaces, one keyspace or one shard group.

        Returns the IDs of the new tasks, one for each peer that shares some of that data with this
        node.
        """
        tasks = []
        for peer in self._ctx.peers.ids:
            groups = [
                group_id
                for group_id in self._shared_groups(peer)
                if keyspace_id in (None, group_id[0]) and group in (None, group_id[1])
            ]
            if groups:
                tasks.append(
                    self._add_exchange(
                        peer, groups, TaskKind.REPAIR, covers_keyspaces=group is None
                    )
                )
        return tasks

    def _poll(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        ctx.runtime.call_at(now_ms + ctx.config.repair_poll_ms, self._poll)
        if ctx.tasks.repair_paused:
            return
        for peer in ctx.peers.ids:
            self._plan_if_returned(peer)
            plan = self._plans.get(peer)
            if plan is None or now_ms < plan.due_ms or not ctx.peers.is_up(peer):
                continue
            if any(exchange.peer == peer for exchange in self._exchanges):
                continue
            self._plan_periodic(peer)
            if self._peer_exchange_ms.get(peer, -1) < plan.since_ms:
                groups = self._shared_groups(peer)
                if groups:
                    self._add_exchange(peer, groups, TaskKind.ANTI_ENTROPY)
        self._process_repair_queue()

    def _plan_if_returned(self, peer: NodeId) -> None:
        """Plan anti-entropy with a peer that has come back or is up for the first time."""
        ctx = self._ctx
        up_count, known = ctx.peers.reachability.up_count(peer), self._up_counts.get(peer, 0)
        if up_count == known:
            return
        self._up_counts[peer] = up_count
        now_ms = ctx.runtime.now.mono_ms
        if known == 0:  # This node has just started.
            self._plans[peer] = _PlannedExchange(now_ms, now_ms + 1)
            return
        # A peer that restarted starts the exchange itself at once. After a network partition, the
        # node with the smaller ID goes first.
        delay_steps = 1 if ctx.node_id < peer else 2
        config = ctx.config
        step_ms = max(
            config.repair_interval_ms // limits.repair.RETURNED_PEER_DELAY_DIVISOR,
            2 * config.repair_poll_ms,
        )
        self._plans[peer] = _PlannedExchange(now_ms + delay_steps * step_ms, now_ms)

    def _plan_periodic(self, peer: NodeId) -> None:
        """Plan the next periodic anti-entropy with a peer, if this node has the smaller ID.

        The time has some jitter, so that the nodes do not all start at once.
        """
        ctx = self._ctx
        self._plans.pop(peer, None)
        if ctx.node_id < peer:
            interval_ms = ctx.config.repair_interval_ms
            jitter_ms = ctx.runtime.random.randrange(interval_ms // 4 + 1)
            due_ms = ctx.runtime.now.mono_ms + interval_ms - jitter_ms
            self._plans[peer] = _PlannedExchange(due_ms, due_ms + 1)

    def _plan_recheck(self, peer: NodeId) -> None:
        """Plan an early exchange, which either confirms or clears a suspected divergence."""
        ctx = self._ctx
        delay_ms = ctx.config.repair_interval_ms // limits.repair.RETRY_DELAY_DIVISOR
        due_ms = ctx.runtime.now.mono_ms + delay_ms
        if peer not in self._plans or due_ms < self._plans[peer].due_ms:
            self._plans[peer] = _PlannedExchange(due_ms, _NEVER_MS)

    def _shared_groups(self, peer: NodeId) -> GroupIds:
        """Return the groups that both nodes replicate. This is linear in the number of groups."""
        return [
            (keyspace, group)
            for keyspace, placement in self._ctx.topology.by_id.items()
            for group, is_replica in enumerate(placement.is_leaderless_replica)
            if is_replica and peer in placement.replicas[group]
        ]

    def _add_exchange(
        self, peer: NodeId, groups: GroupIds, kind: TaskKind, *, covers_keyspaces: bool = True
    ) -> int:
        ctx = self._ctx
        task = ctx.tasks.begin(kind, f"with {peer}", len(groups), ctx.runtime.now.mono_ms)
        exchange = Exchange(
            ctx, self._anti_entropy, self._divergence, peer, groups, task, self._on_exchange_end
        )
        exchange.covers_keyspaces = covers_keyspaces
        self._exchanges.append(exchange)
        if len(self._exchanges) == 1:
            exchange.start()
        return task.task_id

    def _on_exchange_end(self) -> None:
        self._ctx.metrics.repair_rounds += 1
        peer = self._exchanges.pop(0).peer
        if self._divergence.needs_recheck(peer):
            self._plan_recheck(peer)
        if self._exchanges:
            self._exchanges[0].start()

    def _process_repair_queue(self) -> None:
        """Start sessions for groups in the repair queue, a few at a time."""
        ctx = self._ctx
        free_slots = limits.repair.ACTIVE_SESSIONS_MAX - self._anti_entropy.pending()
        for _ in range(min(len(ctx.tasks.repair_queue), limits.repair.QUEUE_ENTRIES_PER_POLL)):
            if free_slots <= 0:
                return
            entry = ctx.tasks.repair_queue.take()
            assert entry is not None
            keyspace, group, peer = entry
            placement = ctx.topology.by_id.get(keyspace)
            if placement is None or not {ctx.node_id, peer} <= set(placement.replicas[group]):
                continue  # The group's actual replicas compare it in their next exchange.
            if ctx.peers.is_up(peer) and ctx.store.trees.is_known(keyspace, group):
                free_slots -= 1
                self._anti_entropy.repair_group(
                    keyspace, group, peer, partial(self._on_session_end, entry)
                )
            else:
                ctx.tasks.repair_queue.add(*entry)

    def _on_session_end(self, entry: tuple[int, int, NodeId], result: RepairResult) -> None:
        # NOT_READY needs no retry, because the peer compares the group once its tree is rebuilt.
        ctx = self._ctx
        if result.outcome is RepairOutcome.FAILED:
            self._schedule_retry(entry)
        if len(ctx.tasks.repair_queue) and not self._queue_check_scheduled:
            # Do not wait for the next poll, because every group is queued after all nodes have
            # crashed.
            self._queue_check_scheduled = True
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + ctx.config.repair_pause_ms, self._continue_repair_queue
            )

    def _schedule_retry(self, entry: tuple[int, int, NodeId]) -> None:
        """Retry the failed repair of a shard group after a delay, unless a retry is planned."""
        if entry in self._retries:
            return
        ctx = self._ctx
        self._retries.add(entry)

        def retry() -> None:
            self._retries.discard(entry)
            ctx.tasks.repair_queue.add(*entry)

        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms
            + ctx.config.repair_interval_ms // limits.repair.RETRY_DELAY_DIVISOR,
            retry,
        )

    def _continue_repair_queue(self) -> None:
        self._queue_check_scheduled = False
        if not self._ctx.tasks.repair_paused:
            self._process_repair_queue()
