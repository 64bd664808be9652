from dynakv.v1 import backup_pb2 as _backup_pb2
from dynakv.v1 import keyspaces_pb2 as _keyspaces_pb2
from dynakv.v1 import ring_pb2 as _ring_pb2
from dynakv.v1 import ring_changes_pb2 as _ring_changes_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FailureReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FAILURE_REASON_UNSPECIFIED: _ClassVar[FailureReason]
    FAILURE_REASON_UNREACHABLE: _ClassVar[FailureReason]
    FAILURE_REASON_CONNECTION_LOST: _ClassVar[FailureReason]
    FAILURE_REASON_WRONG_EPOCH: _ClassVar[FailureReason]
    FAILURE_REASON_UNKNOWN_KEYSPACE: _ClassVar[FailureReason]
    FAILURE_REASON_OVERLOADED: _ClassVar[FailureReason]
    FAILURE_REASON_UNSUPPORTED: _ClassVar[FailureReason]
    FAILURE_REASON_CLUSTER_MISMATCH: _ClassVar[FailureReason]
    FAILURE_REASON_NO_SPACE: _ClassVar[FailureReason]
    FAILURE_REASON_RECOVERING: _ClassVar[FailureReason]

class KeyStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KEY_STATUS_UNSPECIFIED: _ClassVar[KeyStatus]
    KEY_STATUS_OK: _ClassVar[KeyStatus]
    KEY_STATUS_TIMESTAMP_IN_FUTURE: _ClassVar[KeyStatus]
    KEY_STATUS_CHECKSUM_MISMATCH: _ClassVar[KeyStatus]
    KEY_STATUS_NOT_REPLICA: _ClassVar[KeyStatus]
    KEY_STATUS_RETRY: _ClassVar[KeyStatus]
    KEY_STATUS_GC_FENCED: _ClassVar[KeyStatus]
    KEY_STATUS_RECOVERING: _ClassVar[KeyStatus]
    KEY_STATUS_DIGEST: _ClassVar[KeyStatus]

