"""Default values of the settings.

Unlike the constants in the other modules, these can be overridden: through
`node/state/config.py` by tests and the simulator, and most of them also by operators
(`server/config/schema.py`).
"""

from typing import Final

from dynakv.limits.api import DEADLINE_MS_MAX

# The largest value that a client may write.
VALUE_BYTES_MAX: Final = 1 << 20

# Client connections on all listeners of a node together.
CONNECTIONS_MAX: Final = 10_000

# The memory budget of these connections, for unanswered requests and unsent responses.
MEMORY_BYTES_MAX: Final = 96 << 20

# The memory budget of the row cache, the memtables, SQLite's page caches and the Raft logs
# together. `memory.py` has their shares.
DATA_MEMORY_BYTES_MAX: Final = 512 << 20

# A running snapshot keeps SQLite from restarting its WAL. When the snapshot ends, writes wait while
# the accumulated WAL is checkpointed. This much takes about a second on a fast disk.
SNAPSHOT_WAL_BYTES_MAX: Final = 256 << 20

# A quorum read fetches smaller values from every replica, because a digest would cost as much CPU
# as the copy.
DIGEST_THRESHOLD_BYTES: Final = 8 << 10

# A node rejects a timestamp that is further ahead of its wall clock than this.
CLOCK_OFFSET_MS_MAX: Final = 500

# A node rejects a write whose client-supplied timestamp is older than this.
STAMP_AGE_MS_MAX: Final = 60_000

# Timeout of one attempt of a request for which the client sets no deadline.
REQUEST_TIMEOUT_MS: Final = 2_000
# A request that takes at least this long is logged.
SLOW_REQUEST_MS: Final = 500
# A stopping node keeps serving for this long after it has reported that it is not ready.
SHUTDOWN_DELAY_MS: Final = 200

# A read is also sent to the remaining replicas after this time without a response.
HEDGE_DELAY_MS: Final = 50

HEARTBEAT_INTERVAL_MS: Final = 1_000

# A peer counts as down after this much silence.
SUSPECT_TIMEOUT_MS: Final = 5_000

# A member that was down for longer than this (ten days) must rebuild its data from its peers.
DOWNTIME_MS_MAX: Final = 10 * 24 * 3_600_000

# The size limit of the `memory` storage engine.
IN_MEMORY_BYTES_MAX: Final = 256 << 20

# A node that lost data starts to recover this long after its start. By then, every request has
# ended that may have counted an acknowledgement from before the restart.
RECOVERY_DELAY_MS: Final = DEADLINE_MS_MAX + 1_000

# A node that finds corruption again within this time (one day) of a salvage waits for an operator,
# because its disk or memory is probably failing.
SALVAGE_INTERVAL_MS_MIN: Final = 24 * 3_600_000

# A recovering node checks at this interval whether it can start on more shard groups.
RECOVERY_POLL_MS: Final = 100

# Total size of the hints that are stored for one target node.
HINT_BYTES_MAX: Final = 1 << 30

# Hints expire after this time. After a longer outage, anti-entropy transfers fewer bytes.
HINT_AGE_MS: Final = 3 * 3600 * 1000

# Pause between two pages of hints for one target. The time that the last page took is added to it.
HINT_PAUSE_MS: Final = 50

# Interval between anti-entropy exchanges with one peer.
REPAIR_INTERVAL_MS: Final = 600_000

# Concurrent repair sessions. One can work while the other waits for its peer.
REPAIR_SESSIONS: Final = 2

# A difference between replicas is checked again after this delay, by when writes in flight have
# reached all replicas.
REPAIR_RECHECK_DELAY_MS: Final = 1_000

# Pause between the pages of a repair session, so that client requests have priority.
REPAIR_PAUSE_MS: Final = 10

# Share of the time that each repair session may use while the node serves clients.
REPAIR_DUTY_CYCLE_PERCENT: Final = 10

# Timeout of one repair request, which may carry 4 MiB over a slow link.
REPAIR_REQUEST_TIMEOUT_MS: Final = 10_000

# The Merkle tree of a shard group is checkpointed when the group has had no write for this long.
MERKLE_CHECKPOINT_DELAY_MS: Final = 30_000

# The scrubber reads and verifies every row once in this interval (30 days).
SCRUB_INTERVAL_MS: Final = 30 * 24 * 3600 * 1000

# Tombstones are kept for at least this long. That is longer than any write can be in flight: a
# stamp may be a minute old and a request may take a minute. Hints that arrive later are rejected.
GC_GRACE_MS: Final = 3_600_000

# Interval between tombstone GC attempts for one shard group.
GC_INTERVAL_MS: Final = 600_000

# Pause between the pages that tombstone GC counts or purges, so that client requests have priority.
GC_PAUSE_MS: Final = 20

RAFT_TICK_MS: Final = 100

# Timeout of one request to a Raft leader. After it, the node looks for the leader again.
RAFT_REQUEST_TIMEOUT_MS: Final = 1_000

# A node checks at this interval whether another node should lead one of its Raft groups.
RAFT_BALANCE_INTERVAL_MS: Final = 5_000

# Pause between the pages that the expiry worker scans, which gives 1,280 rows a second.
RAFT_EXPIRY_PAUSE_MS: Final = 200

# Applied entries that a group keeps for lagging followers before it compacts its log.
RAFT_LOG_ENTRIES_MAX: Final = 4_096

# Applied entries that remain after a compaction.
RAFT_LOG_ENTRIES_KEPT: Final = 1_024

# Total size of the entries in one Raft group's log. The log is normally compacted to three quarters
# of this. The last quarter is used only for entries that a lagging follower needs.
RAFT_LOG_BYTES_MAX: Final = 16 << 20

# The share of the requests without a trace context that a node with tracing samples.
TRACE_SAMPLE_RATIO: Final = 0.001
