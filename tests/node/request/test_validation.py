"""Every limit on client requests, with its exact error message."""

import pytest

from dynakv import limits
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    ClientRequest,
    DataRequest,
    ErrorResponse,
    ExpireRequest,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
    ReplicateRequest,
)
from dynakv.node.request.validation import validate_request
from tests.support.cluster import START, Cluster

CLUSTER = Cluster(config={"value_bytes_max": 1000})
CONTEXT = CLUSTER.nodes["n1"].context
K, V, NOW = b"k", b"v", START.wall_ms << 16
LATEST = (START.wall_ms + 500) << 16 | 65535  # The highest timestamp that a node accepts.
MIB = b"x" * (1 << 20)


def put(**fields: object) -> PutRequest:
    return PutRequest("default", [K], [V], **fields)  # type: ignore[arg-type]


INVALID: list[tuple[ClientRequest, str]] = [
    (GetRequest("nope", [K]), "keyspace 'nope' does not exist; there are: default"),
    (GetRequest("", [K]), "keyspace '' does not exist; there are: default"),
    (GetRequest("default", []), "a request has 0 keys: 1 to 1000 are allowed"),
    (PutRequest("default", [], []), "a request has 0 keys: 1 to 1000 are allowed"),
    (ExpireRequest("default", []), "a request has 0 keys: 1 to 1000 are allowed"),
    (GetRequest("default", [K] * 1001), "a request has 1001 keys: 1 to 1000 are allowed"),
    (GetRequest("default", [K, b""]), "key is empty: 1 to 4096 bytes are allowed"),
    (GetRequest("default", [K, b"k" * 4097]), "key has 4097 bytes: at most 4096 are allowed"),
    (GetRequest("default", [K], timeout_ms=-1), "timeout is -1 ms: 1 to 60000 is allowed"),
    (GetRequest("default", [K], timeout_ms=60_001), "timeout is 60001 ms: 1 to 60000 is allowed"),
    (GetRequest("default", [K], r=4), "r is 4: 1 to 3 is allowed (keyspace default has n=3)"),
    (GetRequest("default", [K], r=-1), "r is -1: 1 to 3 is allowed (keyspace default has n=3)"),
    (put(w=4), "w is 4: 1 to 3 is allowed (keyspace default has n=3)"),
    (ExpireRequest("default", [K], w=4), "w is 4: 1 to 3 is allowed (keyspace default has n=3)"),
    (put(ttls_ms=[-1]), f"ttl_ms is -1: 1 to {limits.api.TTL_MS_MAX} is allowed, 0 means none"),
    (
        put(ttls_ms=[limits.api.TTL_MS_MAX + 1]),
        "ttl_ms is 3162240000001: 1 to 3162240000000 is allowed, 0 means none",
    ),
    (
        ExpireRequest("default", [K], [-5]),
        "ttl_ms is -5: 1 to 3162240000000 is allowed, 0 means none",
    ),
    (
        put(expiries_ms=[-2]),
        "expires_at_ms is -2: 1 to 140737488355327 is allowed, 0 means none",
    ),
    (
        put(expiries_ms=[1 << 47]),
        "expires_at_ms is 140737488355328: 1 to 140737488355327 is allowed, 0 means none",
    ),
    (
        ExpireRequest("default", [K], expiries_ms=[-1]),
        "expires_at_ms is -1: 1 to 140737488355327 is allowed, 0 means none",
    ),
    (put(ttls_ms=[]), "the lists of the request must all have the same length as its 1 keys"),
    (
        put(expiries_ms=[1, 2]),
        "the lists of the request must all have the same length as its 1 keys",
    ),
    (
        PutRequest("default", [K, K], [V]),
        "the lists of the request must all have the same length as its 2 keys",
    ),
    (
        put(times=[NOW, NOW], writers=[1]),
        "the lists of the request must all have the same length as its 1 keys",
    ),
    (put(times=[NOW]), "stamp: times and writers must both be given or both be omitted"),
    (put(writers=[7]), "stamp: times and writers must both be given or both be omitted"),
    (
        PutRequest("default", [K], [b"v" * 1001]),
        "value has 1001 bytes: at most 1000 are allowed (limits.value_bytes_max)",
    ),
    (
        put(times=[(START.wall_ms + 501) << 16], writers=[7]),
        "stamp is 501 ms ahead of this node's clock: at most 500 ms are allowed",
    ),
    (
        put(times=[(START.wall_ms - 60_001) << 16], writers=[7]),
        "stamp is 60001 ms old: at most 60000 ms are allowed",
    ),
]

