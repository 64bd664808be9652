"""Self-repair of Raft groups.

A member whose data cannot be trusted is stopped, and rejoins its group with a new copy of the data
(`node/multiraft/membership/rejoin.py`).

    progress.py  shows operators the progress of these recoveries

The package may import the same packages as `node/multiraft/`, and that package's modules except
`service.py`.
"""
