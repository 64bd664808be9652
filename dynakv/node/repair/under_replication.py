"""An alarm: repair met a newest version that is old, and that hardly any replica holds.

What was acknowledged lies on wq replicas from the start, and repair brings it to all long before
the horizon. A version older than that which fewer than wq replicas hold is one of two things: a
write that was never acknowledged and now comes to light, or what is left of an acknowledged one
that other replicas have lost. Repair spreads it either way, as the rule of the newest stamp wants;
an operator should know.

What is seen: a session compares two replicas, so one that lacks a version is certain. Of the
first keys of a page that are that old the remaining replicas are asked what they hold. The alarm is
raised when so many are known to lack the version that fewer than wq can hold it; who does not
answer, recovers, or has a damaged row may hold it. Others ship meanwhile, so that one is missed now
and then; none is made up. Not for groups that recover: they say themselves that they forgot.
"""

from dynakv import limits
from dynakv.core.gc_watermark import replica_covers
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, covers
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.repair.session import RepairDiff
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class Minorities:
    """Looks at what the sessions of one node find to differ."""

    def __init__(self, ctx: Context) -> None:
        """Start without alarms. Repair sessions report their differences to `look`."""
        self._ctx = ctx
        self._told_ms: int | None = None  # when the last alarm was raised
        self._untold = 0  # found since then

    def look(self, found: RepairDiff) -> None:
        """Ask the other replicas about versions of a page that are older than the horizon."""
        ctx = self._ctx
        cut = make_timestamp(max(0, ctx.clock.wall_now_ms() - ctx.config.downtime_ms_max))
        old: list[Record] = []
        for newer, older in ((found.local, found.remote), (found.remote, found.local)):
            for key, record in newer.items():
                beside = older.get(key)  # the other side has the newer of one register
                alike = beside is not None and covers(beside, record)  # one of them is damaged
                if max(record.value_time, record.expiry_time) <= cut and not alike:
                    old.append(record)
        if old:
            _Count(self, ctx, found, old[: limits.repair.UNDER_REPLICATION_KEYS_MAX]).start()

    def alarm(self, placement: Placement, group: int, record: Record, holders: int) -> None:
        """Count a version that at most `holders` replicas hold; tell now and then of it."""
        ctx = self._ctx
        ctx.metrics.under_replicated_versions += 1
        self._untold += 1
        now_ms = ctx.runtime.now.mono_ms
        if self._told_ms is not None and now_ms - self._told_ms < limits.repair.ALARM_INTERVAL_MS:
            return
        ctx.runtime.log_event(
            "old_version_on_minority",
            keyspace=placement.name,
            group=group,
            key=repr(record.key[: limits.repair.ALARM_KEY_BYTES_MAX]),
            age_ms=ctx.clock.wall_now_ms() - wall_ms_of(max(record.value_time, record.expiry_time)),
            holders_max=holders,
            replicas=len(placement.replicas[group]),
            found=self._untold,
        )
        self._told_ms, self._untold = now_ms, 0


class _Count:
    """How many replicas lack each of some versions of one group."""

    def __init__(
        self, minorities: Minorities, ctx: Context, found: RepairDiff, records: list[Record]
    ) -> None:
        self._minorities = minorities
        self._ctx = ctx
        self._placement = found.placement
        self._group = found.group
        self._peer = found.peer
        self._records = records
        self._lacking = [1] * len(records)  # the other side of the session
        self._out = 0

    def start(self) -> None:
        ctx, placement = self._ctx, self._placement
        others = [
            replica
            for replica in placement.replicas[self._group]
            if replica not in (ctx.node_id, self._peer) and ctx.peers.is_up(replica)
        ]
        self._out = len(others)
        if not others:
            self._judge()
            return
        keys = [record.key for record in self._records]
        load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, keys)
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        for replica in others:
            ctx.runtime.send_request(replica, load, deadline_ms, self._loaded)

    def _loaded(self, reply: object) -> None:
        if isinstance(reply, ReplicaReadResponse):
            count = len(self._records)
            outcomes = reply.statuses or [KeyStatus.OK] * count
            floors = reply.watermarks or [0] * count
            for i, (record, held) in enumerate(zip(self._records, reply.records, strict=True)):
                if outcomes[i] is KeyStatus.OK and not replica_covers(held, floors[i], record):
                    self._lacking[i] += 1
        self._out -= 1
        if not self._out:
            self._judge()

    def _judge(self) -> None:
        placement = self._placement
        quorums = placement.quorums_of(self._group)
        for record, lacking in zip(self._records, self._lacking, strict=True):
            holders = quorums.n - lacking
            if holders < quorums.w:
                self._minorities.alarm(placement, self._group, record, holders)
