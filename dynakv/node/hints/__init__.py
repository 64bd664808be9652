"""Hinted handoff: a coordinator stores the writes that a replica missed and delivers them later.

The replica that a hint is meant for is its *target*. The hints of one keyspace for one target form
a *backlog*. Read `service.py` first.

    service.py   accepts missed writes and stores them as hints, within the limits
    delivery.py  sends hints to their targets, and discards those that are too old
    store.py     describes how hints are stored, and tracks their number, size and age
    cleanup.py   removes the hints of dropped keyspaces and removed members

The package may import `core`, `node.messages`, `node.state` and `node.replica`.
"""
