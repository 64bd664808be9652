"""The network connections between nodes, and the listeners that all APIs use.

Start with `peers.py`, which sends the node's requests and delivers the responses. The receiving
side is in `api/grpc/exchange.py`.

* `connection.py` runs one Exchange stream (the gRPC stream that carries a node's requests) on a
  socket.
* `http2.py` connects libnghttp2 to asyncio, for these streams and for the gRPC server.
* `listener.py` binds the addresses of all listeners, and limits their connections.
* `tls.py` runs TLS on accepted sockets and on the connections to peers.
* `peer_channel.py` makes unary calls to a peer port that uses TLS.
* `memory.py` has the memory budget that these connections share.
* `resolver.py` resolves host names.
* `join_client.py` makes the calls of a node that is joining a cluster or has changed its address.
* `admin_client.py` calls the Maintenance service of the members, for the HTTP API.

This package may import `dynakv.client`, `dynakv.codec`, `dynakv.interfaces`, `dynakv.security`,
`dynakv.v1` and the types of `dynakv.node` and `dynakv.core`.
"""
