"""Data types and algorithms that the rest of DynaKV is built on.

Start with `record.py`, which defines the unit of data and how two versions of it are merged.
`hlc.py` and `clock_monitor.py` provide the timestamps of writes, and `gc_watermark.py` has the
rules for reads after tombstone GC. `versions.py` defines which releases can share a cluster. The
sub-packages are `store` (storage operations, cache, Merkle trees), `topology` (ring and layout),
`raft`, `statemachine` (the state machine of Raft keyspaces), `gossip` and `auth` (users and roles).

This package is pure: it does no I/O or logging, and uses neither a clock nor global randomness.
From the rest of DynaKV it may import only `dynakv.errors` and `dynakv.limits`.
"""
