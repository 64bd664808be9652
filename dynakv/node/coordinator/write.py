"""The quorum write: send records to all their replicas and wait until W have them on disk.

The write of a record succeeds when W replicas have it on disk, and fails when W can no longer be
reached. A failed write is reported as refused if no replica can have stored it. Otherwise its
outcome is reported as unknown. This follows DeCandia et al., "Dynamo" (2007), section 4.5, but
without sloppy quorums: only the key's own replicas count.

When all replicas have responded or the deadline has passed, each record that a replica missed is
passed to hinted handoff (`node/hints/service.py`), provided that at least one replica stored it.
Hints therefore cover all acknowledged writes and some with an unknown outcome, but never a refused
one. A hint does not count towards W and has no effect on the outcome.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynakv.core.record import Record, merge
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.peer import NOT_EXECUTED_REASONS, FailureReason, PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.response_router import expect_no_entries
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

# Added to an entry's acknowledgement count when the entry is reported as failed, which makes the
# count negative.
_FAILED_OFFSET: Final = -(1 << 20)

# Called with a keyspace, a replica, the records that another replica stored but this one may have
# missed, and the status that this replica returned for them (None if it did not respond).
MissedWriteCallback = Callable[[Placement, NodeId, list[Record], KeyStatus | None], None]


class QuorumWrite:
    """Writes a batch of records to their replicas, with one request per replica.

    Every record is reported exactly once, through either `on_stored(entries, previous)` or
    `on_failed(entries, failure)`. An *entry* is the index of a record in the batch. The list
    `previous` is parallel to all records, and is empty unless the previous records were requested.
    """

    __slots__ = (
        "_acks",
        "_awaiting",
        "_call_ids",
        "_ctx",
        "_deadline_ms",
        "_failure_counts",
        "_maybe_stored",
        "_missed",
        "_on_failed",
        "_on_missed",
        "_on_stored",
        "_placement",
        "_previous",
        "_records",
        "_rejections",
        "_replica",
        "_undecided",
        "_uniform_count",
        "_w",
        "_wants_previous",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        placement: Placement,
        records: list[Record],
        w: int,
        deadline_ms: int,
        on_stored: Callable[[list[int], list[Record | None]], None],
        on_failed: Callable[[list[int], Failure], None],
        *,
        previous: bool = False,
    ) -> None:
        """Prepare the write.

        `w` replicas must acknowledge each record by the monotonic time `deadline_ms`. With
        `previous`, the replicas also return the records that they had before, without the values.
        """
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._placement = placement
        self._records = records
        self._w = w
        self._deadline_ms = deadline_ms
        self._on_stored = on_stored
        self._on_failed = on_failed
        self._wants_previous = previous
        self._previous: list[Record | None] = [None] * len(records) if previous else []
        self._undecided = len(records)
        # For each entry, the number of replicas that have it on disk. See `_FAILED_OFFSET`.
        self._acks = [0] * len(records)
        # Fast path: the acknowledgement count of every entry, while all counts are equal and no
        # replica has failed. It is None after that.
        self._uniform_count: int | None = 0
        # For each entry, the number of replicas that will not acknowledge it.
        self._failure_counts = [0] * len(records)
        # The replicas that rejected a record, each with its reason. RETRY means a full disk.
        self._rejections: list[tuple[NodeId, KeyStatus]] = []
        # Entries that a failed replica may have stored anyway.
        self._maybe_stored: set[int] = set()
        self._call_ids: list[int] = []
        # The entries of each replica that has not responded yet.
        self._awaiting: dict[NodeId, list[int]] = {}
        # The writes that replicas missed, as (replica, entries, status if the replica returned
        # one).
        self._missed: list[tuple[NodeId, list[int], KeyStatus | None]] = []

    def start(self) -> None:
        """Send the records to all their replicas.

        The local replica comes last, so that the slower remote requests start first.
        """
        ctx, local_id = self._ctx, self._ctx.node_id
        keys = [record.key for record in self._records]
        entries_by_replica: dict[NodeId, list[int]] = {}
        replica_sets = self._placement.split_by_replicas(keys)
        for replicas, entries in replica_sets.items():
            up = sum(replica == local_id or ctx.peers.is_up(replica) for replica in replicas)
            if up < self._w:
                self._fail(
                    entries, ErrorKind.UNAVAILABLE, self._describe_too_few("up", up, len(replicas))
                )
                continue
            for replica in replicas:
                entries_by_replica[replica] = (
                    entries_by_replica[replica] + entries
                    if replica in entries_by_replica
                    else entries
                )
        if not entries_by_replica:
            return  # All entries were refused, so no deadline timer is needed.
        if len(replica_sets) > 1:
            entries_by_replica = {
                replica: sorted(entries) for replica, entries in entries_by_replica.items()
            }
        self._awaiting = entries_by_replica
        ctx.runtime.call_at(self._deadline_ms, self._on_deadline)
        full_request = self._make_request(self._records)
        for replica in [replica for replica in entries_by_replica if replica != local_id]:
            self._send(replica, entries_by_replica[replica], full_request)
        if local_id in entries_by_replica:
            self._send(local_id, entries_by_replica[local_id], full_request)

    def _make_request(self, records: list[Record]) -> ReplicaWriteRequest:
        placement = self._placement
        return ReplicaWriteRequest(
            placement.keyspace_id, placement.epoch, records, self._wants_previous
        )

    def _send(self, replica: NodeId, entries: list[int], full_request: ReplicaWriteRequest) -> None:
        """Send a replica the records with the indices `entries`.

        All replicas that get the whole batch share the message `full_request`.
        """
        ctx = self._ctx
        request = full_request
        if len(entries) < len(full_request.records):
            request = self._make_request([full_request.records[i] for i in entries])
        callback = partial(self._on_response, replica, entries)
        if replica == ctx.node_id:
            self._replica.write(request, callback, local=True)
        else:
            self._call_ids.append(
                ctx.runtime.send_request(replica, request, self._deadline_ms, callback)
            )

    def _on_response(self, replica: NodeId, entries: list[int], response: object) -> None:
        if self._awaiting.pop(replica, None) is None:
            return  # The local disk has responded after the deadline.
        self._process_response(replica, entries, response)
        if not self._undecided:
            self._release_callbacks()
        if not self._awaiting:
            self._finish()

    def _release_callbacks(self) -> None:
        """Drop the callbacks to free memory once every record has an outcome.

        Some replicas may still respond after that.
        """
        self._previous = []
        self._on_stored = self._on_failed = expect_no_entries

    def _finish(self) -> None:
        """Pass missed writes to hinted handoff, then release the records and the deadline timer.

        This is called when no more responses are expected.
        """
        for replica, entries, status in self._missed:
            stored_records = [self._records[i] for i in entries if self._has_acks(i)]
            if stored_records:
                self._on_missed(self._placement, replica, stored_records, status)
        self._missed = []
        self._records = []
        if not self._undecided:
            self._ctx.runtime.cancel_timer(self._deadline_ms, self._on_deadline)

    def _has_acks(self, i: int) -> bool:
        acks = self._acks[i]
        return (acks if acks >= 0 else acks - _FAILED_OFFSET) > 0

    def _process_response(self, replica: NodeId, entries: list[int], response: object) -> None:
        if isinstance(response, PeerFailure):
            self._missed.append((replica, entries, None))
            if response.reason is FailureReason.NO_SPACE:
                self._rejections.append((replica, KeyStatus.RETRY))
            self._record_failure(entries, not_stored=response.reason in NOT_EXECUTED_REASONS)
            return
        assert isinstance(response, ReplicaWriteResponse)
        if self._previous and response.previous is not None:
            self._merge_previous(entries, response.previous)
        if response.statuses is None:
            self._count_acks(entries)
            return
        by_status: dict[KeyStatus, list[int]] = {}
        for i, status in zip(entries, response.statuses, strict=True):
            by_status.setdefault(status, []).append(i)
        self._count_acks(by_status.pop(KeyStatus.OK, []))
        self._rejections += [(replica, status) for status in by_status]
        for status, rejected in by_status.items():
            self._missed.append((replica, rejected, status))
            self._record_failure(rejected, not_stored=True)

    def _count_acks(self, entries: list[int]) -> None:
        acks, w, failure_counts = self._acks, self._w, self._failure_counts
        # Fast path: update all entries at once.
        if self._uniform_count is not None and len(entries) == len(acks):
            self._uniform_count += 1
            acks[:] = [self._uniform_count] * len(acks)
            if self._uniform_count == w:
                self._undecided = 0
                self._on_stored(entries, self._previous)
            return
        self._uniform_count = None
        failures_allowed = self._placement.quorums.n - w  # The number of replicas that may fail.
        decided, unknown = [], []
        for i in entries:
            acks[i] += 1
            if acks[i] == w:
                decided.append(i)
            elif failure_counts[i] > failures_allowed and 0 < acks[i] < w:
                # W is out of reach, and this acknowledgement rules out a refusal.
                unknown.append(i)
        if decided:
            self._undecided -= len(decided)
            self._on_stored(decided, self._previous)
        if unknown:
            self._fail(unknown, ErrorKind.UNKNOWN, self._describe_unknown_outcome())

    def _record_failure(self, entries: list[int], *, not_stored: bool) -> None:
        """Count a replica's failure for some records, and fail those that cannot reach a quorum.

        `entries` are the indices of the records in the batch. `not_stored` is True if it is certain
        that the replica did not store them.
        """
        self._uniform_count = None
        n = self._placement.quorums.n
        refused, unknown = [], []
        for i in entries:
            self._failure_counts[i] += 1
            if not not_stored:
                self._maybe_stored.add(i)
            acks = self._acks[i]
            if acks < 0 or acks >= self._w or n - self._failure_counts[i] >= self._w:
                continue
            if acks or i in self._maybe_stored:
                unknown.append(i)
            elif self._failure_counts[i] == n:
                refused.append(i)
            # Otherwise the remaining responses decide between a refusal and an unknown outcome.
        if refused:
            reason = (
                self._describe_too_few("able to accept the write", 0, n)
                + self._describe_future_timestamps()
                + self._describe_full_disks()
            )
            self._fail(refused, ErrorKind.UNAVAILABLE, reason)
        if unknown:
            self._fail(unknown, ErrorKind.UNKNOWN, self._describe_unknown_outcome())

    def _merge_previous(self, entries: list[int], before: list[Record | None]) -> None:
        for i, record in zip(entries, before, strict=True):
            seen = self._previous[i]
            if record is not None:
                self._previous[i] = record if seen is None else merge(seen, record)

    def _on_deadline(self) -> None:
        """Report an unknown outcome for the records that have not reached a quorum in time.

        Records that at least one replica stored become hints for the replicas that have not
        responded.
        """
        for call_id in self._call_ids:
            self._ctx.runtime.cancel_request(call_id)
        if self._undecided:
            undecided = [i for i, acks in enumerate(self._acks) if 0 <= acks < self._w]
            self._fail(undecided, ErrorKind.UNKNOWN, self._describe_unknown_outcome())
        self._release_callbacks()
        # The local replica needs no hint. A slow local disk will still store the records, unless
        # this process exits.
        silent = [
            (replica, e) for replica, e in self._awaiting.items() if replica != self._ctx.node_id
        ]
        self._missed += [(replica, sorted(entries), None) for replica, entries in silent]
        self._awaiting = {}
        self._finish()

    def _fail(self, entries: list[int], kind: ErrorKind, reason: str) -> None:
        self._uniform_count = None
        for i in entries:
            self._acks[i] += _FAILED_OFFSET
        self._undecided -= len(entries)
        self._on_failed(entries, Failure(kind, reason))

    def _describe_too_few(self, condition: str, count: int, n: int) -> str:
        return (
            f"nothing was written: {count} of {n} replicas are {condition}, w={self._w} is needed"
            f" (keyspace {self._placement.name})"
        )

    def _list_rejecting_replicas(self, status: KeyStatus) -> str:
        return ", ".join(sorted(replica for replica, why in self._rejections if why is status))

    def _describe_full_disks(self) -> str:
        """Return a suffix for an error message that names the replicas that lack disk space."""
        full = self._list_rejecting_replicas(KeyStatus.RETRY)
        return (
            f"; free some space on these nodes, whose disks are almost full: {full}" if full else ""
        )

    def _describe_future_timestamps(self) -> str:
        """Return a suffix for an error message that names the replicas that rejected a stamp."""
        replicas = self._list_rejecting_replicas(KeyStatus.TIMESTAMP_IN_FUTURE)
        if not replicas:
            return ""
        return (
            "; the stamp of the write, or of the key's current value or expiry, is more than"
            f" {self._ctx.config.clock_offset_ms_max} ms ahead of the clock on {replicas}"
            " (see 'Clocks' in docs/concepts/guarantees.md)"
        )

    def _describe_unknown_outcome(self) -> str:
        return (
            f"the write may have happened: fewer than w={self._w} of {self._placement.quorums.n}"
            f" replicas confirmed it (keyspace {self._placement.name})"
            f"{self._describe_future_timestamps()}; retry with the same stamp"
        )
