"""The division of one memory budget among the parts of a node that hold data in memory.

The shares are fixed, so each part enforces its own limit without knowing about the others. A part
allocates memory only when it needs it.
"""

from msgspec import Struct

from dynakv import limits


class MemoryShares(Struct, frozen=True):
    """The limit of each part in bytes. The limits add up to the budget."""

    row_cache_bytes: int
    memtables_bytes: int
    page_caches_bytes: int
    raft_logs_bytes: int

    @property
    def total_bytes(self) -> int:
        """The whole budget."""
        return (
            self.row_cache_bytes
            + self.memtables_bytes
            + self.page_caches_bytes
            + self.raft_logs_bytes
        )


def divide_budget(total_bytes: int) -> MemoryShares:
    """Divide a budget of `total_bytes` according to the shares in `limits/memory.py`."""
    memory = limits.memory
    memtables = min(int(total_bytes * memory.MEMTABLES_SHARE), memory.MEMTABLES_BYTES_MAX)
    page_caches = min(int(total_bytes * memory.PAGE_CACHES_SHARE), memory.PAGE_CACHES_BYTES_MAX)
    raft_logs = min(int(total_bytes * memory.RAFT_LOGS_SHARE), memory.RAFT_LOGS_BYTES_MAX)
    row_cache = total_bytes - memtables - page_caches - raft_logs
    return MemoryShares(row_cache, memtables, page_caches, raft_logs)


DEFAULT_SHARES = divide_budget(limits.defaults.DATA_MEMORY_BYTES_MAX)
