"""Anti-entropy and the mechanisms built on it: tombstone GC, scrubbing and recovery of lost data.

Read `session.py` first. It compares one shard group with one peer and repairs the differences.

    session.py            repairs one shard group between two replicas
    responder.py          serves the peer's side of a session
    anti_entropy.py       queues sessions and limits their concurrency
    scheduler.py          decides when to compare with which peer
    exchange.py           compares all shard groups that two nodes share
    divergence.py         reports replicas that still differ after several repairs
    tombstone_gc.py       drives tombstone GC: fence, repair twice, raise the watermark
    recovery.py           rebuilds replicas that have lost acknowledged data
    scrub.py              rebuilds Merkle trees and verifies all rows periodically
    merkle_checkpoint.py  saves Merkle trees so that a restart need not rebuild them
    under_replication.py  warns about old versions that too few replicas store
    handler.py            routes the requests of peers

The package may import `core`, `node.messages`, `node.state`, `node.request`, `node.replica` and
`node.coordinator`.
"""