class TreeComparison(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TREE_COMPARISON_UNSPECIFIED: _ClassVar[TreeComparison]
    TREE_COMPARISON_EQUAL: _ClassVar[TreeComparison]
    TREE_COMPARISON_DIFFERS: _ClassVar[TreeComparison]
    TREE_COMPARISON_UNKNOWN: _ClassVar[TreeComparison]
    TREE_COMPARISON_RETRY: _ClassVar[TreeComparison]

class RaftResult(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RAFT_RESULT_UNSPECIFIED: _ClassVar[RaftResult]
    RAFT_RESULT_OK: _ClassVar[RaftResult]
    RAFT_RESULT_NOT_LEADER: _ClassVar[RaftResult]
    RAFT_RESULT_BUSY: _ClassVar[RaftResult]
    RAFT_RESULT_UNKNOWN: _ClassVar[RaftResult]
    RAFT_RESULT_RESULT_TOO_LARGE: _ClassVar[RaftResult]
    RAFT_RESULT_MAJORITY_LOST: _ClassVar[RaftResult]
FAILURE_REASON_UNSPECIFIED: FailureReason
FAILURE_REASON_UNREACHABLE: FailureReason
FAILURE_REASON_CONNECTION_LOST: FailureReason
FAILURE_REASON_WRONG_EPOCH: FailureReason
FAILURE_REASON_UNKNOWN_KEYSPACE: FailureReason
FAILURE_REASON_OVERLOADED: FailureReason
FAILURE_REASON_UNSUPPORTED: FailureReason
FAILURE_REASON_CLUSTER_MISMATCH: FailureReason
FAILURE_REASON_NO_SPACE: FailureReason
FAILURE_REASON_RECOVERING: FailureReason
KEY_STATUS_UNSPECIFIED: KeyStatus
KEY_STATUS_OK: KeyStatus
KEY_STATUS_TIMESTAMP_IN_FUTURE: KeyStatus
KEY_STATUS_CHECKSUM_MISMATCH: KeyStatus
KEY_STATUS_NOT_REPLICA: KeyStatus
KEY_STATUS_RETRY: KeyStatus
KEY_STATUS_GC_FENCED: KeyStatus
KEY_STATUS_RECOVERING: KeyStatus
KEY_STATUS_DIGEST: KeyStatus
TREE_COMPARISON_UNSPECIFIED: TreeComparison
TREE_COMPARISON_EQUAL: TreeComparison
TREE_COMPARISON_DIFFERS: TreeComparison
TREE_COMPARISON_UNKNOWN: TreeComparison
TREE_COMPARISON_RETRY: TreeComparison
RAFT_RESULT_UNSPECIFIED: RaftResult
RAFT_RESULT_OK: RaftResult
RAFT_RESULT_NOT_LEADER: RaftResult
RAFT_RESULT_BUSY: RaftResult
RAFT_RESULT_UNKNOWN: RaftResult
RAFT_RESULT_RESULT_TOO_LARGE: RaftResult
RAFT_RESULT_MAJORITY_LOST: RaftResult

class ReplicateRequest(_message.Message):
    __slots__ = ("key", "value", "timestamp", "keyspace", "delete", "expires_at_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    timestamp: int
    keyspace: str
    delete: bool
    expires_at_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., timestamp: _Optional[int] = ..., keyspace: _Optional[str] = ..., delete: bool = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class ReplicateResponse(_message.Message):
    __slots__ = ("success", "error", "retryable")
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    success: bool
    error: str
    retryable: bool
    def __init__(self, success: bool = ..., error: _Optional[str] = ..., retryable: bool = ...) -> None: ...

class Ping(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Pong(_message.Message):
    __slots__ = ("node_id", "cluster_id", "run_id", "epoch", "version")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    cluster_id: int
    run_id: int
    epoch: int
    version: int
    def __init__(self, node_id: _Optional[str] = ..., cluster_id: _Optional[int] = ..., run_id: _Optional[int] = ..., epoch: _Optional[int] = ..., version: _Optional[int] = ...) -> None: ...

class AddNodeRequest(_message.Message):
    __slots__ = ("node_id", "address", "zone", "region", "weight", "admit", "version", "in_memory", "oldest_version")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    ADMIT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IN_MEMORY_FIELD_NUMBER: _ClassVar[int]
    OLDEST_VERSION_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    zone: str
    region: str
    weight: int
    admit: bool
    version: int
    in_memory: bool
    oldest_version: int
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ..., zone: _Optional[str] = ..., region: _Optional[str] = ..., weight: _Optional[int] = ..., admit: bool = ..., version: _Optional[int] = ..., in_memory: bool = ..., oldest_version: _Optional[int] = ...) -> None: ...

class AddNodeResponse(_message.Message):
    __slots__ = ("epoch", "layout", "waits_for", "known_run_id", "known_sequence", "node_id")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    KNOWN_RUN_ID_FIELD_NUMBER: _ClassVar[int]
    KNOWN_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    layout: bytes
    waits_for: str
    known_run_id: int
    known_sequence: int
    node_id: str
    def __init__(self, epoch: _Optional[int] = ..., layout: _Optional[bytes] = ..., waits_for: _Optional[str] = ..., known_run_id: _Optional[int] = ..., known_sequence: _Optional[int] = ..., node_id: _Optional[str] = ...) -> None: ...

class Header(_message.Message):
    __slots__ = ("version", "node_id", "cluster_id", "incarnation", "commit_sequence", "epoch", "hlc", "run_id", "newest_version")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    NEWEST_VERSION_FIELD_NUMBER: _ClassVar[int]
    version: int
    node_id: str
    cluster_id: int
    incarnation: int
    commit_sequence: int
    epoch: int
    hlc: int
    run_id: int
    newest_version: int
    def __init__(self, version: _Optional[int] = ..., node_id: _Optional[str] = ..., cluster_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., commit_sequence: _Optional[int] = ..., epoch: _Optional[int] = ..., hlc: _Optional[int] = ..., run_id: _Optional[int] = ..., newest_version: _Optional[int] = ...) -> None: ...

class Frame(_message.Message):
    __slots__ = ("header", "requests", "responses")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    RESPONSES_FIELD_NUMBER: _ClassVar[int]
    header: Header
    requests: _containers.RepeatedCompositeFieldContainer[PeerRequest]
    responses: _containers.RepeatedCompositeFieldContainer[PeerResponse]
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., requests: _Optional[_Iterable[_Union[PeerRequest, _Mapping]]] = ..., responses: _Optional[_Iterable[_Union[PeerResponse, _Mapping]]] = ...) -> None: ...

class PeerRequest(_message.Message):
    __slots__ = ("call_id", "timeout_ms", "trace_contexts", "replica_write", "replica_read", "heartbeat", "replica_scan", "merkle_compare", "key_digests", "gc_fence", "gc_watermark", "propose_layout", "push_layout", "fetch_layout", "rebalance_status", "replica_count", "raft_batch", "forward_propose", "forward_read", "forward_scan", "snapshot_chunk", "raft_join", "raft_hash", "raft_copy", "raft_restart", "forward_count", "forward_export", "ping", "ping_req", "push_pull")
    CALL_ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    TRACE_CONTEXTS_FIELD_NUMBER: _ClassVar[int]
    REPLICA_WRITE_FIELD_NUMBER: _ClassVar[int]
    REPLICA_READ_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    REPLICA_SCAN_FIELD_NUMBER: _ClassVar[int]
    MERKLE_COMPARE_FIELD_NUMBER: _ClassVar[int]
    KEY_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    GC_FENCE_FIELD_NUMBER: _ClassVar[int]
    GC_WATERMARK_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    PUSH_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    FETCH_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_STATUS_FIELD_NUMBER: _ClassVar[int]
    REPLICA_COUNT_FIELD_NUMBER: _ClassVar[int]
    RAFT_BATCH_FIELD_NUMBER: _ClassVar[int]
    FORWARD_PROPOSE_FIELD_NUMBER: _ClassVar[int]
    FORWARD_READ_FIELD_NUMBER: _ClassVar[int]
    FORWARD_SCAN_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_CHUNK_FIELD_NUMBER: _ClassVar[int]
    RAFT_JOIN_FIELD_NUMBER: _ClassVar[int]
    RAFT_HASH_FIELD_NUMBER: _ClassVar[int]
    RAFT_COPY_FIELD_NUMBER: _ClassVar[int]
    RAFT_RESTART_FIELD_NUMBER: _ClassVar[int]
    FORWARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    FORWARD_EXPORT_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    PING_REQ_FIELD_NUMBER: _ClassVar[int]
    PUSH_PULL_FIELD_NUMBER: _ClassVar[int]
    call_id: int
    timeout_ms: int
    trace_contexts: bytes
    replica_write: ReplicaWriteRequest
    replica_read: ReplicaReadRequest
    heartbeat: PeerHeartbeatRequest
    replica_scan: ReplicaScanRequest
    merkle_compare: MerkleCompareRequest
    key_digests: KeyDigestsRequest
    gc_fence: GCFenceRequest
    gc_watermark: GCWatermarkRequest
    propose_layout: ProposeLayoutRequest
    push_layout: PushLayoutRequest
    fetch_layout: FetchLayoutRequest
    rebalance_status: RebalanceStatusRequest
    replica_count: ReplicaCountRequest
    raft_batch: RaftBatchRequest
    forward_propose: ForwardProposeRequest
    forward_read: ForwardReadRequest
    forward_scan: ForwardScanRequest
    snapshot_chunk: SnapshotChunkRequest
    raft_join: RaftJoinRequest
    raft_hash: RaftHashRequest
    raft_copy: RaftCopyRequest
    raft_restart: RaftRestartRequest
    forward_count: ForwardCountRequest
    forward_export: ForwardExportRequest
    ping: GossipPing
    ping_req: PingReq
    push_pull: PushPull
    def __init__(self, call_id: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., trace_contexts: _Optional[bytes] = ..., replica_write: _Optional[_Union[ReplicaWriteRequest, _Mapping]] = ..., replica_read: _Optional[_Union[ReplicaReadRequest, _Mapping]] = ..., heartbeat: _Optional[_Union[PeerHeartbeatRequest, _Mapping]] = ..., replica_scan: _Optional[_Union[ReplicaScanRequest, _Mapping]] = ..., merkle_compare: _Optional[_Union[MerkleCompareRequest, _Mapping]] = ..., key_digests: _Optional[_Union[KeyDigestsRequest, _Mapping]] = ..., gc_fence: _Optional[_Union[GCFenceRequest, _Mapping]] = ..., gc_watermark: _Optional[_Union[GCWatermarkRequest, _Mapping]] = ..., propose_layout: _Optional[_Union[ProposeLayoutRequest, _Mapping]] = ..., push_layout: _Optional[_Union[PushLayoutRequest, _Mapping]] = ..., fetch_layout: _Optional[_Union[FetchLayoutRequest, _Mapping]] = ..., rebalance_status: _Optional[_Union[RebalanceStatusRequest, _Mapping]] = ..., replica_count: _Optional[_Union[ReplicaCountRequest, _Mapping]] = ..., raft_batch: _Optional[_Union[RaftBatchRequest, _Mapping]] = ..., forward_propose: _Optional[_Union[ForwardProposeRequest, _Mapping]] = ..., forward_read: _Optional[_Union[ForwardReadRequest, _Mapping]] = ..., forward_scan: _Optional[_Union[ForwardScanRequest, _Mapping]] = ..., snapshot_chunk: _Optional[_Union[SnapshotChunkRequest, _Mapping]] = ..., raft_join: _Optional[_Union[RaftJoinRequest, _Mapping]] = ..., raft_hash: _Optional[_Union[RaftHashRequest, _Mapping]] = ..., raft_copy: _Optional[_Union[RaftCopyRequest, _Mapping]] = ..., raft_restart: _Optional[_Union[RaftRestartRequest, _Mapping]] = ..., forward_count: _Optional[_Union[ForwardCountRequest, _Mapping]] = ..., forward_export: _Optional[_Union[ForwardExportRequest, _Mapping]] = ..., ping: _Optional[_Union[GossipPing, _Mapping]] = ..., ping_req: _Optional[_Union[PingReq, _Mapping]] = ..., push_pull: _Optional[_Union[PushPull, _Mapping]] = ...) -> None: ...

class PeerResponse(_message.Message):
    __slots__ = ("call_id", "replica_write", "replica_read", "heartbeat", "failure", "replica_scan", "merkle_compare", "key_digests", "gc_fence", "gc_watermark", "propose_layout", "push_layout", "fetch_layout", "rebalance_status", "replica_count", "raft_batch", "forward_propose", "forward_read", "forward_scan", "snapshot_chunk", "raft_join", "raft_hash", "raft_copy", "raft_restart", "forward_count", "forward_export", "ping", "ping_req", "push_pull")
    CALL_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_WRITE_FIELD_NUMBER: _ClassVar[int]
    REPLICA_READ_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    REPLICA_SCAN_FIELD_NUMBER: _ClassVar[int]
    MERKLE_COMPARE_FIELD_NUMBER: _ClassVar[int]
    KEY_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    GC_FENCE_FIELD_NUMBER: _ClassVar[int]
    GC_WATERMARK_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    PUSH_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    FETCH_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_STATUS_FIELD_NUMBER: _ClassVar[int]
    REPLICA_COUNT_FIELD_NUMBER: _ClassVar[int]
    RAFT_BATCH_FIELD_NUMBER: _ClassVar[int]
    FORWARD_PROPOSE_FIELD_NUMBER: _ClassVar[int]
    FORWARD_READ_FIELD_NUMBER: _ClassVar[int]
    FORWARD_SCAN_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_CHUNK_FIELD_NUMBER: _ClassVar[int]
    RAFT_JOIN_FIELD_NUMBER: _ClassVar[int]
    RAFT_HASH_FIELD_NUMBER: _ClassVar[int]
    RAFT_COPY_FIELD_NUMBER: _ClassVar[int]
    RAFT_RESTART_FIELD_NUMBER: _ClassVar[int]
    FORWARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    FORWARD_EXPORT_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    PING_REQ_FIELD_NUMBER: _ClassVar[int]
    PUSH_PULL_FIELD_NUMBER: _ClassVar[int]
    call_id: int
    replica_write: ReplicaWriteResponse
    replica_read: ReplicaReadResponse
    heartbeat: PeerHeartbeatResponse
    failure: PeerFailure
    replica_scan: ReplicaScanResponse
    merkle_compare: MerkleCompareResponse
    key_digests: KeyDigestsResponse
    gc_fence: GCFenceResponse
    gc_watermark: GCWatermarkResponse
    propose_layout: ProposeLayoutResponse
    push_layout: PushLayoutResponse
    fetch_layout: FetchLayoutResponse
    rebalance_status: RebalanceStatusResponse
    replica_count: ReplicaCountResponse
    raft_batch: RaftBatchResponse
    forward_propose: ForwardProposeResponse
    forward_read: ForwardReadResponse
    forward_scan: ForwardScanResponse
    snapshot_chunk: SnapshotChunkResponse
    raft_join: RaftJoinResponse
    raft_hash: RaftHashResponse
    raft_copy: RaftCopyResponse
    raft_restart: RaftRestartResponse
    forward_count: ForwardCountResponse
    forward_export: ForwardExportResponse
    ping: Ack
    ping_req: PingReqAck
    push_pull: PushPull
    def __init__(self, call_id: _Optional[int] = ..., replica_write: _Optional[_Union[ReplicaWriteResponse, _Mapping]] = ..., replica_read: _Optional[_Union[ReplicaReadResponse, _Mapping]] = ..., heartbeat: _Optional[_Union[PeerHeartbeatResponse, _Mapping]] = ..., failure: _Optional[_Union[PeerFailure, _Mapping]] = ..., replica_scan: _Optional[_Union[ReplicaScanResponse, _Mapping]] = ..., merkle_compare: _Optional[_Union[MerkleCompareResponse, _Mapping]] = ..., key_digests: _Optional[_Union[KeyDigestsResponse, _Mapping]] = ..., gc_fence: _Optional[_Union[GCFenceResponse, _Mapping]] = ..., gc_watermark: _Optional[_Union[GCWatermarkResponse, _Mapping]] = ..., propose_layout: _Optional[_Union[ProposeLayoutResponse, _Mapping]] = ..., push_layout: _Optional[_Union[PushLayoutResponse, _Mapping]] = ..., fetch_layout: _Optional[_Union[FetchLayoutResponse, _Mapping]] = ..., rebalance_status: _Optional[_Union[RebalanceStatusResponse, _Mapping]] = ..., replica_count: _Optional[_Union[ReplicaCountResponse, _Mapping]] = ..., raft_batch: _Optional[_Union[RaftBatchResponse, _Mapping]] = ..., forward_propose: _Optional[_Union[ForwardProposeResponse, _Mapping]] = ..., forward_read: _Optional[_Union[ForwardReadResponse, _Mapping]] = ..., forward_scan: _Optional[_Union[ForwardScanResponse, _Mapping]] = ..., snapshot_chunk: _Optional[_Union[SnapshotChunkResponse, _Mapping]] = ..., raft_join: _Optional[_Union[RaftJoinResponse, _Mapping]] = ..., raft_hash: _Optional[_Union[RaftHashResponse, _Mapping]] = ..., raft_copy: _Optional[_Union[RaftCopyResponse, _Mapping]] = ..., raft_restart: _Optional[_Union[RaftRestartResponse, _Mapping]] = ..., forward_count: _Optional[_Union[ForwardCountResponse, _Mapping]] = ..., forward_export: _Optional[_Union[ForwardExportResponse, _Mapping]] = ..., ping: _Optional[_Union[Ack, _Mapping]] = ..., ping_req: _Optional[_Union[PingReqAck, _Mapping]] = ..., push_pull: _Optional[_Union[PushPull, _Mapping]] = ...) -> None: ...

class PeerFailure(_message.Message):
    __slots__ = ("reason",)
    REASON_FIELD_NUMBER: _ClassVar[int]
    reason: FailureReason
    def __init__(self, reason: _Optional[_Union[FailureReason, str]] = ...) -> None: ...

class Records(_message.Message):
    __slots__ = ("keys", "values", "tombstones", "absent", "value_times", "value_writers", "expiries_ms", "expiry_times", "expiry_writers", "checksums")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONES_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    VALUE_TIMES_FIELD_NUMBER: _ClassVar[int]
    VALUE_WRITERS_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_TIMES_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_WRITERS_FIELD_NUMBER: _ClassVar[int]
    CHECKSUMS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    values: _containers.RepeatedScalarFieldContainer[bytes]
    tombstones: _containers.RepeatedScalarFieldContainer[int]
    absent: _containers.RepeatedScalarFieldContainer[int]
    value_times: _containers.RepeatedScalarFieldContainer[int]
    value_writers: _containers.RepeatedScalarFieldContainer[int]
    expiries_ms: _containers.RepeatedScalarFieldContainer[int]
    expiry_times: _containers.RepeatedScalarFieldContainer[int]
    expiry_writers: _containers.RepeatedScalarFieldContainer[int]
    checksums: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., values: _Optional[_Iterable[bytes]] = ..., tombstones: _Optional[_Iterable[int]] = ..., absent: _Optional[_Iterable[int]] = ..., value_times: _Optional[_Iterable[int]] = ..., value_writers: _Optional[_Iterable[int]] = ..., expiries_ms: _Optional[_Iterable[int]] = ..., expiry_times: _Optional[_Iterable[int]] = ..., expiry_writers: _Optional[_Iterable[int]] = ..., checksums: _Optional[_Iterable[int]] = ...) -> None: ...

class ReplicaWriteRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "records", "previous", "watermarks", "from_former_replica")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    WATERMARKS_FIELD_NUMBER: _ClassVar[int]
    FROM_FORMER_REPLICA_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    records: Records
    previous: bool
    watermarks: _containers.RepeatedScalarFieldContainer[int]
    from_former_replica: bool
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., records: _Optional[_Union[Records, _Mapping]] = ..., previous: bool = ..., watermarks: _Optional[_Iterable[int]] = ..., from_former_replica: bool = ...) -> None: ...

