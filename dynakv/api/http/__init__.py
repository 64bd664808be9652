"""The HTTP API of a node, which `docs/http.md` describes.

Start with `app.py`, which lists the routes.

* `server.py` accepts connections and runs uvicorn's protocol in the node's event loop.
* `services.py` holds the parts of the node that the routes use.
* `problems.py` is the format of errors.
"""
