"""The Raft consensus library, modelled on etcd-io/raft.

The library does no I/O. The caller (the "host", which is `node/multiraft/`) passes in messages and
ticks, and gets back the state to persist, the entries to apply and the messages to send.

A "member" is one participant of one Raft group. Read `raw_node.py` first, because it describes the
contract with the host. Then read `step.py`, which dispatches each message to `election.py`,
`follower.py`, `leader.py` or `reconfigure.py`.

"Dissertation" and bare section numbers refer to Diego Ongaro, "Consensus: Bridging Theory and
Practice" (2014). This package may import only `dynakv.limits`.
"""
