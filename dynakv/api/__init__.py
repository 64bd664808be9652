"""The network APIs of a node: `grpc` for clients, operators and peers, and `redis` for Redis
clients.

Each API translates its protocol into the requests of `node/messages/` and submits them through
`dynakv.interfaces`. Start with `grpc/server.py`. The APIs do not import each other, the server or
the commands.
"""