class ReplicaWriteResponse(_message.Message):
    __slots__ = ("statuses", "previous")
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    statuses: _containers.RepeatedScalarFieldContainer[KeyStatus]
    previous: Records
    def __init__(self, statuses: _Optional[_Iterable[_Union[KeyStatus, str]]] = ..., previous: _Optional[_Union[Records, _Mapping]] = ...) -> None: ...

class ReplicaReadRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "keys", "digests", "for_repair")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    FOR_REPAIR_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: bool
    for_repair: bool
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: bool = ..., for_repair: bool = ...) -> None: ...

class ReplicaReadResponse(_message.Message):
    __slots__ = ("statuses", "records", "watermarks")
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    WATERMARKS_FIELD_NUMBER: _ClassVar[int]
    statuses: _containers.RepeatedScalarFieldContainer[KeyStatus]
    records: Records
    watermarks: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, statuses: _Optional[_Iterable[_Union[KeyStatus, str]]] = ..., records: _Optional[_Union[Records, _Mapping]] = ..., watermarks: _Optional[_Iterable[int]] = ...) -> None: ...

class ReplicaScanRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "groups", "start", "after", "end", "rows_max", "keys_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    ROWS_MAX_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    groups: _containers.RepeatedScalarFieldContainer[int]
    start: bytes
    after: bytes
    end: bytes
    rows_max: int
    keys_only: bool
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., groups: _Optional[_Iterable[int]] = ..., start: _Optional[bytes] = ..., after: _Optional[bytes] = ..., end: _Optional[bytes] = ..., rows_max: _Optional[int] = ..., keys_only: bool = ...) -> None: ...