VALID: list[PutRequest | GetRequest] = [
    GetRequest("default", [b"k" * 4096] * 1000, r=3, timeout_ms=60_000),
    PutRequest("default", [b"\0", b"\xff\xfe"], [b"", b"v" * 1000]),
    put(w=3, ttls_ms=[limits.api.TTL_MS_MAX]),
    put(ttls_ms=[0], expiries_ms=[0]),
    put(expiries_ms=[limits.api.EXPIRY_MS_MAX]),
    put(expiries_ms=[-1]),
    put(times=[((START.wall_ms + 500) << 16) + 65535], writers=[(1 << 64) - 1]),
    put(times=[(START.wall_ms - 60_000) << 16], writers=[0]),
    PutRequest("default", [K], [None]),
]


@pytest.mark.parametrize(("message", "reason"), INVALID, ids=[reason for _, reason in INVALID])
def test_the_error_names_the_field_the_value_and_the_limit(
    message: DataRequest, reason: str
) -> None:
    assert validate_request(CONTEXT, message) == Failure(ErrorKind.INVALID, reason)


@pytest.mark.parametrize("message", VALID)
def test_a_request_exactly_at_a_limit_is_accepted_and_served(
    message: PutRequest | GetRequest,
) -> None:
    assert validate_request(CONTEXT, message) is None
    cluster = Cluster(config={"value_bytes_max": 1000})
    call = cluster.submit(message)
    cluster.pass_ms(260)  # A stamp from the future has to wait.
    parts = cluster.responses_to(call)
    entries = [
        i for part in parts if isinstance(part, PutResponse | GetResponse) for i in part.entries
    ]
    assert sorted(entries) == list(range(len(message.keys)))


def test_the_total_size_of_the_values_is_limited() -> None:
    cluster = Cluster()
    context = cluster.nodes["n1"].context
    assert validate_request(context, PutRequest("default", [K] * 16, [MIB] * 16)) is None
    failure = validate_request(context, PutRequest("default", [K] * 17, [MIB] * 17))
    assert failure is not None
    assert failure.reason == (
        "the values of the request have 17825792 bytes in total: at most 16777216 are allowed"
    )


def test_a_rejected_request_is_answered_for_all_its_entries() -> None:
    cluster = Cluster()
    (response,) = cluster.request(GetRequest("nope", [K, K, K]))
    assert response.entries == [0, 1, 2]  # type: ignore[attr-defined]
    (response,) = cluster.request(GetRequest("default", []))
    assert response.entries == [0]  # type: ignore[attr-defined]


def test_the_limits_apply_to_the_last_entry_as_well_as_the_first() -> None:
    message = PutRequest("default", [K, K], [V, V], ttls_ms=[5, -1])
    failure = validate_request(CONTEXT, message)
    assert failure is not None
    assert failure.reason.startswith("ttl_ms is -1")


@pytest.mark.parametrize("skew_ms", [-5_000, 3_600_000])
def test_a_node_with_a_wrong_clock_does_not_report_a_correct_stamp_as_invalid(skew_ms: int) -> None:
    cluster = Cluster()
    cluster.skew_ms["n1"] = skew_ms
    cluster.restart("n1")
    cluster.run()
    failure = validate_request(cluster.nodes["n1"].context, put(times=[NOW], writers=[7]))
    assert failure is not None
    assert failure.kind is ErrorKind.UNAVAILABLE


@pytest.mark.parametrize(
    "write", [put(times=[LATEST], writers=[7]), ReplicateRequest("default", K, V, LATEST)]
)
def test_a_stamp_from_the_future_does_not_make_other_writes_fail(write: DataRequest) -> None:
    cluster = Cluster()
    cluster.skew_ms.update(n2=-100, n3=-100)
    future = cluster.submit(write)
    others = []
    for _ in range(60):
        others.append(cluster.submit(PutRequest("default", [b"other"], [V])))
        cluster.pass_ms(10)
    cluster.pass_ms(20)
    for call in (future, *others):
        (response,) = cluster.responses_to(call)
        assert not isinstance(response, ErrorResponse)


def test_a_write_is_refused_if_its_stamp_would_make_it_wait_beyond_its_timeout() -> None:
    (response,) = Cluster().request(put(times=[LATEST], writers=[7], timeout_ms=50))
    assert isinstance(response, ErrorResponse)
    assert response.failure.kind is ErrorKind.UNAVAILABLE
