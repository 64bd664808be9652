"""Reports on a whole cluster, which both `dynakv-admin` and the HTTP API give to operators.

Each report is a pure function of the nodes' responses to GetRingState and to the Maintenance
service. The caller fetches these responses and presents the result.

Start with `cluster.py`, which derives the cluster's health from `replies.py`. It uses `nodes.py`
(problems of single nodes), `outage.py` (lost quorums), `raft_groups.py` (Raft leaders) and
`repairs.py` (anti-entropy repair and tombstone GC). `ring.py`, `progress.py` and `stats.py`
describe the ring, and `plan.py` predicts a change to it. `key.py` compares the replicas of a key,
`raft.py` combines the state of the Raft groups, and `keyspaces.py`, `tasks.py` and
`snapshots.py` are listings. `text.py` formats the values in the reports.

This package may import `dynakv.codec`, `dynakv.client` and the layers below them.
"""
