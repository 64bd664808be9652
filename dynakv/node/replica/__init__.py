"""Replica side of leaderless mode: serve reads, apply writes, enforce the GC fence, purge."""
