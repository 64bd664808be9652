"""The replicated state machine of Raft keyspaces: commands, their effects and their storage.

Read `commands.py` first, which defines the commands in a Raft log entry and their results.
`apply.py` executes a command, and `sessions.py` deduplicates retried commands. `schema.py` defines
how a Raft group is stored as rows, and `write_batch.py` turns the work of many groups into one
storage transaction. `overflow.py` buffers results that are too large for one response.
`state_hash.py` computes the hash with which replicas compare their records.

All code here is pure and deterministic. It may import `core/raft/`, the modules directly in
`core/`, and `dynakv.limits`.
"""
