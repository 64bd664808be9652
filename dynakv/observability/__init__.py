"""What a node tells its operators: metrics, traces and logs.

The pure node only counts and emits events. The modules of this package turn those into the formats
of Prometheus, OpenTelemetry and the log.
"""
