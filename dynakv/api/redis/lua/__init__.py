"""The Lua interpreter of Redis scripts, which runs in sandboxed worker processes.

Read `pool.py` first. It starts the workers and runs a script in one of them. `worker.py` is the
program of a worker, `sandbox.lua` builds the environment that a script sees, and `libraries.py`
implements parts of that environment. `messages.py` is the protocol between the node and a worker.
`runtime.py` holds what the scripts of a node share: the pool, `cache.py` and `locks.py`.

This package knows nothing about Redis commands or stored data; `commands/scripting.py` connects it
to them. It imports only `limits` from the rest of DynaKV, so that a worker starts quickly.
"""
