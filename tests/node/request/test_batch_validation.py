"""Every limit on the batches of an `ExecuteRequest`, with its exact error message."""

import pytest

from dynakv import limits
from dynakv.core.statemachine.commands import (
    Append,
    Delete,
    Expire,
    IfValue,
    Increment,
    Operation,
    Overwrite,
    Put,
)
from dynakv.core.topology.layout import HOW_TO_GET_RAFT, Mode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import DataRequest, ExecuteRequest, GetRequest
from dynakv.node.messages.client import PutRequest as PutMessage
from dynakv.node.request.batch_validation import batches_bytes
from dynakv.node.request.validation import validate_request
from tests.support.cluster import Cluster

CONTEXT = Cluster(config={"value_bytes_max": 1000}, mode=Mode.RAFT).nodes["n1"].context
LEADERLESS = Cluster().nodes["n1"].context
P = Put(b"k", b"v")


def execute(*operations: Operation, **columns: object) -> ExecuteRequest:
    return ExecuteRequest("default", [tuple(operations)], **columns)  # type: ignore[arg-type]


INVALID: list[tuple[ExecuteRequest, str]] = [
    (ExecuteRequest("default", []), "batch is empty: at least 1 operation is required"),
    (ExecuteRequest("default", [(P,), ()]), "batch is empty: at least 1 operation is required"),
    (execute(*[P] * 1001), "a request has 1001 operations: 1 to 1000 are allowed"),
    (execute(Put(b"", b"")), "key has 0 bytes: 1 to 4096 are allowed"),
    (execute(Append(b"k" * 4097, b"")), "key has 4097 bytes: 1 to 4096 are allowed"),
    (
        execute(Append(b"k", b"x" * 1001)),
        "value has 1001 bytes: at most 1000 are allowed (limits.value_bytes_max)",
    ),
    (
        execute(Overwrite(b"k", 0, b"x" * 1001)),
        "value has 1001 bytes: at most 1000 are allowed (limits.value_bytes_max)",
    ),
    (
        execute(Put(b"k", b"", condition=IfValue(b"x" * 1001))),
        "value has 1001 bytes: at most 1000 are allowed (limits.value_bytes_max)",
    ),
    (
        execute(Increment(b"k", 1 << 63)),
        "increment is 9223372036854775808: -9223372036854775808 to 9223372036854775807 is allowed",
    ),
    (
        execute(Put(b"k", b"v", ttl_ms=-1)),
        f"ttl_ms is -1: 1 to {limits.api.TTL_MS_MAX} is allowed, 0 means none",
    ),
    (
        execute(Expire(b"k", expires_ms=-1)),
        f"expires_at_ms is -1: 1 to {limits.api.EXPIRY_MS_MAX} is allowed, 0 means none",
    ),
    (
        execute(P, clients=[1, 2], sequences=[1], issued_ms=[1]),
        "the lists of the request must all have the same length as its 1 batches",
    ),
    (execute(P, clients=[1]), "request ID: `clients` requires `sequences` and `issued_ms`"),
    (
        execute(P, clients=[1], sequences=[0], issued_ms=[1]),
        "request ID: sequence is 0, but must be at least 1",
    ),
    (
        execute(P, clients=[1 << 64], sequences=[1], issued_ms=[1]),
        "request ID: client, sequence and settled_below must be unsigned 64-bit numbers",
    ),
    (
        execute(P, Put(b"other", b"v")),
        (
            "a batch spans shard groups: key b'k' is in group 42, but key b'other' is in group 29;"
            " use keys of a single group, or create a keyspace with hash tags"
        ),
    ),
]


@pytest.mark.parametrize(("message", "reason"), INVALID)
def test_a_batch_beyond_a_limit_is_rejected_with_the_field_and_limit(
    message: ExecuteRequest, reason: str
) -> None:
    assert validate_request(CONTEXT, message) == Failure(ErrorKind.INVALID, reason)


def test_a_batch_exactly_at_the_limits_is_accepted() -> None:
    batch = (P, Put(b"k", b"x" * 1000, ttl_ms=1), Increment(b"k", -(1 << 63)), Expire(b"k"))
    assert validate_request(CONTEXT, execute(*batch)) is None
    assert validate_request(CONTEXT, execute(P, clients=[7], sequences=[1], issued_ms=[1])) is None


def test_the_error_message_truncates_long_keys() -> None:
    failure = validate_request(
        CONTEXT, execute(*[Put(b"%d" % i + bytes(4000), b"v") for i in range(9)])
    )
    assert failure is not None
    assert failure.reason.startswith("a batch spans shard groups: key b'0")
    assert len(failure.reason) < 1_000


def test_the_total_size_of_batches_has_the_same_limit_as_a_put() -> None:
    count = limits.api.REQUEST_BYTES_MAX >> 20
    context = Cluster(mode=Mode.RAFT).nodes["n1"].context
    for key, too_large in ((b"k", False), (b"more", True)):
        values = [bytes(1 << 20)] * count + [b"x"] * too_large
        put = PutMessage("default", [key] * len(values), list(values))
        batches = ExecuteRequest("default", [(Put(key, value),) for value in values])
        failures = validate_request(context, put), validate_request(context, batches)
        assert failures[0] == failures[1]
        assert (failures[0] is not None) is too_large


@pytest.mark.parametrize(
    ("message", "feature"),
    [
        (execute(P), "conditions, appends, increments, batches and request IDs need"),
        (GetRequest("default", [b"k"], max_age_ms=5), "max_age_ms needs"),
    ],
)
def test_a_leaderless_keyspace_rejects_raft_features_and_names_raft_mode(
    message: DataRequest, feature: str
) -> None:
    reason = f"{feature} a keyspace in Raft mode, but default is leaderless. {HOW_TO_GET_RAFT}"
    assert validate_request(LEADERLESS, message) == Failure(ErrorKind.PRECONDITION, reason)


def test_a_raft_keyspace_rejects_a_chosen_stamp_or_quorum() -> None:
    put = PutMessage("default", [b"k"], [b"v"], times=[1], writers=[1], w=1)
    failure = validate_request(CONTEXT, put)
    assert failure is not None
    assert failure.kind is ErrorKind.PRECONDITION
    assert failure.reason.startswith("w and stamp cannot be chosen: keyspace default is in Raft")


def test_the_age_of_a_stale_read_has_a_limit() -> None:
    failure = validate_request(
        CONTEXT, GetRequest("default", [b"k"], max_age_ms=limits.api.STALENESS_MS_MAX + 1)
    )
    assert failure is not None
    assert failure.reason == "max_age_ms is 86400001: 0 to 86400000 is allowed"


def test_the_size_of_batches_includes_keys_and_written_values() -> None:
    assert batches_bytes([(P, Append(b"ab", b"cd")), (Increment(b"n", 1),)]) == 2 + 4 + 1


def test_the_size_of_batches_includes_expected_values_and_padding() -> None:
    assert batches_bytes([(Delete(b"k", IfValue(b"1234")),)]) == 1 + 4
    assert batches_bytes([(Overwrite(b"k", 1_000, b"x"),)]) == 1 + 1_000 + 1
