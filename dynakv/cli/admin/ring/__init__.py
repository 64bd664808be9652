"""`dynakv-admin ring` and the commands that change the cluster's membership.

Start with `show.py`, which prints the ring as `report.py` computes it and `svg.py` draws it.
`staging.py` stages, applies and reverts changes, `plan.py` predicts how much data a change moves,
`progress.py` describes a running change, and `stats.py` formats the members' gossiped statistics.

This package must not import `dynakv.cli.admin.status`.
"""
