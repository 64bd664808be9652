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

# Protobuf fields in one request, with those of its submessages. The largest valid request has about
# 42,000.
REQUEST_FIELDS_MAX: Final = 50_000

# Keys in one page of a list request, and rows that a replica reads for it. A page ends earlier if
# it reaches its size limit.
LIST_KEYS_MAX: Final = 1000

# A Count call returns a cursor instead of starting another request to the node after this time.
COUNT_CALL_MS: Final = 200

# Total size of the values in one request. A node may have this much in flight to one peer.
REQUEST_BYTES_MAX: Final = 16 << 20

# The latest absolute expiry (in the year 6429). It fits into the 48 wall-clock bits of an HLC
# timestamp.
EXPIRY_MS_MAX: Final = (1 << 47) - 1

# The earliest Unix time (the year 2000) in the HLC timestamp of a Replicate request. A plain Unix
# time in s, ms or us that is mistaken for an HLC timestamp denotes the year 1970.
TIMESTAMP_MS_MIN: Final = 946_684_800_000

# A century. A longer TTL is almost certainly given in the wrong unit.
TTL_MS_MAX: Final = 100 * 366 * 24 * 3600 * 1000

# The longest timeout of a request. Recovery relies on this limit to know that all older requests
# have ended.
DEADLINE_MS_MAX: Final = 60_000

# The highest staleness that a read in a Raft keyspace may accept: one day.
STALENESS_MS_MAX: Final = 24 * 3_600_000

# A node rounds deadlines up to a multiple of this, so that many requests share one timer.
DEADLINE_BUCKET_MS: Final = 50

# A node gives up this long before the client's deadline, so that the client still receives the
# reason for the failure.
RESPONSE_MARGIN_MS: Final = 2 * DEADLINE_BUCKET_MS

# Total size of the values at which an API submits its batch of single-key writes, so that the batch
# fits into one storage transaction.
BATCH_BYTES_MAX: Final = 4 << 20

# Unfinished calls on one gRPC listener.
CONCURRENT_CALLS_MAX: Final = 10_000

# Unfinished calls on one connection. gRPC clients queue further calls themselves.
CONNECTION_CALLS_MAX: Final = 1_024

# A connection may have this many calls even if other connections use up `CONCURRENT_CALLS_MAX`.
CONNECTION_CALLS_GUARANTEED: Final = 4

# A connection may cancel this many calls in a burst, and then this many per second, before it is
# closed. A call that reaches its deadline counts as cancelled, so the limits allow for overload.
CANCELLATIONS_BURST_MAX: Final = 10 * CONNECTION_CALLS_MAX
CANCELLATIONS_PER_S_MAX: Final = 2 * CONNECTION_CALLS_MAX

# The headers and metadata of one gRPC request. This is also grpcio's limit.
METADATA_BYTES_MAX: Final = 16 << 10

# A longer error message is shortened. It is sent twice, once percent-encoded and once in base64,
# and clients may reject more than 8 KiB of trailers.
STATUS_BYTES_MAX: Final = 1_536

# A response up to this size is sent even if the memory budget is used up, because the error would
# be about as large.
SMALL_RESPONSE_BYTES_MAX: Final = 512

# A call may hold this much for its headers, and as much for its request, without charging it to the
# memory budget. The limit on calls bounds the total.
UNCHARGED_CALL_BYTES_MAX: Final = 2 << 10

# A header counts as its name, its value and this many bytes.
HEADER_OVERHEAD_BYTES: Final = 100

# A message is decompressed immediately if the result has at most this size.
INFLATE_INLINE_BYTES_MAX: Final = 16 << 10

# Of larger messages, a connection decompresses this much in one iteration of the event loop.
INFLATE_STEP_BYTES: Final = 256 << 10

# A streaming call stops producing responses while this much of its output is unsent.
STREAM_OUTPUT_BYTES_MAX: Final = 64 << 10

# A gRPC server that is closing a connection waits this long for each reaction of the client.
CLOSE_WAIT_MS: Final = 1_000

# The server pings idle client connections at this interval, so that it can free the calls of a
# client that has vanished.
CLIENT_KEEPALIVE_MS: Final = 30_000

# The server closes a client connection that does not answer a ping within this time.
CLIENT_KEEPALIVE_TIMEOUT_MS: Final = 10_000

# The length of a request ID that a caller passes in. A longer one is ignored.
REQUEST_ID_BYTES_MAX: Final = 128
# The request IDs that are logged for a request that combines the calls of several clients.
BATCH_REQUEST_IDS_MAX: Final = 16
