"""Limits of the HTTP API. Those in `listeners.py` apply as well."""

from typing import Final

from dynakv.limits.api import VALUE_BYTES_HARD_MAX
from dynakv.limits.listeners import HANDSHAKE_TIMEOUT_MS, STALL_MS_MAX
from dynakv.limits.transport import MESSAGE_BYTES_MAX

# The request line and the headers together. A percent-encoded key alone can take 12 KiB, and a list
# request can have several keys.
HEAD_BYTES_MAX: Final = 60 << 10

# Header fields of one request.
HEADERS_MAX: Final = 100

# The body of a request, including the framing of its chunks. The largest batch fits in base64.
BODY_BYTES_MAX: Final = MESSAGE_BYTES_MAX

# With authentication, the credentials of a request with a larger body are checked before the body
# is read.
ANONYMOUS_BODY_BYTES_MAX: Final = 16 << 10

# A connection parses this much of a chunked body in one iteration of the event loop, because each
# chunk costs a call of Python code, however small it is.
CHUNKED_STEP_BYTES: Final = 32 << 10

# In one iteration of the event loop, a listener parses requests for this long, and starts complete
# requests for this long. The other connections wait for a later iteration.
TIME_SLICE_MS: Final = 10

# Values of more than this total size are charged to the memory budget before they are encoded, and
# their encoding waits for a time slice.
UNRESERVED_VALUES_BYTES_MAX: Final = 16 << 10

# The waiting connections that one iteration resumes.
RESUMED_CONNECTIONS_MAX: Final = 256

# The request line and the headers must be complete this long after their first byte.
HEAD_TIMEOUT_MS: Final = HANDSHAKE_TIMEOUT_MS

# The body must be complete this long after the headers.
BODY_TIMEOUT_MS: Final = 60_000

# A connection is closed if the client has not read a response after this time.
SEND_TIMEOUT_MS: Final = STALL_MS_MAX

# A connection without a request is closed after this time. Load balancers usually close theirs
# after 60 s, and the server should not be the first to close.
IDLE_TIMEOUT_MS: Final = 120_000

# After the last response on a connection, the client may keep sending for this long. Closing the
# socket earlier would reset the connection, and the client might not read the response.
LINGER_MS: Final = 5_000

# A browser may reuse the response to a CORS preflight request for this long.
PREFLIGHT_CACHE_S: Final = 600

# An error message quotes at most this much of a header value.
QUOTED_BYTES_MAX: Final = 100

# The body of an administrative request. It has room for a change to every member of the cluster.
ADMIN_BODY_BYTES_MAX: Final = 128 << 10

# The `Retry-After` header of an error after which a retry is safe.
RETRY_AFTER_S: Final = 1

# An invalid JSON body up to this size is decoded a second time, without types, to quote the value.
JSON_INSPECTED_BYTES_MAX: Final = 64 << 10

# Total size of the values that the reads of a batch return. The largest value fits.
BATCH_VALUES_BYTES_MAX: Final = VALUE_BYTES_HARD_MAX

# The text of a stamp, which has at most 47 characters if it is valid.
STAMP_CHARACTERS_MAX: Final = 64

# The value of an `Idempotency-Key` header.
IDEMPOTENCY_KEY_BYTES_MAX: Final = 255
