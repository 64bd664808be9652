"""The client's connections to a cluster, and its knowledge of the cluster's state.

Start with `state.py`, which ties the other modules together and keeps them up to date:

* `channels.py` holds one gRPC channel per node.
* `routing.py` chooses the node for each attempt.
* `clock.py` estimates the cluster's time and issues the timestamps of writes.
* `tracing.py` continues the application's trace in each request.

This package may import `codec`, `operation`, `retry` and `settings` from `dynakv.client`, but not
the dispatcher or the public clients.
"""
