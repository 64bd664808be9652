"""The cluster layout, and the rules for changing it.

Start with `layout.py`, which defines members, keyspaces and the replicas of each shard group. The
other modules compute new layouts:

* `changes.py` validates and applies an operator's request; `keyspace_changes.py` handles the
  requests about keyspaces, and `restore.py` those that restore a keyspace from a backup.
* `planner.py` computes the final layout after members join, leave or change, using the consistent
  hashing in `ring.py` and the load targets in `shares.py`.
* `transition.py` moves each shard group towards that layout, one replica at a time.
* `meta_group.py` defines the Raft group that commits each new layout.
* `failures.py` builds the errors that depend on how recent a node's layout is.
* `validation.py` checks a layout that another process has sent.
* `unsafe_recovery.py` builds a layout from the surviving nodes after a quorum is lost.

This package is pure; `node/topology/` carries out the changes. It may import `core.statemachine`,
`core.raft` and the top-level modules of `core`.
"""
