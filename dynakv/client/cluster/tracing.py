"""Propagation of the application's OpenTelemetry trace to the nodes (W3C Trace Context).

Only a call that the application traces reaches this module, so it has imported OpenTelemetry.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from dynakv.client.retry import AttemptFailure
from dynakv.version import __version__

if TYPE_CHECKING:
    from opentelemetry.trace import Span

Metadata = tuple[tuple[str, str], ...]


async def call_in_span(
    parent: "Span", method: str, endpoint: str, call: Callable[[Metadata], Awaitable[Any]]
) -> Any:
    """Run one attempt of an RPC in a child span of `parent`, and return the result of `call`.

    `call` receives the gRPC metadata that names the new span as the parent of the node's spans.
    """
    from opentelemetry import trace

    name = f"dynakv.v1.KVStore/{method}"
    span = trace.get_tracer("dynakv.client", __version__).start_span(
        name,
        trace.set_span_in_context(parent),
        trace.SpanKind.CLIENT,
        {"db.system.name": "dynakv", "rpc.method": name, "dynakv.endpoint": endpoint},
    )
    try:
        # Without a global tracer provider, the new span has no ID of its own.
        context = (span if span.is_recording() else parent).get_span_context()
        traceparent = f"00-{context.trace_id:032x}-{context.span_id:016x}-01"
        result = await call((("traceparent", traceparent),))
        if isinstance(result, AttemptFailure):
            span.set_attribute("error.type", result.cause.name.lower())
            span.set_status(trace.StatusCode.ERROR)
        return result
    finally:
        if span.is_recording():
            span.end()
