"""A gRPC server on libnghttp2, which runs in the node's event loop.

An empty call costs the asyncio server of grpcio about 300 us of CPU, which is more than the
replicated write behind it. This server needs a few microseconds. It implements "gRPC over HTTP2"
(doc/PROTOCOL-HTTP2.md in the gRPC repository) and leaves HTTP/2 itself to the library.

Start with `server.py`, then read `call.py`.

* `server.py` holds the table of methods, and starts and stops the server.
* `connection.py` routes the events of one connection to its calls.
* `call.py` is one call: its messages, status, deadline, compression and flow control.
* `servicer.py` runs handlers that are written against grpcio's interface, each call in a task.

This package may import `dynakv.transport`, and `api/grpc/status.py` for the form of errors. It
knows nothing about the node or about particular services.
"""
