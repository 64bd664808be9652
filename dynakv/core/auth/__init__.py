"""Users, roles and the decision whether a user may do something.

* `model.py` defines the users, roles and grants that the cluster stores.
* `changes.py` validates and applies changes to them.
* `rights.py` makes the decision for all APIs. It denies whatever no grant allows.
* `stats.py` holds the counters for the metrics.

This package does no cryptography. `dynakv.security` checks passwords, tokens and certificates.
"""
