"""DynaKV: a Dynamo-style key-value store with durable quorum writes and optional Raft keyspaces.

    from dynakv import Client

    with Client("127.0.0.1:50051,127.0.0.1:50052,127.0.0.1:50053") as client:
        client.put("greeting", "hello")
        print(client.get("greeting"))

This package exports the public Python API: `Client` for threads, `AsyncClient` for asyncio, their
result types, the errors and the consistency levels. See docs/how-to/clients.md. The names are
imported on first use, so that `import dynakv` and the `--help` of the commands do not load gRPC.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from dynakv.version import __version__

if TYPE_CHECKING:
    from dynakv.client.aio import AsyncClient
    from dynakv.client.keyspaces import (
        AsyncKeyspaces,
        KeyspaceChanged,
        KeyspaceInfo,
        KeyspaceList,
        Keyspaces,
    )
    from dynakv.client.pipeline import AsyncPipeline, PendingResult, Pipeline
    from dynakv.client.results import (
        ANY_VALUE,
        BatchError,
        CasResult,
        ConditionError,
        Entry,
        Ring,
        RingKeyspace,
        RingMember,
        Stamp,
        WriteResult,
    )
    from dynakv.client.security.credentials import Credentials
    from dynakv.client.sync import Client
    from dynakv.client.transaction import AsyncTransaction, Transaction
    from dynakv.core.topology.layout import ConsistencyLevel, Mode
    from dynakv.errors import (
        AuthenticationError,
        DynaKVError,
        PermissionDeniedError,
        RefusedError,
        UnknownOutcomeError,
        UnreachableError,
        UsageError,
    )

__all__ = [
    "ANY_VALUE",
    "AsyncClient",
    "AsyncKeyspaces",
    "AsyncPipeline",
    "AsyncTransaction",
    "AuthenticationError",
    "BatchError",
    "CasResult",
    "Client",
    "ConditionError",
    "ConsistencyLevel",
    "Credentials",
    "DynaKVError",
    "Entry",
    "KeyspaceChanged",
    "KeyspaceInfo",
    "KeyspaceList",
    "Keyspaces",
    "Mode",
    "PendingResult",
    "PermissionDeniedError",
    "Pipeline",
    "RefusedError",
    "Ring",
    "RingKeyspace",
    "RingMember",
    "Stamp",
    "Transaction",
    "UnknownOutcomeError",
    "UnreachableError",
    "UsageError",
    "WriteResult",
    "__version__",
]

_NAMES_BY_MODULE = {
    "dynakv.client.aio": ("AsyncClient",),
    "dynakv.client.security.credentials": ("Credentials",),
    "dynakv.client.sync": ("Client",),
    "dynakv.client.keyspaces": (
        "AsyncKeyspaces",
        "KeyspaceChanged",
        "KeyspaceInfo",
        "KeyspaceList",
        "Keyspaces",
    ),
    "dynakv.client.pipeline": ("AsyncPipeline", "PendingResult", "Pipeline"),
    "dynakv.client.transaction": ("AsyncTransaction", "Transaction"),
    "dynakv.client.results": (
        "ANY_VALUE",
        "BatchError",
        "CasResult",
        "ConditionError",
        "Entry",
        "Ring",
        "RingKeyspace",
        "RingMember",
        "Stamp",
        "WriteResult",
    ),
    "dynakv.core.topology.layout": ("ConsistencyLevel", "Mode"),
    "dynakv.errors": (
        "AuthenticationError",
        "DynaKVError",
        "PermissionDeniedError",
        "RefusedError",
        "UnknownOutcomeError",
        "UnreachableError",
        "UsageError",
    ),
}

# Type checkers do not see `__getattr__`, so they still report misspelled names.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a public name on first use (PEP 562)."""
        for module, names in _NAMES_BY_MODULE.items():
            if name in names:
                return getattr(import_module(module), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    """Include the lazily imported names in `dir(dynakv)`."""
    return sorted({*globals(), *__all__})
