"""`dynakv-admin status` and `dynakv-admin what-if --down`.

Start with `cluster.py`, which derives the cluster's health from the nodes' responses. It uses
`nodes.py` (problems of single nodes), `outage.py` (lost quorums), `raft_groups.py` (Raft leaders)
and `repairs.py` (anti-entropy repair and tombstone GC). `render.py` formats the result, and
`polling.py` runs the command. This package may import `dynakv.cli.admin.ring`.
"""
