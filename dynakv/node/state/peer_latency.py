"""The response times of the peers, which decide when a read is hedged and which replica goes last.

A read that is still waiting for responses is hedged: it is also sent to the remaining replicas. The
delay is the 99th percentile of recent replica reads, but at most `hedge_delay_ms`. The cap is
needed because a slow node raises the percentile itself (compare Cassandra's speculative retry).

Hedging every read would double the load on nodes that are slow because they are overloaded (Dean
and Barroso, "The Tail at Scale", 2013). Hedges are therefore paid from a budget that allows one key
in ten to be hedged, with a burst allowance for the moment at which a replica stops. When the budget
is empty, a read waits for other reads to refill it. A read that has waited too long may hedge
without budget, but at most ten reads per second may do so.

A peer that has left a request unanswered for `SLOW_PEER_MS` is tried after the other replicas,
until it responds or the request is cancelled. The same applies to the local replica, whose requests
are the reads from its disk.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from dynakv import limits

_SAMPLES_MIN: Final = 100  # With fewer samples than this, the 99th percentile is meaningless.


class PeerLatency:
    """Decides when a read is hedged, and which peers are too slow to be contacted first.

    A hedged read is one that is also sent to further replicas because the first ones are slow. The
    hedge delay comes from one latency histogram for all nodes together. Replicas are not ranked by
    latency: a peer is merely flagged as slow while it leaves a request unanswered for too long. All
    times are monotonic milliseconds.
    """

    __slots__ = (
        "_budget_tenths",
        "_delay_ms",
        "_delay_ms_max",
        "_histogram",
        "_next_forced_hedge_ms",
        "_outstanding",
        "_sample_count",
    )

    def __init__(self, peers: Iterable[str], hedge_delay_ms: int) -> None:
        """Start without samples. `hedge_delay_ms` is the longest delay before a read is hedged."""
        self._delay_ms_max = hedge_delay_ms
        self._delay_ms = hedge_delay_ms
        # For each member, the start time of each outstanding request by call ID, oldest first.
        self._outstanding: dict[str, dict[int, int]] = {peer: {} for peer in peers}
        # A histogram of read latencies in milliseconds, capped at `hedge_delay_ms`. It is sparse
        # because that cap can be as high as a minute.
        self._histogram = Counter[int]()
        self._sample_count = 0
        # The hedge budget in tenths of a key. It stays between 0 and 10 * HEDGE_BURST_KEYS.
        self._budget_tenths = 10 * limits.coordinator.HEDGE_BURST_KEYS
        self._next_forced_hedge_ms = 0  # The earliest time of the next forced hedge.

    def set_peers(self, peers: Iterable[str]) -> None:
        """Replace the set of members whose requests are tracked."""
        self._outstanding = {peer: self._outstanding.get(peer, {}) for peer in peers}

    def start_request(self, peer: str, call_id: int, now_ms: int) -> None:
        """Record when a request was sent to a cluster member. Other destinations are ignored."""
        outstanding = self._outstanding.get(peer)
        if outstanding is not None:
            outstanding[call_id] = now_ms

    def end_request(self, peer: str, call_id: int) -> None:
        """Record that a request was answered or cancelled."""
        outstanding = self._outstanding.get(peer)
        if outstanding is not None:
            outstanding.pop(call_id, None)

    def is_slow(self, peer: str, now_ms: int) -> bool:
        """Return whether a member has left a request unanswered for at least `SLOW_PEER_MS`."""
        oldest_ms = next(iter(self._outstanding.get(peer, {}).values()), None)
        return oldest_ms is not None and now_ms - oldest_ms >= limits.coordinator.SLOW_PEER_MS

    def record_read_latency(self, duration_ms: int) -> None:
        """Add the duration of one replica read to the histogram."""
        self._histogram[min(duration_ms, self._delay_ms_max)] += 1
        self._sample_count += 1
        if self._sample_count % _SAMPLES_MIN == 0:
            self._delay_ms = self._percentile_99()
        # Halve the counts, so that old samples weigh less.
        if self._sample_count >= 10 * _SAMPLES_MIN:
            halves = {
                duration_ms: count // 2
                for duration_ms, count in self._histogram.items()
                if count > 1
            }
            self._histogram = Counter(halves)
            self._sample_count = self._histogram.total()

    def hedge_after_ms(self) -> int:
        """Return the delay after which a read that starts now should be hedged."""
        return self._delay_ms

    def earn_hedge_budget(self, keys: int) -> None:
        """Allow one more key to be hedged (read from extra replicas) for every ten keys read."""
        self._budget_tenths = min(
            self._budget_tenths + keys, 10 * limits.coordinator.HEDGE_BURST_KEYS
        )

    def try_hedge(self, keys: int) -> bool:
        """Return whether the budget allows reading `keys` keys from extra replicas, and spend it.

        If the budget is too small, nothing is taken from it.
        """
        if self._budget_tenths < 10 * keys:
            return False
        self._budget_tenths -= 10 * keys
        return True

    def try_forced_hedge(self, now_ms: int) -> bool:
        """Return whether a read that has waited too long may hedge although the budget is empty.

        This succeeds at most once every `READ_ALL_INTERVAL_MS`.
        """
        if now_ms < self._next_forced_hedge_ms:
            return False
        self._next_forced_hedge_ms = now_ms + limits.coordinator.READ_ALL_INTERVAL_MS
        return True

    def _percentile_99(self) -> int:
        # The number of samples that may be above the percentile.
        remaining = self._sample_count // 100
        for duration_ms in sorted(self._histogram, reverse=True):
            remaining -= self._histogram[duration_ms]
            if remaining < 0:
                return max(duration_ms, 1)
        return 1
