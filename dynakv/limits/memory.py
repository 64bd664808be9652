"""The division of a node's data memory budget, the setting `storage.data_memory_bytes_max`.

`core/store/memory_budget.py` applies these values. Request buffers have a separate budget
(`listeners.py`).
"""

from typing import Final

# The lowest allowed budget. With less, a few of the largest transactions would not fit into the
# shares of the memtables and the Raft logs.
DATA_BYTES_MIN: Final = 128 << 20

# The highest allowed budget. More than 1 TiB is almost certainly given in the wrong unit.
DATA_BYTES_HARD_MAX: Final = 1 << 40

# The share of the memtables, and its upper limit. The size of the commit log limits them anyway.
MEMTABLES_SHARE: Final = 3 / 16
MEMTABLES_BYTES_MAX: Final = 128 << 20

# The share of the Raft logs and outgoing Raft snapshots, and its upper limit.
RAFT_LOGS_SHARE: Final = 5 / 16
RAFT_LOGS_BYTES_MAX: Final = 2 << 30

# The share of SQLite's page caches, and its upper limit. The operating system caches the same
# pages. The row cache gets the rest of the budget, which is at least a quarter.
PAGE_CACHES_SHARE: Final = 4 / 16
PAGE_CACHES_BYTES_MAX: Final = 1 << 30

# The fractions of that share for the writer, and for the readers and the committer together. The
# rest is for prepared statements, the commit log and a running snapshot.
WRITER_PAGE_CACHE_SHARE: Final = 7 / 16
READER_PAGE_CACHES_SHARE: Final = 6 / 16

# The node returns freed memory to the operating system at this interval.
RELEASE_INTERVAL_MS: Final = 10_000
