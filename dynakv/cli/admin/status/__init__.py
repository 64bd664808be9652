"""The `dynakv-admin` commands `status`, `what-if --down` and `safe-to-stop`.

Start with `polling.py`, which runs the status command. `reports/cluster.py` derives the cluster's
health, `key_counts.py` counts the keys, and `render.py` and `keyspaces.py` format both. `outage.py`
is `what-if --down`, and `safe_to_stop.py` is `safe-to-stop`. This package may import
`dynakv.cli.admin.ring`.
"""
