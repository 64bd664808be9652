"""Self-repair of Raft groups: finding damaged replicas, and continuing after a loss of data.

A member whose data cannot be trusted is stopped, and rejoins its group with a new copy of the data
(`node/multiraft/membership/rejoin.py`). That needs a majority of the group. Read `consistency.py`
first.

    consistency.py    reads all rows of a member, and compares their hash with the other members
    scrub.py          runs that check for all groups, periodically and at an operator's request
    lost_replicas.py  detects that a group cannot elect a leader because replicas have lost data
    restart.py        restarts such a group from the best remaining copy, if an operator accepts it

The package may import the same packages as `node/multiraft/`, and that package's modules except
`service.py`.
"""
