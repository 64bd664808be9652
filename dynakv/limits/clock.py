"""Thresholds of the hybrid logical clock (HLC) and of the clock monitor."""

from typing import Final

# `dynakv-admin status` warns about a larger clock offset between nodes.
OFFSET_WARNING_MS: Final = 100

# The wall clock and the monotonic clock are read as a pair. The pair is read again if reading it
# took this long.
READ_GAP_MS_MAX: Final = 5

# The wall clock has jumped if it moves by more than this against the monotonic clock between two
# checks.
JUMP_MS: Final = 250

# The clock monitor ignores a peer's clock sample that is older than this.
SAMPLE_AGE_MS_MAX: Final = 10_000

# The persisted upper bound of the HLC runs this far ahead of the timestamps in use.
UPPER_BOUND_LEAD_MS: Final = 250

# Resolution of the node's timers.
TIMER_BUCKET_MS: Final = 10
