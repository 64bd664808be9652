"""Checks the guarantees of a leaderless keyspace while the simulation runs.

The checker sees client requests and responses, and the records that nodes send and store. It never
looks inside a node. Every written value is unique, so a value identifies its write.

A stamp is the version of a write: an HLC timestamp and the ID of the writer. For the value and the
expiry of each key, the checker keeps a minimum stamp: the newest one that a write quorum has
acknowledged or a quorum read has returned. A quorum read that starts later must not return anything
older.

Violations are reported under these names:

* L1: Acknowledged writes are not lost, and refused writes never become visible.
* L3: A deleted key does not come back. After `gc_grace_ms`, a replica may report a deleted or
  expired key as absent instead of returning the tombstone. It may never return an older value.
* L5: A value is not returned after its expiry, and not hidden before it.
* L7: Quorum reads never go back in time.
* L8: The stamps of a node increase, and no stamp is older than its request.
* L9: Stamps that are more than the maximum clock offset in the future are rejected.
* "stamps": One stamp always identifies the same content.
* "list": A listing is sorted, has no duplicates and omits no live key.
"""

from collections.abc import Iterable, Sequence
from typing import TypeVar

from dynakv import limits
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record
from dynakv.sim.checkers.history import (
    NEVER,
    KeyState,
    Read,
    Stamp,
    Violation,
    Write,
    expiry_stamp,
    may_remove_value,
    record_text,
    stamp_text,
    value_stamp,
)
from dynakv.sim.env.time import true_wall_ms

_CLOCK_OFFSET_MS_MAX = limits.defaults.CLOCK_OFFSET_MS_MAX  # how far a stamp may be in the future
_Content = TypeVar("_Content", bytes | None, int)
_WRITES_KEPT = 64  # above this many writes per key, those that cannot matter are discarded


