"""The table of the permissions that the gRPC methods need."""

import pkgutil
from importlib import import_module

from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from dynakv import v1
from dynakv.api.grpc.access.permissions import PERMISSIONS, Requirement


def test_every_method_of_the_client_port_declares_its_permission() -> None:
    names = [m.name for m in pkgutil.iter_modules(v1.__path__) if m.name.endswith("_pb2")]
    modules = [health_pb2, reflection_pb2, *(import_module(f"dynakv.v1.{n}") for n in names)]
    defined = {
        service.full_name: set(service.methods_by_name)
        for module in modules
        for service in module.DESCRIPTOR.services_by_name.values()
    }
    del defined["dynakv.v1.NodeInternal"]  # Only the peer port serves it.
    assert {service: set(methods) for service, methods in PERMISSIONS.items()} == defined


def test_only_health_checks_are_public() -> None:
    public = {name for name, table in PERMISSIONS.items() if Requirement.PUBLIC in table.values()}
    assert public == {"grpc.health.v1.Health"}
