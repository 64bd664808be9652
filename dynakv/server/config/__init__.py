"""The configuration of a node: its settings, their sources and their validation.

Read `schema.py` first. It lists the settings, except for those of TLS, authentication, the audit
log and encryption, which are in `security.py`. `load.py` merges flags, environment variables and
the TOML file. `validators.py` checks single values and `checks.py` checks combinations of values.
`report.py` formats errors and the effective configuration. `diagnostics.py` extracts what
`dynakv-admin doctor` checks. `deploy/dynakv.toml` is an annotated example.
This package imports only `security`, `core`, `limits` and `errors`.
"""
