"""Limits of the Redis API."""

from typing import Final

from dynakv.limits.api import REQUEST_KEYS_MAX, VALUE_BYTES_HARD_MAX
from dynakv.limits.listeners import GUARANTEED_BYTES

# Arguments of one command, so that the count has at most five digits.
ARGUMENTS_MAX: Final = 99_999

# Length of an inline command. A longer line without a line break is a protocol error.
INLINE_BYTES_MAX: Final = 64 << 10

# Length of a RESP count or length header: a type byte, a sign and twenty digits fit.
HEADER_BYTES_MAX: Final = 32

# Size of one argument. No command can use an argument that is larger than the largest value.
BULK_BYTES_MAX: Final = VALUE_BYTES_HARD_MAX

# Size of one partly received command, such as an MSET with all its values.
REQUEST_BYTES_MAX: Final = 32 << 20

# The same before the client has logged in, if authentication is on. The largest token fits.
ANONYMOUS_REQUEST_BYTES_MAX: Final = 20 << 10

# A connection reads this much beyond a long-running command, to detect that the client has
# disconnected.
READ_AHEAD_BYTES_MAX: Final = 64 << 10

# If the node is overloaded in the middle of a command, the next part of the command is submitted
# again after this delay.
OVERLOAD_RETRY_MS: Final = 50

# After a protocol error, the client may keep sending for this long, so that it can still read the
# error reply.
LINGER_S: Final = 10

# Unanswered commands on one connection. The connection stops reading at this limit.
UNANSWERED_MAX: Final = 1_024

# Total size of the commands on one connection that wait for earlier commands.
WAITING_BYTES_MAX: Final = 32 << 20

# Bytes that a connection's socket has not taken yet. Beyond this, they are charged to the memory
# budget, and further replies wait.
OUTPUT_BYTES_MAX: Final = GUARANTEED_BYTES

# Large replies are joined into one write up to this size.
WRITE_BYTES_MAX: Final = 256 << 10

# Total size of the values of one MGET, or of the keys of one KEYS.
REPLY_BYTES_MAX: Final = 32 << 20

# An argument uses this much memory in addition to its bytes.
ARGUMENT_OVERHEAD_BYTES: Final = 48

# A single request up to this size is not charged to the memory budget on an idle connection.
UNCHARGED_REQUEST_BYTES_MAX: Final = 2 << 10

# A reply up to this size is not charged either, because it is hardly larger than its request.
UNCHARGED_BYTES_MAX: Final = 256

# When the memory budget is short, requests above this size are rejected individually.
REJECTED_REQUEST_BYTES_MIN: Final = 2 << 10

# The parser's buffer is freed after it has parsed a chunk above this size.
PARSER_BUFFER_BYTES_MAX: Final = 4 << 10

# Estimated total size of the replies that one connection is waiting for.
PENDING_REPLY_BYTES_MAX: Final = 8 << 20

# Estimated size of a reply on a connection that has not had a reply yet.
INITIAL_REPLY_BYTES_ESTIMATE: Final = 64 << 10

# The kernel starts TCP keepalive probes after a connection has been idle for this long.
KEEPALIVE_S: Final = 300

# Commands between MULTI and EXEC.
QUEUED_COMMANDS_MAX: Final = 10_000

# Total size of the arguments of the commands between MULTI and EXEC.
QUEUED_BYTES_MAX: Final = 16 << 20

# Attempts of a command that reads keys and then writes only if they are unchanged. After that, the
# command fails because of contention.
ATOMIC_ATTEMPTS_MAX: Final = 8

# SCAN cursors that a node stores. Each holds one key.
CURSORS_MAX: Final = 10_000

# Keys in one reply to KEYS. Larger keyspaces need SCAN.
KEYS_REPLY_MAX: Final = 1_000_000

# Pages of keys from which RANDOMKEY chooses. It reads more only until it has found a live key.
RANDOMKEY_PAGES_MAX: Final = 16

# Size of a value of CLIENT SETNAME or CLIENT SETINFO.
CLIENT_NAME_BYTES_MAX: Final = 1_024

# Size of the source of one Lua script.
SCRIPT_BYTES_MAX: Final = 1 << 20

# Number and total size of the scripts that a node stores for EVALSHA.
CACHED_SCRIPTS_MAX: Final = 10_000
CACHED_SCRIPTS_BYTES_MAX: Final = 8 << 20

# CPU time and Lua memory of one run of a script.
SCRIPT_CPU_MS_MAX: Final = 2_000
SCRIPT_MEMORY_BYTES_MAX: Final = 64 << 20

# Address space of a script worker. It also covers the memory that `cjson` uses outside Lua.
SCRIPT_WORKER_BYTES_MAX: Final = 512 << 20

# Size of one message from a script worker, which holds a command or a reply.
SCRIPT_MESSAGE_BYTES_MAX: Final = REQUEST_BYTES_MAX + (1 << 20)

# Worker processes of one node, each of which runs one script at a time.
SCRIPT_WORKERS_MAX: Final = 4

# Scripts that run or wait on one node, and the total size of their requests. The memory budget does
# not bound that size, because a script keeps waiting after its connection is lost.
PENDING_SCRIPTS_MAX: Final = 4_096
PENDING_SCRIPTS_BYTES_MAX: Final = 128 << 20

# Time until a script starts its last commit. It includes waiting and all attempts.
SCRIPT_TIMEOUT_MS: Final = 10_000

# Scripts on the same keys that share one commit, and the time after which no more are added.
SHARED_COMMIT_SCRIPTS_MAX: Final = 64
SHARED_COMMIT_MS_MAX: Final = 100

# After a conflict, a script waits for a random time up to this long.
SCRIPT_RETRY_MS: Final = 2

# Keys of one script. Its commit has up to two operations for each key.
SCRIPT_KEYS_MAX: Final = REQUEST_KEYS_MAX // 2

# Total size of the keys and values that one script uses, and of its reply.
SCRIPT_DATA_BYTES_MAX: Final = 16 << 20

# Depth of the nested tables in a script's reply and in `cjson.encode`.
SCRIPT_NESTING_MAX: Final = 100

# INFO waits this long for a new count of the keys, and otherwise reports the previous count.
INFO_COUNT_WAIT_MS: Final = 250

# After a count that took longer, the next one waits for this multiple of its duration, but for at
# most an hour.
INFO_COUNT_PAUSE_FACTOR: Final = 20
INFO_COUNT_PAUSE_MS_MAX: Final = 3_600_000
