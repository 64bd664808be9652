"""Digests of large values, as a read sees them: it gets the value itself from one replica only.

A read asks the first replica for values and lets the others answer with digests of those that are
large (`core.record.make_digest`). What a digest stands for is known where the record in hand has
the same one. The whole record is fetched only from a replica whose digest says something new.

Reads keys from their replicas: as many answers as needed, merged, and written back.

A quorum read may answer only when n - rq + 1 replicas hold what it answers: otherwise the next
quorum read could miss it and go backwards. Replicas that answered with the winner count; the others
are written to first (Attiya, Bar-Noy and Dolev, 1995; the lesson of many a store's read repair).
Whatever else turns out stale is repaired after the answer. Rows that a replica found damaged count
as no answer and are healed from the others. `node/coordinator/read_repair.py` does all that
writing.

Large values come from one replica only, the others send digests (`node/coordinator/read.py`).
"""

from collections.abc import Callable
from functools import partial
from itertools import repeat

from dynakv.core.gc_watermark import merge_with_watermarks
from dynakv.core.record import Record, covers, is_intact, make_digest, merge
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.read_repair import Findings, WriteBack
from dynakv.node.coordinator.replica_selection import by_preference, patient_until_ms
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.callers import expect_no_entries
from dynakv.node.state.context import Context
from dynakv.node.state.corrupt_rows import format_corruption_hint
from dynakv.node.state.placement import Placement


def recognised(
    entries: list[int], reply: ReplicaReadResponse, findings: Findings
) -> tuple[ReplicaReadResponse, list[int], list[int]]:
    """Return the reply with records for its digests, as far as what was found says them.

    Also the places of digests that came before any record of their key, and of those whose record
    has to be fetched; in the reply both keep the outcome DIGEST.
    """
    assert reply.statuses is not None
    outcomes, records, floors = list(reply.statuses), list(reply.records), reply.watermarks
    early: list[int] = []
    unknown: list[int] = []
    for place, i in enumerate(entries):
        if outcomes[place] is not KeyStatus.DIGEST:
            continue
        if not findings.answers[i]:
            early.append(place)
            continue
        digest, known = records[place], findings.best[i]
        same_floor = findings.tops[i] == (0 if floors is None else floors[place])
        if digest is None or known is None:
            unknown.append(place)
        elif digest == make_digest(known):
            records[place], outcomes[place] = known, KeyStatus.OK
        elif same_floor and _older(digest, known):
            outcomes[place] = KeyStatus.OK
        else:
            unknown.append(place)
    return ReplicaReadResponse(outcomes, records, floors), early, unknown


def part(
    entries: list[int], reply: ReplicaReadResponse, places: list[int]
) -> tuple[list[int], ReplicaReadResponse]:
    """Return some of the entries, and the reply as if only they had been asked for."""
    outcomes, floors = reply.statuses, reply.watermarks
    kept = None if outcomes is None else [outcomes[place] for place in places]
    some = ReplicaReadResponse(
        None if kept is None or kept.count(KeyStatus.OK) == len(kept) else kept,
        [reply.records[place] for place in places],
        None if floors is None else [floors[place] for place in places],
    )
    return [entries[place] for place in places], some


def _older(digest: Record, known: Record) -> bool:
    """Say whether the digest can stand for its record: merged with what is known it adds nothing.

    Its stamps say what the replica lacks. Beside an equal stamp the value's bytes would count.
    """
    return (digest.value_time, digest.value_writer) < (
        known.value_time,
        known.value_writer,
    ) and covers(known, digest)