class ReplicaScanResponse(_message.Message):
    __slots__ = ("records", "next", "watermarks", "recovering_groups")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    WATERMARKS_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_GROUPS_FIELD_NUMBER: _ClassVar[int]
    records: Records
    next: bytes
    watermarks: _containers.RepeatedScalarFieldContainer[int]
    recovering_groups: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, records: _Optional[_Union[Records, _Mapping]] = ..., next: _Optional[bytes] = ..., watermarks: _Optional[_Iterable[int]] = ..., recovering_groups: _Optional[_Iterable[int]] = ...) -> None: ...

class MerkleCompareRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "groups", "roots")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    groups: _containers.RepeatedScalarFieldContainer[int]
    roots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., groups: _Optional[_Iterable[int]] = ..., roots: _Optional[_Iterable[int]] = ...) -> None: ...

class MerkleCompareResponse(_message.Message):
    __slots__ = ("comparisons", "watermarks", "leaves")
    COMPARISONS_FIELD_NUMBER: _ClassVar[int]
    WATERMARKS_FIELD_NUMBER: _ClassVar[int]
    LEAVES_FIELD_NUMBER: _ClassVar[int]
    comparisons: _containers.RepeatedScalarFieldContainer[TreeComparison]
    watermarks: _containers.RepeatedScalarFieldContainer[int]
    leaves: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, comparisons: _Optional[_Iterable[_Union[TreeComparison, str]]] = ..., watermarks: _Optional[_Iterable[int]] = ..., leaves: _Optional[_Iterable[int]] = ...) -> None: ...

class KeyDigestsRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "leaves", "after", "rows_max")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LEAVES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ROWS_MAX_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    leaves: _containers.RepeatedScalarFieldContainer[int]
    after: bytes
    rows_max: int
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., leaves: _Optional[_Iterable[int]] = ..., after: _Optional[bytes] = ..., rows_max: _Optional[int] = ...) -> None: ...

class KeyDigestsResponse(_message.Message):
    __slots__ = ("records", "next", "watermark")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    WATERMARK_FIELD_NUMBER: _ClassVar[int]
    records: Records
    next: bytes
    watermark: int
    def __init__(self, records: _Optional[_Union[Records, _Mapping]] = ..., next: _Optional[bytes] = ..., watermark: _Optional[int] = ...) -> None: ...

class GCFenceRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "groups", "cutoff")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    CUTOFF_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    groups: _containers.RepeatedScalarFieldContainer[int]
    cutoff: int
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., groups: _Optional[_Iterable[int]] = ..., cutoff: _Optional[int] = ...) -> None: ...

class GCFenceResponse(_message.Message):
    __slots__ = ("accepted",)
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    accepted: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, accepted: _Optional[_Iterable[bool]] = ...) -> None: ...

class GCWatermarkRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "groups", "watermark")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    WATERMARK_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    groups: _containers.RepeatedScalarFieldContainer[int]
    watermark: int
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., groups: _Optional[_Iterable[int]] = ..., watermark: _Optional[int] = ...) -> None: ...

class GCWatermarkResponse(_message.Message):
    __slots__ = ("accepted",)
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    accepted: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, accepted: _Optional[_Iterable[bool]] = ...) -> None: ...

class ReplicaCountRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "groups", "now_ms", "start", "end")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    groups: _containers.RepeatedScalarFieldContainer[int]
    now_ms: int
    start: bytes
    end: bytes
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., groups: _Optional[_Iterable[int]] = ..., now_ms: _Optional[int] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class ReplicaCountResponse(_message.Message):
    __slots__ = ("counts", "sums", "expiring")
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    SUMS_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    sums: _containers.RepeatedScalarFieldContainer[int]
    expiring: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, counts: _Optional[_Iterable[int]] = ..., sums: _Optional[_Iterable[int]] = ..., expiring: _Optional[_Iterable[int]] = ...) -> None: ...

class RaftBatchRequest(_message.Message):
    __slots__ = ("keyspaces", "groups", "kinds", "receivers", "senders", "terms", "log_terms", "indexes", "commits", "rejects", "reject_hints", "read_rounds", "contexts", "entry_counts", "entry_terms", "entry_indexes", "entry_kinds", "entry_contents", "snapshot_positions", "snapshots", "quiesced_keyspaces", "quiesced_groups", "quiesced_terms", "incarnation")
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    RECEIVERS_FIELD_NUMBER: _ClassVar[int]
    SENDERS_FIELD_NUMBER: _ClassVar[int]
    TERMS_FIELD_NUMBER: _ClassVar[int]
    LOG_TERMS_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    REJECTS_FIELD_NUMBER: _ClassVar[int]
    REJECT_HINTS_FIELD_NUMBER: _ClassVar[int]
    READ_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    CONTEXTS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_COUNTS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_TERMS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_INDEXES_FIELD_NUMBER: _ClassVar[int]
    ENTRY_KINDS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_CONTENTS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_POSITIONS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    QUIESCED_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    QUIESCED_GROUPS_FIELD_NUMBER: _ClassVar[int]
    QUIESCED_TERMS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedScalarFieldContainer[int]
    groups: _containers.RepeatedScalarFieldContainer[int]
    kinds: _containers.RepeatedScalarFieldContainer[int]
    receivers: _containers.RepeatedScalarFieldContainer[int]
    senders: _containers.RepeatedScalarFieldContainer[int]
    terms: _containers.RepeatedScalarFieldContainer[int]
    log_terms: _containers.RepeatedScalarFieldContainer[int]
    indexes: _containers.RepeatedScalarFieldContainer[int]
    commits: _containers.RepeatedScalarFieldContainer[int]
    rejects: _containers.RepeatedScalarFieldContainer[bool]
    reject_hints: _containers.RepeatedScalarFieldContainer[int]
    read_rounds: _containers.RepeatedScalarFieldContainer[int]
    contexts: _containers.RepeatedScalarFieldContainer[bytes]
    entry_counts: _containers.RepeatedScalarFieldContainer[int]
    entry_terms: _containers.RepeatedScalarFieldContainer[int]
    entry_indexes: _containers.RepeatedScalarFieldContainer[int]
    entry_kinds: _containers.RepeatedScalarFieldContainer[int]
    entry_contents: _containers.RepeatedScalarFieldContainer[bytes]
    snapshot_positions: _containers.RepeatedScalarFieldContainer[int]
    snapshots: _containers.RepeatedCompositeFieldContainer[RaftSnapshot]
    quiesced_keyspaces: _containers.RepeatedScalarFieldContainer[int]
    quiesced_groups: _containers.RepeatedScalarFieldContainer[int]
    quiesced_terms: _containers.RepeatedScalarFieldContainer[int]
    incarnation: int
    def __init__(self, keyspaces: _Optional[_Iterable[int]] = ..., groups: _Optional[_Iterable[int]] = ..., kinds: _Optional[_Iterable[int]] = ..., receivers: _Optional[_Iterable[int]] = ..., senders: _Optional[_Iterable[int]] = ..., terms: _Optional[_Iterable[int]] = ..., log_terms: _Optional[_Iterable[int]] = ..., indexes: _Optional[_Iterable[int]] = ..., commits: _Optional[_Iterable[int]] = ..., rejects: _Optional[_Iterable[bool]] = ..., reject_hints: _Optional[_Iterable[int]] = ..., read_rounds: _Optional[_Iterable[int]] = ..., contexts: _Optional[_Iterable[bytes]] = ..., entry_counts: _Optional[_Iterable[int]] = ..., entry_terms: _Optional[_Iterable[int]] = ..., entry_indexes: _Optional[_Iterable[int]] = ..., entry_kinds: _Optional[_Iterable[int]] = ..., entry_contents: _Optional[_Iterable[bytes]] = ..., snapshot_positions: _Optional[_Iterable[int]] = ..., snapshots: _Optional[_Iterable[_Union[RaftSnapshot, _Mapping]]] = ..., quiesced_keyspaces: _Optional[_Iterable[int]] = ..., quiesced_groups: _Optional[_Iterable[int]] = ..., quiesced_terms: _Optional[_Iterable[int]] = ..., incarnation: _Optional[int] = ...) -> None: ...

