"""Hard limits on client requests.

The clients and the nodes both check these limits. No setting can raise them.
"""

from typing import Final

# An index page must hold at least a few keys.
KEY_BYTES_MAX: Final = 4096

# The highest allowed `limits.value_bytes_max` setting. Bulk frames and storage transactions are
# sized for a value this large.
VALUE_BYTES_HARD_MAX: Final = 8 << 20

# Keys in one request. A request must fit into one storage transaction.
REQUEST_KEYS_MAX: Final = 1000

# Keys in one page of a list request. A page ends earlier if it reaches its size limit.
LIST_KEYS_MAX: Final = 1000

# Total size of the values in one request. A node may have this much in flight to one peer.
REQUEST_BYTES_MAX: Final = 16 << 20

# The latest absolute expiry (in the year 6429). It fits into the 48 wall-clock bits of an HLC
# timestamp.
EXPIRY_MS_MAX: Final = (1 << 47) - 1

# A century. A longer TTL is almost certainly given in the wrong unit.
TTL_MS_MAX: Final = 100 * 366 * 24 * 3600 * 1000

# The longest timeout of a request. Recovery and corruption repair rely on this limit to know that
# all older requests have ended.
DEADLINE_MS_MAX: Final = 60_000

# The highest staleness that a read in a Raft keyspace may accept: one day.
STALENESS_MS_MAX: Final = 24 * 3_600_000

# A node rounds deadlines up to a multiple of this, so that many requests share one timer.
DEADLINE_BUCKET_MS: Final = 50

# A node gives up this long before the client's deadline, so that the client still receives the
# reason for the failure.
RESPONSE_MARGIN_MS: Final = 2 * DEADLINE_BUCKET_MS

# Unfinished client calls on one node's gRPC listener.
CONCURRENT_CALLS_MAX: Final = 10_000

# The server pings idle client connections at this interval, so that it can free the calls of a
# client that has vanished.
CLIENT_KEEPALIVE_MS: Final = 30_000

# The server closes a client connection that does not answer a ping within this time.
CLIENT_KEEPALIVE_TIMEOUT_MS: Final = 10_000

# A status request waits this long for the storage statistics.
STATUS_DISK_TIMEOUT_MS: Final = 500
