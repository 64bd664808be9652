"""Salvage: replacing a corrupt database with a copy of everything in it that still verifies.

The shard groups that cannot be shown to be complete are marked as recovering in the copy
(`core/store/salvage.py`), and the node then repairs them from its peers. `server/salvage.py`
decides when a node salvages its data directory.

Read `procedure.py` first; it has the steps, and explains why a crash between them is safe.

    report.py       the file in which a node that halts on corruption records what it knows
    source.py       opening a database that is truncated or has lost its first page
    state.py        salvaging the node's identity, its metadata and the commit log
    rebuild.py      writing the new database, which a restore also does
    records.py      copying the records, and finding the groups that have lost some

This package may import `storage/sqlite`, `storage/node_metadata.py`, `core`, `errors` and
`limits`.
"""
