"""The coordinator side of leaderless keyspaces: quorum writes, quorum reads and read repair.

The node that receives a client request coordinates it. It sends the request to the replicas of each
key and responds once enough of them have responded. Read `write.py` first, then `read.py`.

    batching.py           combines concurrent puts or gets into one batch
    put.py, get.py        turn a batch into a quorum write or a quorum read
    expire.py             changes the expiry of existing keys
    scan.py, count.py     list and count the keys of a keyspace
    replicate.py          writes one record to the local replica only
    consistency.py        turns a consistency level into a number of replicas
    write.py, read.py     the quorum write and the quorum read
    digests.py            resolves the digests that replicas return for large values
    read_repair.py        updates the replicas that a read found to be stale
    replica_selection.py  chooses the replicas to contact first

In this package, an *entry* is one key of a batch, identified by its index in that batch. N is the
number of replicas of a shard group, R is its read quorum and W is its write quorum.

The package may import `core`, `node.messages`, `node.state`, `node.request` and `node.replica`.
"""