class LeaderlessChecker:
    """Checks the reads and writes of a leaderless keyspace, and raises `Violation` at a fault."""

    def __init__(self, clock_error_ms: int, gc_grace_ms: int = 1 << 40) -> None:
        """Create a checker with an empty history.

        Args:
            clock_error_ms: Largest difference between true time and a clock that is in sync.
            gc_grace_ms: Minimum time for which replicas keep tombstones.
        """
        self._error_ms = clock_error_ms
        self._gc_grace_ms = gc_grace_ms
        self.keys: dict[bytes, KeyState] = {}
        self._by_value: dict[bytes, Write] = {}
        self._values: dict[Stamp, tuple[bytes, bytes | None]] = {}
        self._expiries: dict[Stamp, tuple[bytes, int]] = {}
        # a node's writer ID -> the newest timestamp that it gave a put
        self._issued: dict[int, int] = {}
        self._reserved: dict[Stamp, None] = {}  # stamps that clients have chosen
        self.checked_reads = 0
        self.decided_expires = 0

    # --- writes ------------------------------------------------------------------------------

    def attempt(self, write: Write, now_us: int) -> None:
        """Record that a client sends a write, for the first time or as a retry."""
        if not write.started_us:
            write.started_us = now_us
            self._state(write.key).writes.append(write)
            if write.value is not None:
                assert write.value not in self._by_value, "values are unique"
                self._by_value[write.value] = write
        write.open_attempts += 1

    def reserve(self, stamp: Stamp) -> bool:
        """Reserve a client-chosen stamp (version) for one write. Return false if it is taken."""
        if stamp in self._reserved:
            return False
        self._reserved[stamp] = None
        return True

    def acknowledged(self, write: Write, stamp: Stamp, now_us: int, *, strong: bool) -> None:
        """Record an acknowledged put or delete. `strong` is true if a write quorum has it."""
        self._end(write, now_us, possible=True)
        self._check_clock_offset(write, stamp[0], now_us)
        write.acknowledged = True
        if write.stamp is None and stamp[0] < self._earliest(write):
            raise Violation(
                "L8",
                f"stamp {stamp_text(stamp)} that a node gave a write is older than its request: "
                f"{write}",
            )
        self._bind(write, stamp)
        # A put whose expiry is not later than its own stamp is stored as a delete.
        already_expired = 0 < write.expiry_ms <= wall_ms_of(stamp[0])
        self._record_content(
            self._values, stamp, (write.key, None if already_expired else write.value)
        )
        if strong:
            state = self._state(write.key)
            state.value_min = max(state.value_min, stamp)
            if not write.keep_expiry or write.value is None:
                state.expiry_min = max(state.expiry_min, stamp)

    def unknown(self, write: Write, now_us: int) -> None:
        """Record that an attempt to write ended with an unknown outcome, so it may yet apply."""
        self._end(write, now_us, possible=True)

    def refused(self, write: Write, now_us: int) -> None:
        """Record that an attempt to write was certainly not applied.

        If that holds for all attempts of the write, its value must never be read or stored.
        """
        self._end(write, now_us, possible=False)
        if not write.open_attempts and not write.possible:
            write.refused = True
            if write.observed:
                raise Violation(
                    "L1", f"a write was refused after it had been read or stored: {write}"
                )

    def expired(self, write: Write, read: Read, now_us: int, *, applied: bool) -> None:
        """Check that a request to change a key's expiry was applied only if the key was live.

        It must also not report a live key as missing. `read` holds the oldest versions of the value
        and the expiry that the request may have seen.
        """
        self._end(write, now_us, possible=applied)
        live = self._known_liveness(write, read, now_us) if read.monotonic else None
        self.decided_expires += live is not None
        if live is not None and live != applied:
            description = (
                "changed the expiry of a deleted or expired value"
                if applied
                else "reported a live value as missing"
            )
            raise Violation(
                "L5",
                f"{description}: {write}; the request had to see at least the value with stamp"
                f" {stamp_text(read.value_min)} and the expiry with stamp"
                f" {stamp_text(read.expiry_min)}",
            )
        write.acknowledged = applied
        if not applied:
            write.refused = True
        elif read.monotonic:
            # The response has no stamp. The node assigned one after the request began, from a clock
            # that may be behind.
            state = self._state(write.key)
            state.expiry_min = max(state.expiry_min, (self._earliest(write), 0))

    def stored(self, value: bytes | None, disk: str) -> None:
        """Check that a value stored on node `disk`, as a row or hint, is not of a refused write."""
        write = None if value is None else self._by_value.get(value)
        if write is not None:  # an unknown value is the result of injected corruption
            self._mark_observed(write, f"is stored on the disk of {disk}")

    # --- reads -------------------------------------------------------------------------------

    def begin_read(self, key: bytes, now_us: int, *, strong: bool, monotonic: bool) -> Read:
        """Record the start of a read, with the oldest versions (stamps) that it may return."""
        state = self._state(key)
        return Read(key, now_us, state.value_min, state.expiry_min, strong, monotonic)

    def found(self, read: Read, record: Record | None, now_us: int) -> None:
        """Check the result of a read. `record` is None if the key was absent."""
        self.checked_reads += read.strong
        if record is None:
            if read.strong:
                self._check_order(read, None, now_us)
            return
        if record.key != read.key:
            raise Violation(
                "L1",
                f"a read of key {read.key!r} returned the record of another key, {record.key!r}",
            )
        self._check_expiry(read, record, now_us)
        self.observe(record, now_us)
        if record.value is not None:
            self._check_value(record, record.value, now_us)
        if read.strong:
            self._check_order(read, record, now_us)
        if read.monotonic:
            state = self._state(read.key)
            state.value_min = max(state.value_min, value_stamp(record))
            state.expiry_min = max(state.expiry_min, expiry_stamp(record))

    def _check_order(self, read: Read, record: Record | None, now_us: int) -> None:
        """Check that a quorum read neither goes back in time (L7) nor undoes a delete (L3).

        The result may be older than what was acknowledged or read before only if tombstone GC may
        have purged the newer version.
        """
        value_below = read.value_min != NEVER and (
            record is None or value_stamp(record) < read.value_min
        )
        expiry_below = read.expiry_min != NEVER and (
            record is None or expiry_stamp(record) < read.expiry_min
        )
        if value_below:
            if record is not None and record.value is not None:
                deleted = self._values.get(read.value_min, (b"", b""))[1] is None
                raise Violation("L3" if deleted else "L7", self._describe_stale_read(read, record))
            if not self._may_be_purged(read, read.value_min[0], now_us):
                raise Violation("L7", self._describe_stale_read(read, record))
            if read.monotonic and self._values.get(read.value_min, (b"", None))[1] is not None:
                # A write with an unknown stamp removed the value, so no later read may return it.
                state = self._state(read.key)
                time, writer = read.value_min
                state.value_min = max(state.value_min, (time, writer + 1))
        if expiry_below and not self._expiry_may_be_purged(read, record, now_us):
            raise Violation("L7", self._describe_stale_read(read, record))

    def _may_be_purged(self, read: Read, time: int, now_us: int) -> bool:
        """Return true if tombstone GC may have purged the version that a read should have seen.

        `time` is the HLC timestamp of that version.
        """
        if not self._is_past_gc_grace(time, now_us):
            return False
        known = self._values.get(read.value_min)
        if known is not None and known[1] is None:
            return True
        minimum, writes = read.value_min, self._state(read.key).writes
        candidates = [write for write in writes if not write.refused]
        return any(
            may_remove_value(write, newer=self._latest(write) >= minimum) for write in candidates
        )

    def _expiry_may_be_purged(self, read: Read, record: Record | None, now_us: int) -> bool:
        """Return true if GC may have purged the expiry without affecting the returned value."""
        if not self._is_past_gc_grace(read.expiry_min[0], now_us):
            return False
        if record is None or record.value is None:
            return True
        if record.value_time <= read.expiry_min[0]:
            return False
        known = self._expiries.get(read.expiry_min)
        return known is None or known[1] <= wall_ms_of(record.value_time)

    def _is_past_gc_grace(self, time: int, now_us: int) -> bool:
        cutoff_ms = true_wall_ms(now_us) + self._error_ms - self._gc_grace_ms
        return time <= make_timestamp(cutoff_ms + 1)

    def ended(self, key: bytes, record: Record | None, now_us: int) -> None:
        """Check that a key's record at the end of the simulation has lost no acknowledged write."""
        if record is not None:
            self.observe(record, now_us)
        state = self._state(key)
        read = Read(key, now_us, state.value_min, state.expiry_min, True, False)
        try:
            self._check_order(read, record, now_us)
        except Violation as violation:
            rule = "L1" if violation.rule == "L7" else violation.rule
            raise Violation(
                rule,
                "at the end, the replicas store an outdated record. Checked as a read: "
                f"{violation}",
            ) from None

    def listed(
        self, reads: Sequence[Read], records: Sequence[Record], end: bytes | None, now_us: int
    ) -> None:
        """Check that a page of a key listing is sorted, is not stale and omits no live key.

        The page ends at the key `end`, or is the last page if `end` is None. `reads` has one `Read`
        for each key that was known when the request began.
        """
        keys = [record.key for record in records]
        if keys != sorted(set(keys)):
            raise Violation("list", f"listed keys are out of order or repeated: {keys}")
        page = dict(zip(keys, records, strict=True))
        for read in reads:
            if end is not None and read.key > end:
                break
            record = page.get(read.key)
            if record is not None:
                self.found(read, record, now_us)
            elif self._known_liveness(Write(read.key), read, now_us):
                raise Violation(
                    "list", f"live key {read.key!r} was left out of the page that ends at {end!r}"
                )

    def observe(self, record: Record, now_us: int) -> None:
        """Check that a record's stamps (versions) were never seen with different content."""
        stamp = value_stamp(record)
        if record.value is not None:
            self._record_content(self._values, stamp, (record.key, record.value))
        elif stamp != NEVER and not self._may_have_expired(record, now_us):
            self._record_content(self._values, stamp, (record.key, None))
        if expiry_stamp(record) != NEVER:
            self._record_content(
                self._expiries, expiry_stamp(record), (record.key, record.expiry_ms)
            )

    # --- records that nodes send -------------------------------------------------------------

    def sent(self, writer: int, records: Iterable[Record], now_us: int) -> None:
        """Check the stamps (versions) of the records that a node sends to replicas at one time.

        No stamp may be too far in the future, and the stamps that the node assigns to new values
        must increase. `writer` is the node's writer ID.
        """
        latest = self._latest_accepted(now_us)
        before = newest = self._issued.get(writer, 0)
        for record in records:
            if record.value_time > latest or record.expiry_time > latest:
                raise Violation(
                    "L9",
                    "a node sent a record whose timestamp is too far in the future: "
                    f"{record_text(record)}",
                )
            new = record.value_writer == writer and value_stamp(record) not in self._values
            # Deletes are exempt. One may come from an expire request, which gets its stamp before
            # it reads the key.
            if new and record.value is not None:
                if record.value_time <= before:
                    raise Violation(
                        "L8",
                        f"a node's stamps did not increase: it assigned"
                        f" {stamp_text(value_stamp(record))} after {stamp_text((before, writer))}",
                    )
                newest = max(newest, record.value_time)
            self.observe(record, now_us)
        self._issued[writer] = newest

    # --- helpers -----------------------------------------------------------------------------

    def _state(self, key: bytes) -> KeyState:
        state = self.keys.get(key)
        if state is None:
            state = self.keys[key] = KeyState()
        return state

    def _end(self, write: Write, now_us: int, *, possible: bool) -> None:
        write.open_attempts -= 1
        write.possible = write.possible or possible
        if not write.open_attempts:
            write.ended_us = now_us

    def _bind(self, write: Write, stamp: Stamp) -> None:
        if write.stamp is None:
            write.stamp = stamp
        elif write.stamp != stamp:
            raise Violation(
                "stamps",
                "one write has two versions: it appeared with a second stamp, "
                f"{stamp_text(stamp)}: {write}",
            )

    @staticmethod
    def _record_content(
        known: dict[Stamp, tuple[bytes, _Content]], stamp: Stamp, content: tuple[bytes, _Content]
    ) -> None:
        before = known.setdefault(stamp, content)
        if before != content:
            raise Violation(
                "stamps",
                f"one version has two contents: stamp {stamp_text(stamp)} was used for both "
                f"{before!r} and {content!r}",
            )

    def _check_clock_offset(self, write: Write, time: int, now_us: int) -> None:
        """Check that an accepted write's timestamp is not too far in the future (L9).

        The check runs after the write was accepted. That is sound, because a timestamp that is too
        far ahead now was also too far ahead earlier.
        """
        if time > self._latest_accepted(now_us):
            raise Violation(
                "L9", f"a node accepted a write whose timestamp is too far in the future: {write}"
            )

    def _latest_accepted(self, now_us: int) -> int:
        return make_timestamp(true_wall_ms(now_us) + self._error_ms + _CLOCK_OFFSET_MS_MAX + 1)

    def _earliest(self, write: Write) -> int:
        """Return the lowest timestamp that a node may assign to a write that has none yet."""
        return make_timestamp(true_wall_ms(write.started_us) - self._error_ms)

    @staticmethod
    def _mark_observed(write: Write, how: str) -> None:
        write.observed = True
        if write.refused:
            raise Violation("L1", f"a refused write {how}: {write}")

    def _check_value(self, record: Record, value: bytes, now_us: int) -> None:
        write = self._by_value.get(value)
        if write is None or write.key != record.key:
            raise Violation("L1", f"no client wrote {record_text(record)} to {record.key!r}")
        self._mark_observed(write, "was read")
        self._check_clock_offset(write, record.value_time, now_us)
        self._bind(write, value_stamp(record))
        if write.ttl_ms and expiry_stamp(record) == value_stamp(record):
            due_ms = wall_ms_of(record.value_time) + write.ttl_ms
            if abs(record.expiry_ms - due_ms) > _CLOCK_OFFSET_MS_MAX + self._error_ms:
                raise Violation(
                    "L5",
                    f"a value expires at {record.expiry_ms} ms, but its TTL should end at about"
                    f" {due_ms} ms: {write}",
                )

    def _check_expiry(self, read: Read, record: Record, now_us: int) -> None:
        """Check that a value is not returned after its expiry, and not hidden before it (L5)."""
        if record.value is not None:
            begun_ms = true_wall_ms(read.started_us) - self._error_ms
            if wall_ms_of(record.value_time) < record.expiry_ms <= begun_ms:
                raise Violation(
                    "L5",
                    f"returned a value {begun_ms - record.expiry_ms} ms after its expiry: "
                    f"{record_text(record)}",
                )
            return
        known = self._values.get(value_stamp(record))
        if (
            known is not None
            and known[1] is not None
            and not self._may_have_expired(record, now_us)
        ):
            raise Violation(
                "L5", f"hid a value that has not expired: {known[1]!r}, {record_text(record)}"
            )

    def _may_have_expired(self, record: Record, now_us: int) -> bool:
        """Return true if the record may have expired by now according to some node's clock."""
        latest_ms = true_wall_ms(now_us) + self._error_ms
        return wall_ms_of(record.value_time) < record.expiry_ms <= latest_ms

    def _describe_stale_read(self, read: Read, record: Record | None) -> str:
        description = (
            f"read of {read.key!r} is stale. It started at {read.started_us} us and returned"
            f" {record_text(record)}, but a quorum had already acknowledged or read the value with"
            f" stamp {stamp_text(read.value_min)} and the expiry with stamp"
            f" {stamp_text(read.expiry_min)}. The latest writes of the key:"
        )
        return "\n    ".join([description, *map(str, self._state(read.key).writes[-12:])])

    def _known_liveness(self, write: Write, read: Read, now_us: int) -> bool | None:
        """Return true if the key was live during a request, false if not, or None if unknown."""
        if self._others_may_matter(write, read):
            return None
        value = self._values.get(read.value_min)
        if read.value_min == NEVER or (value is not None and value[1] is None):
            return False
        expiry = self._expiries.get(read.expiry_min)
        if value is None or expiry is None:
            return None
        deadline_ms = expiry[1]
        latest_ms = true_wall_ms(now_us) + self._error_ms + _CLOCK_OFFSET_MS_MAX
        if not wall_ms_of(read.value_min[0]) < deadline_ms <= latest_ms:
            return True
        gone = deadline_ms <= true_wall_ms(read.started_us) - self._error_ms
        return False if gone else None

    def _others_may_matter(self, write: Write, read: Read) -> bool:
        """Return true if another write of the key may have changed what `read` sees.

        That is the case if the other write may be newer than the oldest value or expiry that the
        read may return.
        """
        state = self._state(write.key)
        lower = min(read.value_min, read.expiry_min)
        if len(state.writes) > _WRITES_KEPT:
            state.writes = [w for w in state.writes if self._latest(w) >= lower]
        return any(
            other is not write
            and not other.refused
            and other.stamp not in (read.value_min, read.expiry_min)
            and self._latest(other) >= lower
            for other in state.writes
        )

    def _latest(self, write: Write) -> Stamp:
        """Return the newest stamp (version) that a write can have, even if it is not known."""
        if write.stamp is not None:
            return write.stamp
        if not write.acknowledged:
            return (1 << 64, 0)  # the request may still be queued somewhere, without a stamp
        wall_ms = true_wall_ms(write.ended_us) + self._error_ms + _CLOCK_OFFSET_MS_MAX
        return (make_timestamp(wall_ms + 1), 0)
