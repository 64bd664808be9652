"""The parameters and the JSON bodies of the data routes.

These types both validate requests and generate the OpenAPI document. A field whose name ends in
`_base64` is the alternative to the text field of the same name, for bytes that are not UTF-8.
"""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from dynakv import limits
from dynakv.api.http.problems import ProblemDocument
from dynakv.core.statemachine.apply import INT64_MAX, INT64_MIN
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel

Keyspace = Annotated[
    str,
    Meta(
        max_length=limits.topology.KEYSPACE_NAME_BYTES_MAX,
        description="The name of the keyspace.",
        examples=[DEFAULT_KEYSPACE],
    ),
]
Key = Annotated[
    str,
    Meta(description=f"The key, of 1 to {limits.api.KEY_BYTES_MAX} bytes.", examples=["user:1"]),
]
Value = Annotated[str, Meta(description="The value as text.", examples=["John Doe"])]
Base64 = Annotated[bytes, Meta(description="Any bytes, in place of the field without `_base64`.")]
TtlMs = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.api.TTL_MS_MAX,
        description="The time until the key expires. An append or an increment uses it only if it"
        " creates the key. Default: the keyspace's TTL.",
    ),
]
TimeoutMs = Annotated[
    int,
    Meta(ge=0, le=limits.api.DEADLINE_MS_MAX, description="0 selects the node's default timeout."),
]
MaxAgeMs = Annotated[
    int,
    Meta(
        ge=0,
        le=limits.api.STALENESS_MS_MAX,
        description="For Raft keyspaces: accept a result that is this stale.",
    ),
]
Level = Annotated[
    ConsistencyLevel,
    Meta(description="For leaderless keyspaces: the consistency level. Default: the keyspace's."),
]
ChosenStamp = Annotated[
    str,
    Meta(
        max_length=limits.http.STAMP_CHARACTERS_MAX,
        description="For leaderless keyspaces: the stamp of the write, which makes a retry safe."
        " Default: the node assigns one.",
    ),
]
Amount = Annotated[int, Meta(ge=INT64_MIN, le=INT64_MAX, description="The number to add.")]

# --- Parameters and request bodies -----------------------------------------------------------


class Parameters(Struct, forbid_unknown_fields=True):
    """No parameters. Unknown ones are rejected, so that a misspelled TTL is not ignored."""


class Options(Parameters):
    """The option that every read and write accepts."""

    timeout_ms: TimeoutMs = 0


class ReadOptions(Options):
    """The options of a read."""

    level: Level | None = None
    max_age_ms: MaxAgeMs | None = None


class WriteOptions(Options):
    """The options of a delete, which other writes accept as well."""

    level: Level | None = None
    stamp: ChosenStamp | None = None


class PutOptions(WriteOptions):
    """The options of a put."""

    ttl_ms: TtlMs | None = None


class AppendOptions(Options):
    """The options of an append."""

    ttl_ms: TtlMs | None = None


class IncrementOptions(AppendOptions):
    """The options of an increment."""

    amount: Amount = 1


class ListOptions(Options):
    """The range and the page of a listing."""

    prefix: Annotated[str, Meta(description="List only the keys that begin with this.")] = ""
    start: Annotated[str, Meta(description="The lowest key to list.")] = ""
    end: Annotated[str, Meta(description="List only the keys below this one.")] = ""
    cursor: Annotated[str, Meta(description="`next_cursor` of the previous page.")] = ""
    limit: Annotated[int, Meta(ge=1, le=limits.api.LIST_KEYS_MAX)] = limits.api.LIST_KEYS_MAX
    keys_only: bool = False


class GetParameters(ReadOptions):
    """The key to read."""

    key: Key | None = None
    key_base64: Base64 | None = None
    keyspace: Keyspace = DEFAULT_KEYSPACE


class DeleteParameters(WriteOptions):
    """The key to delete."""

    key: Key | None = None
    key_base64: Base64 | None = None
    keyspace: Keyspace = DEFAULT_KEYSPACE


class SetParameters(PutOptions):
    """The key and the value to write."""

    key: Key | None = None
    key_base64: Base64 | None = None
    value: Value | None = None
    value_base64: Base64 | None = None
    keyspace: Keyspace = DEFAULT_KEYSPACE


