"""The HTTP API of a node, which `docs/how-to/http.md` describes.

Start with `app.py`, which lists the routes.

* `server.py` opens the port, and `listener/` speaks HTTP/1.1 on its connections.
* `services.py` holds the parts of the node that the routes use.
* `permissions.py` lists the permission that each route needs, and `gate.py` enforces the list.
* `data/` has the routes that read and write keys.
* `cluster/` has the administrative routes and the probes.
* `dashboard/` is the web page at `/`, and `api_docs.py` is the one at `/docs`.
* `metrics.py` serves `/metrics`.
* `problems.py` is the format of errors, and `openapi.py` completes the OpenAPI document.

This package may import `dynakv.api.common` and the layers below `dynakv.api`. Only a node with an
HTTP listener imports it, because FastAPI is slow to import.
"""
