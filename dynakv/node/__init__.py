"""One node of the cluster as a deterministic state machine without I/O.

Start with `node.py`, which assembles the subsystems and routes events to them. A package may import
only from the rows below it:

    node.py  write_queue.py              the node, and the drivers' disk queue
    status.py  keyspace_stats.py         the status report and the statistics for metrics
    restore.py                           the writes of a restore from a backup
    topology  membership                 layout changes; heartbeats, gossip, rollback detection
    repair                               anti-entropy, scrub, tombstone GC, recovery of lost data
    coordinator  multiraft  hints        quorum reads and writes; Raft keyspaces; hinted handoff
    replica  request                     the replica side; validation and timestamps
    state                                the state that the subsystems share
    messages                             requests, responses and effects

Like `dynakv.core`, this package is pure: it performs no I/O, reads no clock, uses no global
randomness, does not log, and never iterates over a set. The simulator can therefore replay any run
from its seed. Outside itself, it may import only `dynakv.core`, `dynakv.errors` and
`dynakv.limits`.
"""
