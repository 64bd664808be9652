"""Code that several client APIs share.

* `submit.py` submits a request to the node and collects its partial responses.
* `batching.py` combines the single-key calls of one event loop iteration into one request.
* `accounts.py` reads and changes users and roles.
* `ranges.py` has the key ranges and the cursors of listings.

This package knows no wire protocol. The APIs import it, and it imports none of them.
"""
