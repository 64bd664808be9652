"""The replica side of leaderless keyspaces: serving reads, applying writes, purging tombstones.

Read `replica.py` first.

    replica.py     serves the reads, writes and scans that coordinators send
    apply.py       merges records on disk and updates the cache and the Merkle trees
    responses.py   limits the size of responses and combines partial ones
    watermarks.py  computes the GC watermark that is reported with a read result
    gc_fence.py    raises GC fences and GC watermarks durably
    purge.py       removes tombstones and expired records below the GC watermark

The last two modules are a replica's part in tombstone GC, which `node/repair/tombstone_gc.py`
drives.

The package may import `core`, `node.messages` and `node.state`.
"""
