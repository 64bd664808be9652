from dynakv.v1 import node_status_pb2 as _node_status_pb2
from dynakv.v1 import raft_pb2 as _raft_pb2
from dynakv.v1 import snapshots_pb2 as _snapshots_pb2
from dynakv.v1 import tasks_pb2 as _tasks_pb2
from google.protobuf import descriptor as _descriptor
from typing import ClassVar as _ClassVar

DESCRIPTOR: _descriptor.FileDescriptor
