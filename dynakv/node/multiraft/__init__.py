"""Multi-Raft: runs all the Raft groups of one node (TiKV calls this layer raftstore).

Each shard group (token range) of a Raft keyspace is one Raft group. `core/raft/` implements the
protocol and `core/statemachine/` applies the commands. This package connects both to the disk, the
peers and the clients. `docs/internals/raft.md` describes the design.

Read `service.py` first, then `host.py` and `group.py`.

    service.py            `MultiRaft`, the entry point that the node calls
    host.py               drives all groups: ticks, quiescence, one disk write per iteration
    group.py              one group's local member: proposals, ReadIndex, handling of Ready
    startup.py            loads groups from disk, or bootstraps them
    transport.py          batches Raft messages, and detects peers that lost their data
    requests.py           batches client requests and splits them by group
    router.py             sends requests to the leader, and retries them
    forwarded.py          serves requests that other nodes forward to a local leader
    reads.py              linearizable reads, stale reads and scans
    snapshot.py           Raft snapshots: their contents, and the leader's consistent view
    snapshot_transfer.py  Raft snapshots: sending, receiving and installing them
    compaction.py         log compaction
    batching.py           makes all groups submit their proposals together
    full_disks.py         decides which writes a group accepts when disks are almost full
    membership/           adds and removes members, and rejoins those that lost their state
    repair/               finds members with damaged data, and restarts groups without a majority
    export/               reads a group at one log index, for a backup
    leadership.py         balances and transfers leadership
    expiry.py             removes expired records and client sessions

These terms are used throughout:

* A *member* is one replica of one Raft group, and has a Raft ID of its own. A *node* hosts members
  of many groups.
* *Group time* is the greatest command timestamp that a group has applied.
* An *iteration* is one pass of the node's event loop. It handles the events that are ready, and
  then calls `flush` to send the work that they queued.
* A *generation* is one copy of a member's rows. Installing a Raft snapshot starts a new one.

The package is pure. It may import `core`, and from `node` the packages `messages`, `state`,
`replica` and `request`.
"""
