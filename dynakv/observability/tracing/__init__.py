"""Distributed tracing of client requests with OpenTelemetry (`docs/operations/tracing.md`).

Read `tracer.py` first.

    tracer.py  sampling, and the spans of requests, peer messages and disk operations
    work.py    the kinds of work that get a span, and the keys that each of them concerns
    export.py  the export of spans over OTLP, in a background thread

A node imports these modules only if tracing is on, because OpenTelemetry is slow to import.
"""
