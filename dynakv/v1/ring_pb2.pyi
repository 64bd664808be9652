from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ConsistencyLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LEVEL_UNSPECIFIED: _ClassVar[ConsistencyLevel]
    LEVEL_ONE: _ClassVar[ConsistencyLevel]
    LEVEL_QUORUM: _ClassVar[ConsistencyLevel]
    LEVEL_ALL: _ClassVar[ConsistencyLevel]

class Mode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MODE_UNSPECIFIED: _ClassVar[Mode]
    MODE_LEADERLESS: _ClassVar[Mode]
    MODE_ORDERED: _ClassVar[Mode]
    MODE_RAFT: _ClassVar[Mode]

class MemberState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_STATE_UNSPECIFIED: _ClassVar[MemberState]
    MEMBER_STATE_UP: _ClassVar[MemberState]
    MEMBER_STATE_DOWN: _ClassVar[MemberState]

class GossipState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GOSSIP_STATE_UNSPECIFIED: _ClassVar[GossipState]
    GOSSIP_STATE_ALIVE: _ClassVar[GossipState]
    GOSSIP_STATE_SUSPECT: _ClassVar[GossipState]
    GOSSIP_STATE_DEAD: _ClassVar[GossipState]
    GOSSIP_STATE_LEFT: _ClassVar[GossipState]
LEVEL_UNSPECIFIED: ConsistencyLevel
LEVEL_ONE: ConsistencyLevel
LEVEL_QUORUM: ConsistencyLevel
LEVEL_ALL: ConsistencyLevel
MODE_UNSPECIFIED: Mode
MODE_LEADERLESS: Mode
MODE_ORDERED: Mode
MODE_RAFT: Mode
MEMBER_STATE_UNSPECIFIED: MemberState
MEMBER_STATE_UP: MemberState
MEMBER_STATE_DOWN: MemberState
GOSSIP_STATE_UNSPECIFIED: GossipState
GOSSIP_STATE_ALIVE: GossipState
GOSSIP_STATE_SUSPECT: GossipState
GOSSIP_STATE_DEAD: GossipState
GOSSIP_STATE_LEFT: GossipState

class GetRingStateRequest(_message.Message):
    __slots__ = ("cluster_id",)
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    def __init__(self, cluster_id: _Optional[int] = ...) -> None: ...

class GetRingStateResponse(_message.Message):
    __slots__ = ("answered_by", "hlc", "cluster_id", "epoch", "digest", "members", "keyspaces", "change", "staged", "join_requests", "in_memory", "routing_only")
    ANSWERED_BY_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    STAGED_FIELD_NUMBER: _ClassVar[int]
    JOIN_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    IN_MEMORY_FIELD_NUMBER: _ClassVar[int]
    ROUTING_ONLY_FIELD_NUMBER: _ClassVar[int]
    answered_by: str
    hlc: int
    cluster_id: int
    epoch: int
    digest: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    keyspaces: _containers.RepeatedCompositeFieldContainer[Keyspace]
    change: RingChange
    staged: _containers.RepeatedCompositeFieldContainer[MemberChange]
    join_requests: _containers.RepeatedCompositeFieldContainer[Member]
    in_memory: bool
    routing_only: bool
    def __init__(self, answered_by: _Optional[str] = ..., hlc: _Optional[int] = ..., cluster_id: _Optional[int] = ..., epoch: _Optional[int] = ..., digest: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., keyspaces: _Optional[_Iterable[_Union[Keyspace, _Mapping]]] = ..., change: _Optional[_Union[RingChange, _Mapping]] = ..., staged: _Optional[_Iterable[_Union[MemberChange, _Mapping]]] = ..., join_requests: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., in_memory: bool = ..., routing_only: bool = ...) -> None: ...

class RingChange(_message.Message):
    __slots__ = ("start_epoch", "reverting", "forced", "leaving", "elapsed_ms", "groups", "groups_arrived")
    START_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REVERTING_FIELD_NUMBER: _ClassVar[int]
    FORCED_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    ELAPSED_MS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_ARRIVED_FIELD_NUMBER: _ClassVar[int]
    start_epoch: int
    reverting: bool
    forced: bool
    leaving: _containers.RepeatedScalarFieldContainer[str]
    elapsed_ms: int
    groups: int
    groups_arrived: int
    def __init__(self, start_epoch: _Optional[int] = ..., reverting: bool = ..., forced: bool = ..., leaving: _Optional[_Iterable[str]] = ..., elapsed_ms: _Optional[int] = ..., groups: _Optional[int] = ..., groups_arrived: _Optional[int] = ...) -> None: ...

