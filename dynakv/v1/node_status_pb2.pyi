from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RecordState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RECORD_STATE_UNSPECIFIED: _ClassVar[RecordState]
    RECORD_STATE_ABSENT: _ClassVar[RecordState]
    RECORD_STATE_VALUE: _ClassVar[RecordState]
    RECORD_STATE_TOMBSTONE: _ClassVar[RecordState]
    RECORD_STATE_EXPIRED: _ClassVar[RecordState]
RECORD_STATE_UNSPECIFIED: RecordState
RECORD_STATE_ABSENT: RecordState
RECORD_STATE_VALUE: RecordState
RECORD_STATE_TOMBSTONE: RecordState
RECORD_STATE_EXPIRED: RecordState

class GetNodeStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetNodeStatusResponse(_message.Message):
    __slots__ = ("node_id", "version", "cluster_version", "newest_protocol_version", "advertised", "host", "cluster_id", "epoch", "layout_digest", "hlc", "wall_ms", "incarnation", "starts", "uptime_ms", "commit_sequence", "clock", "peers", "load", "cache", "store", "counters", "disk_full", "hints", "gc", "memory", "recovering_groups", "recovering_raft_groups", "differing_raft_groups", "exchanges", "tree_drifts", "downtime_ms_max", "shared_settings", "problems", "tls", "last_backup_started_ms", "last_backup_name")
    class AdvertisedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class CountersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class SharedSettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    NEWEST_PROTOCOL_VERSION_FIELD_NUMBER: _ClassVar[int]
    ADVERTISED_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_DIGEST_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    STARTS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    CACHE_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    COUNTERS_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    HINTS_FIELD_NUMBER: _ClassVar[int]
    GC_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_GROUPS_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_RAFT_GROUPS_FIELD_NUMBER: _ClassVar[int]
    DIFFERING_RAFT_GROUPS_FIELD_NUMBER: _ClassVar[int]
    EXCHANGES_FIELD_NUMBER: _ClassVar[int]
    TREE_DRIFTS_FIELD_NUMBER: _ClassVar[int]
    DOWNTIME_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    SHARED_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    LAST_BACKUP_STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_BACKUP_NAME_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    version: str
    cluster_version: int
    newest_protocol_version: int
    advertised: _containers.ScalarMap[str, str]
    host: HostStatus
    cluster_id: int
    epoch: int
    layout_digest: int
    hlc: int
    wall_ms: int
    incarnation: int
    starts: int
    uptime_ms: int
    commit_sequence: int
    clock: ClockStatus
    peers: _containers.RepeatedCompositeFieldContainer[PeerStatus]
    load: LoadStatus
    cache: CacheStatus
    store: StoreStatus
    counters: _containers.ScalarMap[str, int]
    disk_full: bool
    hints: _containers.RepeatedCompositeFieldContainer[HintStatus]
    gc: GCStatus
    memory: MemoryStatus
    recovering_groups: int
    recovering_raft_groups: int
    differing_raft_groups: int
    exchanges: _containers.RepeatedCompositeFieldContainer[ExchangeStatus]
    tree_drifts: int
    downtime_ms_max: int
    shared_settings: _containers.ScalarMap[str, int]
    problems: _containers.RepeatedCompositeFieldContainer[Problem]
    tls: TlsStatus
    last_backup_started_ms: int
    last_backup_name: str
    def __init__(self, node_id: _Optional[str] = ..., version: _Optional[str] = ..., cluster_version: _Optional[int] = ..., newest_protocol_version: _Optional[int] = ..., advertised: _Optional[_Mapping[str, str]] = ..., host: _Optional[_Union[HostStatus, _Mapping]] = ..., cluster_id: _Optional[int] = ..., epoch: _Optional[int] = ..., layout_digest: _Optional[int] = ..., hlc: _Optional[int] = ..., wall_ms: _Optional[int] = ..., incarnation: _Optional[int] = ..., starts: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., commit_sequence: _Optional[int] = ..., clock: _Optional[_Union[ClockStatus, _Mapping]] = ..., peers: _Optional[_Iterable[_Union[PeerStatus, _Mapping]]] = ..., load: _Optional[_Union[LoadStatus, _Mapping]] = ..., cache: _Optional[_Union[CacheStatus, _Mapping]] = ..., store: _Optional[_Union[StoreStatus, _Mapping]] = ..., counters: _Optional[_Mapping[str, int]] = ..., disk_full: bool = ..., hints: _Optional[_Iterable[_Union[HintStatus, _Mapping]]] = ..., gc: _Optional[_Union[GCStatus, _Mapping]] = ..., memory: _Optional[_Union[MemoryStatus, _Mapping]] = ..., recovering_groups: _Optional[int] = ..., recovering_raft_groups: _Optional[int] = ..., differing_raft_groups: _Optional[int] = ..., exchanges: _Optional[_Iterable[_Union[ExchangeStatus, _Mapping]]] = ..., tree_drifts: _Optional[int] = ..., downtime_ms_max: _Optional[int] = ..., shared_settings: _Optional[_Mapping[str, int]] = ..., problems: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., tls: _Optional[_Union[TlsStatus, _Mapping]] = ..., last_backup_started_ms: _Optional[int] = ..., last_backup_name: _Optional[str] = ...) -> None: ...

