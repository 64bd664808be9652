"""Carries out layout changes: commits new layouts, distributes them, and moves the data.

The *layout* lists the cluster's members, its keyspaces and the replicas of every shard group. Each
version has an *epoch*. `core/topology/` computes new layouts, and this package puts them into
effect. The *meta group* is the Raft group that commits layouts, and its leader is the *meta
leader*. `docs/internals/rebalancing.md` describes the design.

Read `changes.py` first, and then `sync.py`.

    changes.py          serves requests to change keyspaces or the ring
    meta_group.py       commits layouts in the meta group, and re-bootstraps that group
    sync.py             fetches, persists and applies layouts on every node
    rebalancer.py       advances a ring change step by step, on the meta leader
    streaming.py        copies a shard group's data to a new replica
    handoff.py          hands off and deletes the data of a former replica
    cleanup.py          deletes the data of dropped keyspaces
    cluster_version.py  raises the cluster version after an upgrade, on the meta leader
    handler.py          routes the requests of peers to these components

The package is pure. It may import `core` and every package in `node` except `membership`.
"""
