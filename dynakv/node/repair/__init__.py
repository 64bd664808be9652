"""Anti-entropy and what builds on it: scrub, tombstone GC, recovery of lost data."""
