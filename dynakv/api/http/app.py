"""The ASGI application, which combines all HTTP routes of a node."""

from fastapi import FastAPI

from dynakv.api.http import api_docs, metrics
from dynakv.api.http.cluster import accounts, keyspaces, login, maintenance, probes, ring, status
from dynakv.api.http.dashboard import files as dashboard_files
from dynakv.api.http.data.endpoint import build_routes
from dynakv.api.http.data.resources import ResourceApi
from dynakv.api.http.data.simple import SimpleApi
from dynakv.api.http.data.store import KeyStore
from dynakv.api.http.openapi import extend_openapi
from dynakv.api.http.problems import add_exception_handlers
from dynakv.api.http.services import Services
from dynakv.version import __version__


def create_app(services: Services) -> FastAPI:
    """Return the application that serves the node behind `services`."""
    app = FastAPI(
        title="DynaKV",
        # The OpenAPI document is public, so a secured node does not state its release there.
        version=__version__ if services.node.access is None else "1",
        docs_url=None,
        redoc_url=None,
        redirect_slashes=False,
        # FastAPI's own instrumentation would record URLs, which contain keys.
        telemetry={"tracing": False, "metrics": False, "logs": False, "auto_configure": False},
    )
    app.state.services = services
    for module in (status, ring, keyspaces, accounts, maintenance, login, probes):
        app.include_router(module.router(services))
    add_exception_handlers(app)
    store = KeyStore(services.node)
    endpoints = SimpleApi(store, services.admin).endpoints() + ResourceApi(store).endpoints()
    app.router.routes[:0] = build_routes(endpoints)  # The router tries the routes in order.
    app.state.data_endpoints = endpoints
    extend_openapi(app, endpoints, has_login=services.node.access is not None)
    app.include_router(metrics.router(services))
    app.router.routes.extend(api_docs.routes())
    app.router.routes.extend(dashboard_files.routes())
    return app
