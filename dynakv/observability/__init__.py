"""The metrics, traces and logs of a node.

The pure node only counts and emits events. The modules of this package turn those into the formats
of Prometheus, OpenTelemetry and the log.

* `metrics.py` formats a `snapshot.py` of the node's statistics for Prometheus. `histogram.py` and
  `loop_lag.py` collect durations for it.
* `tracing/` creates the spans of sampled requests and exports them.
* `requests.py` counts and times the client requests, and logs slow and failed ones.
* `logging.py` writes the log without blocking the node.

Start with `metrics.py`. This package may import `node` and the layers below it.
"""
