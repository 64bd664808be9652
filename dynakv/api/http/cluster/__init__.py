"""The administrative routes under `/v1/cluster`, and the probes `/livez` and `/readyz`.

Every node answers for the whole cluster. Start with `members.py`, which calls the members. The
routes build their responses with `dynakv.reports`, as `dynakv-admin` does.

* `status.py`, `ring.py`, `keyspaces.py`, `accounts.py`, `login.py`, `maintenance.py` and
  `probes.py` hold the routes.
* `routing.py` holds the validation, encoding and error handling that they share.
"""
