"""Warns when repair finds that the newest version of a key is old but stored on too few replicas.

An acknowledged write is on W replicas from the start, and repair copies it to all of them long
before the maximum downtime has passed. An older version that fewer than W replicas store is
therefore either a write that was never acknowledged, or an acknowledged write that other replicas
have lost. Repair spreads it in both cases, because the newest stamp wins, but an operator should
know about it.

A repair session compares two replicas, so it proves that one replica lacks the version. For the
first few old keys of each page, this module reads the remaining replicas as well. It raises the
alarm if so many are known to lack the version that fewer than W can have it. A replica that does
not respond or is recovering is assumed to have it.

Concurrent repairs can hide a case, but the alarm has no false positives. Recovering groups are not
checked, because their data loss is already reported.
"""

from dynakv import limits
from dynakv.core.gc_watermark import replica_covers
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, covers
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.repair.session import RepairDiff
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class UnderReplicationAlarm:
    """Checks the differences that this node's repair sessions find for under-replication."""

    def __init__(self, ctx: Context) -> None:
        """Start without alarms. Repair sessions report their differences to `check`."""
        self._ctx = ctx
        self._logged_ms: int | None = None  # The time of the last log event.
        self._unlogged_count = 0  # Versions found since then.

    def check(self, diff: RepairDiff) -> None:
        """Check whether the very old versions that a repair found missing are on too few replicas.

        A version is checked if it is older than the maximum downtime of a node, because repair
        should have spread it to all replicas long ago.
        """
        ctx = self._ctx
        if diff.placement.keyspace.staging is not None:
            return  # A restore is still writing old versions.
        cutoff = make_timestamp(max(0, ctx.clock.wall_now_ms() - ctx.config.downtime_ms_max))
        old: list[Record] = []
        for newer, older in ((diff.local, diff.remote), (diff.remote, diff.local)):
            for key, record in newer.items():
                # Set if each side has the newer version of one register.
                counterpart = older.get(key)
                # The stamps are equal, so both replicas have this version.
                same_stamps = counterpart is not None and covers(counterpart, record)
                if max(record.value_time, record.expiry_time) <= cutoff and not same_stamps:
                    old.append(record)
        if old:
            _CopyCount(self, ctx, diff, old[: limits.repair.UNDER_REPLICATION_KEYS_MAX]).start()

    def report(self, placement: Placement, group: int, record: Record, holders: int) -> None:
        """Count a version that at most `holders` replicas store, and log it at a limited rate."""
        ctx = self._ctx
        ctx.metrics.under_replicated_versions += 1
        self._unlogged_count += 1
        now_ms = ctx.runtime.now.mono_ms
        if (
            self._logged_ms is not None
            and now_ms - self._logged_ms < limits.repair.ALARM_INTERVAL_MS
        ):
            return
        ctx.runtime.log_event(
            "under_replicated_version",
            keyspace=placement.name,
            group=group,
            key=ctx.config.quote_key(record.key),
            age_ms=ctx.clock.wall_now_ms() - wall_ms_of(max(record.value_time, record.expiry_time)),
            holders_max=holders,
            replicas=len(placement.replicas[group]),
            found=self._unlogged_count,
        )
        self._logged_ms, self._unlogged_count = now_ms, 0


class _CopyCount:
    """Reads old versions from the other replicas, and reports those that lack a write quorum."""

    def __init__(
        self, alarm: UnderReplicationAlarm, ctx: Context, diff: RepairDiff, records: list[Record]
    ) -> None:
        self._alarm = alarm
        self._ctx = ctx
        self._placement = diff.placement
        self._group = diff.group
        self._peer = diff.peer
        self._records = records
        self._lacking = [1] * len(records)  # One side of the session is known to lack it.
        self._in_flight = 0

    def start(self) -> None:
        ctx, placement = self._ctx, self._placement
        others = [
            replica
            for replica in placement.replicas[self._group]
            if replica not in (ctx.node_id, self._peer) and ctx.peers.is_up(replica)
        ]
        self._in_flight = len(others)
        if not others:
            self._report()
            return
        keys = [record.key for record in self._records]
        request = ReplicaReadRequest(placement.keyspace_id, placement.epoch, keys)
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        for replica in others:
            ctx.runtime.send_request(replica, request, deadline_ms, self._on_response)

    def _on_response(self, response: object) -> None:
        if isinstance(response, ReplicaReadResponse):
            count = len(self._records)
            statuses = response.statuses or [KeyStatus.OK] * count
            watermarks = response.watermarks or [0] * count
            for i, (record, stored) in enumerate(zip(self._records, response.records, strict=True)):
                if statuses[i] is KeyStatus.OK and not replica_covers(
                    stored, watermarks[i], record
                ):
                    self._lacking[i] += 1
        self._in_flight -= 1
        if not self._in_flight:
            self._report()

    def _report(self) -> None:
        placement = self._placement
        quorums = placement.quorums_of(self._group)
        for record, lacking in zip(self._records, self._lacking, strict=True):
            holders = quorums.n - lacking
            if holders < quorums.w:
                self._alarm.report(placement, self._group, record, holders)
