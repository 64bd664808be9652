"""The network APIs of a node: gRPC, the Redis protocol and HTTP.

`grpc` serves clients, operators and peers, `redis` serves Redis clients, and `http` serves the JSON
API, the metrics and the dashboard. `common` has the code that they share.

Each API translates its protocol into the requests of `node/messages/` and submits them through
`dynakv.interfaces`. Start with `grpc/server.py`. The APIs do not import each other, the server or
the commands.
"""
