from dynakv.v1 import auth_pb2 as _auth_pb2
from dynakv.v1 import keyspaces_pb2 as _keyspaces_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BackupRecord(_message.Message):
    __slots__ = ("key", "value", "stamp_time", "stamp_writer", "expires_at_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    STAMP_TIME_FIELD_NUMBER: _ClassVar[int]
    STAMP_WRITER_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    stamp_time: int
    stamp_writer: int
    expires_at_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., stamp_time: _Optional[int] = ..., stamp_writer: _Optional[int] = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class BackupUser(_message.Message):
    __slots__ = ("name", "roles", "password_hash")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_HASH_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    password_hash: str
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., password_hash: _Optional[str] = ...) -> None: ...

class BackupAccounts(_message.Message):
    __slots__ = ("users", "roles")
    USERS_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    users: _containers.RepeatedCompositeFieldContainer[BackupUser]
    roles: _containers.RepeatedCompositeFieldContainer[_auth_pb2.Role]
    def __init__(self, users: _Optional[_Iterable[_Union[BackupUser, _Mapping]]] = ..., roles: _Optional[_Iterable[_Union[_auth_pb2.Role, _Mapping]]] = ...) -> None: ...

class ExportGroupRequest(_message.Message):
    __slots__ = ("keyspace_id", "group", "cursor")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    group: int
    cursor: bytes
    def __init__(self, keyspace_id: _Optional[int] = ..., group: _Optional[int] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class ExportGroupResponse(_message.Message):
    __slots__ = ("records", "next_cursor", "raft_index", "view_lost")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_CURSOR_FIELD_NUMBER: _ClassVar[int]
    RAFT_INDEX_FIELD_NUMBER: _ClassVar[int]
    VIEW_LOST_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[BackupRecord]
    next_cursor: bytes
    raft_index: int
    view_lost: bool
    def __init__(self, records: _Optional[_Iterable[_Union[BackupRecord, _Mapping]]] = ..., next_cursor: _Optional[bytes] = ..., raft_index: _Optional[int] = ..., view_lost: bool = ...) -> None: ...

class ExportAccountsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ExportAccountsResponse(_message.Message):
    __slots__ = ("accounts",)
    ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    accounts: BackupAccounts
    def __init__(self, accounts: _Optional[_Union[BackupAccounts, _Mapping]] = ...) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ("name", "started_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    started_ms: int
    def __init__(self, name: _Optional[str] = ..., started_ms: _Optional[int] = ...) -> None: ...

class RecordBackupResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BeginRestoreRequest(_message.Message):
    __slots__ = ("keyspace", "source", "replace")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: _keyspaces_pb2.CreateKeyspaceRequest
    source: str
    replace: bool
    def __init__(self, keyspace: _Optional[_Union[_keyspaces_pb2.CreateKeyspaceRequest, _Mapping]] = ..., source: _Optional[str] = ..., replace: bool = ...) -> None: ...

class BeginRestoreResponse(_message.Message):
    __slots__ = ("keyspace_id", "checkpoint")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    checkpoint: int
    def __init__(self, keyspace_id: _Optional[int] = ..., checkpoint: _Optional[int] = ...) -> None: ...

class RestoreRecordsRequest(_message.Message):
    __slots__ = ("keyspace_id", "records")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    records: _containers.RepeatedCompositeFieldContainer[BackupRecord]
    def __init__(self, keyspace_id: _Optional[int] = ..., records: _Optional[_Iterable[_Union[BackupRecord, _Mapping]]] = ...) -> None: ...

class RestoreRecordsResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CheckpointRestoreRequest(_message.Message):
    __slots__ = ("keyspace_id", "checkpoint")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    checkpoint: int
    def __init__(self, keyspace_id: _Optional[int] = ..., checkpoint: _Optional[int] = ...) -> None: ...

class CheckpointRestoreResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FinishRestoreRequest(_message.Message):
    __slots__ = ("keyspace_id", "replace")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    replace: bool
    def __init__(self, keyspace_id: _Optional[int] = ..., replace: bool = ...) -> None: ...

class FinishRestoreResponse(_message.Message):
    __slots__ = ("redis_db",)
    REDIS_DB_FIELD_NUMBER: _ClassVar[int]
    redis_db: int
    def __init__(self, redis_db: _Optional[int] = ...) -> None: ...

class RestoreAccountsRequest(_message.Message):
    __slots__ = ("accounts",)
    ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    accounts: BackupAccounts
    def __init__(self, accounts: _Optional[_Union[BackupAccounts, _Mapping]] = ...) -> None: ...

class RestoreAccountsResponse(_message.Message):
    __slots__ = ("kept_user",)
    KEPT_USER_FIELD_NUMBER: _ClassVar[int]
    kept_user: str
    def __init__(self, kept_user: _Optional[str] = ...) -> None: ...
