"""Limits of Raft keyspaces.

A tick is `defaults.RAFT_TICK_MS` long (100 ms).
"""

from typing import Final

from dynakv.limits.transport import FRAME_BYTES_MAX

# Shard groups of a Raft keyspace that is created without a number of groups.
DEFAULT_GROUPS: Final = 16

# The election timeout is randomized between this and twice this: 1 to 2 s.
ELECTION_TICKS: Final = 10

HEARTBEAT_TICKS: Final = 1

# The preferred leader of a group without a leader campaigns at this interval.
CAMPAIGN_RETRY_TICKS: Final = 2

# A leader quiesces its group after this many idle ticks.
QUIESCE_TICKS: Final = 20

# Interval of periodic checks, such as whether the leader of a quiesced group is still reachable.
POLL_TICKS: Final = 5

# While the ring changes, leaders compare their group's members with the layout at this interval.
RECONCILE_TICKS: Final = 2

# Total size of the log entries in one append message, so that it fits into one transmission on the
# data connection to a peer.
MESSAGE_BYTES_MAX: Final = FRAME_BYTES_MAX

# Total size of the committed log entries that are applied in one transaction.
COMMITTED_BYTES_MAX: Final = 4 << 20

# Total size of one leader's uncommitted log entries. A leader without a majority reaches this
# limit.
UNCOMMITTED_BYTES_MAX: Final = 16 << 20

# Unacknowledged append messages to one follower.
INFLIGHT_MESSAGES_MAX: Final = 64

# Unacknowledged bytes of one group to one follower.
INFLIGHT_BYTES_MAX: Final = 4 << 20

# Total size of the log entries in one batch of Raft messages to a peer. Further messages go into
# another batch.
BATCH_BYTES_MAX: Final = 1 << 20

# Heartbeats of other groups share a batch with at most this many bytes of entries.
SHARED_BATCH_BYTES_MAX: Final = 64 << 10

# Batches of a peer's Raft messages that may wait while the ID of its data directory is being
# persisted.
UNBOUND_MESSAGES_MAX: Final = 100

# New commands wait at most this long for those that all groups submitted before them.
PROPOSAL_HOLD_TICKS_MAX: Final = 5

# After that, they wait at most this long for the commands of other coordinators.
PROPOSAL_LINGER_MS_MAX: Final = 40

# If those commands repeatedly fail to arrive, up to this many batches start without such a wait.
PROPOSAL_LINGER_BACKOFF_BATCHES_MAX: Final = 64

# Reads that wait in one group. Further reads are rejected immediately.
READS_MAX: Final = 10_000

# Size of an operation in a log entry, without its key and value.
OPERATION_OVERHEAD_BYTES: Final = 64

# Plain puts that share one command. While a snapshot is being sent, applying the command reads this
# many rows.
BUNDLE_PUTS_MAX: Final = 32

# A put with a larger value gets its own command, because its cost is dominated by the bytes.
BUNDLE_VALUE_BYTES_MAX: Final = 4 << 10

# A request that waits for a leader is retried at this interval.
RETRY_MS: Final = 50

# The longest retry delay for a busy leader on another node: the time of one or two of its batches.
BUSY_RETRY_MS_MAX: Final = 200

# IDs of rejected requests that a leader tracks, so that their retries go first when it has capacity
# again.
REJECTED_REQUEST_IDS_MAX: Final = 10_000

# A request whose ID was first used longer ago than this is no longer applied.
REQUEST_WINDOW_MS: Final = 600_000

# Results that a group stores for each client session. A client may have this many requests in
# flight.
SESSION_RESULTS_MAX: Final = 256

# Total size of these stored results. A retry whose result was evicted is answered with
# `SessionExpired`.
SESSION_RESULT_BYTES_MAX: Final = 8 << 20

# Requests that a node may have in flight under one of its own client IDs.
REQUEST_ID_WINDOW: Final = SESSION_RESULTS_MAX // 2

# A result that did not fit into a response can be fetched for this long.
OVERFLOW_RESULT_TTL_MS: Final = 10_000

