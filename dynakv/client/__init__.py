"""The Python client library. Applications import its public names from `dynakv`.

Start with `aio.py` (`AsyncClient`). `sync.py` (`Client`) runs the same client in a background
thread. `pipeline.py`, `transaction.py`, `keyspaces.py` and `results.py` are the rest of the public
API, and docs/how-to/clients.md is the user guide.

A call passes through `arguments.py` (validation), `submitter.py` (defaults), `dispatcher.py`
(batching, and retries as decided by `retry.py`), `codec.py` (protobuf) and the `cluster` package
(routing and gRPC channels). The `security` package provides TLS and credentials, and the `host`
package deals with the threads and forks of the application's process.

This package may import `dynakv.core`, `dynakv.errors`, `dynakv.limits` and `dynakv.v1`. It never
imports the node or the server.
"""