class RaftBatchResponse(_message.Message):
    __slots__ = ("keyspaces", "groups", "members")
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedScalarFieldContainer[int]
    groups: _containers.RepeatedScalarFieldContainer[int]
    members: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keyspaces: _Optional[_Iterable[int]] = ..., groups: _Optional[_Iterable[int]] = ..., members: _Optional[_Iterable[int]] = ...) -> None: ...

class RaftSnapshot(_message.Message):
    __slots__ = ("index", "term", "voters", "voters_outgoing", "learners", "learners_next", "auto_leave", "content")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_NEXT_FIELD_NUMBER: _ClassVar[int]
    AUTO_LEAVE_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    voters: _containers.RepeatedScalarFieldContainer[int]
    voters_outgoing: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    learners_next: _containers.RepeatedScalarFieldContainer[int]
    auto_leave: bool
    content: bytes
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., voters: _Optional[_Iterable[int]] = ..., voters_outgoing: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ..., learners_next: _Optional[_Iterable[int]] = ..., auto_leave: bool = ..., content: _Optional[bytes] = ...) -> None: ...

class SnapshotChunkRequest(_message.Message):
    __slots__ = ("keyspace", "group", "index", "chunk")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    group: int
    index: int
    chunk: int
    def __init__(self, keyspace: _Optional[int] = ..., group: _Optional[int] = ..., index: _Optional[int] = ..., chunk: _Optional[int] = ...) -> None: ...

class SnapshotChunkResponse(_message.Message):
    __slots__ = ("gone", "records", "clients", "sessions", "last")
    GONE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    gone: bool
    records: Records
    clients: _containers.RepeatedScalarFieldContainer[int]
    sessions: _containers.RepeatedScalarFieldContainer[bytes]
    last: bool
    def __init__(self, gone: bool = ..., records: _Optional[_Union[Records, _Mapping]] = ..., clients: _Optional[_Iterable[int]] = ..., sessions: _Optional[_Iterable[bytes]] = ..., last: bool = ...) -> None: ...

class RaftJoinRequest(_message.Message):
    __slots__ = ("keyspaces", "groups", "members", "incarnation", "applied")
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedScalarFieldContainer[int]
    groups: _containers.RepeatedScalarFieldContainer[int]
    members: _containers.RepeatedScalarFieldContainer[int]
    incarnation: int
    applied: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keyspaces: _Optional[_Iterable[int]] = ..., groups: _Optional[_Iterable[int]] = ..., members: _Optional[_Iterable[int]] = ..., incarnation: _Optional[int] = ..., applied: _Optional[_Iterable[int]] = ...) -> None: ...

class RaftJoinResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[RaftJoinResult]
    def __init__(self, results: _Optional[_Iterable[_Union[RaftJoinResult, _Mapping]]] = ...) -> None: ...

class RaftJoinResult(_message.Message):
    __slots__ = ("admitted", "members", "nodes", "incarnations", "removed")
    ADMITTED_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    INCARNATIONS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    admitted: bool
    members: _containers.RepeatedScalarFieldContainer[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    incarnations: _containers.RepeatedScalarFieldContainer[int]
    removed: bool
    def __init__(self, admitted: bool = ..., members: _Optional[_Iterable[int]] = ..., nodes: _Optional[_Iterable[str]] = ..., incarnations: _Optional[_Iterable[int]] = ..., removed: bool = ...) -> None: ...

class RaftHashRequest(_message.Message):
    __slots__ = ("keyspace", "group", "check_id")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    CHECK_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    group: int
    check_id: int
    def __init__(self, keyspace: _Optional[int] = ..., group: _Optional[int] = ..., check_id: _Optional[int] = ...) -> None: ...

class RaftHashResponse(_message.Message):
    __slots__ = ("hash", "is_scanning")
    HASH_FIELD_NUMBER: _ClassVar[int]
    IS_SCANNING_FIELD_NUMBER: _ClassVar[int]
    hash: int
    is_scanning: bool
    def __init__(self, hash: _Optional[int] = ..., is_scanning: bool = ...) -> None: ...

class RaftCopyRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ...) -> None: ...

class RaftCopyResponse(_message.Message):
    __slots__ = ("member", "voters", "last_term", "last_index", "rows", "voters_outgoing")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    member: int
    voters: _containers.RepeatedScalarFieldContainer[int]
    last_term: int
    last_index: int
    rows: int
    voters_outgoing: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, member: _Optional[int] = ..., voters: _Optional[_Iterable[int]] = ..., last_term: _Optional[int] = ..., last_index: _Optional[int] = ..., rows: _Optional[int] = ..., voters_outgoing: _Optional[_Iterable[int]] = ...) -> None: ...

class RaftRestartRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "old_member", "members", "nodes", "incarnations", "is_source")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    OLD_MEMBER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    INCARNATIONS_FIELD_NUMBER: _ClassVar[int]
    IS_SOURCE_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    old_member: int
    members: _containers.RepeatedScalarFieldContainer[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    incarnations: _containers.RepeatedScalarFieldContainer[int]
    is_source: bool
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., old_member: _Optional[int] = ..., members: _Optional[_Iterable[int]] = ..., nodes: _Optional[_Iterable[str]] = ..., incarnations: _Optional[_Iterable[int]] = ..., is_source: bool = ...) -> None: ...

