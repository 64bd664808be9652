"""A stub and a registration function that cover all gRPC services of the client port."""

from types import SimpleNamespace
from typing import Any

from dynakv.v1 import auth_pb2_grpc, cluster_pb2_grpc, kvstore_pb2_grpc, maintenance_pb2_grpc

_STUBS: tuple[Any, ...] = (
    kvstore_pb2_grpc.KVStoreStub,
    cluster_pb2_grpc.ClusterStub,
    maintenance_pb2_grpc.MaintenanceStub,
    auth_pb2_grpc.AuthStub,
)
_REGISTRATIONS: tuple[Any, ...] = (
    kvstore_pb2_grpc.add_KVStoreServicer_to_server,
    cluster_pb2_grpc.add_ClusterServicer_to_server,
    maintenance_pb2_grpc.add_MaintenanceServicer_to_server,
)


class ClientPortServicer(
    kvstore_pb2_grpc.KVStoreServicer,
    cluster_pb2_grpc.ClusterServicer,
    maintenance_pb2_grpc.MaintenanceServicer,
):
    """Base class of fake nodes. Methods that a subclass does not define return UNIMPLEMENTED."""


def client_port_stub(channel: Any) -> Any:
    """Return one object with the methods of KVStore, Cluster, Maintenance and Auth."""
    methods = {name: method for stub in _STUBS for name, method in vars(stub(channel)).items()}
    return SimpleNamespace(**methods)


def serve_client_port(servicer: ClientPortServicer, server: Any) -> None:
    """Register a fake node with a gRPC server as KVStore, Cluster and Maintenance."""
    for register in _REGISTRATIONS:
        register(servicer, server)
