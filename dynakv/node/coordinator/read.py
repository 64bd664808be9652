"""The quorum read: collect responses from enough replicas, merge them and repair stale replicas.

A quorum read may return a version only once W replicas store it, so that every later read quorum
includes one of them. Otherwise a later read could return an older version. Replicas that responded
with the winning version count towards W, and the version is written to the others before the client
gets it. This is the write-back phase of Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in
Message-Passing Systems" (1995), which Cassandra calls blocking read repair.

Any other stale replica is repaired without delaying the response.
`node/coordinator/read_repair.py` performs all of these writes.

Only one replica sends large values. The others send digests (`node/coordinator/digests.py`).
`node/coordinator/read_memory.py` bounds the values that reads hold.
"""

from collections.abc import Callable
from functools import partial
from itertools import repeat

from dynakv import limits
from dynakv.core.gc_watermark import merge_with_watermarks
from dynakv.core.record import Record, is_intact, merge
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.digests import resolve_digests, select_entries
from dynakv.node.coordinator.read_memory import ReadMemory
from dynakv.node.coordinator.read_repair import ReadRepair, ReadResolver
from dynakv.node.coordinator.replica_selection import (
    by_preference,
    describe_recovering,
    forced_hedge_at_ms,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.response_router import expect_no_entries
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class QuorumRead:
    """Reads a batch of keys from a quorum of replicas, and repairs the replicas that are stale.

    Each replica gets one request for all of its keys. Every key is reported exactly once, through
    either `on_found(entries, records)` or `on_failed(entries, failure)`. An *entry* is the index of
    a key in the batch. The list `records` is parallel to all keys of the batch, and is valid only
    for `entries` and during the call.
    """

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        placement: Placement,
        keys: list[bytes],
        r: int,
        copies_required: int,
        deadline_ms: int,
        on_found: Callable[[list[int], list[Record | None]], None],
        on_failed: Callable[[list[int], Failure], None],
    ) -> None:
        """Prepare the read.

        `r` replicas must respond for each key, and `copies_required` replicas must store the result
        before it is reported (0 disables blocking read repair). `deadline_ms` is a monotonic time.
        """
        self._ctx = ctx
        self._replica = replica
        self._placement = placement
        self._needed = max(r, copies_required)
        self._deadline_ms = deadline_ms
        self._forced_hedge_at_ms = forced_hedge_at_ms(ctx.runtime, deadline_ms)
        self._on_found = on_found
        self._on_failed = on_failed
        self._resolver = ReadResolver(keys)
        self._memory = ReadMemory(ctx.read_budget, self._resolver)
        self._read_repair = ReadRepair(
            ctx,
            replica,
            placement,
            self._resolver,
            copies_required,
            deadline_ms,
            self._complete,
            self._on_repair_failed,
            self._release_if_done,
        )
        self._open_count = len(keys)  # Entries that have not been reported yet.
        # Fast path: the number of responses for every entry, while all responses are identical and
        # none has failed. It is None after that.
        self._uniform_count: int | None = 0
        # For each entry, the number of replicas that will not give a valid response.
        self._failure_counts = [0] * len(keys)
        self._recovering: set[NodeId] = set()  # Replicas that are recovering from data loss.
        self._mismatched: set[int] = set()  # Entries for which the replicas disagree.
        # For each replica, the entries that have not been requested from it yet.
        self._spare: dict[NodeId, list[int]] = {}
        # Digests that arrived before any record of their key, as (replica, entries, response).
        self._early_digests: list[tuple[NodeId, list[int], ReplicaReadResponse]] = []
        self._call_ids: list[int] = []
        self._in_flight = 0  # Read requests without a response so far.
        # Responses that are being processed. The local replica can respond during another response.
        self._processing = 0
        self._finished = False  # The read has completed or its deadline has passed.

    def start(self) -> None:
        """Send requests to as many replicas as needed, preferring the local one and live ones."""
        ctx = self._ctx
        needed, local_id = self._needed, ctx.node_id
        requested: dict[NodeId, list[int]] = {}
        # Replicas that must send full values instead of digests.
        value_sources: set[NodeId] = set()
        replica_sets = self._placement.split_by_replicas(self._resolver.keys)
        for replicas, entries in replica_sets.items():
            ordered = by_preference(ctx, replicas)
            value_sources.add(ordered[0])
            for position, replica in enumerate(ordered):
                chosen = requested if position < needed else self._spare
                if replica in chosen:
                    chosen[replica] = chosen[replica] + entries
                else:
                    chosen[replica] = entries
        ctx.runtime.call_at(self._deadline_ms, self._on_deadline)
        if self._spare:
            ctx.runtime.latency.earn_hedge_budget(len(self._resolver.keys))
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + ctx.runtime.latency.hedge_after_ms(), self._hedge
            )
        if len(replica_sets) > 1:
            requested = {replica: sorted(entries) for replica, entries in requested.items()}
        for replica, entries in requested.items():
            if replica != local_id:
                self._send_read(replica, entries, digests=replica not in value_sources)
        # The local replica comes last, so that the slower remote requests start first.
        if local_id in requested:
            self._send_read(local_id, requested[local_id])

    def _send_read(self, replica: NodeId, entries: list[int], *, digests: bool = False) -> None:
        ctx, keys = self._ctx, self._resolver.keys
        if len(entries) < len(keys):
            keys = [keys[i] for i in entries]
        request = ReplicaReadRequest(
            self._placement.keyspace_id, self._placement.epoch, keys, digests
        )
        callback = partial(self._on_response, replica, entries, ctx.runtime.now.mono_ms)
        self._in_flight += 1
        if replica == ctx.node_id:
            self._replica.read(request, callback, self._deadline_ms, local=True)
        else:
            self._call_ids.append(
                ctx.runtime.send_request(replica, request, self._deadline_ms, callback)
            )

    def _on_response(
        self, replica: NodeId, entries: list[int], sent_ms: int, response: object
    ) -> None:
        if replica != self._ctx.node_id:
            self._ctx.runtime.latency.record_read_latency(self._ctx.runtime.now.mono_ms - sent_ms)
        if self._finished:
            return
        self._processing += 1
        if isinstance(response, PeerFailure):
            if response.reason is FailureReason.RECOVERING:
                self._recovering.add(replica)
            self._record_failure(entries)
        else:
            assert isinstance(response, ReplicaReadResponse)
            entries, response, rejected = self._memory.admit(entries, response)
            if entries:
                self._process_response(replica, entries, response)
            if rejected:
                self._read_when_accepted(replica, rejected)
        if self._early_digests:
            early, self._early_digests = self._early_digests, []
            for sender, early_entries, digests in early:
                self._process_early_digests(sender, early_entries, digests)
        self._processing -= 1
        self._in_flight -= 1
        self._release_if_done()

    def _process_early_digests(
        self, replica: NodeId, entries: list[int], response: ReplicaReadResponse
    ) -> None:
        entries, response = self._memory.without_freed(entries, response)
        if entries:
            self._process_digests(replica, entries, response)

    def _read_when_accepted(self, replica: NodeId, entries: list[int]) -> None:
        """Read keys from a replica again, each as soon as there is memory for its value."""
        if self._finished:
            return
        ready: list[int] = []
        waiting: list[int] = []
        for i in filter(self._needs_response, entries):
            (ready if self._memory.can_accept(i) else waiting).append(i)
        if waiting:
            runtime = self._ctx.runtime
            runtime.call_at(
                runtime.now.mono_ms + limits.coordinator.READ_BUDGET_POLL_MS,
                partial(self._read_when_accepted, replica, waiting),
            )
        if ready:
            self._send_read(replica, ready)

    def _release_if_done(self) -> None:
        """Release the read's memory once all keys are reported and no request is in flight.

        Until then, it drops the large values of reported keys if the node is short of memory.
        """
        if not (self._in_flight or self._read_repair.in_flight or self._open_count):
            self._release()
        elif not self._processing and (reported := self._memory.reported_entries()):
            self._uniform_count = None
            self._memory.free(reported)
            self._read_repair.drop_responses(reported)

    def _process_response(
        self, replica: NodeId, entries: list[int], response: ReplicaReadResponse
    ) -> None:
        records, watermarks, statuses = response.records, response.watermarks, response.statuses
        if statuses is None:
            self._merge(replica, entries, records, watermarks)
            return
        if KeyStatus.DIGEST in statuses:
            self._process_digests(replica, entries, response)
            return
        good = [position for position, status in enumerate(statuses) if status is KeyStatus.OK]
        valid_entries, selected = select_entries(entries, response, good)
        self._merge(replica, valid_entries, selected.records, selected.watermarks)
        pairs = zip(entries, statuses, strict=True)
        self._process_errors(replica, [(i, o) for i, o in pairs if o is not KeyStatus.OK])

    def _process_digests(
        self, replica: NodeId, entries: list[int], response: ReplicaReadResponse
    ) -> None:
        """Process a response with digests: resolve each one, postpone it or fetch its record.

        A digest that arrives before any record of its key normally waits for that record. If a
        replica of the key has failed, the record is fetched instead, because the failed replica may
        be the one that was to send it.
        """
        response, early, unknown = resolve_digests(entries, response, self._resolver)
        unknown = sorted(
            unknown + [position for position in early if self._failure_counts[entries[position]]]
        )
        early = [position for position in early if not self._failure_counts[entries[position]]]
        if early:
            self._early_digests.append((replica, *select_entries(entries, response, early)))
        if unknown:
            self._send_read(replica, [entries[position] for position in unknown])
        to_retry = [
            position for position, o in enumerate(response.statuses or ()) if o is KeyStatus.RETRY
        ]
        needed_entries = [
            entries[position] for position in to_retry if self._needs_response(entries[position])
        ]
        if needed_entries:
            self._send_read(replica, needed_entries, digests=True)
        deferred = {*early, *unknown, *to_retry}
        others = [position for position in range(len(entries)) if position not in deferred]
        if others:
            self._process_response(replica, *select_entries(entries, response, others))

    def _process_errors(self, replica: NodeId, statuses: list[tuple[int, KeyStatus]]) -> None:
        """Handle the keys for which a replica returned an error status instead of a record."""
        to_retry = [i for i, status in statuses if status is KeyStatus.RETRY]
        self._read_when_accepted(replica, to_retry)
        if any(status is KeyStatus.RECOVERING for _, status in statuses):
            self._recovering.add(replica)
        self._record_failure([i for i, status in statuses if status is not KeyStatus.RETRY])

    def _needs_response(self, i: int) -> bool:
        """Return True if key `i` has no result yet."""
        return not self._resolver.reported[i]

    def _merge(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record | None],
        watermarks: list[int] | None,
    ) -> None:
        """Merge the records of one replica, then report or repair the keys that have a quorum.

        A response beyond the quorum only reveals replicas that need repair. It is ignored while a
        blocking read repair is in progress, because the winning version must not change while its
        copies are being counted.
        """
        if self._merge_if_identical(replica, entries, records, watermarks):
            return
        self._uniform_count = None
        winners, response_counts, needed = (
            self._resolver.winners,
            self._resolver.response_counts,
            self._needed,
        )
        reported, max_watermarks = self._resolver.reported, self._resolver.watermarks
        ready: list[int] = []
        late: list[int] = []
        invalid: list[int] = []
        discarded = self._discard_corrupt_winners(entries, records)
        for i, record, watermark in zip(entries, records, watermarks or repeat(0)):  # noqa: B905
            complete = response_counts[i] >= needed
            if complete and not reported[i]:
                continue
            # A record that equals an already verified one needs no checksum verification.
            if winners[i] != record:
                if record is not None and not self._is_valid(i, record):
                    invalid.append(i)
                    continue
                self._merge_record(i, record, watermark)
                if complete:
                    late.append(i)
            elif watermark > max_watermarks[i]:
                max_watermarks[i] = watermark
            response_counts[i] += 1
            if response_counts[i] == needed:
                ready.append(i)
        self._read_repair.record_response(replica, entries, records, watermarks, invalid)
        self._conclude(ready, late)
        if invalid or discarded:
            self._evict(invalid + discarded)
            self._record_failure(invalid + discarded)

    def _discard_corrupt_winners(
        self, entries: list[int], records: list[Record | None]
    ) -> list[int]:
        """Discard the local records that differ from a new response and fail their checksum.

        The fast path does not verify the local replica's records, but memory can be corrupt too.
        Merging such a record could give it a valid checksum. The result lists the keys for which
        the local response no longer counts.
        """
        resolver = self._resolver
        corrupt = [
            i
            for i, record in zip(entries, records, strict=True)
            if (known := resolver.winners[i]) is not None and known != record
            if not self._is_valid(i, known)
        ]
        for i in corrupt:
            resolver.winners[i] = None
            if resolver.response_counts[i] < self._needed:
                resolver.response_counts[i] -= 1
        return corrupt

    def _evict(self, entries: list[int]) -> None:
        """Remove keys from the local row cache, which may be the source of an invalid record."""
        for i in entries:
            self._ctx.store.cache.invalidate(self._placement.keyspace_id, self._resolver.keys[i])

    def _merge_if_identical(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record | None],
        watermarks: list[int] | None,
    ) -> bool:
        """Count a response that covers all keys of the read and equals all earlier responses.

        This is the fast path of `_merge`. It handles nearly all responses, in a third of the time.
        It returns False and changes nothing if the response does not qualify.
        """
        resolver, uniform_count = self._resolver, self._uniform_count
        count = len(resolver.winners)
        if (
            uniform_count is None
            or uniform_count >= self._needed
            or watermarks is not None
            or len(entries) < count
        ):
            return False
        if uniform_count:
            if resolver.winners != records:
                return False
        elif replica == self._ctx.node_id or self._are_valid(records):
            resolver.winners[:] = records
        else:
            return False
        self._uniform_count = uniform_count + 1
        resolver.response_counts[:] = [uniform_count + 1] * count
        self._read_repair.record_response(replica, entries, records, None, [])
        if uniform_count + 1 == self._needed:
            self._complete(entries)
        return True

    def _are_valid(self, records: list[Record | None]) -> bool:
        keys = self._resolver.keys
        return all(
            record is None or (record.key == key and is_intact(record))
            for key, record in zip(keys, records, strict=True)
        )

    def _conclude(self, ready: list[int], late: list[int]) -> None:
        """Report the keys on which a quorum agrees, and start read repair where replicas differ.

        `ready` lists the indices of the keys that have just reached their quorum. `late` lists keys
        that were already reported and for which a differing response has now arrived.
        """
        agreed = [i for i in ready if i not in self._mismatched] if self._mismatched else ready
        if agreed:
            self._complete(agreed)
        if len(agreed) < len(ready) or late:
            self._read_repair.repair([i for i in ready if i in self._mismatched] + late)

    def _is_valid(self, i: int, record: Record) -> bool:
        return record.key == self._resolver.keys[i] and is_intact(record)

    def _merge_record(self, i: int, record: Record | None, watermark: int) -> None:
        """Merge one replica's record for key `i` into the newest version that the read has seen."""
        winners, max_watermarks = self._resolver.winners, self._resolver.watermarks
        if not self._resolver.response_counts[i]:
            winners[i], max_watermarks[i] = record, watermark
            return
        self._mismatched.add(i)
        if watermark or max_watermarks[i]:
            self._observe_watermark(i, max(watermark, max_watermarks[i]))
            winners[i], max_watermarks[i] = merge_with_watermarks(
                winners[i], max_watermarks[i], record, watermark
            )
        elif record is not None:
            known = winners[i]
            winners[i] = record if known is None else merge(known, record)

    def _observe_watermark(self, i: int, watermark: int) -> None:
        """Record up to when a replica may purge tombstones, so that this node can do so too."""
        group = self._placement.groups_of([self._resolver.keys[i]])[0]
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, group, watermark
        )

    def _complete(self, entries: list[int]) -> None:
        reported = self._resolver.reported
        for i in entries:
            reported[i] = True
        self._open_count -= len(entries)
        self._on_found(entries, self._resolver.winners)

    def _on_repair_failed(self, entries: list[int]) -> None:
        self._fail(entries, "too few replicas acknowledged the read repair")

    def _record_failure(self, entries: list[int]) -> None:
        self._uniform_count = None
        n = self._placement.quorums.n
        for i in entries:
            self._failure_counts[i] += 1
        reported = self._resolver.reported
        unreachable = [
            i for i in entries if not reported[i] and n - self._failure_counts[i] < self._needed
        ]
        if unreachable:
            self._fail(unreachable, "too few replicas answered")
        self._read_from_spares(entries)

    def _read_from_spares(self, entries: list[int] | None = None) -> None:
        """Read the keys with these indices from the replicas that have not been contacted yet.

        If `entries` is None, all keys that still need a response are read.
        """
        needed_entries = None if entries is None else set(entries)
        for replica in sorted(self._spare):
            spare = self._spare[replica]
            requested = [
                i
                for i in spare
                if self._needs_response(i) and (needed_entries is None or i in needed_entries)
            ]
            if requested:
                chosen = set(requested)
                self._spare[replica] = [i for i in spare if i not in chosen]
                self._send_read(replica, sorted(requested))

    def _hedge(self) -> None:
        """Send hedged reads to the unused replicas, or try again later if the budget is used up."""
        if not self._open_count or self._finished:
            return
        ctx, latency, now_ms = self._ctx, self._ctx.runtime.latency, self._ctx.runtime.now.mono_ms
        # Other reads replenish the hedge budget, but they may be waiting for this one. After some
        # time, the hedge is therefore forced.
        overdue = now_ms >= self._forced_hedge_at_ms
        if latency.try_hedge(self._open_count) or (overdue and latency.try_forced_hedge(now_ms)):
            ctx.metrics.hedged_reads += 1
            self._read_from_spares()
        else:
            ctx.runtime.call_at(now_ms + ctx.config.hedge_delay_ms, self._hedge)

    def _on_deadline(self) -> None:
        for call_id in self._call_ids:
            self._ctx.runtime.cancel_request(call_id)
        self._read_repair.cancel()
        self._finished = True
        if self._open_count:
            self._fail(
                [i for i, reported in enumerate(self._resolver.reported) if not reported],
                "too few replicas answered in time",
                ErrorKind.TIMEOUT,
            )
        self._release()

    def _release(self) -> None:
        """Drop the references to values and callbacks.

        A slow disk read or a pending hedge timer can keep this object alive for a while.
        """
        self._ctx.runtime.cancel_timer(self._deadline_ms, self._on_deadline)
        self._finished = True
        self._memory.release()
        self._resolver.release()
        self._read_repair.release()
        self._on_found = self._on_failed = expect_no_entries

    def _fail(
        self, entries: list[int], cause: str, kind: ErrorKind = ErrorKind.UNAVAILABLE
    ) -> None:
        for i in entries:
            self._resolver.reported[i] = True
        self._open_count -= len(entries)
        reason = (
            f"{cause}: {self._needed} of {self._placement.quorums.n} are needed"
            f" (keyspace {self._placement.name})"
            f"{describe_recovering(self._recovering)}"
        )
        self._on_failed(entries, Failure(kind, reason))
