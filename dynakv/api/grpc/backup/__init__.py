"""The Backup service, through which `dynakv-admin backup` reads and restores a cluster's data.

`export.py` has the methods that a backup calls, and `restore.py` those that a restore calls.
"""
