"""The semantics of a node's local storage, without any I/O.

Start with `operations.py`, which defines the reads and writes that a node sends to its storage
engine, and their effect on rows. `metadata.py` lists the node's small persistent values, `cache.py`
is the in-memory row cache, `merkle.py` keeps the Merkle trees for anti-entropy, and `disk_space.py`
decides which writes a full or almost full disk accepts. `memory_budget.py` divides the memory among
the caches and logs, `salvage.py` decides which groups must recover after corruption or a restore,
and `sorted_rows.py` carries out reads on rows in memory. The engines are in `dynakv/storage/`.

This package is pure. It may import `core.topology`, `core.statemachine`, `core.raft` and the
top-level modules of `core`.
"""