# Total size of such results. The oldest are evicted first.
OVERFLOW_RESULT_BYTES_MAX: Final = 256 << 20

# After the expiry worker has scanned every group, it waits for this many of its pauses: one minute
# by default.
EXPIRY_IDLE_PAUSES: Final = 300

# While all members of a group are up, an applied entry stays in the log for between one and two of
# these intervals (30 s). A member that is up lags by much less, so a new leader still has the
# entries that the member needs.
LOG_RETENTION_TICKS: Final = 300

# The memory that a log entry uses in addition to its payload, in 64-bit CPython: the Entry, its two
# integers, the header of the payload and the list slot.
ENTRY_OVERHEAD_BYTES: Final = 192

# Outgoing snapshots may retain this fraction of the memory of a node's Raft logs.
SNAPSHOTS_MEMORY_SHARE: Final = 3 / 4

# Compacted log entries that one disk write deletes.
COMPACTED_ENTRIES_MAX: Final = 512

# A member that has lost its state requests to rejoin its group at this interval.
REJOIN_RETRY_TICKS: Final = 5

# Groups that one node rejoins at the same time, each of which needs a snapshot. This also limits
# the groups about which a node asks at once whether it was removed.
REJOINS_MAX: Final = 16

# Log entries by which a Raft member may lag when it is promoted to voter or receives the
# leadership.
CAUGHT_UP_LAG_MAX: Final = 64

# Total size of the old row versions that are kept for one outgoing snapshot because the rows were
# overwritten during the transfer.
SNAPSHOT_SHADOW_BYTES_MAX: Final = 64 << 20

# Rows in one snapshot chunk. The group applies nothing while a chunk is being read.
SNAPSHOT_CHUNK_ROWS_MAX: Final = 2_048

# Bytes in one snapshot chunk. The receiver writes a chunk in one transaction with one fsync.
SNAPSHOT_CHUNK_BYTES_MAX: Final = 4 << 20

# Chunks that the receiver may still be writing while it fetches the next one.
SNAPSHOT_CHUNK_WRITES_MAX: Final = 2

# The sender abandons a snapshot if the receiver requests no chunk for this long.
SNAPSHOT_IDLE_TICKS: Final = 100

# Retries of one snapshot chunk after the first attempt. The follower then abandons the snapshot.
SNAPSHOT_FETCH_ATTEMPTS_MAX: Final = 5

# A member that has hashed its records waits at most this long for the other members to finish.
CHECK_WAIT_MS_MAX: Final = 3_600_000

# A member requests the hash this many times, once per tick, from a member that has not started to
# compute it.
CHECK_MISSES_MAX: Final = 30

# The scrub asks a group's leader this many times to start a consistency check.
CHECK_ATTEMPTS_MAX: Final = 10

# A group whose replicas differ without a majority is checked again after this time.
ALARM_RECHECK_MS: Final = 60_000

# The time for a replica to take one step of a group's restart, which may read all of its keys.
RESTART_STEP_MS_MAX: Final = 60_000

# If all rows of a group's page have expired, the leader reads one more page that is this many times
# as large before it responds.
EXPIRED_PAGE_GROWTH: Final = 8

# Lifetime of the marker that the Redis command WATCH stores for an absent key. A transaction that
# starts later than this after its WATCH may be aborted although the key has not changed.
WATCH_MARKER_MS: Final = 10 * 60_000

# Rows and value bytes in one page of a backup. The group applies nothing while a page is read.
EXPORT_PAGE_ROWS_MAX: Final = 1_024
EXPORT_PAGE_BYTES_MAX: Final = 512 << 10

# Views of Raft groups that one node keeps for backups. Another view replaces the one that has been
# unused for the longest time, which usually belongs to an interrupted backup.
EXPORT_VIEWS_MAX: Final = 32

# Total size of the old row versions that these views keep because the rows were overwritten.
EXPORT_VIEWS_BYTES_MAX: Final = 64 << 20

# A view is closed if no page is requested for this long. It allows for a slow or throttled upload.
EXPORT_VIEW_IDLE_MS: Final = 300_000
