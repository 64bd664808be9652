"""Every request, response, effect and event of a node: its contract with the drivers and the APIs.

Start with `client.py`, then read `effects.py` and `peer.py`.

    client.py      requests from clients, and their responses
    effects.py     the actions that a node asks its driver to perform
    events.py      the log events that are warnings
    peer.py        the frame header, failures, and the unions of all messages between nodes
    replica.py     reads and writes that a coordinator sends to replicas
    membership.py  heartbeats and gossip
    repair.py      anti-entropy, tombstone GC and key counts
    topology.py    layout changes and rebalancing
    raft.py        Raft messages, requests that are forwarded to a leader, and snapshots

Messages carry many keys at once, in parallel lists, so that one operation, one deadline and one
request per peer can serve many keys. Requests to the local disk are defined in
`core/store/operations.py`.

To add a peer message, define its request and response in the module of its subsystem, add both to
that module's unions, and add a case to the subsystem's `handle` method. Its wire format belongs in
`dynakv/codec`.

This package may import only `dynakv.core`, `dynakv.errors` and `dynakv.limits`.
"""
