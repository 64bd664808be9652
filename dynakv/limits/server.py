"""Limits of the server process: event loop, request batching, admission control and shutdown.

The *driver* feeds queued messages to the node in rounds, which are called *iterations*. A *batch*
is a set of client requests that the node receives together.
"""

from typing import Final

from dynakv.limits.defaults import REQUEST_TIMEOUT_MS

# One iteration of the driver takes at most this many messages from each queue.
ITERATION_MESSAGES_MAX: Final = 256

# An iteration yields to the event loop after this time, so that sockets are served.
ITERATION_MS_MAX: Final = 2

# An iteration takes this many messages from each queue even if its time is up.
ITERATION_MESSAGES_MIN: Final = ITERATION_MESSAGES_MAX // 8

# A batch waits for the previous batch for twice the typical response time, and at least this long.
BATCH_HOLD_MS_MIN: Final = 5

# A batch never waits longer than this, so that one slow replica does not delay all requests.
BATCH_HOLD_MS_MAX: Final = 100

# A request waits for its batch for at most 1/N of its timeout.
BATCH_DEADLINE_DIVISOR: Final = 4

# A batch lingers for 1/N of the typical response time, so that clients can send their next request.
# It lingers longer if many clients write.
BATCH_LINGER_DIVISOR: Final = 3

# The typical response time is a moving average over about this many keys.
BATCH_LATENCY_WINDOW_KEYS: Final = 256

# A batch of this size does not wait, because a larger batch costs hardly less per key.
BATCH_TARGET_KEYS: Final = 256

# Keys of unanswered client requests: half a second of work for a fast node. Admission control
# rejects more.
CLIENT_KEYS_MAX: Final = 20_000

# Admission control rejects a request that would have to wait longer than this.
ADMISSION_WAIT_MS_MAX: Final = REQUEST_TIMEOUT_MS // 4

# Admission control always accepts this many keys, so that one full request or one connection's
# pipeline fits.
ADMITTED_KEYS_MIN: Final = 1_536

# Admission control measures throughput over this window, which spans several transactions on a busy
# node.
ADMISSION_WINDOW_MS: Final = 100

# For admission control, this many bytes of values count as one more key.
BYTES_PER_KEY: Final = 4096

# Keys of unanswered peer requests. The limit applies to reads and to writes separately.
PEER_KEYS_MAX: Final = 50_000

# When this many bytes are waiting to be written, the replica rejects further writes.
DISK_WAITING_BYTES_MAX: Final = 64 << 20

# A disk is reported as stalled if a commit or a read has been running for this long. Requests with
# the default timeout have failed by then.
DISK_STALL_MS: Final = 3_000

# A node with an HTTP listener measures the lag of its event loop this often.
LOOP_LAG_INTERVAL_MS: Final = 100

# An unexpected exception from one source line is logged at most once in this time.
FAULT_LOG_INTERVAL_MS: Final = 10_000

# Log output that is waiting for a slow reader. This is several thousand lines. Further lines are
# dropped and counted.
LOG_QUEUE_BYTES_MAX: Final = 1 << 20

# A process that exits or restarts waits this long for its last log lines to be written.
LOG_FLUSH_MS: Final = 2_000

# A node that is shutting down waits this long for other nodes to take over its Raft leaderships,
# and checks their progress at the second interval.
SHUTDOWN_TRANSFER_MS: Final = 3_000
SHUTDOWN_POLL_MS: Final = 20

# Each listener then waits this long for its unfinished calls. One attempt takes at most 2 s by
# default.
SHUTDOWN_DRAIN_MS: Final = 5_000

# The node finally has this long to checkpoint its Merkle trees. Without a checkpoint, the next
# start reads every row.
SHUTDOWN_CHECKPOINT_MS: Final = 2_000

# File descriptors that a node requests from the operating system.
OPEN_FILES_MAX: Final = 65_536

# Slow requests and failed requests are each logged at most this many times in this interval.
REQUEST_LOG_LINES_MAX: Final = 10
REQUEST_LOG_INTERVAL_MS: Final = 10_000
# The request rates and latencies in a node's status cover this many seconds.
LOAD_WINDOW_S: Final = 2
# From this number of request series on, each new series removes those of dropped keyspaces.
REQUEST_SERIES_PRUNE_MIN: Final = 256

# The unanswered requests that one node traces at a time. Further requests are served without
# spans, even if their callers have sampled them.
TRACED_REQUESTS_MAX: Final = 128
# The peer messages and disk operations of one request that get a span.
TRACE_CHILD_SPANS_MAX: Final = 128
# The span of a Raft append ends after this time if the follower has not started to commit it.
TRACE_APPEND_WAIT_MS: Final = 1_000

# Finished spans that wait for the collector. More spans are dropped.
TRACE_QUEUED_SPANS_MAX: Final = 4_096
TRACE_EXPORT_INTERVAL_MS: Final = 1_000
TRACE_SHUTDOWN_MS: Final = 1_000  # A stopping node waits this long for the last export.
TRACE_WARNING_INTERVAL_MS: Final = 60_000  # Between two warnings about the export.
