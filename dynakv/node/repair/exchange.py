"""An anti-entropy exchange: compares all data that two nodes share, and repairs the differences.

The data is divided into shard groups (token ranges), each of which has its own Merkle tree.
One `MerkleCompareRequest` covers many groups, and its response contains the leaves of a limited
number of those that differ. Under load, most groups differ at any moment, because some writes have
reached only one of the two nodes so far. A repair session for each of them would list their keys
for nothing.

An exchange therefore makes two passes. The first compares all groups. After `repair_recheck_ms`,
the second compares the differing groups again, and starts a session only for the leaves that
differed both times. A leaf that was equal in either pass needs no repair, because both nodes then
had all its earlier writes.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.store.merkle import LEAVES
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.repair import MerkleCompareRequest, MerkleCompareResponse, TreeComparison
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.divergence import DivergenceAlarm
from dynakv.node.repair.responder import differing_leaves
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import LastExchange, Task

GroupIds = list[tuple[int, int]]  # Pairs of keyspace ID and shard group.


class Exchange:
    """Compares the Merkle trees of many shard groups with one peer, and repairs the differences.

    When it has finished, it ends the task that shows its progress to operators, and calls
    `callback`.
    """

    def __init__(
        self,
        ctx: Context,
        anti_entropy: AntiEntropy,
        divergence: DivergenceAlarm,
        peer: NodeId,
        groups: GroupIds,
        task: Task,
        callback: Callable[[], None],
    ) -> None:
        """Prepare the exchange. `groups` are shared with the peer and ordered by keyspace."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._divergence = divergence
        self.peer = peer
        self._groups = groups
        self._task = task
        self._callback = callback
        # The leaves of each group that differed in the first pass.
        self._first_pass_leaves: dict[tuple[int, int], dict[int, None]] = {}
        # True in the pass that starts repair sessions.
        self._is_final_pass = not ctx.config.repair_recheck_ms
        self._unfinished_groups = 0
        self._not_ready = 0
        self._failure_reason = ""  # The reason why the first group could not be repaired.
        # `groups` includes all shared groups of each of its keyspaces.
        self.covers_keyspaces = True
        # By keyspace, the number of groups not yet known to be equal.
        self._remaining = Counter(keyspace for keyspace, _ in groups)
        self._started_ms: dict[int, int] = {}  # By keyspace.

    def start(self) -> None:
        """Send the peer the Merkle roots of the next shard groups to compare."""
        ctx = self._ctx
        batch, roots = self._take_batch()
        if not batch:
            self._end_pass()
            return
        keyspace = batch[0][0]
        self._started_ms.setdefault(keyspace, ctx.runtime.now.mono_ms)
        placement = ctx.topology.by_id[keyspace]
        compare = MerkleCompareRequest(
            keyspace, placement.epoch, [group for _, group in batch], roots
        )
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        ctx.runtime.send_request(self.peer, compare, deadline_ms, partial(self._on_compared, batch))

    def _take_batch(self) -> tuple[GroupIds, list[int]]:
        """Take the next shard groups to compare, and return them with their local Merkle roots.

        All of them belong to one keyspace. A group whose Merkle tree is being rebuilt is skipped.
        """
        batch: GroupIds = []
        roots: list[int] = []
        taken = 0
        for keyspace, group in self._groups:
            if batch and (
                keyspace != batch[0][0] or len(batch) == limits.repair.COMPARE_GROUPS_MAX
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
                batch.append((keyspace, group))
                roots.append(root)
        self._groups = self._groups[taken:]
        return batch, roots

    def _on_compared(self, batch: GroupIds, response: object) -> None:
        if isinstance(response, PeerFailure):
            self._failure_reason = (
                self._failure_reason
                or f"a request to the peer failed: {response.reason.name.lower()}"
            )
            self._end()
            return
        assert isinstance(response, MerkleCompareResponse)
        to_retry: GroupIds = []
        # The peer's leaves of each group that differs.
        differing: dict[tuple[int, int], list[int]] = {}
        for group_id, comparison in zip(batch, response.comparisons, strict=True):
            if comparison is TreeComparison.EQUAL:
                self._ctx.metrics.groups_compared += 1
                self._divergence.record_equal((*group_id, self.peer))
                self._record_equal(group_id[0])
            elif comparison is TreeComparison.DIFFERS:
                start = len(differing) * LEAVES
                differing[group_id] = response.leaves[start : start + LEAVES]
            elif comparison is TreeComparison.RETRY:
                to_retry.append(group_id)
            else:
                self._not_ready += 1
        self._groups = to_retry + self._groups
        self._unfinished_groups = len(differing)
        for group_id, remote in differing.items():
            self._compare_leaves(group_id, remote)
        if not differing:
            self._schedule_next_batch()

    def _compare_leaves(self, group_id: tuple[int, int], remote: list[int]) -> None:
        """Find the Merkle leaves in which a shard group differs from the peer's copy.

        The first of the two passes only records them, because writes in progress also cause
        differences. The second pass repairs the leaves that differed both times.
        """
        keyspace, group = group_id
        local = self._ctx.store.trees.leaves(keyspace, group)
        if local is None:
            self._not_ready += 1
            self._finish_group()
            return
        leaves = differing_leaves(local, remote)
        if not self._is_final_pass:
            self._first_pass_leaves[group_id] = leaves
            self._finish_group()
            return
        before = self._first_pass_leaves.get(group_id, leaves)
        leaves = {leaf: None for leaf in leaves if leaf in before}
        if leaves:
            differences = {leaf: local[leaf] ^ remote[leaf] for leaf in leaves}
            self._divergence.record_difference((keyspace, group, self.peer), differences)
            callback = partial(self._on_session_end, keyspace, group)
            self._anti_entropy.repair_group(keyspace, group, self.peer, callback, leaves)
        else:
            self._ctx.metrics.groups_compared += 1
            self._divergence.record_equal((keyspace, group, self.peer))
            self._record_equal(keyspace)
            self._finish_group()

    def _end_pass(self) -> None:
        """End the exchange, or schedule the second pass over the groups that differed."""
        if self._is_final_pass or not self._first_pass_leaves:
            self._end()
            return
        self._is_final_pass = True
        self._groups = list(self._first_pass_leaves)
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.repair_recheck_ms, self.start
        )

    def _record_equal(self, keyspace: int) -> None:
        """Count a shard group as equal on both nodes, either already or after its repair.

        After a keyspace's last group, this records when the keyspace was last fully compared with
        the peer. The caller updates the metric `groups_compared`.
        """
        now_ms = self._ctx.runtime.now.mono_ms
        self._task.done += 1
        self._remaining[keyspace] -= 1
        if (
            self.covers_keyspaces
            and not self._remaining[keyspace]
            and keyspace in self._ctx.topology.by_id
        ):
            last = LastExchange(now_ms, now_ms - self._started_ms[keyspace])
            self._ctx.tasks.record_exchange(keyspace, self.peer, last)

    def _on_session_end(self, keyspace: int, group: int, result: RepairResult) -> None:
        self._task.bytes += result.bytes_in + result.bytes_out
        failure = result.reason if result.outcome is RepairOutcome.FAILED else ""
        self._divergence.record_repair((keyspace, group, self.peer), failure)
        if result.outcome is RepairOutcome.DONE:
            # `AntiEntropy` has already counted the session.
            self._record_equal(keyspace)
        elif result.outcome is RepairOutcome.NOT_READY:
            self._not_ready += 1
        else:
            self._failure_reason = self._failure_reason or result.reason
        self._finish_group()

    def _finish_group(self) -> None:
        self._unfinished_groups -= 1
        if not self._unfinished_groups:
            self._schedule_next_batch()

    def _schedule_next_batch(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.repair_pause_ms, self.start
        )

    def _end(self) -> None:
        reason = self._failure_reason
        if not reason and self._not_ready:
            reason = (
                f"the Merkle trees of {self._not_ready} groups are not ready on this node or the "
                "peer"
            )
        self._ctx.tasks.end(self._task, self._ctx.runtime.now.mono_ms, reason)
        self._callback()
