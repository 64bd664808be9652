"""`dynakv-admin status` and `dynakv-admin what-if --down`.

Start with `polling.py`, which runs the status command. `reports/cluster.py` derives the cluster's
health, `key_counts.py` counts the keys, and `render.py` and `keyspaces.py` format both. `outage.py`
is `what-if --down`. This package may import `dynakv.cli.admin.ring`.
"""
