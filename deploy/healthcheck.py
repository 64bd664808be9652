# ruff: noqa: INP001 - a standalone script that is copied into the image
"""Check whether the local DynaKV node serves clients, and exit with 0 if it does and 1 if not.

The script uses the gRPC health checking protocol and prints the result. A node is unhealthy while
it drains, or if its event loop hangs.

The address is the first of these that is set: the argument HOST:PORT, the variable
DYNAKV__LISTEN__CLIENT, `listen.client` in the file named by DYNAKV_CONFIG, and the default. A
wildcard address such as 0.0.0.0 is replaced by loopback.

A healthy node does not imply that the cluster has a quorum. Use `dynakv-admin status` for that.
"""

import os
import sys
import tomllib
from pathlib import Path

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

TIMEOUT_S = 2.0
DEFAULT = "127.0.0.1:50051"
LOOPBACK = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104 - compared, not bound
SERVICE = "dynakv.v1.KVStore"


def client_address() -> str:
    """Return the node's client address, without the slow startup of `dynakv config show`."""
    file = os.environ.get("DYNAKV_CONFIG")
    config = tomllib.loads(Path(file).read_text(encoding="utf-8")) if file else {}
    default = config.get("listen", {}).get("client", DEFAULT)
    return os.environ.get("DYNAKV__LISTEN__CLIENT", default)


def main() -> int:
    """Run the check and return the exit code."""
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else client_address()).rpartition(":")
    target = f"{LOOPBACK.get(host, host)}:{port}"
    with grpc.insecure_channel(target, options=[("grpc.enable_http_proxy", 0)]) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        try:
            reply = stub.Check(health_pb2.HealthCheckRequest(service=SERVICE), timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            print(f"{target}: {error.code().name}: {error.details()}")
            return 1
    state = health_pb2.HealthCheckResponse.ServingStatus.Name(reply.status)
    print(f"{target}: {state}")
    return 0 if reply.status == health_pb2.HealthCheckResponse.SERVING else 1


if __name__ == "__main__":
    sys.exit(main())
