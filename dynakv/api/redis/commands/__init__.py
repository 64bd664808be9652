"""Handlers of the Redis commands, with one module for each group of commands.

Read `strings.py` first, which implements GET and SET. A module lists its commands in `COMMANDS`,
and `table.py` joins those lists. `atomic.py`, `transactions.py` and `scripting.py` implement the
commands that need a Raft keyspace.

This package may import `api/redis/protocol`, `api/redis/lua`, `node`, `core`, `errors` and
`limits`. It must not import `api/redis/server.py`.
"""
