"""The permission that each HTTP route needs. `gate.py` denies a route that is not listed here."""

from enum import Enum
from typing import Final


class Requirement(Enum):
    """The permission that a route needs. The values appear in the documentation.

    For the routes of keys, the gate requires only a login. The node then checks the keyspace and
    the keys of each request that the route submits (`ClientHandler.submit`).
    """

    PUBLIC = "no login"
    LOGIN = "any user"
    READ = "`read` on the key"
    LIST = "`read` on any prefix; only the readable keys are listed"
    WRITE = "`write` on the key, and also `read` with a condition"
    READ_WRITE = "`read` and `write` on the key"
    BATCH = "what each of the operations needs"
    KEYSPACE_ADMIN = "`admin` on the whole keyspace"
    MONITOR = "`monitor` on the cluster"
    ADMIN = "`admin` on the cluster"


_KEYSPACE: Final = "/v1/keyspaces/{keyspace}"
_CLUSTER: Final = "/v1/cluster"
DASHBOARD_FILES: Final = "GET /dashboard/*"

_ROUTES: Final = {
    Requirement.PUBLIC: (
        "GET /livez",
        "GET /readyz",
        "GET /health",
        "GET /",
        DASHBOARD_FILES,
        "GET /openapi.json",
        "GET /docs",
        "GET /docs/start.js",
        "GET /docs/swagger-ui-bundle.js",
        "GET /docs/swagger-ui.css",
    ),
    Requirement.LOGIN: (
        f"POST {_CLUSTER}/login",
        f"GET {_CLUSTER}/whoami",
        f"PUT {_CLUSTER}/password",
        f"GET {_CLUSTER}/keyspaces",
        f"GET {_CLUSTER}/keyspaces/{{keyspace}}",
    ),
    Requirement.READ: (
        "GET /api/get",
        "GET /get",
        f"GET {_KEYSPACE}/keys/{{key}}",
        f"GET {_CLUSTER}/replicas",
    ),
    Requirement.LIST: ("GET /api/list", f"GET {_KEYSPACE}/keys"),
    Requirement.WRITE: (
        "POST /api/set",
        "POST /put",
        "DELETE /api/delete",
        f"PUT {_KEYSPACE}/keys/{{key}}",
        f"DELETE {_KEYSPACE}/keys/{{key}}",
    ),
    Requirement.READ_WRITE: (
        "POST /append",
        f"POST {_KEYSPACE}/append/{{key}}",
        f"POST {_KEYSPACE}/increment/{{key}}",
    ),
    Requirement.BATCH: (f"POST {_KEYSPACE}/batch",),
    Requirement.KEYSPACE_ADMIN: (
        f"POST {_CLUSTER}/keyspaces",
        f"PATCH {_CLUSTER}/keyspaces/{{keyspace}}",
        f"DELETE {_CLUSTER}/keyspaces/{{keyspace}}",
    ),
    Requirement.MONITOR: (
        "GET /metrics",
        "GET /api/stats",
        f"GET {_CLUSTER}/status",
        f"GET {_CLUSTER}/ring",
        f"GET {_CLUSTER}/ring/plan",
        f"GET {_CLUSTER}/tasks",
        f"GET {_CLUSTER}/raft",
        f"GET {_CLUSTER}/snapshots",
    ),
    Requirement.ADMIN: (
        f"POST {_CLUSTER}/ring/changes",
        f"POST {_CLUSTER}/ring/apply",
        f"POST {_CLUSTER}/ring/revert",
        f"POST {_CLUSTER}/repair",
        f"PUT {_CLUSTER}/repair/schedule",
        f"POST {_CLUSTER}/raft/transfer",
        f"POST {_CLUSTER}/raft/rebalance",
        f"POST {_CLUSTER}/snapshots",
        f"DELETE {_CLUSTER}/snapshots/{{name}}",
        f"GET {_CLUSTER}/users",
        f"POST {_CLUSTER}/users",
        f"PATCH {_CLUSTER}/users/{{name}}",
        f"DELETE {_CLUSTER}/users/{{name}}",
        f"GET {_CLUSTER}/roles",
        f"POST {_CLUSTER}/roles",
        f"PATCH {_CLUSTER}/roles/{{name}}",
        f"DELETE {_CLUSTER}/roles/{{name}}",
        f"POST {_CLUSTER}/token-keys",
    ),
}

# By method and path, as `route_name` formats them.
ROUTE_PERMISSIONS: Final = {
    name: requirement for requirement, names in _ROUTES.items() for name in names
}


def route_name(method: str, path: str) -> str:
    """Return the name of a route in the table, given its path in the form of OpenAPI."""
    method = "GET" if method == "HEAD" else method
    is_dashboard_file = method == "GET" and path.startswith("/dashboard/")
    return DASHBOARD_FILES if is_dashboard_file else f"{method} {path}"
