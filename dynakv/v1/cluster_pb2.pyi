from dynakv.v1 import keyspaces_pb2 as _keyspaces_pb2
from dynakv.v1 import ring_changes_pb2 as _ring_changes_pb2
from google.protobuf import descriptor as _descriptor
from typing import ClassVar as _ClassVar

DESCRIPTOR: _descriptor.FileDescriptor
