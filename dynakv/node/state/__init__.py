"""The state that the subsystems of one node share.

Start with `context.py`. It holds five parts, each of which owns its state: `runtime.py` (time,
timers, requests and effects), `topology.py` (the current layout), `peers.py` (the other members),
`local_store.py` (the in-memory state of the local disk) and `clock.py` (the hybrid logical clock).
The other modules define the components of those parts, and the node's settings, metrics, tasks and
problems.

Within `dynakv.node`, this package may import only `node/messages`.
"""
