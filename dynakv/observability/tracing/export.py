"""The export of spans to a collector, as OTLP over HTTP with protobuf.

The SDK's `BatchSpanProcessor` sends the spans from a background thread. Its queue is bounded and
drops spans when it is full, so a slow or missing collector never delays a request.
"""

import asyncio
import logging
import threading
import time
from math import inf

import structlog
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from dynakv import limits
from dynakv.version import __version__

log = structlog.get_logger()


class SpanExport:
    """A running export of one node's spans. Spans that `tracer` creates are sent when they end."""

    def __init__(self, endpoint: str, node_id: str) -> None:
        """Start the export. `endpoint` is the collector's base URL, such as http://host:4318."""
        sdk_log = logging.getLogger("opentelemetry")
        sdk_log.handlers, sdk_log.propagate = [_WarningHandler(logging.WARNING)], False
        attributes = {"service.instance.id": node_id, "service.version": __version__}
        resource = Resource.create(attributes)  # This reads OTEL_SERVICE_NAME.
        if str(resource.attributes["service.name"]).startswith("unknown_service"):
            resource = resource.merge(Resource({"service.name": "dynakv"}))
        # `RequestTracer` samples before it creates a span, which is cheaper.
        self._provider = TracerProvider(ALWAYS_ON, resource, shutdown_on_exit=False)
        exporter = OTLPSpanExporter(f"{endpoint.rstrip('/')}/v1/traces")
        self._provider.add_span_processor(
            BatchSpanProcessor(
                exporter,
                max_queue_size=limits.server.TRACE_QUEUED_SPANS_MAX,
                schedule_delay_millis=limits.server.TRACE_EXPORT_INTERVAL_MS,
            )
        )
        self.tracer = self._provider.get_tracer("dynakv", __version__)

    async def stop(self) -> None:
        """Send the queued spans, but wait no longer than `TRACE_SHUTDOWN_MS` for the collector."""
        # A daemon thread cannot delay the exit of the process.
        thread = threading.Thread(target=self._provider.shutdown, daemon=True)
        thread.start()
        await asyncio.to_thread(thread.join, limits.server.TRACE_SHUTDOWN_MS / 1000)


class _WarningHandler(logging.Handler):
    """Passes the SDK's warnings to the node's log at a limited rate.

    By default, the SDK would write one line to stderr for every span that it drops.
    """

    _logged_s = -inf

    def emit(self, record: logging.LogRecord) -> None:
        now_s = time.monotonic()
        if now_s - self._logged_s >= limits.server.TRACE_WARNING_INTERVAL_MS / 1000:
            self._logged_s = now_s
            log.warning("trace_export_failed", reason=record.getMessage())
