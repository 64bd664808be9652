"""The SQLite storage engine: a commit log and memtables in front of an SQLite database.

A write is appended to the commit log, synced, and added to the active memtable; at that point it is
durable and can be acknowledged. A background thread later flushes full memtables into the database,
after which their part of the log is deleted. A read checks the memtables first and the database
second.

Read `store.py` first; it implements `StorageEngine`. The other modules are:

    committer.py        the thread that applies transactions and appends them to the commit log
    commit_log.py       the commit log, which is a table in a second SQLite database
    wal_check.py        detection of damage to SQLite's write-ahead logs
    memtable.py         committed rows that are still held in memory
    flush.py            flushing memtables into SQLite, and replaying the commit log at startup
    pages.py            opening a database, and the authentication of its pages
    connection.py       the SQLite connections and their threads
    schema.py           the tables and the data format number
    rows.py             reading and writing rows by key
    scan.py             range scans
    queries.py          counts and the search for orphaned rows
    vacuum.py           returning free pages to the file system
    directory.py        the files of a data directory and its lock
    encrypt.py          encrypting a database that was created without encryption at rest
    identity.py         the check that a directory belongs to this node and cluster
"""
