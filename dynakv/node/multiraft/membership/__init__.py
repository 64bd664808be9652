"""Membership changes of Raft groups: adding, replacing and removing members.

The layout (the cluster metadata) says which nodes should be the replicas of a group. This package
makes the group's Raft configuration match it. Read `rejoin.py` first.

    rejoin.py      adds a new replica, or replaces a member that lost its state
    reconciler.py  runs on the leader, and removes members whose node is no longer a replica
    removal.py     runs on the removed node, confirms the removal and deletes the group's rows

The package may import the same packages as `node/multiraft/`, and that package's modules except
`service.py`.
"""
