"""Monitoring of cluster members: heartbeats, gossip, and detection of nodes that have lost data.

Read `heartbeat.py` first.

    heartbeat.py           checks that peers are reachable and compatible, and samples clocks
    gossip.py              connects the SWIM protocol in `core/gossip` to the node
    rollback_detection.py  detects a data directory that has lost acknowledged writes
    max_downtime.py        detects that this node was down for too long
    handler.py             routes the requests of peers

Adding and removing members is the job of `node/topology`.

The package may import `core`, `node.messages`, `node.state`, `node.request` and `node.repair`.
"""
