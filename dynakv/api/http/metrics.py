"""The route `/metrics`, which Prometheus scrapes."""

import asyncio

from fastapi import APIRouter
from starlette.responses import PlainTextResponse, Response

from dynakv.api.http.services import Services
from dynakv.observability.metrics import CONTENT_TYPE, render_metrics


def router(services: Services) -> APIRouter:
    """Return the route that exposes the metrics of the node behind `services`."""
    api = APIRouter(tags=["Monitoring"])
    # Concurrent scrapes take turns, so that they use one thread and one snapshot at a time.
    rendering = asyncio.Lock()

    @api.get("/metrics", summary="Get the Prometheus metrics", response_class=PlainTextResponse)
    async def get_metrics() -> Response:
        """Return this node's metrics in the text format of Prometheus."""
        async with rendering:
            # Formatting takes longer than the snapshot, and it reads /proc, so a thread does it.
            body = await asyncio.to_thread(render_metrics, services.admin.metrics())
        return Response(body, media_type=CONTENT_TYPE)

    return api