class ListParameters(ListOptions):
    """The keys to list."""

    keyspace: Keyspace = DEFAULT_KEYSPACE


class StatsParameters(Parameters):
    """The keyspace and the Raft group to describe."""

    keyspace: Keyspace = DEFAULT_KEYSPACE
    group: (
        Annotated[
            int, Meta(ge=0, description="Default: the first group that this node replicates.")
        ]
        | None
    ) = None


class BatchOperation(Parameters):
    """One operation of a batch. Conditions, `append` and `increment` need a Raft keyspace."""

    op: Literal["get", "put", "delete", "append", "increment"]
    key: Key | None = None
    key_base64: Base64 | None = None
    value: Value | None = None
    value_base64: Base64 | None = None
    ttl_ms: TtlMs | None = None
    amount: Amount | None = None
    if_stamp: (
        Annotated[
            str,
            Meta(
                max_length=limits.http.STAMP_CHARACTERS_MAX,
                description="The stamp that the key must have.",
            ),
        ]
        | None
    ) = None
    if_exists: Annotated[bool, Meta(description="Whether the key must have a value.")] | None = None


class BatchRequest(WriteOptions, kw_only=True):
    """Several operations in one keyspace."""

    operations: Annotated[
        list[BatchOperation], Meta(min_length=1, max_length=limits.api.REQUEST_KEYS_MAX)
    ]
    atomic: Annotated[
        bool,
        Meta(
            description="Apply all operations in order, or none. The keys must be in one shard"
            " group of a Raft keyspace."
        ),
    ] = False


# --- Response bodies -------------------------------------------------------------------------


class WriteResult(Struct):
    """The confirmation that a write is durable."""

    success: bool
    stamp: str
    length: Annotated[int, Meta(description="The length after an append.")] | UnsetType = UNSET
    number: Annotated[int, Meta(description="The value after an increment.")] | UnsetType = UNSET


class GetResult(Struct):
    """The value of a key. `value` is null if the key is absent or the value is not UTF-8."""

    value: str | None
    found: bool
    value_base64: bytes | UnsetType = UNSET
    stamp: str | UnsetType = UNSET
    expires_at_ms: int | UnsetType = UNSET


class Pair(Struct):
    """A key and its value. Either is null if it is not UTF-8, and is then given in base64."""

    key: str | None
    key_base64: bytes | UnsetType = UNSET
    value: str | UnsetType | None = UNSET
    value_base64: bytes | UnsetType = UNSET
    stamp: str | UnsetType = UNSET
    expires_at_ms: int | UnsetType = UNSET


class ListResult(Struct):
    """One page of keys in order. The listing is complete only if `next_cursor` is null."""

    pairs: list[Pair]
    next_cursor: str | None


class BatchItem(Struct):
    """The result of one operation: an error, or the fields of a single read or write."""

    success: bool = True
    error: ProblemDocument | UnsetType = UNSET
    value: str | UnsetType | None = UNSET
    found: bool | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    stamp: str | UnsetType = UNSET
    expires_at_ms: int | UnsetType = UNSET
    length: int | UnsetType = UNSET
    number: int | UnsetType = UNSET


class BatchResult(Struct):
    """One result for each operation. `success` is true if no result is an error."""

    success: bool
    results: list[BatchItem]


class HealthResult(Struct):
    """The node that answered, and the number of members that it can reach, including itself.

    If authentication is on, there is only the status, because this route needs no login.
    """

    status: Literal["ok"]
    node_id: str | UnsetType = UNSET
    nodes: int | UnsetType = UNSET
    nodes_up: int | UnsetType = UNSET


class StatsResult(Struct):
    """The statistics of one node. The fields from `group` on appear only for a Raft keyspace."""

    node_id: str
    version: str
    uptime_ms: int
    nodes: int
    nodes_up: int
    keyspace: str
    mode: str
    replicas: int
    read_quorum: int
    write_quorum: int
    groups: int
    counters: dict[str, int]
    group: int | UnsetType = UNSET
    state: (
        Annotated[str, Meta(description="This node's role in the group, or `none` for no replica.")]
        | UnsetType
    ) = UNSET
    leader: str | UnsetType | None = UNSET
    term: int | UnsetType = UNSET
    commit_index: int | UnsetType = UNSET
    groups_led: int | UnsetType = UNSET
