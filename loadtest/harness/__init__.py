"""Load generators, and code that starts and stops the systems under test.

Read `workload.py` first, which generates keys and values. There are two generators.
`client_load.py` drives DynaKV's gRPC API with grpcio. `raw_load.py` uses the minimal clients in
`raw_clients.py` to compare DynaKV with other servers. `systems.py` runs the servers.

This package may import `dynakv`, but no other package of `loadtest`.
"""