class HostStatus(_message.Message):
    __slots__ = ("open_files_max", "open_files_needed", "disk_free_bytes", "disk_total_bytes", "commits", "commit_p50_us", "commit_p99_us", "settings", "world_readable_files")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class WorldReadableFilesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    OPEN_FILES_MAX_FIELD_NUMBER: _ClassVar[int]
    OPEN_FILES_NEEDED_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_P50_US_FIELD_NUMBER: _ClassVar[int]
    COMMIT_P99_US_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    WORLD_READABLE_FILES_FIELD_NUMBER: _ClassVar[int]
    open_files_max: int
    open_files_needed: int
    disk_free_bytes: int
    disk_total_bytes: int
    commits: int
    commit_p50_us: int
    commit_p99_us: int
    settings: _containers.ScalarMap[str, str]
    world_readable_files: _containers.ScalarMap[str, str]
    def __init__(self, open_files_max: _Optional[int] = ..., open_files_needed: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., disk_total_bytes: _Optional[int] = ..., commits: _Optional[int] = ..., commit_p50_us: _Optional[int] = ..., commit_p99_us: _Optional[int] = ..., settings: _Optional[_Mapping[str, str]] = ..., world_readable_files: _Optional[_Mapping[str, str]] = ...) -> None: ...

class TlsStatus(_message.Message):
    __slots__ = ("certificate_expires_ms", "ca_expires_ms", "failed_handshakes")
    CERTIFICATE_EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    CA_EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    FAILED_HANDSHAKES_FIELD_NUMBER: _ClassVar[int]
    certificate_expires_ms: int
    ca_expires_ms: int
    failed_handshakes: int
    def __init__(self, certificate_expires_ms: _Optional[int] = ..., ca_expires_ms: _Optional[int] = ..., failed_handshakes: _Optional[int] = ...) -> None: ...