class RaftRestartResponse(_message.Message):
    __slots__ = ("accepted",)
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    accepted: bool
    def __init__(self, accepted: bool = ...) -> None: ...

class ForwardProposeRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "commands")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    commands: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., commands: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ForwardProposeResponse(_message.Message):
    __slots__ = ("statuses", "results", "leader", "time")
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    statuses: _containers.RepeatedScalarFieldContainer[RaftResult]
    results: _containers.RepeatedScalarFieldContainer[bytes]
    leader: str
    time: int
    def __init__(self, statuses: _Optional[_Iterable[_Union[RaftResult, str]]] = ..., results: _Optional[_Iterable[bytes]] = ..., leader: _Optional[str] = ..., time: _Optional[int] = ...) -> None: ...

class ForwardReadRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "keys", "member", "term", "incarnation")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    member: int
    term: int
    incarnation: int
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., member: _Optional[int] = ..., term: _Optional[int] = ..., incarnation: _Optional[int] = ...) -> None: ...

class ForwardReadResponse(_message.Message):
    __slots__ = ("status", "records", "leader")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    status: RaftResult
    records: Records
    leader: str
    def __init__(self, status: _Optional[_Union[RaftResult, str]] = ..., records: _Optional[_Union[Records, _Mapping]] = ..., leader: _Optional[str] = ...) -> None: ...

class ForwardScanRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "start", "after", "end", "rows_max", "keys_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    ROWS_MAX_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    start: bytes
    after: bytes
    end: bytes
    rows_max: int
    keys_only: bool
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., start: _Optional[bytes] = ..., after: _Optional[bytes] = ..., end: _Optional[bytes] = ..., rows_max: _Optional[int] = ..., keys_only: bool = ...) -> None: ...

class ForwardScanResponse(_message.Message):
    __slots__ = ("status", "records", "next", "leader")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    status: RaftResult
    records: Records
    next: bytes
    leader: str
    def __init__(self, status: _Optional[_Union[RaftResult, str]] = ..., records: _Optional[_Union[Records, _Mapping]] = ..., next: _Optional[bytes] = ..., leader: _Optional[str] = ...) -> None: ...

