"""TLS, certificates, credentials, the audit log and encryption keys.

All cryptography comes from libraries. `docs/threat-model.md` says what is and is not protected,
and `core/auth/` decides what an authenticated user may do.
"""
