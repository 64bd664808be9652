"""`dynakv-admin ring` and the commands that change the cluster's membership.

Start with `show.py`, which prints the ring as `report.py` formats it or `svg.py` draws it.
`staging.py` stages, applies and reverts changes, and `plan.py` shows how much data a change moves.

This package must not import `dynakv.cli.admin.status`.
"""
