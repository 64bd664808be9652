"""Snapshots of one node's database, and restoring a node from a snapshot.

A snapshot is a complete, self-contained SQLite file. These snapshots are backups for operators; the
Raft snapshots that a leader sends to a follower are in `node/multiraft/`.

Read `service.py` first; it starts, lists and deletes the snapshots of a running node. `writer.py`
creates one snapshot, `reader.py` verifies one, and `restore.py` installs one in a stopped node's
data directory. `detached.py` runs file operations that may hang.

This package may import the rest of `storage`, and everything that `storage` may import.
"""
