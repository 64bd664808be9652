"""The steps that a client request goes through in both leaderless and Raft keyspaces.

Start with `validation.py`, which checks every request (with `batch_validation.py` for atomic
batches). `unknown_keyspace.py` decides how to answer a request for a keyspace that this node does
not have. `timestamps.py` assigns timestamps to writes, and `response_router.py` sends the results
of a batched operation back to the individual requests. `count_progress.py` splits a count of keys
into requests. `authorization.py` decides whether a user may make a request.

Within `dynakv.node`, this package may import only `node/state` and `node/messages`.
"""
