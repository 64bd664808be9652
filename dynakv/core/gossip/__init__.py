"""Failure detection: the SWIM gossip protocol, and each node's own view of reachable peers.

Read `swim.py` first. It uses `suspicion.py` (member states and suspicion timeouts), `rumors.py`
(the queue of updates to spread), `stats.py` (each member's layout epoch, load and disk space) and
`messages.py`. `reachability.py` is independent of gossip, and tracks which peers respond to this
node.

Nothing in this package affects data placement or counts towards a quorum. The code is pure, and may
import only `dynakv.limits`.
"""
