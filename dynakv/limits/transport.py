"""Limits of the connections between nodes.

A node has three connections, or *lanes*, to each peer: control, data and bulk. A *frame* is one
transmission on a lane, and holds any number of requests or responses, its *parts*.

The Python client derives its reconnect and keepalive times from these.
"""

from typing import Final

# Messages are combined into one frame up to this size. A larger message travels on the bulk lane.
FRAME_BYTES_MAX: Final = 256 << 10

# The largest gRPC message. It holds a full request with all its fields, and leaves a margin.
MESSAGE_BYTES_MAX: Final = 32 << 20

# The HTTP/2 flow-control window of one stream: the bytes that may arrive after the receiver has
# stopped reading. It allows 40 MB/s on a link with a round-trip time of 100 ms.
STREAM_WINDOW_BYTES: Final = 4 << 20

# The window of a whole connection. It is large, because the memory budget is the real limit.
CONNECTION_WINDOW_BYTES: Final = 1 << 30

# An HTTP/2 connection passes its output to the socket in pieces of this size.
WRITE_BYTES_MAX: Final = 256 << 10

# After one read of this size, an HTTP/2 connection waits for its turn before it reads again.
READ_YIELD_BYTES: Final = 16 << 10

# The CPU time that the waiting connections of one listener get in one iteration of the event loop.
READ_TURN_MS: Final = 2

# If a read has used more CPU time than this, the waiting connections pause for as long as it took.
READ_SLOW_MS: Final = 30

# The fields of a message up to this size are not counted, because parsing it is cheap in any case.
UNCOUNTED_BYTES_MAX: Final = 512 << 10

# Protobuf fields in one frame. A full batch of tiny Raft log entries has well under half as many.
FRAME_FIELDS_MAX: Final = 1 << 20

# Requests or responses in one frame: three times as many as may be unanswered.
FRAME_PARTS_MAX: Final = 30_000

# The largest request or response inside a frame. It leaves space for the frame header.
PART_BYTES_MAX: Final = MESSAGE_BYTES_MAX - 4096

# A response that only acknowledges receipt waits this long for other responses to share its frame.
ACK_DELAY_MS: Final = 200

# Total size of the unanswered requests to one peer. Further requests fail immediately.
OUTSTANDING_BYTES_MAX: Final = 16 << 20

# Number of unanswered requests to one peer.
OUTSTANDING_REQUESTS_MAX: Final = 10_000

# Requests whose deadline has passed are discarded at this interval.
DEADLINE_POLL_MS: Final = 100

# The first reconnect delay. It is short so that a starting cluster does not wait for its slowest
# node.
RECONNECT_MS: Final = 50

# The longest reconnect delay for a peer that stays down.
RECONNECT_MS_MAX: Final = 1_000

# While a gRPC channel cannot connect, its host name is resolved again at this interval.
RESOLVE_INTERVAL_MS: Final = 1_000

# Timeout of one connection attempt. A peer behind a broken network link does not refuse the
# connection.
CONNECT_TIMEOUT_MS: Final = 1_000
TLS_HANDSHAKE_TIMEOUT_MS: Final = 2_000  # With TLS, this is added to the time for connecting.

# Idle connections are probed at this interval.
KEEPALIVE_MS: Final = 1_000

# A connection is closed if a probe stays unanswered for this long, which is before the peer is
# suspected.
KEEPALIVE_TIMEOUT_MS: Final = 2_000

# The connection to a removed member stays open this long, so that the member can learn of its
# removal.
REMOVED_PEER_GRACE_MS: Final = 5_000

# Administrative calls from one node to the peer port of a member (`transport/admin_client.py`).
ADMIN_TIMEOUT_MS: Final = 5_000
ADMIN_DOWN_TIMEOUT_MS: Final = 500  # A read waits only this long for a member that is down.
ADMIN_CALLS_MAX: Final = 64  # Unfinished calls to one member.
ADMIN_RECONNECT_MS: Final = 250
ADMIN_IDLE_MS: Final = 30_000  # The connection closes after this long without a call.

# The certificates that `dynakv cert` creates.
CA_DAYS: Final = 3_650  # Replacing a CA involves every node and client, so it should be rare.
CERTIFICATE_DAYS: Final = 365  # There is no revocation list, so certificates must expire.
CERTIFICATE_DAYS_MAX: Final = 36_500
CERTIFICATE_BACKDATING_S: Final = 3_600  # For machines whose clocks are behind.
COMMON_NAME_CHARACTERS_MAX: Final = 64  # RFC 5280, appendix A.1.
