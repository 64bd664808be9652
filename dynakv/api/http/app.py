"""The ASGI application, which combines all HTTP routes of a node."""

from fastapi import FastAPI

from dynakv.api.http import api_docs, metrics
from dynakv.api.http.cluster import keyspaces, maintenance, probes, ring, status
from dynakv.api.http.services import Services
from dynakv.version import __version__


def create_app(services: Services) -> FastAPI:
    """Return the application that serves the node behind `services`."""
    app = FastAPI(title="DynaKV", version=__version__, docs_url=None, redoc_url=None)
    app.state.services = services
    for module in (status, ring, keyspaces, maintenance, probes):
        app.include_router(module.router(services))
    app.include_router(metrics.router(services))
    app.router.routes.extend(api_docs.routes())
    return app
