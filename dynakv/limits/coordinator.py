"""Limits on how a coordinator batches requests and hedges reads."""

from typing import Final

from dynakv.limits.defaults import REQUEST_TIMEOUT_MS

# Client requests that arrive in one iteration of the event loop are combined up to this many keys.
BATCH_KEYS_MAX: Final = 512

# Total size of the values of combined requests, so that they fit the data lane.
BATCH_BYTES_MAX: Final = 256 << 10

# Keys whose reads may be hedged in one burst. This covers the reads in flight when a replica stops.
HEDGE_BURST_KEYS: Final = 1_000

# A peer that leaves a request unanswered for this long becomes the last choice for reads.
SLOW_PEER_MS: Final = 50

# A read that has used up 1/N of its time is sent to all replicas.
READ_ALL_DIVISOR: Final = 4

# At most one late read goes to all replicas in this interval, because under overload every response
# is late.
READ_ALL_INTERVAL_MS: Final = 100

# Total size of the values in one response of a replica. The coordinator requests the remaining keys
# again.
READ_RESPONSE_BYTES_MAX: Final = 4 << 20

# Values that all quorum reads and lists of a node hold while they wait for other replicas or
# shard groups.
READ_BUDGET_BYTES: Final = 48 << 20

# Values up to this size do not count towards that budget. Admission control bounds their number.
UNCHARGED_VALUE_BYTES_MAX: Final = 1 << 10

# A quorum read checks at this interval whether the budget has room for the values it still needs.
READ_BUDGET_POLL_MS: Final = 20

# Shard groups whose keys one reader task counts.
COUNT_GROUPS_MAX: Final = 32

# After this time, a reader task does not start to count another shard group, because client reads
# may be queued behind it. The next count request continues with the remaining groups.
COUNT_TASK_MS: Final = 50

# A reader task interrupts its count after this time, and a group that is so large is listed
# instead. It is half a request timeout, so that there is time left to try another replica.
COUNT_TIMEOUT_MS: Final = REQUEST_TIMEOUT_MS // 2

# Count requests that may wait on one node. The node runs one at a time.
COUNTS_WAITING_MAX: Final = 8
