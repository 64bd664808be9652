"""The gRPC API of a node.

The client port serves KVStore, Cluster, Maintenance and Auth, and the peer port serves NodeInternal
and Maintenance. The services are defined in `proto/dynakv/v1`. They only translate between protobuf
and the node's messages, so that the node applies the same rules to the requests of all APIs.

Start with `server.py`, then read `kv.py`.

* `server.py` starts and stops the two gRPC servers, and `engine` is the server that they run on.
* `access` authenticates calls, and declares the permission that each method needs.
* `handler.py` and `status.py` provide the request handling and the error format of all methods.
* `kv.py` is the KVStore service. It uses `batching.py` for Put, Get and Delete, `atomic.py` for the
  methods of Raft keyspaces, and `convert.py` for shared fields.
* `pipeline.py` runs the Pipeline method, with the help of `steps.py` and `overflow.py`.
* `cluster.py`, `maintenance.py` and `node_internal.py` are three more services.
* `exchange.py` serves the stream on which other nodes send their requests.
* `ring_state.py` serves GetRingState and `join.py` serves AddNode.

This package reaches the node only through `dynakv.interfaces`. It may also import
`dynakv.api.common`, `dynakv.transport`, `dynakv.codec`, `dynakv.security`, `dynakv.v1` and the
types of `dynakv.node` and `dynakv.core`.
"""
