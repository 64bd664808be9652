"""The server process, which connects the pure `node` package to real clocks, disks and sockets.

Read `process.py` first: it assembles a node, starts it and shuts it down. `driver.py` is the loop
that passes events to the node and executes the effects (I/O actions) that the node returns.

* Request queues: `inbox.py`, with `admission.py` and `batching.py`, and `disk_queue.py`.
* Authorization and auditing of client requests: `guard.py`.
* Cluster membership of the process: `join.py` and `membership.py`.
* The first user of a cluster, and the reset of its password: `first_admin.py`.
* The master keys of encryption at rest, and their rotation: `encryption.py`.
* The restart and salvage after corruption: `salvage.py`.
* Operations: `config/`, `admin.py`, `memory.py`, `ports.py` and `systemd.py`.

This package may import every other package except `cli` and `sim`.
"""
