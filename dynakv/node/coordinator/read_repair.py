"""Read repair: sends the winning version of a key to the replicas that a read found to be stale.

Each quorum read has one `ReadRepair`. It records each replica's response, so it can determine which
replicas already store the winning version, and sends that version to the others. In a blocking read
repair, it also counts the acknowledgements that the client's response waits for.
"""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial

from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import Record
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.replica.responses import count_fitting
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class ReadResolver:
    """The merged responses of one read, in lists that are parallel to its keys."""

    __slots__ = ("keys", "reported", "response_counts", "watermarks", "winners")

    def __init__(self, keys: list[bytes]) -> None:
        """Start with no responses."""
        self.keys = keys
        self.reported = [False] * len(keys)  # The caller has been given a result or an error.
        self.response_counts = [0] * len(keys)  # Valid responses only.
        self.winners: list[Record | None] = [None] * len(keys)  # The merge of the valid responses.
        # The highest GC watermark of any response. It applies to the record in `winners`.
        self.watermarks = [0] * len(keys)

    def release(self) -> None:
        """Drop the references to keys and values."""
        self.keys = []
        self.winners = []


class ReadRepair:
    """Writes the newest versions that a quorum read found to the replicas that lack them.

    An *entry* is the index of a key in the read, and its *winner* is the merge of all responses for
    it. If a key that is passed to `repair` has not been reported to the client yet, it ends in
    exactly one call of `on_complete(entries)` or `on_failed(entries)`, unless the deadline passes
    first.
    """

    __slots__ = (
        "_call_ids",
        "_copies",
        "_copies_required",
        "_ctx",
        "_deadline_ms",
        "_on_complete",
        "_on_failed",
        "_on_write_done",
        "_placement",
        "_replica",
        "_resolver",
        "_responses",
        "_writes_in_flight",
        "in_flight",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        placement: Placement,
        resolver: ReadResolver,
        copies_required: int,
        deadline_ms: int,
        on_complete: Callable[[list[int]], None],
        on_failed: Callable[[list[int]], None],
        on_write_done: Callable[[], None],
    ) -> None:
        """Prepare the read repair for one quorum read.

        A key is reported to `on_complete` when `copies_required` replicas store its newest version.
        With 0, the read never waits for a repair. `on_write_done` is called after each response to
        a repair write.
        """
        self._ctx = ctx
        self._replica = replica
        self._placement = placement
        self._resolver = resolver
        self._copies_required = copies_required
        self._deadline_ms = deadline_ms
        self._on_complete = on_complete
        self._on_failed = on_failed
        self._on_write_done = on_write_done
        self.in_flight = 0
        # All responses, as (replica, entries, records, watermarks or None if all are 0).
        self._responses: list[tuple[NodeId, list[int], list[Record | None], list[int] | None]] = []
        # For each entry in a blocking read repair, the replicas that store its winner.
        self._copies: dict[int, set[NodeId]] = {}
        self._writes_in_flight: dict[int, int] = {}  # For each such entry, the writes in flight.
        self._call_ids: list[int] = []

    def record_response(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record | None],
        watermarks: list[int] | None,
        invalid: list[int],
    ) -> None:
        """Record which version of each key a replica returned, to tell later whether it is stale.

        `entries` are the indices of the keys in the read. Those in `invalid` failed verification
        and are left out.
        """
        if invalid:
            bad = set(invalid)
            good = [position for position, i in enumerate(entries) if i not in bad]
            entries, records = [entries[p] for p in good], [records[p] for p in good]
            watermarks = None if watermarks is None else [watermarks[p] for p in good]
        self._responses.append((replica, entries, records, watermarks))

    def drop_responses(self, entries: list[int]) -> None:
        """Drop the records of keys that are reported and will not be repaired again."""
        dropped, responses = set(entries), self._responses
        self._responses = []
        for replica, old_entries, records, watermarks in responses:
            if not dropped.issuperset(old_entries):
                unneeded = [i for i in old_entries if i in dropped]
                self.record_response(replica, old_entries, records, watermarks, unneeded)

    def repair(self, entries: list[int]) -> None:
        """Send the newest version of some keys to every replica that is not known to store it.

        `entries` are the indices of the keys in the read. A key whose newest version is already on
        enough replicas is reported to `on_complete` immediately.
        """
        ctx, resolver = self._ctx, self._resolver
        stale: dict[NodeId, list[int]] = {}
        complete: list[int] = []
        for i in entries:
            record = resolver.winners[i]
            if record is None:  # The differing record is obsolete (`core/gc_watermark.py`).
                if not resolver.reported[i]:
                    complete.append(i)
                continue
            up_to_date = self._up_to_date_replicas(i, record)
            targets = [r for r in self._replicas_of(i) if r not in up_to_date]
            for replica in targets:
                stale.setdefault(replica, []).append(i)
            if resolver.reported[i]:
                continue
            if len(up_to_date) >= self._copies_required:
                complete.append(i)
            else:
                self._copies[i] = set(up_to_date)
                self._writes_in_flight[i] = len(targets)
        ctx.metrics.read_repairs += len(entries)
        ctx.metrics.blocking_read_repairs += len(entries) - len(complete)
        if complete:
            self._on_complete(complete)
        for replica in sorted(stale):
            winners = [r for i in sorted(stale[replica]) if (r := resolver.winners[i]) is not None]
            self._send_write(replica, sorted(stale[replica]), winners)

    def cancel(self) -> None:
        """Cancel the writes that are still in flight, because the deadline has passed."""
        for call_id in self._call_ids:
            self._ctx.runtime.cancel_request(call_id)

    def release(self) -> None:
        """Drop the references to values and to the read."""
        self._responses = []
        # This breaks the reference cycle between the read and this object.
        self._on_complete = self._on_failed = self._on_write_done = _ignore

    def _up_to_date_replicas(self, i: int, record: Record) -> list[NodeId]:
        up_to_date: list[NodeId] = []
        for replica, entries, records, watermarks in self._responses:
            position = bisect_left(entries, i)
            if position < len(entries) and entries[position] == i:
                watermark = 0 if watermarks is None else watermarks[position]
                if replica_covers(records[position], watermark, record):
                    up_to_date.append(replica)
        return up_to_date

    def _send_write(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record],
    ) -> None:
        """Send as many records as fit into one message. The rest follow after the response."""
        ctx = self._ctx
        count = count_fitting(len(record.value or b"") for record in records)
        watermarks = [self._resolver.watermarks[i] for i in entries[:count]]
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        request = ReplicaWriteRequest(
            keyspace,
            epoch,
            records[:count],
            watermarks=watermarks,
        )
        callback = partial(self._on_write_response, replica, entries, records[count:])
        self.in_flight += 1
        if replica == ctx.node_id:
            self._replica.write(request, callback, local=False)
        else:
            self._call_ids.append(
                ctx.runtime.send_request(replica, request, self._deadline_ms, callback)
            )

    def _on_write_response(
        self, replica: NodeId, entries: list[int], rest: list[Record], response: object
    ) -> None:
        count = len(entries) - len(rest)
        if rest and not isinstance(response, PeerFailure):
            self._send_write(replica, entries[count:], rest)
            entries = entries[:count]
        self._count_acks(replica, entries, response)
        self.in_flight -= 1
        self._on_write_done()

    def _count_acks(self, replica: NodeId, entries: list[int], response: object) -> None:
        """Count a replica's response to a repair write, and report the keys that are now decided.

        A key succeeds once enough replicas store its newest version, and fails once that is out of
        reach.
        """
        statuses = response.statuses if isinstance(response, ReplicaWriteResponse) else None
        failed = isinstance(response, PeerFailure)
        done, unreachable = [], []
        for position, i in enumerate(entries):
            if self._resolver.reported[i] or i not in self._copies:
                continue
            self._writes_in_flight[i] -= 1
            status = KeyStatus.OK if statuses is None else statuses[position]
            if not failed and status is KeyStatus.OK:
                self._copies[i].add(replica)
            elif status is KeyStatus.GC_FENCED:
                # The record is old and was read under a lower GC watermark. Only anti-entropy can
                # transfer it to that replica.
                self._queue_anti_entropy(i, replica)
            if len(self._copies[i]) >= self._copies_required:
                done.append(i)
            elif len(self._copies[i]) + self._writes_in_flight[i] < self._copies_required:
                unreachable.append(i)
        if done:
            self._on_complete(done)
        if unreachable:
            self._on_failed(unreachable)

    def _queue_anti_entropy(self, i: int, replica: NodeId) -> None:
        """Queue anti-entropy for key `i`, because `replica` rejected its read repair as too old.

        If this node is another replica of the key's shard group, it queues a comparison with
        `replica`. Otherwise it queues one with each remote replica of the group.
        """
        group = self._placement.groups_of([self._resolver.keys[i]])[0]
        keyspace, own = self._placement.keyspace_id, self._ctx.node_id
        if self._placement.is_leaderless_replica[group] and replica != own:
            self._ctx.tasks.repair_queue.add(keyspace, group, replica)
            return
        for peer in self._placement.replicas[group]:
            if peer != own:
                self._ctx.tasks.repair_queue.add(keyspace, group, peer)

    def _replicas_of(self, i: int) -> tuple[NodeId, ...]:
        group = self._placement.groups_of([self._resolver.keys[i]])[0]
        return self._placement.replicas[group]


def _ignore(*_: object) -> None:
    """Do nothing. This replaces the callbacks of a read that has finished."""
