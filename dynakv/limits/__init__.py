"""Named limits and intervals, with the reason for each, in one module per subsystem.

Import the package and qualify each constant, as in `limits.api.KEY_BYTES_MAX`. The unit is the
last word of a name, or comes just before `MAX` or `MIN`.

Read `api.py` first: it has the limits that clients can see. `defaults.py` has the values that
settings can override. All other constants are fixed. This package imports nothing else from DynaKV.
"""

from dynakv.limits import (
    api,
    clock,
    coordinator,
    defaults,
    http,
    listeners,
    membership,
    memory,
    raft,
    redis,
    repair,
    security,
    server,
    storage,
    topology,
    transport,
)

__all__ = [
    "api",
    "clock",
    "coordinator",
    "defaults",
    "http",
    "listeners",
    "membership",
    "memory",
    "raft",
    "redis",
    "repair",
    "security",
    "server",
    "storage",
    "topology",
    "transport",
]
