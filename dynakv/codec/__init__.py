"""Conversion between the node's messages and the protobuf frames that nodes exchange.

A frame is one network message between two nodes: a header and any number of requests or responses.
Start with `frame.py`, which is the only module that the transport and the simulator call.

    frame.py          frames: the header, and the encoding of any request or response
    message_codec.py  `MessageCodec`, the table row that declares one request and its response
    parsing.py        parsing of protobuf messages in bounded memory, which the public API also uses
    records.py        lists of records as parallel columns
    replica.py        replica reads, writes and scans
    membership.py     heartbeats and gossip
    repair.py         anti-entropy, tombstone GC and key counts
    topology.py       proposing, pushing and fetching layouts, and rebalancing progress
    raft.py           Raft messages, joining a group, snapshot chunks, and the repair of groups
    forwarding.py     commands and reads that are forwarded to a Raft leader
    layout.py         keyspaces, members and their changes, which the public API also uses
    auth.py           users, roles and grants, for the public API

A `fill_*` function writes into an existing protobuf message, which avoids a copy. An `encode_*`
function returns a new value, and a `decode_*` function converts back.

To add a peer message whose Python types are already in `node/messages/`:

1. In `proto/dynakv/v1/node_internal.proto`, define the request and the response. Add them to the
   `kind` of `PeerRequest` and `PeerResponse` under the same field name, and run
   `python proto/generate.py`.
2. In the subsystem's module of this package, write the fill and decode functions and add one
   `MessageCodec` to its `CODECS`. Frame encoding, decoding and response checks are derived from it.

`tests/codec/test_frame.py` fails if a message type or a proto field has no `MessageCodec`, and
`tests/test_versions.py` fails until `PROTOCOL_VERSION` has been raised. Send the new message only
if `Layout.cluster_version` has reached that version (`core/versions.py`).

This package may import `dynakv.core`, `dynakv.node`, `dynakv.v1`, `dynakv.limits` and
`dynakv.errors`. It does no I/O.
"""