class QuorumRead:
    """Reads keys from r replicas each; many keys, one ask per replica and round.

    Every entry ends in exactly one of `found(entries, records)`, where `records` is parallel to all
    keys, and `failed(entries, failure)`.
    """

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        placement: Placement,
        keys: list[bytes],
        r: int,
        holders: int,
        deadline_ms: int,
        found: Callable[[list[int], list[Record | None]], None],
        failed: Callable[[list[int], Failure], None],
    ) -> None:
        """Prepare; `holders` replicas must hold an answer before it leaves (0: none need to)."""
        self._ctx = ctx
        self._replica = replica
        self._placement = placement
        self._needed = max(r, holders)
        self._deadline_ms = deadline_ms
        self._patient_until_ms = patient_until_ms(ctx.runtime, deadline_ms)
        self._found = found
        self._failed = failed
        self._findings = Findings(keys)
        self._writes = WriteBack(
            ctx,
            replica,
            placement,
            self._findings,
            holders,
            deadline_ms,
            self._settle,
            self._not_written_back,
            self._ended,
        )
        self._open = len(keys)  # entries not answered yet
        # How many answers all entries have, as long as these are all alike and nothing failed.
        self._even: int | None = 0
        self._lost = [0] * len(keys)  # replicas that certainly give no intact answer
        self._recovering: set[NodeId] = set()  # replicas that have forgotten some entry
        self._mixed: set[int] = set()  # entries whose answers differ
        self._spare: dict[NodeId, list[int]] = {}  # replica -> entries it was not asked about yet
        # Digests that came before any record of their key: replica, entries, reply.
        self._early: list[tuple[NodeId, list[int], ReplicaReadResponse]] = []
        self._calls: list[int] = []
        self._out = 0  # loads not answered yet
        self._over = False  # past the deadline

    def start(self) -> None:
        """Ask as many replicas as are needed, the own one and live ones first."""
        ctx = self._ctx
        needed, own = self._needed, ctx.node_id
        asked: dict[NodeId, list[int]] = {}
        firsts: set[NodeId] = set()  # of whose values at least one is needed
        sets = self._placement.split_by_replicas(self._findings.keys)
        for replicas, entries in sets.items():
            ordered = by_preference(ctx, replicas)
            firsts.add(ordered[0])
            for position, replica in enumerate(ordered):
                chosen = asked if position < needed else self._spare
                if replica in chosen:
                    chosen[replica] = chosen[replica] + entries
                else:
                    chosen[replica] = entries
        ctx.runtime.call_at(self._deadline_ms, self._expire)
        if self._spare:
            ctx.runtime.latency.earn_hedge_budget(len(self._findings.keys))
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + ctx.runtime.latency.hedge_after_ms(), self._hedge
            )
        if len(sets) > 1:
            asked = {replica: sorted(entries) for replica, entries in asked.items()}
        for replica, entries in asked.items():
            if replica != own:
                self._load(replica, entries, digests=replica not in firsts)
        if own in asked:  # last: the others are further away
            self._load(own, asked[own])

    def _load(self, replica: NodeId, entries: list[int], *, digests: bool = False) -> None:
        ctx, keys = self._ctx, self._findings.keys
        if len(entries) < len(keys):
            keys = [keys[i] for i in entries]
        load = ReplicaReadRequest(self._placement.keyspace_id, self._placement.epoch, keys, digests)
        then = partial(self._loaded, replica, entries, ctx.runtime.now.mono_ms)
        self._out += 1
        if replica == ctx.node_id:
            self._replica.load(load, then, self._deadline_ms, own=True)
        else:
            self._calls.append(ctx.runtime.send_request(replica, load, self._deadline_ms, then))

    def _loaded(self, replica: NodeId, entries: list[int], asked_ms: int, reply: object) -> None:
        if replica != self._ctx.node_id:
            self._ctx.runtime.latency.record_read_latency(self._ctx.runtime.now.mono_ms - asked_ms)
        if self._over:
            return
        if isinstance(reply, PeerFailure):
            if reply.reason is FailureReason.RECOVERING:
                self._recovering.add(replica)
            self._count_lost(entries)
        else:
            assert isinstance(reply, ReplicaReadResponse)
            self._take_all(replica, entries, reply)
        if self._early:
            early, self._early = self._early, []
            for whose, which, digests in early:
                self._take_digests(whose, which, digests)
        self._writes.heal()
        self._out -= 1
        self._ended()

    def _ended(self) -> None:
        """After the last load or save was answered there is nothing to keep."""
        if not (self._out or self._writes.out or self._open):
            self._release()

    def _take_all(self, replica: NodeId, entries: list[int], reply: ReplicaReadResponse) -> None:
        records, floors, outcomes = reply.records, reply.watermarks, reply.statuses
        if outcomes is None:
            self._merge(replica, entries, records, floors)
            return
        if KeyStatus.DIGEST in outcomes:
            self._take_digests(replica, entries, reply)
            return
        good = [place for place, outcome in enumerate(outcomes) if outcome is KeyStatus.OK]
        answered, some = part(entries, reply, good)
        self._merge(replica, answered, some.records, some.watermarks)
        pairs = zip(entries, outcomes, strict=True)
        self._sort_out(replica, [(i, o) for i, o in pairs if o is not KeyStatus.OK])

    def _take_digests(
        self, replica: NodeId, entries: list[int], reply: ReplicaReadResponse
    ) -> None:
        """Take what digests stand for where that is known; else wait for a record, or fetch it.

        Where a replica was lost it may be the one that should have given the record.
        """
        reply, early, unknown = recognised(entries, reply, self._findings)
        unknown = sorted(unknown + [place for place in early if self._lost[entries[place]]])
        early = [place for place in early if not self._lost[entries[place]]]
        if early:
            self._early.append((replica, *part(entries, reply, early)))
        if unknown:
            self._load(replica, [entries[place] for place in unknown])
        later = [place for place, o in enumerate(reply.statuses or ()) if o is KeyStatus.RETRY]
        wanted = [entries[place] for place in later if self._of_use(entries[place])]
        if wanted:
            self._load(replica, wanted, digests=True)
        left = {*early, *unknown, *later}
        others = [place for place in range(len(entries)) if place not in left]
        if others:
            self._take_all(replica, *part(entries, reply, others))

    def _sort_out(self, replica: NodeId, outcomes: list[tuple[int, KeyStatus]]) -> None:
        """Deal with entries that came without an answer."""
        later = [i for i, outcome in outcomes if outcome is KeyStatus.RETRY]
        wanted = [i for i in later if self._of_use(i)]
        if wanted:
            self._load(replica, wanted)
        for i, outcome in outcomes:
            self._writes.note_damage(replica, i, outcome)
            if outcome is KeyStatus.RECOVERING:
                self._recovering.add(replica)
        self._count_lost([i for i, outcome in outcomes if outcome is not KeyStatus.RETRY])

    def _of_use(self, i: int) -> bool:
        """Say whether a further answer is of use: to the caller, or to heal a damaged row."""
        return not self._findings.settled[i] or self._writes.damaged(i)

    def _merge(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record | None],
        floors: list[int] | None,
    ) -> None:
        """Take the answers of one replica; answer or write back what is complete.

        Past the needed ones, an answer only shows what to repair; while a winner is being written
        back nothing may change it, since the replicas that took it are being counted.
        """
        if self._all_alike(replica, entries, records, floors):
            return
        self._even = None
        best, answers, needed = self._findings.best, self._findings.answers, self._needed
        settled, tops = self._findings.settled, self._findings.tops
        own = replica == self._ctx.node_id
        ready: list[int] = []
        late: list[int] = []
        broken: list[int] = []
        for i, record, floor in zip(entries, records, floors or repeat(0)):  # noqa: B905 - endless
            complete = answers[i] >= needed
            if complete and not settled[i]:
                continue
            # Equality with an answer that was verified before stands for verification.
            if best[i] != record:
                if record is not None and not own and not self._answers_key(i, record):
                    broken.append(i)
                    continue
                self._take(i, record, floor)
                if complete:
                    late.append(i)
            elif floor > tops[i]:
                tops[i] = floor
            answers[i] += 1
            if answers[i] == needed:
                ready.append(i)
        self._writes.note_seen(replica, entries, records, floors, broken)
        self._conclude(ready, late)
        if broken:
            self._count_lost(broken)

    def _all_alike(
        self,
        replica: NodeId,
        entries: list[int],
        records: list[Record | None],
        floors: list[int] | None,
    ) -> bool:
        """Take an answer that is like those before it, for all entries; False: it is not.

        What nearly every answer is: as `_merge`, for a third of the time.
        """
        findings, even = self._findings, self._even
        count = len(findings.best)
        if even is None or even >= self._needed or floors is not None or len(entries) < count:
            return False
        if even:
            if findings.best != records:
                return False
        elif replica == self._ctx.node_id or self._answer_keys(records):
            findings.best[:] = records
        else:
            return False
        self._even = even + 1
        findings.answers[:] = [even + 1] * count
        self._writes.note_seen(replica, entries, records, None, [])
        if even + 1 == self._needed:
            self._settle(entries)
        return True

    def _answer_keys(self, records: list[Record | None]) -> bool:
        keys = self._findings.keys
        return all(
            record is None or (record.key == key and is_intact(record))
            for key, record in zip(keys, records, strict=True)
        )

    def _conclude(self, ready: list[int], late: list[int]) -> None:
        """Answer the entries that are ready; write back where answers differed."""
        clean = [i for i in ready if i not in self._mixed] if self._mixed else ready
        if clean:
            self._settle(clean)
        if len(clean) < len(ready) or late:
            self._writes.begin([i for i in ready if i in self._mixed] + late)

    def _answers_key(self, i: int, record: Record) -> bool:
        return record.key == self._findings.keys[i] and is_intact(record)

    def _take(self, i: int, record: Record | None, floor: int) -> None:
        """Merge an answer that differs from what was known; the first is taken as it is."""
        best, tops = self._findings.best, self._findings.tops
        if not self._findings.answers[i]:
            best[i], tops[i] = record, floor
            return
        self._mixed.add(i)
        if floor or tops[i]:
            self._hear(i, max(floor, tops[i]))
            best[i], tops[i] = merge_with_watermarks(best[i], tops[i], record, floor)
        elif record is not None:
            known = best[i]
            best[i] = record if known is None else merge(known, record)

    def _hear(self, i: int, floor: int) -> None:
        """Let the own replica adopt a higher floor that another stands under."""
        group = self._placement.groups_of([self._findings.keys[i]])[0]
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, group, floor
        )

    def _settle(self, entries: list[int]) -> None:
        settled = self._findings.settled
        for i in entries:
            settled[i] = True
        self._open -= len(entries)
        self._found(entries, self._findings.best)

    def _not_written_back(self, entries: list[int]) -> None:
        self._fail(entries, "too few replicas took the winner of differing answers")

    def _count_lost(self, entries: list[int]) -> None:
        self._even = None
        n = self._placement.quorums.n
        for i in entries:
            self._lost[i] += 1
        settled = self._findings.settled
        hopeless = [i for i in entries if not settled[i] and n - self._lost[i] < self._needed]
        if hopeless:
            self._fail(hopeless, "too few replicas answered")
        self._ask_spare(entries)

    def _ask_spare(self, entries: list[int] | None = None) -> None:
        """Ask the replicas not asked yet about entries (None: all that are open)."""
        wanted = None if entries is None else set(entries)
        for replica in sorted(self._spare):
            spare = self._spare[replica]
            asked = [i for i in spare if self._of_use(i) and (wanted is None or i in wanted)]
            if asked:
                chosen = set(asked)
                self._spare[replica] = [i for i in spare if i not in chosen]
                self._load(replica, sorted(asked))

    def _hedge(self) -> None:
        """Ask the remaining replicas too, or look again later whether that may be."""
        if not self._open or self._over:
            return
        ctx, pace, now_ms = self._ctx, self._ctx.runtime.latency, self._ctx.runtime.now.mono_ms
        # What may be hedged grows by other reads, and these may wait for this one.
        impatient = now_ms >= self._patient_until_ms
        if pace.try_hedge(self._open) or (impatient and pace.try_forced_hedge(now_ms)):
            ctx.metrics.hedged_reads += 1
            self._ask_spare()
        else:
            ctx.runtime.call_at(now_ms + ctx.config.hedge_delay_ms, self._hedge)

    def _expire(self) -> None:
        for call in self._calls:
            self._ctx.runtime.cancel_request(call)
        self._writes.forget()
        self._over = True
        if self._open:
            self._fail(
                [i for i, settled in enumerate(self._findings.settled) if not settled],
                "too few replicas answered in time",
                ErrorKind.TIMEOUT,
            )
        self._release()

    def _release(self) -> None:
        """Let go of values and callers: a late disk or the timer of a hedge may keep this."""
        self._ctx.runtime.cancel_timer(self._deadline_ms, self._expire)
        self._over = True
        self._findings.release()
        self._writes.release()
        self._found = self._failed = expect_no_entries

    def _fail(self, entries: list[int], why: str, kind: ErrorKind = ErrorKind.UNAVAILABLE) -> None:
        for i in entries:
            self._findings.settled[i] = True
        self._open -= len(entries)
        reason = (
            f"{why}: {self._needed} of {self._placement.quorums.n} are needed"
            " (keyspace "
            f"{self._placement.name}){format_corruption_hint(self._writes.damaged_on(entries))}"
        )
        if self._recovering:
            names = ", ".join(sorted(self._recovering))
            reason += f"; answers do not count yet of who recovers: {names} (dynakv-admin status)"
        self._failed(entries, Failure(kind, reason))
