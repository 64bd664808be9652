"""TLS, certificates, credentials, the audit log and encryption keys.

All cryptography comes from libraries. `docs/concepts/threat-model.md` says what is and is not
protected, and `core/auth/` decides what an authenticated user may do.

Start with `access.py`, through which the APIs authenticate and authorize their clients.

* Logins: `credentials.py`, `passwords.py`, `tokens.py` and `rate_limit.py`.
* The audit log: `audit.py`.
* Certificates: `tls.py` loads those of a node, and `ca.py` creates them.
* Encryption at rest: `encryption.py` has the keys, and `durable_files.py` writes their files.

This package may import `node` and the layers below it.
"""