class Problem(_message.Message):
    __slots__ = ("kind", "message")
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    kind: str
    message: str
    def __init__(self, kind: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class GCStatus(_message.Message):
    __slots__ = ("tombstones_waiting", "waits_for")
    class TombstonesWaitingEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class WaitsForEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    TOMBSTONES_WAITING_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    tombstones_waiting: _containers.ScalarMap[str, int]
    waits_for: _containers.ScalarMap[str, int]
    def __init__(self, tombstones_waiting: _Optional[_Mapping[str, int]] = ..., waits_for: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ExchangeStatus(_message.Message):
    __slots__ = ("keyspace", "node_id", "age_ms", "duration_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    node_id: str
    age_ms: int
    duration_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., node_id: _Optional[str] = ..., age_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ...) -> None: ...

class HintStatus(_message.Message):
    __slots__ = ("node_id", "rows", "bytes", "age_ms")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    rows: int
    bytes: int
    age_ms: int
    def __init__(self, node_id: _Optional[str] = ..., rows: _Optional[int] = ..., bytes: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class ClockStatus(_message.Message):
    __slots__ = ("in_sync", "jumps")
    IN_SYNC_FIELD_NUMBER: _ClassVar[int]
    JUMPS_FIELD_NUMBER: _ClassVar[int]
    in_sync: bool
    jumps: int
    def __init__(self, in_sync: bool = ..., jumps: _Optional[int] = ...) -> None: ...

class PeerStatus(_message.Message):
    __slots__ = ("node_id", "up", "clock_offset_ms", "silent_ms")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    UP_FIELD_NUMBER: _ClassVar[int]
    CLOCK_OFFSET_MS_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    up: bool
    clock_offset_ms: int
    silent_ms: int
    def __init__(self, node_id: _Optional[str] = ..., up: bool = ..., clock_offset_ms: _Optional[int] = ..., silent_ms: _Optional[int] = ...) -> None: ...

class LoadStatus(_message.Message):
    __slots__ = ("client_keys", "peer_keys", "client_keys_max", "clients", "peers", "requests")
    CLIENT_KEYS_FIELD_NUMBER: _ClassVar[int]
    PEER_KEYS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    client_keys: int
    peer_keys: int
    client_keys_max: int
    clients: ConnectionStatus
    peers: ConnectionStatus
    requests: RequestLoad
    def __init__(self, client_keys: _Optional[int] = ..., peer_keys: _Optional[int] = ..., client_keys_max: _Optional[int] = ..., clients: _Optional[_Union[ConnectionStatus, _Mapping]] = ..., peers: _Optional[_Union[ConnectionStatus, _Mapping]] = ..., requests: _Optional[_Union[RequestLoad, _Mapping]] = ...) -> None: ...

class RequestLoad(_message.Message):
    __slots__ = ("reads_per_s", "writes_per_s", "errors_per_s", "read_p50_us", "read_p99_us", "write_p50_us", "write_p99_us")
    READS_PER_S_FIELD_NUMBER: _ClassVar[int]
    WRITES_PER_S_FIELD_NUMBER: _ClassVar[int]
    ERRORS_PER_S_FIELD_NUMBER: _ClassVar[int]
    READ_P50_US_FIELD_NUMBER: _ClassVar[int]
    READ_P99_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_P50_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_P99_US_FIELD_NUMBER: _ClassVar[int]
    reads_per_s: float
    writes_per_s: float
    errors_per_s: float
    read_p50_us: int
    read_p99_us: int
    write_p50_us: int
    write_p99_us: int
    def __init__(self, reads_per_s: _Optional[float] = ..., writes_per_s: _Optional[float] = ..., errors_per_s: _Optional[float] = ..., read_p50_us: _Optional[int] = ..., read_p99_us: _Optional[int] = ..., write_p50_us: _Optional[int] = ..., write_p99_us: _Optional[int] = ...) -> None: ...

class ConnectionStatus(_message.Message):
    __slots__ = ("connections", "connections_max", "memory_bytes", "memory_bytes_max", "rejected_connections", "unfinished_handshakes", "memory_rejections", "stalled_connections")
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_MAX_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    REJECTED_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    UNFINISHED_HANDSHAKES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_REJECTIONS_FIELD_NUMBER: _ClassVar[int]
    STALLED_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    connections: int
    connections_max: int
    memory_bytes: int
    memory_bytes_max: int
    rejected_connections: int
    unfinished_handshakes: int
    memory_rejections: int
    stalled_connections: int
    def __init__(self, connections: _Optional[int] = ..., connections_max: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., memory_bytes_max: _Optional[int] = ..., rejected_connections: _Optional[int] = ..., unfinished_handshakes: _Optional[int] = ..., memory_rejections: _Optional[int] = ..., stalled_connections: _Optional[int] = ...) -> None: ...

class MemoryStatus(_message.Message):
    __slots__ = ("rss_bytes", "data_memory_bytes_max", "row_cache_bytes", "row_cache_bytes_max", "memtables_bytes", "memtables_bytes_max", "page_caches_bytes", "page_caches_bytes_max", "raft_logs_bytes", "raft_logs_bytes_max", "request_buffers_bytes", "merkle_trees_bytes", "unaccounted_bytes")
    RSS_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_MEMORY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    ROW_CACHE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ROW_CACHE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    MEMTABLES_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMTABLES_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    PAGE_CACHES_BYTES_FIELD_NUMBER: _ClassVar[int]
    PAGE_CACHES_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    RAFT_LOGS_BYTES_FIELD_NUMBER: _ClassVar[int]
    RAFT_LOGS_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    REQUEST_BUFFERS_BYTES_FIELD_NUMBER: _ClassVar[int]
    MERKLE_TREES_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNACCOUNTED_BYTES_FIELD_NUMBER: _ClassVar[int]
    rss_bytes: int
    data_memory_bytes_max: int
    row_cache_bytes: int
    row_cache_bytes_max: int
    memtables_bytes: int
    memtables_bytes_max: int
    page_caches_bytes: int
    page_caches_bytes_max: int
    raft_logs_bytes: int
    raft_logs_bytes_max: int
    request_buffers_bytes: int
    merkle_trees_bytes: int
    unaccounted_bytes: int
    def __init__(self, rss_bytes: _Optional[int] = ..., data_memory_bytes_max: _Optional[int] = ..., row_cache_bytes: _Optional[int] = ..., row_cache_bytes_max: _Optional[int] = ..., memtables_bytes: _Optional[int] = ..., memtables_bytes_max: _Optional[int] = ..., page_caches_bytes: _Optional[int] = ..., page_caches_bytes_max: _Optional[int] = ..., raft_logs_bytes: _Optional[int] = ..., raft_logs_bytes_max: _Optional[int] = ..., request_buffers_bytes: _Optional[int] = ..., merkle_trees_bytes: _Optional[int] = ..., unaccounted_bytes: _Optional[int] = ...) -> None: ...

class CacheStatus(_message.Message):
    __slots__ = ("bytes", "bytes_max", "entries", "hits", "misses")
    BYTES_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    HITS_FIELD_NUMBER: _ClassVar[int]
    MISSES_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    bytes_max: int
    entries: int
    hits: int
    misses: int
    def __init__(self, bytes: _Optional[int] = ..., bytes_max: _Optional[int] = ..., entries: _Optional[int] = ..., hits: _Optional[int] = ..., misses: _Optional[int] = ...) -> None: ...

class StoreStatus(_message.Message):
    __slots__ = ("rows_written", "database_bytes", "wal_bytes", "disk_free_share")
    ROWS_WRITTEN_FIELD_NUMBER: _ClassVar[int]
    DATABASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_SHARE_FIELD_NUMBER: _ClassVar[int]
    rows_written: int
    database_bytes: int
    wal_bytes: int
    disk_free_share: float
    def __init__(self, rows_written: _Optional[int] = ..., database_bytes: _Optional[int] = ..., wal_bytes: _Optional[int] = ..., disk_free_share: _Optional[float] = ...) -> None: ...

class InspectKeyRequest(_message.Message):
    __slots__ = ("keyspace", "key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class InspectKeyResponse(_message.Message):
    __slots__ = ("node_id", "hlc", "token", "group", "replica", "state", "value_time", "value_writer", "expires_at_ms", "expiry_time", "expiry_writer", "value_bytes", "checksum")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    VALUE_TIME_FIELD_NUMBER: _ClassVar[int]
    VALUE_WRITER_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_TIME_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_WRITER_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    hlc: int
    token: int
    group: int
    replica: bool
    state: RecordState
    value_time: int
    value_writer: int
    expires_at_ms: int
    expiry_time: int
    expiry_writer: int
    value_bytes: int
    checksum: int
    def __init__(self, node_id: _Optional[str] = ..., hlc: _Optional[int] = ..., token: _Optional[int] = ..., group: _Optional[int] = ..., replica: bool = ..., state: _Optional[_Union[RecordState, str]] = ..., value_time: _Optional[int] = ..., value_writer: _Optional[int] = ..., expires_at_ms: _Optional[int] = ..., expiry_time: _Optional[int] = ..., expiry_writer: _Optional[int] = ..., value_bytes: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...