class MemberChange(_message.Message):
    __slots__ = ("join", "leave", "replace", "weight", "zone", "address")
    JOIN_FIELD_NUMBER: _ClassVar[int]
    LEAVE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    join: Member
    leave: str
    replace: ReplaceMember
    weight: SetWeight
    zone: SetZone
    address: SetAddress
    def __init__(self, join: _Optional[_Union[Member, _Mapping]] = ..., leave: _Optional[str] = ..., replace: _Optional[_Union[ReplaceMember, _Mapping]] = ..., weight: _Optional[_Union[SetWeight, _Mapping]] = ..., zone: _Optional[_Union[SetZone, _Mapping]] = ..., address: _Optional[_Union[SetAddress, _Mapping]] = ...) -> None: ...

class ReplaceMember(_message.Message):
    __slots__ = ("node_id", "member")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    member: Member
    def __init__(self, node_id: _Optional[str] = ..., member: _Optional[_Union[Member, _Mapping]] = ...) -> None: ...

class SetWeight(_message.Message):
    __slots__ = ("node_id", "weight")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    weight: int
    def __init__(self, node_id: _Optional[str] = ..., weight: _Optional[int] = ...) -> None: ...

class SetZone(_message.Message):
    __slots__ = ("node_id", "zone")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    zone: str
    def __init__(self, node_id: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class SetAddress(_message.Message):
    __slots__ = ("node_id", "address")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "address", "zone", "region", "weight", "state", "client_address", "gossip", "stats")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    GOSSIP_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    zone: str
    region: str
    weight: int
    state: MemberState
    client_address: str
    gossip: GossipState
    stats: MemberStats
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ..., zone: _Optional[str] = ..., region: _Optional[str] = ..., weight: _Optional[int] = ..., state: _Optional[_Union[MemberState, str]] = ..., client_address: _Optional[str] = ..., gossip: _Optional[_Union[GossipState, str]] = ..., stats: _Optional[_Union[MemberStats, _Mapping]] = ...) -> None: ...

class MemberStats(_message.Message):
    __slots__ = ("age_ms", "epoch", "requests_per_s", "disk_used_bytes", "disk_free_bytes", "disk_total_bytes")
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_PER_S_FIELD_NUMBER: _ClassVar[int]
    DISK_USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    age_ms: int
    epoch: int
    requests_per_s: int
    disk_used_bytes: int
    disk_free_bytes: int
    disk_total_bytes: int
    def __init__(self, age_ms: _Optional[int] = ..., epoch: _Optional[int] = ..., requests_per_s: _Optional[int] = ..., disk_used_bytes: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., disk_total_bytes: _Optional[int] = ...) -> None: ...

class Keyspace(_message.Message):
    __slots__ = ("keyspace_id", "name", "mode", "replicas_wanted", "n", "read_quorum", "write_quorum", "hash_tags", "default_level", "default_ttl_ms", "groups", "group_count", "epoch", "redis_db", "groups_in_transition", "destinations")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_WANTED_FIELD_NUMBER: _ClassVar[int]
    N_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    GROUP_COUNT_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    REDIS_DB_FIELD_NUMBER: _ClassVar[int]
    GROUPS_IN_TRANSITION_FIELD_NUMBER: _ClassVar[int]
    DESTINATIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    name: str
    mode: Mode
    replicas_wanted: int
    n: int
    read_quorum: int
    write_quorum: int
    hash_tags: bool
    default_level: ConsistencyLevel
    default_ttl_ms: int
    groups: _containers.RepeatedCompositeFieldContainer[ShardGroup]
    group_count: int
    epoch: int
    redis_db: int
    groups_in_transition: _containers.RepeatedScalarFieldContainer[int]
    destinations: _containers.RepeatedCompositeFieldContainer[ShardGroup]
    def __init__(self, keyspace_id: _Optional[int] = ..., name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., replicas_wanted: _Optional[int] = ..., n: _Optional[int] = ..., read_quorum: _Optional[int] = ..., write_quorum: _Optional[int] = ..., hash_tags: bool = ..., default_level: _Optional[_Union[ConsistencyLevel, str]] = ..., default_ttl_ms: _Optional[int] = ..., groups: _Optional[_Iterable[_Union[ShardGroup, _Mapping]]] = ..., group_count: _Optional[int] = ..., epoch: _Optional[int] = ..., redis_db: _Optional[int] = ..., groups_in_transition: _Optional[_Iterable[int]] = ..., destinations: _Optional[_Iterable[_Union[ShardGroup, _Mapping]]] = ...) -> None: ...

class ShardGroup(_message.Message):
    __slots__ = ("replicas",)
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    replicas: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, replicas: _Optional[_Iterable[int]] = ...) -> None: ...
