"""The permission that each gRPC method of the client port needs."""

from enum import Enum
from typing import Final


class Requirement(Enum):
    """The condition under which a call reaches its method."""

    PUBLIC = "public"  # No credentials are needed, and none are checked.
    LOGIN = "login"  # Any user. The response shows only the keyspaces that the user may see.
    REQUEST = "request"  # Any user. The keyspace and the keys of the request are checked later.
    MONITOR = "monitor"  # `monitor` or `admin` on the cluster.
    ADMIN = "admin"  # `admin` on the cluster.


# By service and method. If authentication is on, a method that is not listed is denied.
PERMISSIONS: Final[dict[str, dict[str, Requirement]]] = {
    "dynakv.v1.KVStore": {
        "Put": Requirement.REQUEST,
        "Get": Requirement.REQUEST,
        "Delete": Requirement.REQUEST,
        "Expire": Requirement.REQUEST,
        "Persist": Requirement.REQUEST,
        "List": Requirement.REQUEST,
        "Count": Requirement.REQUEST,
        "Pipeline": Requirement.REQUEST,
        "Append": Requirement.REQUEST,
        "Increment": Requirement.REQUEST,
        "Execute": Requirement.REQUEST,
        "Handshake": Requirement.LOGIN,
        "GetRingState": Requirement.LOGIN,
    },
    "dynakv.v1.Cluster": {
        "CreateKeyspace": Requirement.REQUEST,
        "AlterKeyspace": Requirement.REQUEST,
        "DropKeyspace": Requirement.REQUEST,
        "ListKeyspaces": Requirement.LOGIN,
        "ChangeRing": Requirement.ADMIN,
        "RevertRing": Requirement.ADMIN,
    },
    "dynakv.v1.Maintenance": {
        "GetNodeStatus": Requirement.MONITOR,
        "InspectKey": Requirement.REQUEST,
        "ListTasks": Requirement.MONITOR,
        "StartRepair": Requirement.ADMIN,
        "PauseRepair": Requirement.ADMIN,
        "AcceptDataLoss": Requirement.ADMIN,
        "ListRaftGroups": Requirement.MONITOR,
        "TakeLeadership": Requirement.ADMIN,
        "RebalanceLeaders": Requirement.ADMIN,
        "CreateSnapshot": Requirement.ADMIN,
        "ListSnapshots": Requirement.MONITOR,
        "DeleteSnapshot": Requirement.ADMIN,
    },
    "dynakv.v1.Auth": {
        "Login": Requirement.LOGIN,
        "WhoAmI": Requirement.LOGIN,
        "ChangePassword": Requirement.LOGIN,
        "ListUsers": Requirement.ADMIN,
        "CreateUser": Requirement.ADMIN,
        "AlterUser": Requirement.ADMIN,
        "DropUser": Requirement.ADMIN,
        "ListRoles": Requirement.ADMIN,
        "CreateRole": Requirement.ADMIN,
        "AlterRole": Requirement.ADMIN,
        "DropRole": Requirement.ADMIN,
        "RotateTokenKey": Requirement.ADMIN,
    },
    "dynakv.v1.Backup": {
        "ExportGroup": Requirement.ADMIN,
        "ExportAccounts": Requirement.ADMIN,
        "RecordBackup": Requirement.ADMIN,
        "BeginRestore": Requirement.ADMIN,
        "RestoreRecords": Requirement.ADMIN,
        "CheckpointRestore": Requirement.ADMIN,
        "FinishRestore": Requirement.ADMIN,
        "RestoreAccounts": Requirement.ADMIN,
    },
    "grpc.health.v1.Health": {"Check": Requirement.PUBLIC, "Watch": Requirement.PUBLIC},
    "grpc.reflection.v1alpha.ServerReflection": {"ServerReflectionInfo": Requirement.LOGIN},
}
