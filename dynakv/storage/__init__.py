"""The storage of one node, and the tools that work on its data directory.

The meaning of each storage operation is defined without I/O in `core/store/operations.py`. This
package carries the operations out.

    engine.py           the interface through which the server uses an engine
    memory.py           the engine for tests and demos, which writes no files
    sqlite/             the durable engine: a commit log and memtables in front of a database
    node_metadata.py    the tables with the node's own state, and their checksums
    data_key.py         the wrapped data key of encryption at rest, in a directory or a snapshot
    file_watch.py       detection of files that are removed or replaced while they are open
    salvage/            rebuilding a corrupt database from everything that still verifies
    snapshot/           snapshots and restore
    unsafe_recovery.py  rewriting a stopped node's directory after a permanent loss of quorum

This package may import `core`, `node`, `security`, `errors` and `limits`.
"""
