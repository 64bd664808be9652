"""Limits of hinted handoff."""

from typing import Final

# The highest allowed `hints.bytes_max` setting. More than 1 TiB is almost certainly given in the
# wrong unit.
BYTES_HARD_MAX: Final = 1 << 40

# The pause after a page of hints grows with the time that the page took, but only up to this,
# because a page may have hung.
PAUSE_MS_MAX: Final = 1_000

# A hint counts as its key, its value and this many bytes for stamps, index and checksum.
ROW_OVERHEAD_BYTES: Final = 64

# Hints in memory that are waiting to be written to disk.
WAITING_BYTES_MAX: Final = 8 << 20

# Shard groups that one page of hints may span. Each needs its own SQL statement.
GROUPS_PER_PAGE_MAX: Final = 16

# After a failed delivery, the retry delay starts at one heartbeat interval and doubles this many
# times: at most 16 s by default.
BACKOFF_DOUBLINGS_MAX: Final = 4

# While a target stays down, its hints are checked for expiry this many times per maximum hint age.
EXPIRY_CHECKS_PER_AGE: Final = 8
