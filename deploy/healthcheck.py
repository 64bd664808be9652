# ruff: noqa: INP001 - a standalone script that is copied into the image
"""Check whether the local DynaKV node serves clients, and exit with 0 if it does and 1 if not.

The script uses the gRPC health checking protocol and prints the result. A node is unhealthy while
it drains, or if its event loop hangs.

The address is the first of these that is set: the argument HOST:PORT, the variable
DYNAKV__LISTEN__CLIENT, `listen.client` in the file named by DYNAKV_CONFIG, and the default. A
wildcard address such as 0.0.0.0 is replaced by loopback.

The TLS settings come from the same variables and the same file. With TLS, the script presents the
node's own certificate. It needs no password.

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


def setting(section: str, key: str, default: str = "") -> str:
    """Return a setting of the node, without the slow startup of `dynakv config show`."""
    file = os.environ.get("DYNAKV_CONFIG")
    config = tomllib.loads(Path(file).read_text(encoding="utf-8")) if file else {}
    default = config.get(section, {}).get(key, default)
    return os.environ.get(f"DYNAKV__{section}__{key}".upper(), default)


def open_channel(target: str) -> grpc.Channel:
    """Open a channel to the node, with TLS if the node uses it."""
    options = [("grpc.enable_http_proxy", 0)]
    directory = setting("tls", "certs_dir")
    if not directory and not setting("tls", "cert_file"):
        return grpc.insecure_channel(target, options)
    from cryptography import x509

    node = f"node.{setting('node', 'id', 'n1')}"
    files = {"ca_file": "ca.crt", "key_file": f"{node}.key", "cert_file": f"{node}.crt"}
    ca, key, certificate = (
        Path(setting("tls", name) or Path(directory, file)).read_bytes()
        for name, file in files.items()
    )
    # A certificate from another CA may not list the loopback address, so expect a name that it has.
    extensions = x509.load_pem_x509_certificate(certificate).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    hosts = [*names.get_values_for_type(x509.DNSName), *names.get_values_for_type(x509.IPAddress)]
    override = [("grpc.ssl_target_name_override", str(host)) for host in hosts[:1]]
    credentials = grpc.ssl_channel_credentials(ca, key, certificate)
    return grpc.secure_channel(target, credentials, [*options, *override])


def main() -> int:
    """Run the check and return the exit code."""
    address = sys.argv[1] if len(sys.argv) > 1 else setting("listen", "client", DEFAULT)
    host, _, port = address.rpartition(":")
    target = f"{LOOPBACK.get(host, host)}:{port}"
    with open_channel(target) as channel:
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
