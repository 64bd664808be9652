"""Limits of anti-entropy, replica recovery, tombstone GC and hinted handoff."""

from typing import Final

# Merkle roots in one comparison request. Hashing them takes about a millisecond.
COMPARE_GROUPS_MAX: Final = 256

# Shard groups whose Merkle leaves one response carries: 16 KiB in total.
LEAF_GROUPS_MAX: Final = 16

# Rows that each side examines for one page of a repair session. Their values are not read.
PAGE_ROWS_MAX: Final = 1_024

# The longest pause that the background throttle inserts after one page.
THROTTLE_PAUSE_MS_MAX: Final = 5_000

# Background work is not throttled while a node receives at most this many requests a second.
IDLE_REQUESTS_PER_S: Final = 10

# Repair sessions that were requested and have not started.
QUEUED_SESSIONS_MAX: Final = 10_000

# The node checks for due repair work this many times per repair interval, within the next two
# limits.
POLLS_PER_INTERVAL: Final = 40

POLL_MS_MIN: Final = 50

POLL_MS_MAX: Final = 1_000

# A peer that has come back gets 1/N of the repair interval to start an exchange itself.
RETURNED_PEER_DELAY_DIVISOR: Final = 100

# A queued shard group whose repair failed is retried after 1/N of the repair interval.
RETRY_DELAY_DIVISOR: Final = 10

# Two replicas are reported as diverging if they still differ after this many repairs in a row.
FAILED_REPAIRS_MAX: Final = 3

# Shard groups in the repair queue wait while this many sessions are in progress.
ACTIVE_SESSIONS_MAX: Final = 16

# Entries of the repair queue that one poll examines. Most of them usually concern peers that are
# down.
QUEUE_ENTRIES_PER_POLL: Final = 256

# Recovery sessions that are queued or running. The number is small so that client requests have
# priority.
RECOVERY_SESSIONS_MAX: Final = 2

# Merkle checkpoints in one transaction: 64 KiB of leaves.
CHECKPOINT_GROUPS_MAX: Final = 64

# Keys of one page that the under-replication check reads from other replicas, each with its value.
UNDER_REPLICATION_KEYS_MAX: Final = 64

# Minimum time between two log events for the same problem. Occurrences in between are only counted.
ALARM_INTERVAL_MS: Final = 60_000

# A key is shortened to this length in such an event and in error messages.
ALARM_KEY_BYTES_MAX: Final = 64

# Finished tasks of each kind that `dynakv-admin tasks` still shows.
FINISHED_TASKS_MAX: Final = 64

# Timeout of one request that raises a GC fence or a GC watermark.
GC_REQUEST_TIMEOUT_MS: Final = 10_000

# A replica that sees a higher GC watermark on a peer adopts it after this delay.
GC_WATERMARK_ADOPT_DELAY_MS: Final = 1_000

# Adopted GC watermarks that are persisted in one transaction.
GC_WATERMARK_BATCH_MAX: Final = 256

# The highest allowed `hints.bytes_max` setting. More than 1 TiB is almost certainly given in the
# wrong unit.
HINT_BYTES_HARD_MAX: Final = 1 << 40

# The pause after a page of hints grows with the time that the page took, but only up to this,
# because a page may have hung.
HINT_PAUSE_MS_MAX: Final = 1_000

# A hint counts as its key, its value and this many bytes for stamps, index and checksum.
HINT_ROW_OVERHEAD_BYTES: Final = 64

# Hints in memory that are waiting to be written to disk.
HINT_WAITING_BYTES_MAX: Final = 8 << 20

# Shard groups that one page of hints may span. Each needs its own SQL statement.
HINT_GROUPS_PER_PAGE_MAX: Final = 16

# After a failed delivery, the retry delay starts at one heartbeat interval and doubles this many
# times: at most 16 s by default.
HINT_BACKOFF_DOUBLINGS_MAX: Final = 4

# While a target stays down, its hints are checked for expiry this many times per maximum hint age.
HINT_EXPIRY_CHECKS_PER_AGE: Final = 8