class ForwardCountRequest(_message.Message):
    __slots__ = ("keyspace", "epoch", "group", "start", "end")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    epoch: int
    group: int
    start: bytes
    end: bytes
    def __init__(self, keyspace: _Optional[int] = ..., epoch: _Optional[int] = ..., group: _Optional[int] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class ForwardCountResponse(_message.Message):
    __slots__ = ("status", "keys", "leader", "expiring")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_FIELD_NUMBER: _ClassVar[int]
    status: RaftResult
    keys: int
    leader: str
    expiring: int
    def __init__(self, status: _Optional[_Union[RaftResult, str]] = ..., keys: _Optional[int] = ..., leader: _Optional[str] = ..., expiring: _Optional[int] = ...) -> None: ...

class ForwardExportRequest(_message.Message):
    __slots__ = ("keyspace", "group", "view_id", "page")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    VIEW_ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    keyspace: int
    group: int
    view_id: int
    page: int
    def __init__(self, keyspace: _Optional[int] = ..., group: _Optional[int] = ..., view_id: _Optional[int] = ..., page: _Optional[int] = ...) -> None: ...

class ForwardExportResponse(_message.Message):
    __slots__ = ("status", "node", "view_id", "index", "records", "last")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    VIEW_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    status: RaftResult
    node: str
    view_id: int
    index: int
    records: Records
    last: bool
    def __init__(self, status: _Optional[_Union[RaftResult, str]] = ..., node: _Optional[str] = ..., view_id: _Optional[int] = ..., index: _Optional[int] = ..., records: _Optional[_Union[Records, _Mapping]] = ..., last: bool = ...) -> None: ...

class ProposeLayoutRequest(_message.Message):
    __slots__ = ("create", "alter", "drop", "ring", "revert", "backup", "auth", "restore", "timeout_ms")
    CREATE_FIELD_NUMBER: _ClassVar[int]
    ALTER_FIELD_NUMBER: _ClassVar[int]
    DROP_FIELD_NUMBER: _ClassVar[int]
    RING_FIELD_NUMBER: _ClassVar[int]
    REVERT_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    AUTH_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    create: _keyspaces_pb2.CreateKeyspaceRequest
    alter: _keyspaces_pb2.AlterKeyspaceRequest
    drop: _keyspaces_pb2.DropKeyspaceRequest
    ring: _ring_changes_pb2.ChangeRingRequest
    revert: _ring_changes_pb2.RevertRingRequest
    backup: _backup_pb2.RecordBackupRequest
    auth: bytes
    restore: bytes
    timeout_ms: int
    def __init__(self, create: _Optional[_Union[_keyspaces_pb2.CreateKeyspaceRequest, _Mapping]] = ..., alter: _Optional[_Union[_keyspaces_pb2.AlterKeyspaceRequest, _Mapping]] = ..., drop: _Optional[_Union[_keyspaces_pb2.DropKeyspaceRequest, _Mapping]] = ..., ring: _Optional[_Union[_ring_changes_pb2.ChangeRingRequest, _Mapping]] = ..., revert: _Optional[_Union[_ring_changes_pb2.RevertRingRequest, _Mapping]] = ..., backup: _Optional[_Union[_backup_pb2.RecordBackupRequest, _Mapping]] = ..., auth: _Optional[bytes] = ..., restore: _Optional[bytes] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class ProposeLayoutResponse(_message.Message):
    __slots__ = ("epoch", "keyspace_id", "kind", "reason")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    keyspace_id: int
    kind: str
    reason: str
    def __init__(self, epoch: _Optional[int] = ..., keyspace_id: _Optional[int] = ..., kind: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class PushLayoutRequest(_message.Message):
    __slots__ = ("layout",)
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    layout: bytes
    def __init__(self, layout: _Optional[bytes] = ...) -> None: ...

class PushLayoutResponse(_message.Message):
    __slots__ = ("epoch",)
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    def __init__(self, epoch: _Optional[int] = ...) -> None: ...

class FetchLayoutRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FetchLayoutResponse(_message.Message):
    __slots__ = ("layout",)
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    layout: bytes
    def __init__(self, layout: _Optional[bytes] = ...) -> None: ...

class RebalanceStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RebalanceStatusResponse(_message.Message):
    __slots__ = ("epoch", "caught_up_keyspaces", "caught_up_groups", "handoff_keyspaces", "handoff_groups", "new_meta_member")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CAUGHT_UP_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    CAUGHT_UP_GROUPS_FIELD_NUMBER: _ClassVar[int]
    HANDOFF_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    HANDOFF_GROUPS_FIELD_NUMBER: _ClassVar[int]
    NEW_META_MEMBER_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    caught_up_keyspaces: _containers.RepeatedScalarFieldContainer[int]
    caught_up_groups: _containers.RepeatedScalarFieldContainer[int]
    handoff_keyspaces: _containers.RepeatedScalarFieldContainer[int]
    handoff_groups: _containers.RepeatedScalarFieldContainer[int]
    new_meta_member: int
    def __init__(self, epoch: _Optional[int] = ..., caught_up_keyspaces: _Optional[_Iterable[int]] = ..., caught_up_groups: _Optional[_Iterable[int]] = ..., handoff_keyspaces: _Optional[_Iterable[int]] = ..., handoff_groups: _Optional[_Iterable[int]] = ..., new_meta_member: _Optional[int] = ...) -> None: ...

class PeerHeartbeatRequest(_message.Message):
    __slots__ = ("cluster_id", "layout_digest", "wall_ms", "client_address", "epoch", "known_run_id", "known_sequence", "shared_settings")
    class SharedSettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_DIGEST_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KNOWN_RUN_ID_FIELD_NUMBER: _ClassVar[int]
    KNOWN_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SHARED_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str
    epoch: int
    known_run_id: int
    known_sequence: int
    shared_settings: _containers.ScalarMap[str, int]
    def __init__(self, cluster_id: _Optional[int] = ..., layout_digest: _Optional[int] = ..., wall_ms: _Optional[int] = ..., client_address: _Optional[str] = ..., epoch: _Optional[int] = ..., known_run_id: _Optional[int] = ..., known_sequence: _Optional[int] = ..., shared_settings: _Optional[_Mapping[str, int]] = ...) -> None: ...

class PeerHeartbeatResponse(_message.Message):
    __slots__ = ("cluster_id", "layout_digest", "wall_ms", "client_address", "epoch", "last_alive_ms", "uptime_ms", "run_id", "known_run_id", "known_sequence", "disk_usage")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_DIGEST_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LAST_ALIVE_MS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    KNOWN_RUN_ID_FIELD_NUMBER: _ClassVar[int]
    KNOWN_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DISK_USAGE_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str
    epoch: int
    last_alive_ms: int
    uptime_ms: int
    run_id: int
    known_run_id: int
    known_sequence: int
    disk_usage: int
    def __init__(self, cluster_id: _Optional[int] = ..., layout_digest: _Optional[int] = ..., wall_ms: _Optional[int] = ..., client_address: _Optional[str] = ..., epoch: _Optional[int] = ..., last_alive_ms: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., run_id: _Optional[int] = ..., known_run_id: _Optional[int] = ..., known_sequence: _Optional[int] = ..., disk_usage: _Optional[int] = ...) -> None: ...

class GossipEntries(_message.Message):
    __slots__ = ("node_ids", "states", "counters", "reporters")
    NODE_IDS_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    COUNTERS_FIELD_NUMBER: _ClassVar[int]
    REPORTERS_FIELD_NUMBER: _ClassVar[int]
    node_ids: _containers.RepeatedScalarFieldContainer[str]
    states: _containers.RepeatedScalarFieldContainer[_ring_pb2.GossipState]
    counters: _containers.RepeatedScalarFieldContainer[int]
    reporters: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, node_ids: _Optional[_Iterable[str]] = ..., states: _Optional[_Iterable[_Union[_ring_pb2.GossipState, str]]] = ..., counters: _Optional[_Iterable[int]] = ..., reporters: _Optional[_Iterable[str]] = ...) -> None: ...

class StatsReport(_message.Message):
    __slots__ = ("node_id", "sequence", "stats")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    sequence: int
    stats: _ring_pb2.MemberStats
    def __init__(self, node_id: _Optional[str] = ..., sequence: _Optional[int] = ..., stats: _Optional[_Union[_ring_pb2.MemberStats, _Mapping]] = ...) -> None: ...

class GossipPing(_message.Message):
    __slots__ = ("cluster_id", "reports", "rumors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    RUMORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    reports: _containers.RepeatedCompositeFieldContainer[StatsReport]
    rumors: GossipEntries
    def __init__(self, cluster_id: _Optional[int] = ..., reports: _Optional[_Iterable[_Union[StatsReport, _Mapping]]] = ..., rumors: _Optional[_Union[GossipEntries, _Mapping]] = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ("cluster_id", "reports", "rumors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    RUMORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    reports: _containers.RepeatedCompositeFieldContainer[StatsReport]
    rumors: GossipEntries
    def __init__(self, cluster_id: _Optional[int] = ..., reports: _Optional[_Iterable[_Union[StatsReport, _Mapping]]] = ..., rumors: _Optional[_Union[GossipEntries, _Mapping]] = ...) -> None: ...

class PingReq(_message.Message):
    __slots__ = ("cluster_id", "target", "rumors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    RUMORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    target: str
    rumors: GossipEntries
    def __init__(self, cluster_id: _Optional[int] = ..., target: _Optional[str] = ..., rumors: _Optional[_Union[GossipEntries, _Mapping]] = ...) -> None: ...

class PingReqAck(_message.Message):
    __slots__ = ("cluster_id", "reached", "rumors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    REACHED_FIELD_NUMBER: _ClassVar[int]
    RUMORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    reached: bool
    rumors: GossipEntries
    def __init__(self, cluster_id: _Optional[int] = ..., reached: bool = ..., rumors: _Optional[_Union[GossipEntries, _Mapping]] = ...) -> None: ...

class PushPull(_message.Message):
    __slots__ = ("cluster_id", "members", "reports")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    members: GossipEntries
    reports: _containers.RepeatedCompositeFieldContainer[StatsReport]
    def __init__(self, cluster_id: _Optional[int] = ..., members: _Optional[_Union[GossipEntries, _Mapping]] = ..., reports: _Optional[_Iterable[_Union[StatsReport, _Mapping]]] = ...) -> None: ...
