"""The load generator, and code that starts and stops the systems under test.

Read `generator.py` first. It sends the keys and values of `workload.py` over the gRPC and RESP
connections of `connections.py`. `systems.py` runs the servers. `failures.py` serves Locust only.

This package may import `dynakv`, but no other package of `loadtest`.
"""
