"""Logical backups of a cluster, as `dynakv-admin backup` creates, checks and restores them.

This code runs in the command's process. It reaches the cluster through the gRPC service `Backup`,
and keeps no local state. Read `manifest.py` first, which describes the format. `location.py` stores
files, and `repository.py` checks and decodes them. `create.py`, `restore.py`, `verify.py` and
`retention.py` are the operations. `job.py` has their retries, throttle and workers.

A backup is untrusted input: every size is bounded before it is allocated, and every file name is
built from validated parts. The package may import `client` and the layers below it.
"""
