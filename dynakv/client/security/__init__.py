"""TLS and authentication on the client's side, which `docs/operations/authentication.md` describes.

Start with `credentials.py`, which says where the certificates and secrets are. `loader.py` reads
them and follows their rotation, and `tls.py` explains why a TLS connection failed. This package
imports nothing from the rest of the client.
"""
