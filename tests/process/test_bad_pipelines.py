"""Invalid pipelines are rejected as a whole or step by step, without affecting other data."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import grpc
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.bad_input import assert_unchanged, cluster_with_records, contents
from tests.support.processes import ALL, Clients, Cluster, expect_error, format_error, retry_advice

pytestmark = pytest.mark.slow

MIB = 1 << 20
K, K2 = b"known", b"other"
UNKNOWN: Any = 99  # A consistency level that does not exist.
INVALID = grpc.StatusCode.INVALID_ARGUMENT.value[0]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    yield from cluster_with_records(tmp_path_factory.mktemp("bad-pipelines"))


def put(*keys: bytes, **columns: Any) -> pb.Step:
    columns.setdefault("values", [b"v"] * len(keys))
    return pb.Step(put=pb.PutStep(keys=keys, **columns))


def get(*keys: bytes) -> pb.Step:
    return pb.Step(get=pb.GetStep(keys=keys))


def delete(*keys: bytes, **columns: Any) -> pb.Step:
    return pb.Step(delete=pb.DeleteStep(keys=keys, **columns))


def expire(*keys: bytes, **columns: Any) -> pb.Step:
    return pb.Step(expire=pb.ExpireStep(keys=keys, **columns))


def keys(count: int) -> list[bytes]:
    return [b"many/%d" % i for i in range(count)]


# Pipelines that are rejected as a whole. The test puts a valid step in front of these steps, and
# checks that it is not applied either.
INCONSISTENT_PIPELINES: dict[str, tuple[list[pb.Step], str]] = {
    "fewer-values": (
        [put(K, K2, values=[b"v"])],
        r"steps\[1\].put.values has 1 entries for 2 keys. It must have one per key.",
    ),
    "more-values": (
        [put(K, values=[b"v"] * 3)],
        r"steps\[1\].put.values has 3 entries for 1 keys. It must have one per key.",
    ),
    "no-values": (
        [put(K, values=[])],
        r"steps\[1\].put.values has 0 entries for 1 keys. It must have one per key.",
    ),
    "ttls": (
        [put(K, K2, K, ttls_ms=[1, 2])],
        r"steps\[1\].put.ttls_ms has 2 entries for 3 keys. It must have 0, 1 or 3.",
    ),
    "expiries": (
        [put(K, K2, K, expires_at_ms=[1, 2])],
        r"steps\[1\].put.expires_at_ms has 2 entries for 3 keys. It must have 0, 1 or 3.",
    ),
    "times": (
        [put(K, K2, times=[1], writers=[1, 1])],
        r"steps\[1\].put.times has 1 entries for 2 keys. It must have one per key.",
    ),
    "writers": (
        [delete(K, K2, K, times=[1, 1, 1], writers=[1, 1])],
        r"steps\[1\].delete.writers has 2 entries for 3 keys. It must have 0, 1 or 3.",
    ),
    "no-writers": (
        [delete(K, times=[1])],
        r"steps\[1\].delete.times are given without steps\[1\].delete.writers",
    ),
    "negative-ttl": (
        [put(K, K2, ttls_ms=[1, -1])],
        r"steps\[1\].put.ttls_ms is -1; it must not be negative",
    ),
    "keep-and-ttl": (
        [put(K, keep_ttl=True, ttls_ms=[1])],
        r"steps\[1\].put.keep_ttl cannot be combined with ttls_ms or expires_at_ms",
    ),
    "both-expiries": (
        [expire(K, ttls_ms=[1], expires_at_ms=[1])],
        r"steps\[1\].expire entry 0 has both a TTL and an expiry. Set only one.",
    ),
    "expire-nothing": (
        [expire(K, K2, ttls_ms=[1, 0])],
        (
            r"steps\[1\].expire entry 1 needs a positive TTL or expiry. "
            r"Use a persist step to remove .*"
        ),
    ),
    "no-kind": ([pb.Step()], r"steps\[1\] is empty or of an unknown kind. Nothing was done."),
    "1001-keys": ([get(*keys(1000))], r"the pipeline has 1001 keys, but at most 1000 are allowed"),
    "1001-steps": (
        [get(K) for _ in range(1000)],
        r"the pipeline has 1001 steps, but at most 1000 are allowed",
    ),
}


def run(cluster: Cluster, scenario: Callable[[Clients], Awaitable[None]]) -> None:
    async def run_with_clients() -> None:
        async with Clients(cluster) as clients:
            await scenario(clients)

    with cluster.logs_on_failure():
        asyncio.run(run_with_clients())


async def assert_refused(clients: Clients, request: pb.PipelineRequest, pattern: str) -> None:
    before = await contents(clients)
    for index in range(len(clients)):
        error = await expect_error(clients[index].Pipeline(request, timeout=10))
        assert error.code().name == "INVALID_ARGUMENT", format_error(error)
        assert re.fullmatch(pattern, error.details() or ""), format_error(error)
        assert retry_advice(error) == "never"
    await assert_unchanged(clients, before)


@pytest.mark.parametrize("name", INCONSISTENT_PIPELINES)
def test_an_inconsistent_pipeline_is_rejected_as_a_whole(cluster: Cluster, name: str) -> None:
    steps, pattern = INCONSISTENT_PIPELINES[name]
    request = pb.PipelineRequest(steps=[put(b"first"), *steps])
    run(cluster, lambda clients: assert_refused(clients, request, pattern))


def test_an_unknown_consistency_level_rejects_the_whole_pipeline(cluster: Cluster) -> None:
    request = pb.PipelineRequest(steps=[put(b"first")], level=UNKNOWN)
    run(
        cluster,
        lambda clients: assert_refused(
            clients, request, "level is 99, but the supported levels are .*"
        ),
    )


# Well-formed steps that violate a limit. Every entry of such a step gets the error, and the other
# steps of the pipeline are applied.
INVALID_STEPS: dict[str, tuple[dict[str, Any], pb.Step, str]] = {
    "empty-key": ({}, put(K, b""), "key is empty: 1 to 4096 bytes are allowed"),
    "long-key": ({}, get(K, bytes(4097)), "key has 4097 bytes: at most 4096 are allowed"),
    "large-value": (
        {},
        put(K, K2, values=[b"", bytes(MIB + 1)]),
        r"value has 1048577 bytes: at most 1048576 are allowed \(limits.value_bytes_max\)",
    ),
    "huge-ttl": ({}, put(K, ttls_ms=[1 << 62]), r"ttl_ms is 4611686018427387904: 1 to \d+ is .*"),
    "huge-expiry": (
        {},
        expire(K, expires_at_ms=[1 << 62]),
        r"expires_at_ms is 4611686018427387904: 1 to 140737488355327 is allowed, 0 means none",
    ),
    "stamp-ahead": (
        {},
        put(K, times=[(1 << 64) - 1], writers=[1]),
        r"stamp is \d+ ms ahead of this node's clock: at most 500 ms are allowed",
    ),
    "stamp-old": (
        {},
        delete(K, times=[1], writers=[1]),
        r"stamp is \d+ ms old: at most 60000 ms are allowed",
    ),
    "w-4": ({"w": 4}, put(K), r"w is 4: 1 to 3 is allowed \(keyspace default has n=3\)"),
    "r-2^31": ({"r": 1 << 31}, get(K), r"r is 2147483648: 1 to 3 is allowed \(keyspace .*\)"),
    "keyspace": (
        {"keyspace": "nowhere"},
        get(K),
        "keyspace 'nowhere' does not exist; there are: default",
    ),
}


@pytest.mark.parametrize("name", INVALID_STEPS)
def test_all_entries_of_a_step_fail_if_the_step_violates_a_limit(
    cluster: Cluster, name: str
) -> None:
    fields, step, pattern = INVALID_STEPS[name]

    async def scenario(clients: Clients) -> None:
        before = await contents(clients)
        request = pb.PipelineRequest(steps=[step], **fields)
        for index in range(len(clients)):
            response = await clients[index].Pipeline(request, timeout=10)
            (errors,) = response.results[0].errors
            assert list(errors.entries) == list(range(len(_keys_of(step))))
            assert (errors.code, errors.reason) == (INVALID, "INVALID")
            assert re.fullmatch(pattern, errors.message), errors.message
            assert errors.retry == pb.RETRY_NEVER
        await assert_unchanged(clients, before)

    run(cluster, scenario)


def _keys_of(step: pb.Step) -> list[bytes]:
    return list(getattr(step, step.WhichOneof("kind")).keys)


def test_a_failed_step_does_not_prevent_the_other_steps(cluster: Cluster) -> None:
    async def scenario(clients: Clients) -> None:
        steps = [put(b"good"), put(b"good", b""), get(b"good"), delete(b"good")]
        response = await clients[1].Pipeline(pb.PipelineRequest(steps=steps), timeout=10)
        assert [len(result.errors) for result in response.results] == [0, 1, 0, 0]
        assert list(response.results[2].get.values) == [b"v"]
        assert not (await clients[2].Get(pb.GetRequest(key=b"good"))).exists

    run(cluster, scenario)


def test_an_empty_pipeline_has_no_results(cluster: Cluster) -> None:
    async def scenario(clients: Clients) -> None:
        before = await contents(clients)
        response = await clients[0].Pipeline(pb.PipelineRequest(), timeout=10)
        assert len(response.results) == 0
        response = await clients[0].Pipeline(pb.PipelineRequest(steps=[put(), get()]), timeout=10)
        assert [result.WhichOneof("kind") for result in response.results] == ["put", "get"]
        await assert_unchanged(clients, before)

    run(cluster, scenario)


def test_the_last_entry_wins_if_a_key_occurs_twice(cluster: Cluster) -> None:
    async def scenario(clients: Clients) -> None:
        twice = put(b"twice", b"x", b"twice", values=[b"1", b"2", b"3"])
        response = await clients[0].Pipeline(pb.PipelineRequest(steps=[twice], level=ALL))
        times = response.results[0].put.times
        assert times[0] < times[2]
        for index in range(len(clients)):
            found = await clients[index].Pipeline(
                pb.PipelineRequest(steps=[get(b"twice", b"twice")])
            )
            assert list(found.results[0].get.values) == [b"3", b"3"]
        both = delete(b"twice", b"x", b"twice")
        await clients[1].Pipeline(pb.PipelineRequest(steps=[both], level=ALL))

    run(cluster, scenario)


def test_a_pipeline_may_have_1000_keys_and_16_mib(cluster: Cluster) -> None:
    async def scenario(clients: Clients) -> None:
        many = keys(1000)
        await clients[0].Pipeline(pb.PipelineRequest(steps=[put(*many)]), timeout=20)
        found = await clients[1].Pipeline(pb.PipelineRequest(steps=[get(*many)]), timeout=20)
        assert all(found.results[0].get.exists)
        await clients[2].Pipeline(pb.PipelineRequest(steps=[delete(*many)], level=ALL), timeout=20)
        large = keys(16)
        step = put(*large, values=[bytes(MIB)] * 16)
        # Level `all` waits for the slowest replica. Otherwise its pending writes would use up the
        # buffer space that the next request needs.
        response = await clients[0].Pipeline(
            pb.PipelineRequest(steps=[step], level=ALL), timeout=30
        )
        assert not response.results[0].errors
        await clients[0].Pipeline(pb.PipelineRequest(steps=[delete(*large)], level=ALL), timeout=30)

    run(cluster, scenario)


TOO_LARGE = {
    "one-step": [put(*keys(17), values=[bytes(MIB)] * 17)],
    "many-steps": [put(key, values=[bytes(MIB)]) for key in keys(17)],
}


@pytest.mark.parametrize("name", TOO_LARGE)
def test_a_pipeline_larger_than_16_mib_is_rejected(cluster: Cluster, name: str) -> None:
    async def scenario(clients: Clients) -> None:
        before = await contents(clients)
        request = pb.PipelineRequest(steps=TOO_LARGE[name])
        try:
            response = await clients[0].Pipeline(request, timeout=30)
        except grpc.aio.AioRpcError as error:
            codes, messages = [error.code().value[0]], [error.details() or ""]
        else:
            errors = [e for result in response.results for e in result.errors]
            codes, messages = [e.code for e in errors], [e.message for e in errors]
        assert set(codes) == {INVALID}, messages
        assert all("17825792 bytes" in s and "16777216" in s for s in messages), messages
        await assert_unchanged(clients, before)

    run(cluster, scenario)
