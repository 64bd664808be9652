"""The resident set size (RSS) of this process."""

import mmap
from pathlib import Path


def read_rss_bytes() -> int:
    """Return the resident set size of this process, or 0 if /proc cannot be read."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0
