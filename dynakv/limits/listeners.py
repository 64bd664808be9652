"""Limits that all listeners of a node share: connections, file descriptors and memory.

The number of client connections and the size of their memory budget are settings, whose defaults
are in `defaults.py`.
"""

from typing import Final

from dynakv.limits.api import DEADLINE_MS_MAX
from dynakv.limits.transport import MESSAGE_BYTES_MAX

# File descriptors that connections cannot use. Storage and snapshots need about 30, the event loop
# and the gRPC library about 30, and connections that are being closed `ACCEPTS_MAX` per socket.
OPEN_FILES_RESERVED: Final = 192

# Connections on the peer port: three from each member of the largest cluster, and some for tools.
# The same number of file descriptors is set aside for the node's own connections to its peers.
PEER_CONNECTIONS_MAX: Final = 1_024

# The peer port gets at most 1/N of the file descriptors that connections can use.
PEER_FILES_DIVISOR: Final = 8

# Clients and peers each get this many connections, however low the limit on open files is.
CONNECTIONS_MIN: Final = 8

# The highest allowed `limits.connections_max` setting.
CONNECTIONS_HARD_MAX: Final = 60_000

# Connections that the kernel queues until the node accepts them. They use no file descriptors.
BACKLOG: Final = 1_024

# Connections that one socket accepts in one iteration of the event loop.
ACCEPTS_MAX: Final = 16

# A listener pauses for this long if the process has run out of file descriptors.
ACCEPT_RETRY_MS: Final = 100

# A connection is closed if it has not finished its handshake after this time.
HANDSHAKE_TIMEOUT_MS: Final = 10_000

# Up to 1/N of the connections may stay without a handshake even at the limit, if their protocol
# has no handshake timeout. A Redis client's pool opens connections before it needs them.
UNUSED_CONNECTIONS_DIVISOR: Final = 8

# The node looks for unfinished handshakes and stalled connections at this interval.
CHECK_INTERVAL_MS: Final = 500

# The lowest allowed `limits.memory_bytes_max` setting. The largest message must fit.
MEMORY_BYTES_MIN: Final = 2 * MESSAGE_BYTES_MAX

# The highest allowed `limits.memory_bytes_max` setting. More than 1 TiB is almost certainly given
# in the wrong unit.
MEMORY_BYTES_HARD_MAX: Final = 1 << 40

# The memory budget of the connections between nodes, which clients cannot use.
PEER_MEMORY_BYTES_MAX: Final = 3 * MESSAGE_BYTES_MAX

# The last 1/N of a memory budget is reserved for connections that hold little memory.
SMALL_RESERVE_DIVISOR: Final = 8

# A connection may use that reserve while it holds at most this much.
SMALL_ACCOUNT_BYTES_MAX: Final = 128 << 10

# A connection may hold this much even if the whole budget is in use. The limit on connections
# bounds the total.
GUARANTEED_BYTES: Final = 4 << 10

# While a budget is short, a connection has this long to release the memory that it holds. That is
# longer than the default timeout of a request.
STALL_MS_WHEN_SHORT: Final = 3_000

# At other times, a connection has this long. That is enough to receive and execute any request.
STALL_MS_MAX: Final = 2 * DEADLINE_MS_MAX

# A TLS connection encrypts and decrypts this much at a time. OpenSSL's buffers never shrink, so
# this bounds the memory that a connection keeps in each direction.
TLS_STEP_BYTES: Final = 16 << 10

# TLS handshakes in progress in one pool. Beyond this, the oldest one is aborted. A few bytes from
# a caller can make OpenSSL allocate 128 KiB for a handshake, outside the memory budget.
TLS_HANDSHAKES_MAX: Final = 1_024

# A connection is closed if TLS itself must send a message while this much output is unread.
TLS_UNREAD_BYTES_MAX: Final = 256 << 10

# Certificates whose parsed owner is cached.
TLS_IDENTITIES_CACHED_MAX: Final = 256

# The node compares its certificate files with the ones in use at this interval.
TLS_RELOAD_INTERVAL_MS: Final = 1_000

# At most one failed TLS handshake of each kind is logged in this time.
TLS_FAILURE_LOG_INTERVAL_MS: Final = 10_000

# The status reports a certificate that expires within this time and has less than 1/N of its
# lifetime left. The second condition keeps short-lived certificates from always being reported.
TLS_EXPIRY_WARNING_MS: Final = 14 * 24 * 3_600_000
TLS_EXPIRY_DIVISOR: Final = 10
