"""The reads and writes of simulated clients, in the form that the leaderless checker uses.

A stamp is the version of a write: an HLC timestamp and the ID of the writer. A record has one stamp
for its value and one for its expiry. This module also defines `Violation`, which all checkers
raise.
"""

from dataclasses import dataclass

from dynakv.core.record import Record

Stamp = tuple[int, int]  # (HLC timestamp, writer ID); (0, 0) means never written
NEVER: Stamp = (0, 0)


class Violation(Exception):  # noqa: N818 - reports a finding, not a simulator error
    """The simulated cluster has broken an invariant. `rule` is the name of the invariant."""

    def __init__(self, rule: str, text: str) -> None:
        """Describe the fault in `text`. `rule` is the name of the violated invariant."""
        super().__init__(f"{rule}: {text}")
        self.rule = rule


@dataclass(slots=True, eq=False)
class Write:
    """One logical write of one key. A retry with the same stamp (version) is the same write.

    Invariant: a write whose outcome is unknown is never marked as `refused`.
    """

    key: bytes
    value: bytes | None = None  # None for a delete or an expiry change
    changes: str = "put"  # or "expire"
    keep_expiry: bool = False  # a put that keeps the expiry
    ttl_ms: int = 0
    expiry_ms: int = 0
    stamp: Stamp | None = None  # None until the stamp is known
    started_us: int = 0
    ended_us: int = 0  # 0 until the last open attempt has ended
    open_attempts: int = 0
    possible: bool = False  # an attempt was acknowledged or its outcome is unknown
    acknowledged: bool = False
    refused: bool = False  # the write was certainly not applied
    observed: bool = False  # a client has read the value, or a disk has stored it

    def __str__(self) -> str:
        """Describe the write on one line."""
        state = "refused" if self.refused else "open" if self.open_attempts else "possible"
        return (
            f"{self.changes} key={self.key!r} value={_short(self.value)}"
            f" keep_expiry={self.keep_expiry} ttl_ms={self.ttl_ms} expiry_ms={self.expiry_ms}"
            f" stamp={stamp_text(self.stamp)} [{self.started_us}..{self.ended_us} us] {state}"
        )


@dataclass(slots=True, eq=False)
class Read:
    """One client read of one key, with the oldest versions (stamps) that it may return.

    The value and the expiry of a key are versioned separately, so each has its own minimum.
    """

    key: bytes
    started_us: int
    value_min: Stamp
    expiry_min: Stamp
    strong: bool  # must see every write that a quorum acknowledged before the read began
    monotonic: bool  # no later strong read may return anything older than this read


class KeyState:
    """A key's writes, and the oldest versions (stamps) that a quorum read may now return."""

    __slots__ = ("expiry_min", "value_min", "writes")

    def __init__(self) -> None:
        """Create the state of a key that has never been written."""
        self.value_min = NEVER
        self.expiry_min = NEVER
        self.writes: list[Write] = []


def may_remove_value(write: Write, *, newer: bool) -> bool:
    """Return true if a write may have deleted or expired the value of its key.

    `newer` is true if the write may have a newer stamp than the value.
    """
    if write.ttl_ms or write.expiry_ms:
        return True  # an expiry also applies to later values that keep it
    return newer and write.changes == "put" and write.value is None


def value_stamp(record: Record) -> Stamp:
    """Return the version of a record's value, as (HLC timestamp, writer ID)."""
    return record.value_time, record.value_writer


def expiry_stamp(record: Record) -> Stamp:
    """Return the version of a record's expiry, as (HLC timestamp, writer ID)."""
    return record.expiry_time, record.expiry_writer


def stamp_text(stamp: Stamp | None) -> str:
    """Format a stamp (the version of a write) as `wall_ms.counter@writer`."""
    if stamp is None:
        return "?"
    time, writer = stamp
    return f"{time >> 16}.{time & 0xFFFF}@{writer:x}"


def record_text(record: Record | None) -> str:
    """Describe a record on one line."""
    if record is None:
        return "absent"
    return (
        f"value={_short(record.value)} at {stamp_text(value_stamp(record))}"
        f" expiry_ms={record.expiry_ms} at {stamp_text(expiry_stamp(record))}"
    )


def _short(value: bytes | None) -> str:
    return "none" if value is None else repr(value[:24])
