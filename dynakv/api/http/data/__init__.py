"""The HTTP routes that read and write keys.

Start with `simple.py`, which serves `/api/*`, and then read `resources.py`, which serves
`/v1/keyspaces/*`.

* `endpoint.py` declares a route, and derives its Starlette route and its OpenAPI description.
* `models.py` has the parameters and the bodies, and `parsing.py` decodes them.
* `store.py` submits reads and writes to the node, and `batching.py` combines those of single keys.
* `batch.py` runs batches, and `conditions.py` evaluates `If-Match` and `If-None-Match`.

These are plain Starlette routes, because FastAPI's validation would halve their throughput.
"""
